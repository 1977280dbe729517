//! The sysctls that the pod network needs. Each is written only if it differs, so that they can be
//! checked often.

use std::io;
use std::path::Path;

/// Makes the machine a router for IPv4.
pub(super) fn forward_ipv4() -> io::Result<()> {
    ensure("/proc/sys/net/ipv4/ip_forward", "1")
}

pub(super) fn forward_ipv6() -> io::Result<()> {
    const ALL: &str = "/proc/sys/net/ipv6/conf/all/forwarding";
    // Each write makes the kernel drop the default routes that it has learnt.
    if has(ALL, "1") {
        return Ok(());
    }

    for interface in std::fs::read_dir("/proc/sys/net/ipv6/conf")? {
        // With forwarding, 1 would ignore router advertisements, and the machine would lose its own
        // default route.
        let interface = interface?.path();
        let is_host =
            has(interface.join("accept_ra"), "1") && has(interface.join("forwarding"), "0");
        if is_host && !interface.ends_with("default") {
            std::fs::write(interface.join("accept_ra"), "2")?;
        }
    }

    std::fs::write(ALL, "1")
}

/// Sets up an interface that carries packets of pods. The interface then ignores router
/// advertisements, with which a pod could become the node's gateway (CVE-2020-10749).
pub(super) fn carry_pods(interface: &str) -> io::Result<()> {
    set("ipv6", interface, "accept_ra", "0")?;
    set("ipv4", interface, "forwarding", "1")
}

pub(crate) fn configure_tunnel(interface: &str) -> io::Result<()> {
    carry_pods(interface)?;
    // Loose: another agent of this machine may send the answers.
    set("ipv4", interface, "rp_filter", "2")
}

/// Lets connections of pods continue to a loopback address of the node when a Service leads there.
/// Safe only together with the [boundary rules](super::boundary_rules).
pub(super) fn route_localnet(bridge: &str) -> io::Result<()> {
    set("ipv4", bridge, "route_localnet", "1")
}

/// Whether ports must be isolated, or a pod with a packet socket could send frames to a neighbour,
/// past NetworkPolicies. With `br_netfilter`, the policies see such frames. It also bridges what a
/// Service leads to a neighbour, which isolation would drop.
pub(super) fn ports_need_isolation() -> bool {
    !["iptables", "ip6tables"]
        .iter()
        .any(|name| has(format!("/proc/sys/net/bridge/bridge-nf-call-{name}"), "1"))
}

pub(super) fn set(family: &str, interface: &str, setting: &str, value: &str) -> io::Result<()> {
    match ensure(
        &format!("/proc/sys/net/{family}/conf/{interface}/{setting}"),
        value,
    ) {
        // The kernel has no IPv6, or the interface does not exist.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

fn ensure(path: &str, value: &str) -> io::Result<()> {
    if has(path, value) {
        Ok(())
    } else {
        std::fs::write(path, value)
    }
}

fn has(path: impl AsRef<Path>, value: &str) -> bool {
    std::fs::read_to_string(path).is_ok_and(|text| text.trim() == value)
}
