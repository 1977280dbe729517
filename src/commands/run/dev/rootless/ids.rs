//! Makes this process root of a new user namespace, with the user's subordinate ids if there are any.

use std::fs;

use anyhow::{Context, Result};
use kontiki_node_agent::runtime::unshare_process;
use rustix::thread::UnshareFlags;

use super::super::caller::Account;
use super::gate::Gated;

const APPARMOR_SWITCH: &str = "kernel.apparmor_restrict_unprivileged_userns";

/// The sysctls that forbid user namespaces: each with the value that does, and one that does not.
const SWITCHES: [(&str, &str, &str); 3] = [
    (APPARMOR_SWITCH, "1", "0"),
    ("kernel.unprivileged_userns_clone", "0", "1"),
    ("user.max_user_namespaces", "0", "15000"),
];

/// This also enters the `further` namespaces. This process must have only one thread.
pub fn enter(further: UnshareFlags) -> Result<()> {
    let uid = rustix::process::geteuid().as_raw();
    let gid = rustix::process::getegid().as_raw();
    // A new namespace has limits of its own.
    let advice =
        advice(|name| fs::read_to_string(format!("/proc/sys/{}", name.replace('.', "/"))).ok());
    let helpers = mappers(uid, gid);

    let entered = unshare_process(UnshareFlags::NEWUSER | further).map_err(anyhow::Error::new);
    let mapped = entered.and_then(|()| match helpers {
        Some(helpers) => helpers.into_iter().try_for_each(|mut helper| {
            helper.release()?;
            helper.finish()
        }),
        None => map_only_own(uid, gid),
    });
    // AppArmor may allow the namespace, and take away its capabilities.
    let capable = mapped.and_then(|()| Ok(unshare_process(UnshareFlags::NEWNS)?));
    capable.with_context(|| {
        format!("cannot use a user namespace, which pods need without root. {advice}")
    })
}

/// Only these setuid programs may map more than the user's own id.
fn mappers(uid: u32, gid: u32) -> Option<[Gated; 2]> {
    let owners = [
        Some(uid.to_string()),
        Account::of(uid).map(|account| account.name),
    ];
    let mapper = |program, file, own: u32| {
        let (first, count) = subordinate(&fs::read_to_string(file).ok()?, &owners)?;
        // The process, then two ranges of inner id, outer id and count: the user becomes root.
        let numbers = [std::process::id(), 0, own, 1, 1, first, count];
        Gated::spawn(program, &numbers.map(|number| number.to_string())).ok()
    };
    Some([
        mapper("newuidmap", "/etc/subuid", uid)?,
        mapper("newgidmap", "/etc/subgid", gid)?,
    ])
}

/// The first id and the number of ids in the first range of one of the `owners`.
fn subordinate(file: &str, owners: &[Option<String>]) -> Option<(u32, u32)> {
    file.lines().find_map(
        |line| match line.trim().split(':').collect::<Vec<_>>()[..] {
            [owner, first, count] if owners.iter().flatten().any(|name| name == owner) => {
                first.parse().ok().zip(count.parse().ok())
            }
            _ => None,
        },
    )
}

fn map_only_own(uid: u32, gid: u32) -> Result<()> {
    fs::write("/proc/self/setgroups", "deny")?;
    fs::write("/proc/self/uid_map", format!("0 {uid} 1"))?;
    Ok(fs::write("/proc/self/gid_map", format!("0 {gid} 1"))?)
}

/// The likely cause of a refusal, and its remedy.
fn advice(sysctl: impl Fn(&str) -> Option<String>) -> String {
    let is_set = |(name, forbids, _): &(&str, &str, &str)| {
        sysctl(name).is_some_and(|value| value.trim() == *forbids)
    };
    let otherwise = "run as root, or use --agents 0";

    match SWITCHES.into_iter().find(is_set) {
        Some((name, forbids, allows)) => {
            let profile = match name {
                APPARMOR_SWITCH => "load Kontiki's AppArmor profile (docs/guide/install.md), ",
                _ => "",
            };
            format!(
                "{name} is {forbids}, which forbids them: {profile}run `sudo sysctl {name}={allows}`, {otherwise}"
            )
        }
        None => {
            format!("A container's seccomp profile may forbid them: allow them there, {otherwise}")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_is_found_by_name_or_number() {
        let file = "other:100000:65536\n1000:165536:65536\nme:231072:1000\n";
        assert_eq!(
            subordinate(file, &[Some("1000".into()), None]),
            Some((165_536, 65_536))
        );
        assert_eq!(
            subordinate(file, &[Some("me".into())]),
            Some((231_072, 1000))
        );
        assert_eq!(subordinate(file, &[Some("m".into())]), None);
    }

    #[test]
    fn apparmors_restriction_is_named_with_its_remedy() {
        let on_ubuntu = advice(|name| name.contains("apparmor").then(|| "1\n".to_owned()));
        assert!(on_ubuntu.contains("AppArmor profile"), "{on_ubuntu}");
        assert!(
            on_ubuntu.contains("`sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0`"),
            "{on_ubuntu}"
        );
    }
}
