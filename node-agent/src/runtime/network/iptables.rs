//! Lets packets of pods pass the host's iptables, which Docker and ufw tell to drop what no rule
//! accepts.
//!
//! A packet must pass every base chain, so accepting it in the agent's own table would not help.
//! The rules go through the `iptables` program, because it refuses a table with rules that it
//! cannot read back. They come last, so the administrator's own rules still apply. On the node
//! itself, pods reach only what Services lead to.

#![allow(clippy::disallowed_methods)]

use std::io;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use kontiki_rules::network::Family;

use super::firewall::{BaseChain, base_chains};
use crate::runtime::network::table_name;

/// The kernel has two implementations, and a host may use both at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Backend {
    NfTables,
    Legacy,
}

/// The table `filter` of one family and backend.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Filter {
    pub family: Family,
    pub backend: Backend,
}

impl Filter {
    /// The tables that exist. Asking `iptables` about another one would create it.
    pub(crate) fn all(chains: &[BaseChain]) -> Vec<Self> {
        let of_nf_tables = Family::BOTH.map(|family| Self {
            family,
            backend: Backend::NfTables,
        });
        let exists = |filter: &Self| chains.iter().any(|chain| chain.filter() == Some(*filter));
        of_nf_tables
            .into_iter()
            .filter(exists)
            .chain(Self::legacy())
            .collect()
    }

    pub(crate) fn legacy() -> impl Iterator<Item = Self> {
        let exists = |(_, file): &(Family, &str)| {
            std::fs::read_to_string(file)
                .is_ok_and(|tables| tables.lines().any(|table| table == "filter"))
        };
        let files = [
            (Family::V4, "/proc/net/ip_tables_names"),
            (Family::V6, "/proc/net/ip6_tables_names"),
        ];
        files.into_iter().filter(exists).map(|(family, _)| Self {
            family,
            backend: Backend::Legacy,
        })
    }

    /// Adds the rules for a bridge where they are needed and missing.
    pub(crate) fn admit(self, bridge: &str) -> io::Result<()> {
        self.run_all(&admission(&self.list()?, bridge))
    }

    /// Lists the rules in the format of `iptables -S`.
    pub(crate) fn list(self) -> io::Result<String> {
        self.run("-S")
    }

    fn run_all(self, commands: &[String]) -> io::Result<()> {
        commands
            .iter()
            .try_for_each(|arguments| self.run(arguments).map(drop))
    }

    fn run(self, arguments: &str) -> io::Result<String> {
        let program = self.program()?;
        let mut command = Command::new(&program);
        let output = command
            .args(["--wait", "5"])
            .args(arguments.split(' '))
            .stdin(Stdio::null())
            .output()?;

        if !output.status.success() {
            let said = String::from_utf8_lossy(&output.stderr);
            return Err(io::Error::other(format!(
                "{} {arguments}: {}",
                program.display(),
                said.trim()
            )));
        }
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    fn program(self) -> io::Result<PathBuf> {
        let plain = if self.family == Family::V4 {
            "iptables"
        } else {
            "ip6tables"
        };
        let suffix = if self.backend == Backend::Legacy {
            "legacy"
        } else {
            "nft"
        };

        // Not every `PATH` has the `sbin` directories.
        let path = std::env::var_os("PATH").unwrap_or_default();
        let folders: Vec<_> = std::env::split_paths(&path)
            .chain(["/usr/sbin".into(), "/sbin".into()])
            .collect();
        let find = |name: &str| {
            folders
                .iter()
                .map(|folder| folder.join(name))
                .find(|file| file.is_file())
        };

        let found = find(&format!("{plain}-{suffix}")).or_else(|| find(plain));
        found.ok_or_else(|| {
            io::Error::new(io::ErrorKind::NotFound, format!("{plain} is not installed"))
        })
    }
}

pub(crate) fn remove_rules(bridge: &str) {
    for filter in Filter::all(&base_chains().unwrap_or_default()) {
        let removed = filter.list().and_then(|listing| {
            let chains = wanted(bridge).map(|(chain, _)| removal(&listing, chain, bridge));
            filter.run_all(&chains.concat())
        });
        if let Err(error) = removed {
            tracing::debug!(%error, "cannot remove rules from iptables");
        }
    }
}

/// What to accept in each chain.
fn wanted(bridge: &str) -> [(&'static str, Vec<String>); 2] {
    let forwarded = vec![
        format!("-i {bridge}"),
        format!("-o {bridge}"),
        // Node ports and load balancers that lead to the pods of other nodes.
        format!("-m mark --mark {HIDE_CLIENT:#x}/{HIDE_CLIENT:#x}"),
        "-m conntrack --ctstate RELATED,ESTABLISHED".to_owned(),
    ];
    [
        ("FORWARD", forwarded),
        (
            "INPUT",
            vec![format!("-i {bridge} -m conntrack --ctstate DNAT")],
        ),
    ]
}

fn accept(bridge: &str) -> String {
    format!("-m comment --comment {} -j ACCEPT", table_name(bridge))
}

fn rules<'a>(listing: &'a str, chain: &str) -> Vec<&'a str> {
    let start = format!("-A {chain} ");
    listing
        .lines()
        .filter_map(|line| line.strip_prefix(&start))
        .collect()
}

/// Whether no packet gets past this rule unharmed. ufw logs the rest as blocked, and may reject it.
fn is_last_word(rule: &str) -> bool {
    [
        "-j DROP",
        "-j REJECT",
        "-j ufw-after-logging-",
        "-j ufw6-after-logging-",
    ]
    .iter()
    .any(|last| rule.starts_with(last))
}

/// Whether a chain drops or rejects what none of its rules accepts.
pub(crate) fn drops_by_default(listing: &str, chain: &str) -> bool {
    let policy = format!("-P {chain} DROP");
    listing.lines().any(|line| line == policy)
        || rules(listing, chain).into_iter().any(is_last_word)
}

/// The arguments of the `iptables` commands that put the agent's rules in place.
fn admission(listing: &str, bridge: &str) -> Vec<String> {
    let accept = accept(bridge);
    let mut commands = Vec::new();

    for (chain, matches) in wanted(bridge) {
        let reached = rules(listing, chain)
            .into_iter()
            .take_while(|rule| !is_last_word(rule));
        let (own, others): (Vec<&str>, Vec<&str>) =
            reached.partition(|rule| rule.ends_with(&accept));
        // Counted, not compared: a version of `iptables` that spells them differently must not
        // cause a loop.
        if own.len() == matches.len() || !drops_by_default(listing, chain) {
            continue;
        }

        commands.extend(removal(listing, chain, bridge));
        let numbered = matches.iter().zip(others.len() + 1..);
        commands.extend(
            numbered.map(|(matches, number)| format!("-I {chain} {number} {matches} {accept}")),
        );
    }
    commands
}

fn removal(listing: &str, chain: &str, bridge: &str) -> Vec<String> {
    let accept = accept(bridge);
    let own = rules(listing, chain)
        .into_iter()
        .filter(|rule| rule.ends_with(&accept));
    own.map(|rule| format!("-D {chain} {rule}")).collect()
}

/// Marks packets whose source has to be hidden. The same bit as kube-proxy's.
pub(crate) const HIDE_CLIENT: u32 = 0x4000;

#[cfg(test)]
mod tests {
    use expect_test::{Expect, expect};

    use super::*;

    fn check(listing: &str, expected: &Expect) {
        let commands = admission(&listing.replace("OURS", &accept("br")), "br");
        expected.assert_eq(&commands.join("\n").replace(&accept("br"), "OURS"));
    }

    #[test]
    fn a_host_that_drops_nothing_gets_no_rules() {
        check(
            "-P INPUT ACCEPT\n-P FORWARD ACCEPT\n-A FORWARD -s 192.0.2.0/24 -j DROP",
            &expect![""],
        );
    }

    #[test]
    fn the_rules_follow_those_of_docker() {
        let expected = expect![[r"
            -I FORWARD 3 -i br OURS
            -I FORWARD 4 -o br OURS
            -I FORWARD 5 -m mark --mark 0x4000/0x4000 OURS
            -I FORWARD 6 -m conntrack --ctstate RELATED,ESTABLISHED OURS"]];
        check(
            "-P FORWARD DROP\n-A FORWARD -j DOCKER-USER\n-A FORWARD -j DOCKER-FORWARD",
            &expected,
        );
    }

    #[test]
    fn a_rule_behind_a_final_reject_moves_before_it() {
        let expected = expect![[r"
            -D INPUT -i br -m conntrack --ctstate DNAT OURS
            -I INPUT 2 -i br -m conntrack --ctstate DNAT OURS"]];
        let listing =
            "-A INPUT -i lo -j ACCEPT\n-A INPUT -j REJECT --reject-with icmp-host-prohibited";
        check(
            &format!("{listing}\n-A INPUT -i br -m conntrack --ctstate DNAT OURS"),
            &expected,
        );
    }

    #[test]
    fn rules_that_are_in_place_stay() {
        let listing = "-P INPUT DROP\n-A INPUT -i br -m conntrack --ctstate DNAT OURS\n-A INPUT -j ufw-after-logging-input";
        check(listing, &expect![""]);
    }
}
