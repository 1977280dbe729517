//! The flags of etcd 3.5 to 3.8 as one table, which drives the command line, the environment, the
//! configuration file, the help and the warnings about flags without effect.
//!
//! Flags that Kontiki does not need stay in the table, so that existing manifests still start. The
//! table only names and types a flag; [`super::settings`] interprets it.

mod table;

use kontiki_encodings::duration;
pub use table::TABLE;

use crate::limits;

/// One flag.
#[derive(Clone, Copy, Debug)]
pub struct Flag {
    /// The name, without dashes.
    pub name: &'static str,
    pub kind: Kind,
    /// etcd's, in command-line syntax. [`Flag::effective_default`] is the one to show.
    pub default: &'static str,
    pub class: Class,
    pub group: Group,
    pub help: &'static str,
}

impl Flag {
    /// What applies if the flag is not given. Kontiki has its own values for a few flags.
    pub fn effective_default(&self) -> String {
        let name = match self.class {
            Class::Alias(name) => name,
            _ => self.name,
        };

        match name {
            "snapshot-count" => limits::FLUSH_ENTRIES.to_string(),
            "snapshot-catchup-entries" => limits::LOG_KEEP_ENTRIES.to_string(),
            "grpc-keepalive-interval" => duration::format(limits::KEEP_ALIVE_INTERVAL),
            // No value of theirs has the same effect, so their help describes it.
            "heartbeat-interval" | "election-timeout" | "corrupt-check-time" => String::new(),
            _ => self.default.to_owned(),
        }
    }
}

/// The type of a flag's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Given without a value, it is `true`.
    Bool,
    /// 0 to 2⁶⁴−1.
    Unsigned,
    /// 0 to 2³²−1.
    Unsigned32,
    Signed,
    /// Go's syntax: `1h2m`, `250ms`.
    Duration,
    Text,
    /// Comma-separated.
    List,
    /// Comma-separated URLs.
    Urls,
    Choice(&'static [&'static str]),
}

/// How a given flag is treated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Class {
    Served,
    /// Accepted with a warning that it has no effect.
    Ignored,
    /// Accepted without a warning, as in etcd.
    Silent,
    /// A deprecated name of another flag.
    Alias(&'static str),
    /// A deprecated flag for a feature gate.
    GateAlias(&'static str),
    /// Refused unless it has its default, because ignoring it would start a different cluster.
    Refused(&'static str),
    /// Exists only in the configuration file.
    FileOnly,
}

/// The flag's section in the help.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Group {
    Member,
    Clustering,
    Security,
    Auth,
    Monitoring,
    Logging,
    Tracing,
    Features,
    Unsafe,
    /// The flag is not listed.
    Hidden,
}

impl Group {
    pub const LISTED: [Self; 9] = [
        Self::Member,
        Self::Clustering,
        Self::Security,
        Self::Auth,
        Self::Monitoring,
        Self::Logging,
        Self::Tracing,
        Self::Features,
        Self::Unsafe,
    ];

    pub fn title(self) -> &'static str {
        match self {
            Self::Member => "Member",
            Self::Clustering => "Clustering",
            Self::Security => "Security",
            Self::Auth => "Auth",
            Self::Monitoring => "Profiling and monitoring",
            Self::Logging => "Logging",
            Self::Tracing => "Distributed tracing",
            Self::Features => "Features",
            Self::Unsafe => "Unsafe features",
            Self::Hidden => "",
        }
    }
}

impl Flag {
    /// Returns the name of the flag's variable, such as `ETCD_INITIAL_CLUSTER` for
    /// `initial-cluster`.
    pub fn environment(&self) -> String {
        format!("ETCD_{}", self.name.to_uppercase().replace('-', "_"))
    }

    /// Section (empty for the top level) and key in the configuration file; `None` if it cannot be
    /// set there.
    pub fn file_key(&self) -> Option<(&'static str, &'static str)> {
        match NESTED.iter().find(|(flag, ..)| *flag == self.name) {
            Some((_, section, key)) => Some((section, key)),
            None if ONLY_ON_THE_COMMAND_LINE.contains(&self.name)
                || self.class == Class::Silent =>
            {
                None
            }
            None => Some(("", self.name)),
        }
    }
}

/// Finds a flag by name.
pub fn find(name: &str) -> Option<&'static Flag> {
    TABLE
        .iter()
        .find(|flag| flag.name == name && flag.class != Class::FileOnly)
}

/// Finds the flag that a key of the configuration file sets.
pub fn find_file_key(section: &str, key: &str) -> Option<&'static Flag> {
    // The file spells this key differently from its flag.
    if (section, key) == ("", "experimental-snapshot-catch-up-entries") {
        return find("experimental-snapshot-catchup-entries");
    }
    TABLE
        .iter()
        .find(|flag| flag.file_key() == Some((section, key)))
}

/// The sections of the configuration file.
pub const SECTIONS: [&str; 3] = [CLIENT, PEER, SOCKET];

const CLIENT: &str = "client-transport-security";
const PEER: &str = "peer-transport-security";
const SOCKET: &str = "socket-options";

const NESTED: &[(&str, &str, &str)] = &[
    ("cert-file", CLIENT, "cert-file"),
    ("key-file", CLIENT, "key-file"),
    ("client-cert-file", CLIENT, "client-cert-file"),
    ("client-key-file", CLIENT, "client-key-file"),
    ("client-cert-auth", CLIENT, "client-cert-auth"),
    ("trusted-ca-file", CLIENT, "trusted-ca-file"),
    ("client-crl-file", CLIENT, "crl-file"),
    ("auto-tls", CLIENT, "auto-tls"),
    ("client-cert-allowed-cn", CLIENT, "allowed-cn"),
    ("client-cert-allowed-hostname", CLIENT, "allowed-hostname"),
    (
        "client-skip-client-san-verification",
        CLIENT,
        "skip-client-san-verification",
    ),
    ("peer-cert-file", PEER, "cert-file"),
    ("peer-key-file", PEER, "key-file"),
    ("peer-client-cert-file", PEER, "client-cert-file"),
    ("peer-client-key-file", PEER, "client-key-file"),
    ("peer-client-cert-auth", PEER, "client-cert-auth"),
    ("peer-trusted-ca-file", PEER, "trusted-ca-file"),
    ("peer-crl-file", PEER, "crl-file"),
    ("peer-auto-tls", PEER, "auto-tls"),
    ("peer-cert-allowed-cn", PEER, "allowed-cn"),
    ("peer-cert-allowed-hostname", PEER, "allowed-hostname"),
    (
        "peer-skip-client-san-verification",
        PEER,
        "skip-client-san-verification",
    ),
    ("socket-reuse-port", SOCKET, "reuse-port"),
    ("socket-reuse-address", SOCKET, "reuse-address"),
];

const ONLY_ON_THE_COMMAND_LINE: &[&str] = &[
    "config-file",
    "version",
    "raft-read-timeout",
    "raft-write-timeout",
];

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::config::values;

    #[test]
    fn names_are_unique_and_defaults_are_valid() {
        let mut seen = BTreeSet::new();
        for flag in TABLE {
            assert!(
                seen.insert(flag.name),
                "{} is in the table twice",
                flag.name
            );
            let empty = flag.default.is_empty() && flag.kind != Kind::Bool;
            assert!(
                empty || values::check(flag.kind, flag.default).is_ok(),
                "{}: {:?}",
                flag.name,
                flag.default
            );
            assert!(
                flag.group == Group::Hidden || !flag.help.is_empty(),
                "{} has no help",
                flag.name
            );
        }
    }

    #[test]
    fn every_alias_has_the_kind_of_its_target() {
        for flag in TABLE {
            if let Class::Alias(target) = flag.class {
                let target = find(target).unwrap_or_else(|| panic!("{}", flag.name));
                assert_eq!(
                    (flag.kind, target.class),
                    (target.kind, target.class),
                    "{}",
                    flag.name
                );
                assert!(!matches!(target.class, Class::Alias(_)), "{}", flag.name);
            }
        }
    }

    #[test]
    fn variables_and_file_keys_derive_from_the_name() {
        let flag = find("initial-cluster").unwrap();

        assert_eq!(flag.environment(), "ETCD_INITIAL_CLUSTER");
        assert_eq!(flag.file_key(), Some(("", "initial-cluster")));
        assert_eq!(
            find("peer-cert-file").unwrap().file_key(),
            Some(("peer-transport-security", "cert-file"))
        );
        assert_eq!(
            find_file_key("client-transport-security", "allowed-cn")
                .unwrap()
                .name,
            "client-cert-allowed-cn"
        );
        assert!(find("client-cert-allowed-cn").is_none());
        assert!(find_file_key("", "cert-file").is_none());
    }
}
