//! The sets of system call numbers that this machine's programs use: its own, and those of 32-bit
//! programs.

/// One numbering of the system calls.
pub(super) struct Abi {
    /// The name is as in `architectures` of an OCI profile.
    pub(super) name: &'static str,
    /// The `AUDIT_ARCH_…` value that a filter sees.
    pub(super) audit_arch: u32,
    /// Whether calls of the x32 ABI come with the same `audit_arch`.
    pub(super) has_x32: bool,
    /// Numbers and names, in ascending order.
    pub(super) calls: fn() -> Vec<(u32, &'static str)>,
}

/// `Sysno::iter` would leave out the last call.
macro_rules! calls {
    ($architecture:ident) => {{
        use ::syscalls::$architecture::Sysno;
        let numbers = 0..=Sysno::last().id().cast_unsigned();
        numbers.filter_map(|number| Some((number, Sysno::new(number as usize)?.name())))
    }};
}

/// The machine's own comes first.
#[cfg(target_arch = "x86_64")]
pub(super) const ABIS: [Abi; 2] = [
    Abi {
        name: "SCMP_ARCH_X86_64",
        audit_arch: 0xc000_003e,
        has_x32: true,
        calls: || calls!(x86_64).collect(),
    },
    Abi {
        name: "SCMP_ARCH_X86",
        audit_arch: 0x4000_0003,
        has_x32: false,
        calls: || calls!(x86).collect(),
    },
];

/// The machine's own comes first.
#[cfg(target_arch = "aarch64")]
pub(super) const ABIS: [Abi; 2] = [
    Abi {
        name: "SCMP_ARCH_AARCH64",
        audit_arch: 0xc000_00b7,
        has_x32: false,
        calls: || calls!(aarch64).map(by_usual_name).collect(),
    },
    Abi {
        name: "SCMP_ARCH_ARM",
        audit_arch: 0x4000_0028,
        has_x32: false,
        calls: || calls!(arm).chain(ARM_PRIVATE).collect(),
    },
];

#[cfg(target_arch = "aarch64")]
const ARM_PRIVATE: [(u32, &str); 3] = [
    (0xf_0001, "breakpoint"),
    (0xf_0002, "cacheflush"),
    (0xf_0005, "set_tls"),
];

/// The crate has this name from the kernel's generic header, profiles have that of libseccomp.
#[cfg(target_arch = "aarch64")]
fn by_usual_name((number, name): (u32, &'static str)) -> (u32, &'static str) {
    (
        number,
        if name == "fstatat" {
            "newfstatat"
        } else {
            name
        },
    )
}
