//! Loads programs into the kernel: seccomp filters, and the eBPF device filter of cgroup v2.

use std::ffi::c_int;
use std::io;
use std::os::fd::{AsRawFd as _, BorrowedFd, FromRawFd as _, OwnedFd};

use super::check;

/// `struct bpf_insn` of `linux/bpf.h`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(C)]
pub(in crate::runtime) struct BpfInstruction {
    pub(in crate::runtime) code: u8,
    /// Destination register in the lower four bits, source in the upper ones.
    pub(in crate::runtime) registers: u8,
    pub(in crate::runtime) offset: i16,
    pub(in crate::runtime) immediate: i32,
}

/// Loads and verifies a program that decides which devices a cgroup may access.
pub(in crate::runtime) fn load_device_program(program: &[BpfInstruction]) -> io::Result<OwnedFd> {
    const BPF_PROG_LOAD: c_int = 5;
    const BPF_PROG_TYPE_CGROUP_DEVICE: u32 = 15;
    /// The first fields of `union bpf_attr`; the kernel treats missing ones as zero.
    #[repr(C)]
    struct Arguments {
        kind: u32,
        length: u32,
        instructions: u64,
        license: u64,
        log_level: u32,
        log_size: u32,
        log: u64,
    }

    let arguments = Arguments {
        kind: BPF_PROG_TYPE_CGROUP_DEVICE,
        length: u32::try_from(program.len()).expect("invariant: the program is short"),
        instructions: program.as_ptr() as u64,
        license: c"Apache-2.0".as_ptr() as u64,
        log_level: 0,
        log_size: 0,
        log: 0,
    };

    // SAFETY: the kernel only reads `arguments`, the program and the license, which outlive the
    // call.
    let result = unsafe {
        libc::syscall(
            libc::SYS_bpf,
            BPF_PROG_LOAD,
            &raw const arguments,
            size_of::<Arguments>(),
        )
    };
    let descriptor = c_int::try_from(check(result)?).expect("invariant: a descriptor is an int");
    // SAFETY: the call returned a new descriptor that nothing else owns.
    Ok(unsafe { OwnedFd::from_raw_fd(descriptor) })
}

/// Attaches a device program to `cgroup` for its lifetime. Programs on ancestors still apply.
pub(in crate::runtime) fn attach_device_program(
    cgroup: BorrowedFd<'_>,
    program: BorrowedFd<'_>,
) -> io::Result<()> {
    const BPF_PROG_ATTACH: c_int = 8;
    const BPF_CGROUP_DEVICE: i32 = 6;
    const BPF_F_ALLOW_MULTI: i32 = 2;

    let arguments: [i32; 4] = [
        cgroup.as_raw_fd(),
        program.as_raw_fd(),
        BPF_CGROUP_DEVICE,
        BPF_F_ALLOW_MULTI,
    ];

    // SAFETY: the kernel only reads the arguments.
    let result = unsafe {
        libc::syscall(
            libc::SYS_bpf,
            BPF_PROG_ATTACH,
            arguments.as_ptr(),
            size_of_val(&arguments),
        )
    };
    check(result).map(drop)
}

/// Installs a seccomp filter on this process and its descendants. Requires `no_new_privs` or
/// `CAP_SYS_ADMIN`.
pub(in crate::runtime) fn load_seccomp(program: &[libc::sock_filter]) -> io::Result<()> {
    const SECCOMP_SET_MODE_FILTER: c_int = 1;
    let program = libc::sock_fprog {
        len: u16::try_from(program.len())
            .expect("invariant: a filter has fewer than 4096 instructions"),
        filter: program.as_ptr().cast_mut(),
    };

    // SAFETY: the kernel only reads the program, which outlives the call.
    let result = unsafe {
        libc::syscall(
            libc::SYS_seccomp,
            SECCOMP_SET_MODE_FILTER,
            0,
            &raw const program,
        )
    };
    check(result).map(drop)
}
