//! Sysctls of a pod. Only namespaced ones are allowed: any other changes the node's kernel
//! (CVE-2022-0811).

#![allow(clippy::disallowed_methods)]

use std::path::Path;

use super::RuntimeError;
use super::plan::{NetworkMode, SandboxPlan};

/// The linux namespace that isolates a sysctl.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Namespace {
    Network,
    Ipc,
    Uts,
}

const NAMESPACES: [(&str, Namespace); 6] = [
    ("net/", Namespace::Network),
    ("kernel/shm", Namespace::Ipc),
    ("kernel/msg", Namespace::Ipc),
    ("kernel/sem", Namespace::Ipc),
    ("fs/mqueue/", Namespace::Ipc),
    ("kernel/domainname", Namespace::Uts),
];

/// A sysctl that would change the node, worded as by the API server's validation.
#[derive(Debug, thiserror::Error)]
pub(super) enum NotIsolated {
    #[error("spec.securityContext.sysctls: {0:?} is not a namespaced sysctl")]
    Global(String),
    #[error("spec.securityContext.sysctls: {0:?} may not be specified when 'hostNetwork' is true")]
    HostNetwork(String),
    #[error("spec.securityContext.sysctls: {0:?} may not be specified when 'hostIPC' is true")]
    HostIpc(String),
}

pub(super) fn check(plan: &SandboxPlan) -> Result<(), NotIsolated> {
    for name in plan.sysctls.keys() {
        match path_of(name).and_then(|path| namespace_of(&path)) {
            None => return Err(NotIsolated::Global(name.clone())),
            Some(Namespace::Network | Namespace::Uts) if plan.network == NetworkMode::Host => {
                return Err(NotIsolated::HostNetwork(name.clone()));
            }
            Some(Namespace::Ipc) if plan.host_ipc => {
                return Err(NotIsolated::HostIpc(name.clone()));
            }
            Some(_) => {}
        }
    }
    Ok(())
}

/// Writes to the linux namespaces of the calling thread, as `/proc/sys` always does.
pub(super) fn set(name: &str, value: &str) -> Result<(), RuntimeError> {
    let path = path_of(name).filter(|path| namespace_of(path).is_some());
    let path =
        path.ok_or_else(|| RuntimeError::Refused(format!("{name:?} is not a namespaced sysctl")))?;
    std::fs::write(Path::new("/proc/sys").join(path), value)
        .map_err(RuntimeError::io(format!("sysctl {name}")))
}

fn namespace_of(path: &str) -> Option<Namespace> {
    NAMESPACES
        .iter()
        .find(|(prefix, _)| path.starts_with(prefix))
        .map(|(_, namespace)| *namespace)
}

/// Converts a name to a path below `/proc/sys`, and rejects names that would leave it. As in
/// `sysctl(8)`, the first separator decides which of `.` and `/` separates components:
/// `net.ipv4.conf.eth0/1.forwarding` is `net/ipv4/conf/eth0.1/forwarding`.
fn path_of(name: &str) -> Option<String> {
    let is_dotted = name
        .find(['.', '/'])
        .is_some_and(|first| name.as_bytes()[first] == b'.');
    let swap = |character| match character {
        '.' => '/',
        '/' => '.',
        other => other,
    };
    let path: String = if is_dotted {
        name.chars().map(swap).collect()
    } else {
        name.to_owned()
    };

    let is_plain = |part: &str| {
        !matches!(part, "" | "." | "..")
            && part
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-'))
    };
    path.split('/').all(is_plain).then_some(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_cannot_leave_proc_sys() {
        let cases = [
            ("net.ipv4.ip_forward", Some("net/ipv4/ip_forward")),
            ("net/ipv4/ip_forward", Some("net/ipv4/ip_forward")),
            (
                "net.ipv4.conf.eth0/1.forwarding",
                Some("net/ipv4/conf/eth0.1/forwarding"),
            ),
            (
                "net/ipv4/conf/eth0.1/forwarding",
                Some("net/ipv4/conf/eth0.1/forwarding"),
            ),
            ("net/../kernel/core_pattern", None),
            ("net.//.kernel.core_pattern", None),
            ("net..core", None),
            ("/net/core", None),
            ("", None),
        ];
        for (name, path) in cases {
            assert_eq!(path_of(name).as_deref(), path, "{name}");
        }
    }
}
