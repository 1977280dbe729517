//! Device rules for containers: the `devices` controller on cgroup v1, an eBPF program on v2.
//!
//! They keep a container with `CAP_MKNOD` from reading the node's disks. On a machine that has
//! neither, every file system that a container can write to is mounted `nodev` instead. `mknod`
//! itself is allowed, as in runc, because package installers use it.

#![allow(clippy::disallowed_methods)]

use std::io::{self, Write as _};
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags};

use super::hierarchy::Mounts;
use crate::runtime::plan::Device;
use crate::runtime::sys::{self, BpfInstruction};

/// Character devices that may be opened, by major and minor number. `None` is any minor.
const ALLOWED: [(i32, Option<i32>); 9] = [
    // null, zero, full, random, urandom
    (1, Some(3)),
    (1, Some(5)),
    (1, Some(7)),
    (1, Some(8)),
    (1, Some(9)),
    // tty, ptmx, devpts terminals
    (5, Some(0)),
    (5, Some(2)),
    (136, None),
    // tun, which is of no use without CAP_NET_ADMIN
    (10, Some(200)),
];

/// The mechanism that this machine supports.
#[derive(Debug)]
pub(super) enum DeviceRules {
    /// Root of the hierarchy with the `devices` controller.
    Controller(PathBuf),
    Program {
        unified: PathBuf,
        program: OwnedFd,
    },
    /// Neither, with the reason.
    Missing(String),
}

impl DeviceRules {
    pub(super) fn detect(mounts: &Mounts) -> Self {
        match (mounts.controllers.get("devices"), &mounts.unified) {
            (Some(root), _) => Self::Controller(root.clone()),
            (None, Some(unified)) => match sys::load_device_program(&program(&[])) {
                Ok(program) => Self::Program {
                    unified: unified.clone(),
                    program,
                },
                Err(error) => Self::Missing(format!("cannot load a device program: {error}")),
            },
            (None, None) => Self::Missing("no devices controller".to_owned()),
        }
    }

    /// Must be called before a process enters the cgroup.
    pub(super) fn apply(&self, path: &Path, more: &[Device]) -> io::Result<()> {
        match self {
            Self::Controller(root) => {
                let directory = root.join(path);
                // `a` removes all inherited rules.
                std::fs::write(directory.join("devices.deny"), "a")?;
                let mut allow = std::fs::File::create(directory.join("devices.allow"))?;
                rules(more).try_for_each(|rule| allow.write_all(rule.as_bytes()))
            }
            Self::Program {
                unified,
                program: standard,
            } => {
                let own = (!more.is_empty())
                    .then(|| sys::load_device_program(&program(more)))
                    .transpose()?;

                let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
                let cgroup = rustix::fs::open(unified.join(path), flags, Mode::empty())?;
                sys::attach_device_program(cgroup.as_fd(), own.as_ref().unwrap_or(standard).as_fd())
            }
            Self::Missing(_) => Ok(()),
        }
    }

    pub(super) fn are_enforced(&self) -> bool {
        !matches!(self, Self::Missing(_))
    }

    pub(super) fn warning(&self) -> Option<String> {
        let Self::Missing(reason) = self else {
            return None;
        };
        Some(format!(
            "cgroups: {reason}: only the nodev mount option protects devices from containers"
        ))
    }
}

/// Entries for `devices.allow`, which takes one per write.
fn rules(more: &[Device]) -> impl Iterator<Item = String> {
    let allowed = ALLOWED.into_iter().map(|(major, minor)| match minor {
        Some(minor) => format!("c {major}:{minor} rwm"),
        None => format!("c {major}:* rwm"),
    });
    let more = more.iter().map(|device| {
        let (kind, access) = device.letters();
        format!("{kind} {}:{} {access}", device.major, device.minor)
    });

    ["c *:* m".to_owned(), "b *:* m".to_owned()]
        .into_iter()
        .chain(allowed)
        .chain(more)
}

// Registers. The kernel passes a `struct bpf_cgroup_dev_ctx` in register 1 and reads the result
// from register 0.
const RESULT: u8 = 0;
const CONTEXT: u8 = 1;
const ACCESS: u8 = 2;
const KIND: u8 = 3;
const MAJOR: u8 = 4;
const MINOR: u8 = 5;

// `BPF_DEVCG_ACC_…`
const MAKE: i32 = 1;
const READ: i32 = 2;
const WRITE: i32 = 4;
// `BPF_DEVCG_DEV_…`
const BLOCK: i32 = 1;
const CHARACTER: i32 = 2;

fn instruction(
    code: u32,
    destination: u8,
    source: u8,
    offset: i16,
    immediate: i32,
) -> BpfInstruction {
    let code = u8::try_from(code).expect("invariant: opcodes have 8 bits");
    BpfInstruction {
        code,
        registers: destination | source << 4,
        offset,
        immediate,
    }
}

/// The same rules as an eBPF program, which returns 1 to allow an access.
fn program(more: &[Device]) -> Vec<BpfInstruction> {
    const CLASS_ALU64: u32 = 0x07;
    const MOVE: u32 = 0xb0;
    const EXIT: u32 = 0x95;

    let load = |register, offset| {
        instruction(
            libc::BPF_LDX | libc::BPF_MEM | libc::BPF_W,
            register,
            CONTEXT,
            offset,
            0,
        )
    };
    let set =
        |register, value| instruction(CLASS_ALU64 | MOVE | libc::BPF_K, register, 0, 0, value);
    let return_with = |result| [set(RESULT, result), instruction(EXIT, 0, 0, 0, 0)];
    // Skips `count` instructions unless the register equals the value.
    let unless_equal = |register, value, count| {
        const JUMP_NOT_EQUAL: u32 = 0x50;
        instruction(
            libc::BPF_JMP | JUMP_NOT_EQUAL | libc::BPF_K,
            register,
            0,
            count,
            value,
        )
    };

    // The upper half of the first word is the access, the lower half the device type.
    let mut program = vec![
        load(ACCESS, 0),
        instruction(CLASS_ALU64 | MOVE | libc::BPF_X, KIND, ACCESS, 0, 0),
        instruction(
            CLASS_ALU64 | libc::BPF_AND | libc::BPF_K,
            KIND,
            0,
            0,
            0xffff,
        ),
        instruction(CLASS_ALU64 | libc::BPF_RSH | libc::BPF_K, ACCESS, 0, 0, 16),
        load(MAJOR, 4),
        load(MINOR, 8),
        unless_equal(ACCESS, MAKE, 2),
    ];
    program.extend(return_with(1));

    // The container's own devices. Each mismatch skips to the next device.
    for device in more {
        let denied =
            if device.may_read { 0 } else { READ } | if device.may_write { 0 } else { WRITE };
        program.extend([
            unless_equal(KIND, if device.is_block { BLOCK } else { CHARACTER }, 5),
            unless_equal(MAJOR, device.major.cast_signed(), 4),
            unless_equal(MINOR, device.minor.cast_signed(), 3),
            instruction(
                libc::BPF_JMP | libc::BPF_JSET | libc::BPF_K,
                ACCESS,
                0,
                2,
                denied,
            ),
        ]);
        program.extend(return_with(1));
    }

    // The standard devices, which are all character devices.
    program.extend([instruction(
        libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K,
        KIND,
        0,
        2,
        CHARACTER,
    )]);
    program.extend(return_with(0));
    for (major, minor) in ALLOWED {
        match minor {
            Some(minor) => {
                program.extend([unless_equal(MAJOR, major, 3), unless_equal(MINOR, minor, 2)])
            }
            None => program.push(unless_equal(MAJOR, major, 2)),
        }
        program.extend(return_with(1));
    }
    program.extend(return_with(0));
    program
}

// xtask: root, needs busybox-static
#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn rules_have_the_controllers_format() {
        let rules: Vec<String> = rules(&[]).collect();
        assert_eq!(rules[..3], ["c *:* m", "b *:* m", "c 1:3 rwm"]);
        assert_eq!(rules[rules.len() - 2..], ["c 136:* rwm", "c 10:200 rwm"]);
    }

    /// This test also runs on hybrid machines, whose unified hierarchy supports device programs
    /// too.
    #[test]
    fn the_program_allows_the_same_devices() {
        let mut mounts = Mounts::read().unwrap();
        mounts.controllers.clear();
        let Some(unified) = mounts.unified.clone() else {
            return eprintln!("skipped: no unified hierarchy");
        };
        let rules = DeviceRules::detect(&mounts);
        assert_eq!(rules.warning(), None);

        let name = format!("kontiki-devices-{}", std::process::id());
        std::fs::create_dir(unified.join(&name)).unwrap();
        rules.apply(Path::new(&name), &[]).unwrap();
        let nodes = tempfile::tempdir().unwrap();
        let script = format!(
            "echo $$ > {}/{name}/cgroup.procs && cd {} && mknod block b 7 0 && mknod memory c 1 1 && mknod zero c 1 5
             for device in zero /dev/null /dev/ptmx block memory; do
                 (: < $device) 2>/dev/null && echo $device
             done",
            unified.display(),
            nodes.path().display()
        );
        let output = Command::new("/bin/busybox")
            .args(["sh", "-c", &script])
            .output()
            .unwrap();
        std::fs::remove_dir(unified.join(&name)).unwrap();
        assert_eq!(
            String::from_utf8_lossy(&output.stdout),
            "zero\n/dev/null\n/dev/ptmx\n",
            "{output:?}"
        );
    }
}
