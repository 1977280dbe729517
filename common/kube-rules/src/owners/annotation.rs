//! The table as a Node has it, in JSON: `{"machine": ["0.0.0.0:22/TCP"], "namespace/shop": ["shop.org"]}`.
//!
//! It does not say what is in use. So an agent that starts gives each entry a whole grace period.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};

use super::{Entry, Name, Owner, Owners, Port};
use crate::ingress::{SOCKETS_ANNOTATION, sockets};
use crate::kubelet::AGENT_RUNTIME;
use crate::network::Protocol;
use crate::network::limits::{PUBLISHED_HOSTS_MAX, PUBLISHED_OWNERS_MAX};

/// Annotation of a Node: its [`Owners`].
pub const OWNERS_ANNOTATION: &str = "kontiki/owners";

/// With this value an administrator ends the grace periods. A missing annotation cannot mean that,
/// because a restore may remove it.
pub const RELEASE: &str = "release";

/// Whether the agent with this `containerRuntimeVersion` ignores the annotation. After a rollback
/// to it, the Node has a table that gets more wrong every day.
pub fn keeps_no_table(runtime: &str) -> bool {
    let release = runtime.strip_prefix(AGENT_RUNTIME);
    release.is_some_and(|release| release.starts_with("0.6."))
}

impl Owners {
    /// The table of the Node that has this `containerRuntimeVersion` and these annotations. Skips
    /// what it cannot read.
    pub fn of<'a>(runtime: &str, annotation: impl Fn(&str) -> Option<&'a str>) -> Self {
        let text = annotation(OWNERS_ANNOTATION).filter(|_| !keeps_no_table(runtime));
        let text = text.unwrap_or_default();
        let stored: BTreeMap<String, Vec<String>> = serde_json::from_str(text).unwrap_or_default();

        let mut owners = Self::default();
        for (key, items) in stored {
            let Some(owner) = parse_owner(&key) else {
                continue;
            };
            for item in items {
                let entry = Entry::new(owner.clone(), 0);
                if let Some(port) = parse_port(&item) {
                    owners.ports.insert(port, entry);
                } else {
                    let name = item.parse().map_or(Name::Host(item), Name::Address);
                    owners.names.insert(name, entry);
                }
            }
        }

        // An agent of the last release writes no table, but says where its proxy listens.
        for socket in sockets(annotation(SOCKETS_ANNOTATION).unwrap_or_default()) {
            let port = Port {
                protocol: Protocol::Tcp,
                number: socket.port(),
                address: Ipv4Addr::UNSPECIFIED.into(),
            };
            if owners.is_free(port) {
                owners.ports.insert(port, Entry::new(Owner::Proxy, 0));
            }
        }
        owners
    }

    /// The value of the [`OWNERS_ANNOTATION`].
    pub fn annotation(&self) -> String {
        let ports = self.ports.iter().map(|(it, entry)| (entry, it.to_string()));
        let names = self.names.iter().map(|(it, entry)| (entry, it.to_string()));

        // The owners take turns, so that one with many entries displaces only its own.
        let mut counts = BTreeMap::<(bool, &Owner), usize>::new();
        let mut items: Vec<_> = ports
            .chain(names)
            .map(|(entry, item)| {
                let count = counts.entry((entry.is_evident, &entry.owner)).or_default();
                *count += 1;
                (entry.is_evident, *count, &entry.owner, item)
            })
            .collect();
        items.sort_unstable();

        let mut stored = BTreeMap::<String, BTreeSet<String>>::new();
        let mut size = "{}".len();
        for (is_evident, _, owner, item) in items {
            let key = owner_key(owner);
            if !stored.contains_key(&key) {
                size += key.len() + r#""":[],"#.len();
            }
            size += item.len() + r#""","#.len();
            if size > PUBLISHED_OWNERS_MAX || (is_evident && size > PUBLISHED_HOSTS_MAX) {
                break;
            }
            stored.entry(key).or_default().insert(item);
        }
        serde_json::json!(stored).to_string()
    }
}

impl fmt::Display for Port {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let socket = SocketAddr::new(self.address, self.number);
        write!(formatter, "{socket}/{}", self.protocol)
    }
}

impl fmt::Display for Name {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(address) => address.fmt(formatter),
            Self::Host(host) => host.fmt(formatter),
        }
    }
}

fn parse_port(text: &str) -> Option<Port> {
    let (socket, protocol) = text.split_once('/')?;
    let socket: SocketAddr = socket.parse().ok()?;
    Some(Port {
        protocol: Protocol::parse(Some(protocol)),
        number: socket.port(),
        address: socket.ip(),
    })
}

fn owner_key(owner: &Owner) -> String {
    match owner {
        Owner::Kontiki => "kontiki".to_owned(),
        Owner::Proxy => "ingress".to_owned(),
        Owner::Machine => "machine".to_owned(),
        Owner::Namespace(name) => format!("namespace/{name}"),
        Owner::Pods(name) => format!("pods/{name}"),
    }
}

fn parse_owner(key: &str) -> Option<Owner> {
    match key.split_once('/') {
        None if key == "ingress" => Some(Owner::Proxy),
        None if key == "machine" => Some(Owner::Machine),
        Some(("namespace", name)) => Some(Owner::Namespace(name.to_owned())),
        Some(("pods", name)) => Some(Owner::Pods(name.to_owned())),
        _ => None,
    }
}
