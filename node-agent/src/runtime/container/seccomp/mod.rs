//! Compiles the default seccomp profile to a BPF program.
//!
//! The profile is an allow-list modelled on those of Docker, containerd and Podman. Denied system calls fail with
//! EPERM. Unknown ones fail with ENOSYS, so that a newer libc uses its fallback. Calls of another architecture's ABI,
//! whose numbers would bypass the list, kill the process. The program is a binary search over ranges of system calls
//! with equal actions, which executes seven or eight comparisons per call.

mod custom;
pub(super) mod oci;
mod syscalls;

use self::syscalls::{ALLOWED, CLONE, CLONE3, DENIED, FOR_CAPABILITY, IOCTL, PERSONALITY, SOCKET};
use crate::runtime::capability::CapabilitySet;
use crate::runtime::plan::{ContainerPlan, Seccomp};

/// What the filter does with a system call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    Allow,
    /// Fails with EPERM.
    Deny,
    /// Fails with ENOSYS.
    Unknown,
    /// Denies `CLONE_NEW*` flags: new linux namespaces, above all user namespaces, expose more of the kernel to attack.
    CloneWithoutNewNamespaces,
    /// Denies personalities that weaken memory protection, such as `ADDR_NO_RANDOMIZE`.
    HarmlessPersonality,
    /// Denies `TIOCSTI` and `TIOCLINUX`, which inject input into a terminal that a shell outside the container may read
    /// (CVE-2017-5226).
    IoctlWithoutTerminalInput,
    /// Allows only these address families. Rare ones have a history of vulnerabilities, and using them loads kernel
    /// modules.
    SocketAllow(&'static [i32]),
    /// Denies only these address families.
    SocketDeny(&'static [i32]),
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
const USUAL_SOCKETS: &[i32] = &[libc::AF_UNIX, libc::AF_INET, libc::AF_INET6, libc::AF_NETLINK];
const USUAL_AND_PACKET_SOCKETS: &[i32] =
    &[libc::AF_UNIX, libc::AF_INET, libc::AF_INET6, libc::AF_NETLINK, libc::AF_PACKET];
/// `AF_VSOCK` reaches the hypervisor, `AF_ALG` the kernel's crypto API (CVE-2026-31431).
const DANGEROUS_SOCKETS: &[i32] = &[libc::AF_ALG, libc::AF_VSOCK];

/// Compiles the container's filter. `None` if it runs unconfined.
pub(super) fn program(plan: &ContainerPlan) -> Result<Option<Vec<libc::sock_filter>>, String> {
    match &plan.seccomp {
        _ if plan.privileged => Ok(None),
        Seccomp::Unconfined => Ok(None),
        Seccomp::RuntimeDefault => Ok(Some(default_program(plan.capabilities, plan.packet_sockets))),
        Seccomp::Custom(json) => {
            custom::compile(json).map(Some).map_err(|why| format!("invalid seccomp profile: {why}"))
        }
    }
}

fn default_program(capabilities: CapabilitySet, packet_sockets: bool) -> Vec<libc::sock_filter> {
    [check_architecture(), search(&ranges(&actions(capabilities, packet_sockets)))].concat()
}

/// The action for each system call, indexed by number.
fn actions(capabilities: CapabilitySet, packet_sockets: bool) -> Vec<Action> {
    let mut actions = Vec::new();
    let mut set = |number: i64, action: Action| {
        let index = usize::try_from(number).expect("invariant: system call numbers are not negative");
        if actions.len() <= index {
            actions.resize(index + 1, Action::Unknown);
        }
        actions[index] = action;
    };
    DENIED.iter().copied().flatten().for_each(|number| set(*number, Action::Deny));
    ALLOWED.iter().copied().flatten().for_each(|number| set(*number, Action::Allow));
    set(PERSONALITY, Action::HarmlessPersonality);
    set(IOCTL, Action::IoctlWithoutTerminalInput);
    set(
        SOCKET,
        match (capabilities.contains("NET_ADMIN"), packet_sockets) {
            (true, _) => Action::SocketDeny(DANGEROUS_SOCKETS),
            (false, true) => Action::SocketAllow(USUAL_AND_PACKET_SOCKETS),
            (false, false) => Action::SocketAllow(USUAL_SOCKETS),
        },
    );
    set(CLONE, Action::CloneWithoutNewNamespaces);
    // A filter cannot read its flags, which are behind a pointer. ENOSYS makes libc fall back to `clone`.
    set(CLONE3, Action::Unknown);
    for (name, numbers) in FOR_CAPABILITY {
        let action = if capabilities.contains(name) { Action::Allow } else { Action::Deny };
        numbers.iter().for_each(|number| set(*number, action));
    }
    if capabilities.contains("SYS_ADMIN") {
        set(CLONE, Action::Allow);
        set(CLONE3, Action::Allow);
    }
    actions
}

/// The start of each range with equal actions. Numbers beyond the last known one are [`Action::Unknown`].
fn ranges(actions: &[Action]) -> Vec<(u32, Action)> {
    let mut ranges: Vec<(u32, Action)> = Vec::new();
    for (number, action) in (0u32..).zip(actions.iter().copied().chain([Action::Unknown])) {
        if ranges.last().is_none_or(|(_, last)| *last != action) {
            ranges.push((number, action));
        }
    }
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

#[cfg(target_arch = "x86_64")]
const AUDIT_ARCH: u32 = 0xc000_003e;
#[cfg(target_arch = "aarch64")]
const AUDIT_ARCH: u32 = 0xc000_00b7;

/// Set in system call numbers of the x32 ABI.
const X32_BIT: u32 = 0x4000_0000;

fn instruction(code: u16, k: u32, jt: u8, jf: u8) -> libc::sock_filter {
    libc::sock_filter { code, jt, jf, k }
}

/// The start of every program. Leaves the number of the system call loaded.
fn check_architecture() -> Vec<libc::sock_filter> {
    vec![
        instruction(LOAD, ARCHITECTURE, 0, 0),
        instruction(JUMP_EQUAL, AUDIT_ARCH, 1, 0),
        instruction(RETURN, libc::SECCOMP_RET_KILL_PROCESS, 0, 0),
        instruction(LOAD, NUMBER, 0, 0),
        instruction(JUMP_AT_LEAST, X32_BIT, 0, 1),
        instruction(RETURN, libc::SECCOMP_RET_KILL_PROCESS, 0, 0),
    ]
}

/// A binary search over `ranges`. Conditional jumps span at most 255 instructions, so the upper half is reached by an
/// unconditional one.
fn search(ranges: &[(u32, Action)]) -> Vec<libc::sock_filter> {
    if let [(_, action)] = ranges {
        return leaf(*action);
    }
    let (low, high) = ranges.split_at(ranges.len() / 2);
    let (low_code, high_code) = (search(low), search(high));
    let over_low = u32::try_from(low_code.len()).expect("invariant: a filter has fewer than 4096 instructions");
    let mut code = vec![instruction(JUMP_AT_LEAST, high[0].0, 0, 1), instruction(JUMP, over_low, 0, 0)];
    code.extend(low_code);
    code.extend(high_code);
    code
}

fn leaf(action: Action) -> Vec<libc::sock_filter> {
    let allow = instruction(RETURN, libc::SECCOMP_RET_ALLOW, 0, 0);
    let error = |errno: i32| instruction(RETURN, libc::SECCOMP_RET_ERRNO | errno.cast_unsigned(), 0, 0);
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
        // Compares only the lower 32 bits, as the kernel does: upper bits must not bypass the check (CVE-2019-10063).
        Action::IoctlWithoutTerminalInput => one_of(SECOND_ARGUMENT, TERMINAL_INPUT, deny, allow),
        Action::SocketAllow(families) => one_of(FIRST_ARGUMENT, &unsigned(families), allow, deny),
        Action::SocketDeny(families) => one_of(FIRST_ARGUMENT, &unsigned(families), deny, allow),
    }
}

fn unsigned(numbers: &[i32]) -> Vec<u32> {
    numbers.iter().map(|number| number.cast_unsigned()).collect()
}

/// Returns `yes` if the argument is one of `values`, otherwise `no`.
fn one_of(argument: u32, values: &[u32], yes: libc::sock_filter, no: libc::sock_filter) -> Vec<libc::sock_filter> {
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

    /// Interprets the instructions that [`assemble`] emits.
    fn run(program: &[libc::sock_filter], number: u32, architecture: u32, argument: u32) -> u32 {
        // `argument` stands for both the first and the second one.
        let (mut at, mut accumulator) = (0usize, 0u32);
        loop {
            let instruction = program[at];
            at += 1;
            let jump = |condition: bool| usize::from(if condition { instruction.jt } else { instruction.jf });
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
                JUMP_ANY_BIT => at += jump(accumulator & instruction.k != 0),
                RETURN => return instruction.k,
                other => panic!("code {other}"),
            }
        }
    }

    fn check(capabilities: CapabilitySet, number: i64, argument: u32, expected: u32) {
        let program = default_program(capabilities, false);
        assert_eq!(run(&program, u32::try_from(number).unwrap(), AUDIT_ARCH, argument), expected, "call {number}");
    }

    const EPERM: u32 = libc::SECCOMP_RET_ERRNO | libc::EPERM as u32;
    const ENOSYS: u32 = libc::SECCOMP_RET_ERRNO | libc::ENOSYS as u32;
    const ALLOW: u32 = libc::SECCOMP_RET_ALLOW;

    #[test]
    fn ordinary_calls_are_allowed_and_dangerous_ones_denied() {
        let set = CapabilitySet::default();
        check(set, libc::SYS_read, 0, ALLOW);
        check(set, libc::SYS_execve, 0, ALLOW);
        check(set, libc::SYS_openat2, 0, ALLOW);
        check(set, libc::SYS_mount, 0, EPERM);
        check(set, libc::SYS_bpf, 0, EPERM);
        check(set, libc::SYS_io_uring_setup, 0, EPERM);
        check(set, libc::SYS_clone3, 0, ENOSYS);
        check(set, 5000, 0, ENOSYS);
    }

    #[test]
    fn capabilities_allow_their_calls() {
        let admin = CapabilitySet::empty().with("SYS_ADMIN").unwrap();
        check(admin, libc::SYS_mount, 0, ALLOW);
        check(admin, libc::SYS_clone3, 0, ALLOW);
        check(admin, libc::SYS_init_module, 0, EPERM);
    }

    #[test]
    fn arguments_are_checked() {
        let set = CapabilitySet::default();
        check(set, libc::SYS_clone, libc::CLONE_VM as u32, ALLOW);
        check(set, libc::SYS_clone, libc::CLONE_NEWUSER as u32, EPERM);
        check(set, libc::SYS_personality, 0x2_0000, ALLOW);
        check(set, libc::SYS_personality, 0x40_0000, EPERM);
        check(set, libc::SYS_socket, libc::AF_INET as u32, ALLOW);
        check(set, libc::SYS_socket, libc::AF_VSOCK as u32, EPERM);
        check(set, libc::SYS_ioctl, libc::TIOCGWINSZ as u32, ALLOW);
        check(set, libc::SYS_ioctl, libc::TIOCSTI as u32, EPERM);
    }

    #[test]
    fn other_socket_families_need_net_admin_or_packet_sockets() {
        let packet = libc::AF_PACKET as u32;
        let (default, admin) = (CapabilitySet::default(), CapabilitySet::default().with("NET_ADMIN").unwrap());
        check(default, libc::SYS_socket, packet, EPERM);
        check(default, libc::SYS_socket, libc::AF_RDS as u32, EPERM);
        let with_packet_sockets = default_program(default, true);
        assert_eq!(run(&with_packet_sockets, u32::try_from(libc::SYS_socket).unwrap(), AUDIT_ARCH, packet), ALLOW);
        check(admin, libc::SYS_socket, libc::AF_RDS as u32, ALLOW);
        check(admin, libc::SYS_socket, libc::AF_ALG as u32, EPERM);
    }

    #[test]
    fn calls_of_other_abis_kill_the_process() {
        let program = default_program(CapabilitySet::all(), false);
        assert_eq!(run(&program, 0, 0x4000_0003, 0), libc::SECCOMP_RET_KILL_PROCESS);
        assert_eq!(run(&program, X32_BIT | 1, AUDIT_ARCH, 0), libc::SECCOMP_RET_KILL_PROCESS);
    }

    #[test]
    fn the_program_is_small() {
        let length = default_program(CapabilitySet::default(), true).len();
        assert!(length < 400, "{length} instructions");
    }
}
