//! Compiles the default seccomp profile to a BPF program.
//!
//! The profile is an allow-list modelled on those of Docker, containerd and Podman. Denied system
//! calls fail with EPERM. Unknown ones fail with ENOSYS, so that a newer libc uses its fallback.
//! 32-bit programs have the same rules. Calls of any other ABI, whose numbers would bypass the
//! list, kill the process. For each ABI, the program is a binary search over ranges of system calls
//! with equal actions, which executes seven or eight comparisons per call.

mod abi;
mod custom;
pub(super) mod oci;
mod syscalls;

use std::collections::HashMap;

use self::abi::{ABIS, Abi};
use self::syscalls::{ALLOWED, ALLOWED_32_BIT, DENIED, FOR_CAPABILITY};
use crate::runtime::capability::CapabilitySet;
use crate::runtime::error::{Stage, StartError};
use crate::runtime::plan::{ContainerPlan, Seccomp};

/// What the filter does with a system call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    Allow,
    /// Fails with EPERM.
    Deny,
    /// Fails with ENOSYS.
    Unknown,
    /// Denies `CLONE_NEW*` flags: new linux namespaces, above all user namespaces, expose more of
    /// the kernel to attack.
    CloneWithoutNewNamespaces,
    /// Denies personalities that weaken memory protection, such as `ADDR_NO_RANDOMIZE`.
    HarmlessPersonality,
    /// Denies `TIOCSTI` and `TIOCLINUX`, which inject input into a terminal that a shell outside
    /// the container may read (CVE-2017-5226).
    IoctlWithoutTerminalInput,
    /// Denies [`DANGEROUS_SOCKETS`]. The kernel itself asks for `NET_RAW` before it opens a packet
    /// socket.
    HarmlessSocket,
}

const NEW_NAMESPACES: i32 = libc::CLONE_NEWNS
    | libc::CLONE_NEWUTS
    | libc::CLONE_NEWIPC
    | libc::CLONE_NEWUSER
    | libc::CLONE_NEWPID
    | libc::CLONE_NEWNET
    | libc::CLONE_NEWCGROUP;
const HARMLESS_PERSONALITIES: &[u32] = &[0, 0x8, 0x2_0000, 0x2_0008, u32::MAX];
const TERMINAL_INPUT: &[u32] = &[libc::TIOCSTI as u32, libc::TIOCLINUX as u32];
/// `AF_VSOCK` reaches the hypervisor, `AF_ALG` the kernel's crypto API (CVE-2026-31431).
const DANGEROUS_SOCKETS: &[u32] = &[libc::AF_ALG as u32, libc::AF_VSOCK as u32];

/// Compiles the container's filter. `None` if it runs unconfined.
pub(super) fn program(plan: &ContainerPlan) -> Result<Option<Vec<libc::sock_filter>>, StartError> {
    match &plan.seccomp {
        _ if plan.privileged => Ok(None),
        Seccomp::Unconfined => Ok(None),
        Seccomp::RuntimeDefault => Ok(Some(default_program(plan.capabilities))),
        Seccomp::Custom(json) => custom::compile(json)
            .map(Some)
            .map_err(|why| StartError::new(Stage::Plan, format!("invalid seccomp profile: {why}"))),
    }
}

fn default_program(capabilities: CapabilitySet) -> Vec<libc::sock_filter> {
    let actions = actions(capabilities);
    let codes = ABIS.iter().map(|abi| (abi, search(&ranges(abi, &actions))));
    by_abi(codes, libc::SECCOMP_RET_KILL_PROCESS)
}

/// The action for each system call that the profile knows, by name.
fn actions(capabilities: CapabilitySet) -> HashMap<&'static str, Action> {
    let granted = FOR_CAPABILITY
        .iter()
        .filter(|(capability, _)| capabilities.contains(capability));
    let rules = FOR_CAPABILITY
        .iter()
        .map(|(_, names)| (*names, Action::Deny))
        .chain([
            (DENIED, Action::Deny),
            (ALLOWED, Action::Allow),
            (ALLOWED_32_BIT, Action::Allow),
            ("personality", Action::HarmlessPersonality),
            ("ioctl", Action::IoctlWithoutTerminalInput),
            ("socket", Action::HarmlessSocket),
            ("clone", Action::CloneWithoutNewNamespaces),
            // A filter cannot read its flags, which are behind a pointer. ENOSYS makes libc fall
            // back to `clone`.
            ("clone3", Action::Unknown),
        ]);

    // The last rule for a name counts.
    let rules = rules.chain(granted.map(|(_, names)| (*names, Action::Allow)));
    rules
        .flat_map(|(names, action)| {
            names
                .split_ascii_whitespace()
                .map(move |name| (name, action))
        })
        .collect()
}

/// The start of each range with equal actions. Numbers without a call are [`Action::Unknown`].
fn ranges(abi: &Abi, actions: &HashMap<&str, Action>) -> Vec<(u32, Action)> {
    let mut ranges = vec![(0, Action::Unknown)];
    for (number, name) in (abi.calls)() {
        // Each call opens an unknown range behind itself, which the next number replaces.
        ranges.pop_if(|(start, _)| *start == number);
        ranges.extend([
            (
                number,
                actions.get(name).copied().unwrap_or(Action::Unknown),
            ),
            (number + 1, Action::Unknown),
        ]);
    }

    ranges.dedup_by_key(|(_, action)| *action);
    ranges
}

const LOAD: u16 = (libc::BPF_LD | libc::BPF_W | libc::BPF_ABS) as u16;
const JUMP: u16 = (libc::BPF_JMP | libc::BPF_JA) as u16;
const JUMP_EQUAL: u16 = (libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K) as u16;
const JUMP_AT_LEAST: u16 = (libc::BPF_JMP | libc::BPF_JGE | libc::BPF_K) as u16;
const JUMP_ANY_BIT: u16 = (libc::BPF_JMP | libc::BPF_JSET | libc::BPF_K) as u16;
const RETURN: u16 = (libc::BPF_RET | libc::BPF_K) as u16;

// Offsets in `struct seccomp_data`.
const NUMBER: u32 = 0;
const ARCHITECTURE: u32 = 4;
const FIRST_ARGUMENT: u32 = 16;
const SECOND_ARGUMENT: u32 = 24;

/// Set in system call numbers of the x32 ABI.
const X32_BIT: u32 = 0x4000_0000;
/// No ABI has a call with a negative number. Tracers skip a call by changing its number to -1.
const SIGN_BIT: u32 = 0x8000_0000;

fn instruction(code: u16, k: u32, jt: u8, jf: u8) -> libc::sock_filter {
    libc::sock_filter { code, jt, jf, k }
}

fn skip(instructions: usize) -> libc::sock_filter {
    instruction(JUMP, instructions as u32, 0, 0)
}

/// Runs the code for the caller's ABI, with the number of the system call loaded. That code must
/// return. Calls of the x32 ABI, which have no rules here, get the verdict `for_x32`.
fn by_abi<'a>(
    codes: impl Iterator<Item = (&'a Abi, Vec<libc::sock_filter>)>,
    for_x32: u32,
) -> Vec<libc::sock_filter> {
    let mut program = vec![instruction(LOAD, ARCHITECTURE, 0, 0)];
    for (abi, code) in codes {
        let mut start = vec![instruction(LOAD, NUMBER, 0, 0)];
        if abi.has_x32 {
            // A negative number has the x32 bit too, but is no x32 call: tracers use -1 to skip a
            // call.
            start.extend([
                instruction(JUMP_AT_LEAST, X32_BIT, 0, 2),
                instruction(JUMP_AT_LEAST, SIGN_BIT, 1, 0),
                instruction(RETURN, for_x32, 0, 0),
            ]);
        }

        // Conditional jumps reach only 255 instructions, so an unconditional one skips the code.
        program.extend([
            instruction(JUMP_EQUAL, abi.audit_arch, 1, 0),
            skip(start.len() + code.len()),
        ]);
        program.extend(start.into_iter().chain(code));
    }

    program.push(instruction(RETURN, libc::SECCOMP_RET_KILL_PROCESS, 0, 0));
    program
}

/// A binary search over `ranges`. Conditional jumps span at most 255 instructions, so the upper
/// half is reached by an unconditional one.
fn search(ranges: &[(u32, Action)]) -> Vec<libc::sock_filter> {
    if let [(_, action)] = ranges {
        return leaf(*action);
    }

    let (low, high) = ranges.split_at(ranges.len() / 2);
    let low_code = search(low);
    let high_code = search(high);
    let mut code = vec![
        instruction(JUMP_AT_LEAST, high[0].0, 0, 1),
        skip(low_code.len()),
    ];
    code.extend(low_code);
    code.extend(high_code);
    code
}

fn leaf(action: Action) -> Vec<libc::sock_filter> {
    let allow = instruction(RETURN, libc::SECCOMP_RET_ALLOW, 0, 0);
    let error = |errno: i32| {
        instruction(
            RETURN,
            libc::SECCOMP_RET_ERRNO | errno.cast_unsigned(),
            0,
            0,
        )
    };
    let deny = error(libc::EPERM);

    match action {
        Action::Allow => vec![allow],
        Action::Deny => vec![deny],
        Action::Unknown => vec![error(libc::ENOSYS)],
        Action::CloneWithoutNewNamespaces => {
            vec![
                instruction(LOAD, FIRST_ARGUMENT, 0, 0),
                instruction(JUMP_ANY_BIT, NEW_NAMESPACES.cast_unsigned(), 0, 1),
                deny,
                allow,
            ]
        }
        Action::HarmlessPersonality => one_of(FIRST_ARGUMENT, HARMLESS_PERSONALITIES, allow, deny),
        // Compares only the lower 32 bits, as the kernel does: upper bits must not bypass the check
        // (CVE-2019-10063).
        Action::IoctlWithoutTerminalInput => one_of(SECOND_ARGUMENT, TERMINAL_INPUT, deny, allow),
        Action::HarmlessSocket => one_of(FIRST_ARGUMENT, DANGEROUS_SOCKETS, deny, allow),
    }
}

/// Returns `yes` if the argument is one of `values`, otherwise `no`.
fn one_of(
    argument: u32,
    values: &[u32],
    yes: libc::sock_filter,
    no: libc::sock_filter,
) -> Vec<libc::sock_filter> {
    let mut code = vec![instruction(LOAD, argument, 0, 0)];
    for (index, value) in values.iter().enumerate() {
        let to_yes = u8::try_from(values.len() - index).expect("invariant: few values");
        code.push(instruction(JUMP_EQUAL, *value, to_yes, 0));
    }
    code.extend([no, yes]);
    code
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Interprets the instructions of the default profile, and of others without conditions.
    fn run(program: &[libc::sock_filter], number: u32, architecture: u32, argument: u32) -> u32 {
        // `argument` stands for both the first and the second one.
        let (mut at, mut accumulator) = (0usize, 0u32);
        loop {
            let instruction = program[at];
            at += 1;
            let jump = |condition: bool| {
                usize::from(if condition {
                    instruction.jt
                } else {
                    instruction.jf
                })
            };
            match instruction.code {
                LOAD => {
                    accumulator = match instruction.k {
                        NUMBER => number,
                        ARCHITECTURE => architecture,
                        FIRST_ARGUMENT | SECOND_ARGUMENT => argument,
                        other => panic!("offset {other}"),
                    }
                }
                JUMP => at += instruction.k as usize,
                JUMP_EQUAL => at += jump(accumulator == instruction.k),
                JUMP_AT_LEAST => at += jump(accumulator >= instruction.k),
                custom::JUMP_ABOVE => at += jump(accumulator > instruction.k),
                JUMP_ANY_BIT => at += jump(accumulator & instruction.k != 0),
                RETURN => return instruction.k,
                other => panic!("code {other}"),
            }
        }
    }

    /// Checks each ABI that has the call.
    fn check(capabilities: CapabilitySet, name: &str, argument: u32, expected: u32) {
        let program = default_program(capabilities);
        let verdict = |abi: &Abi| {
            let (number, _) = (abi.calls)()
                .into_iter()
                .find(|(_, other)| *other == name)?;
            Some(run(&program, number, abi.audit_arch, argument))
        };
        let mut verdicts = Vec::from_iter(ABIS.iter().filter_map(verdict));
        verdicts.dedup();
        assert_eq!(verdicts, [expected], "{name}");
    }

    const EPERM: u32 = libc::SECCOMP_RET_ERRNO | libc::EPERM as u32;
    const ENOSYS: u32 = libc::SECCOMP_RET_ERRNO | libc::ENOSYS as u32;
    const ALLOW: u32 = libc::SECCOMP_RET_ALLOW;

    #[test]
    fn ordinary_calls_are_allowed_and_dangerous_ones_denied() {
        let set = CapabilitySet::default();
        check(set, "read", 0, ALLOW);
        check(set, "execve", 0, ALLOW);
        check(set, "openat2", 0, ALLOW);
        check(set, "mount", 0, EPERM);
        check(set, "bpf", 0, EPERM);
        check(set, "io_uring_setup", 0, EPERM);
        check(set, "clone3", 0, ENOSYS);
        check(set, "mmap2", 0, ALLOW);
        check(set, "umount2", 0, EPERM);

        assert_eq!(
            run(&default_program(set), 5000, ABIS[1].audit_arch, 0),
            ENOSYS
        );
    }

    #[test]
    fn capabilities_allow_their_calls() {
        let admin = CapabilitySet::empty().with("SYS_ADMIN").unwrap();
        check(admin, "mount", 0, ALLOW);
        check(admin, "clone3", 0, ALLOW);
        check(admin, "init_module", 0, EPERM);
        for (capability, name) in [
            ("SYS_ADMIN", "bpf"),
            ("BPF", "bpf"),
            ("PERFMON", "perf_event_open"),
        ] {
            check(
                CapabilitySet::empty().with(capability).unwrap(),
                name,
                0,
                ALLOW,
            );
        }
    }

    #[test]
    fn arguments_are_checked() {
        let set = CapabilitySet::default();
        check(set, "clone", libc::CLONE_VM as u32, ALLOW);
        check(set, "clone", libc::CLONE_NEWUSER as u32, EPERM);
        check(set, "personality", 0x2_0000, ALLOW);
        check(set, "personality", 0x40_0000, EPERM);
        check(set, "socket", libc::AF_INET as u32, ALLOW);
        check(set, "socket", libc::AF_PACKET as u32, ALLOW);
        check(set, "socket", libc::AF_ALG as u32, EPERM);
        check(set, "socket", libc::AF_VSOCK as u32, EPERM);
        check(set, "ioctl", libc::TIOCGWINSZ as u32, ALLOW);
        check(set, "ioctl", libc::TIOCSTI as u32, EPERM);
    }

    fn compiled(default_action: &str, architectures: &[&str]) -> Vec<libc::sock_filter> {
        let profile = serde_json::json!({
            "defaultAction": format!("SCMP_ACT_{default_action}"),
            "architectures": architectures,
            "syscalls": [{"names": ["read"], "action": "SCMP_ACT_ALLOW"}],
        });
        custom::compile(&profile.to_string()).unwrap()
    }

    #[test]
    fn a_skipped_call_kills_nobody() {
        let names = ABIS.map(|abi| abi.name);
        for (program, expected) in [
            (default_program(CapabilitySet::default()), ENOSYS),
            (compiled("ERRNO", &names), ENOSYS),
            (compiled("KILL_PROCESS", &names), ENOSYS),
            (compiled("ALLOW", &names), ALLOW),
        ] {
            for abi in &ABIS {
                for number in [-1, -2, i32::MIN] {
                    let verdict = run(&program, number.cast_unsigned(), abi.audit_arch, 0);
                    assert_eq!(verdict, expected, "{} {number}", abi.name);
                }
            }
            assert_eq!(run(&program, X32_BIT, ABIS[1].audit_arch, 0), expected);
        }
    }

    #[test]
    #[cfg(target_arch = "x86_64")]
    fn calls_of_x32_never_run_and_kill_unless_the_profile_names_it() {
        let verdict = |program: &[_]| run(program, X32_BIT | 1, ABIS[0].audit_arch, 0);
        let kill = libc::SECCOMP_RET_KILL_PROCESS;

        assert_eq!(verdict(&default_program(CapabilitySet::all())), kill);
        assert_eq!(verdict(&compiled("ALLOW", &[])), kill);
        assert_eq!(verdict(&compiled("ALLOW", &["SCMP_ARCH_X32"])), ENOSYS);
    }

    #[test]
    fn calls_of_other_abis_kill_the_process() {
        let program = default_program(CapabilitySet::all());
        assert_eq!(
            run(&program, 0, 0x8000_0016, 0),
            libc::SECCOMP_RET_KILL_PROCESS
        );
    }

    #[test]
    #[cfg(target_arch = "x86_64")]
    fn every_name_is_that_of_a_call() {
        let mut unknown = actions(CapabilitySet::all());
        ABIS.iter()
            .flat_map(|abi| (abi.calls)())
            .for_each(|(_, name)| _ = unknown.remove(name));
        unknown.retain(|name, _| name.parse::<::syscalls::arm::Sysno>().is_err());
        let mut names = Vec::from_iter(unknown.into_keys());
        names.sort_unstable();
        assert_eq!(
            names,
            ["breakpoint", "cacheflush", "set_tls"],
            "only ARM's private calls are in no table"
        );
    }

    #[test]
    fn the_program_is_small() {
        let length = default_program(CapabilitySet::default()).len();
        assert!(length < 800, "{length} instructions");
    }
}
