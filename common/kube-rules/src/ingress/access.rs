//! Who may reach the backends of an Ingress: source ranges, basic authentication, and how they
//! combine.

use std::net::IpAddr;

use http::HeaderValue;

use super::annotations::{NGINX, Parsed, Reader, list, one_of};
use super::{ExternalAuth, Ingress, Settings};
use crate::names::dns1123_subdomain;
use crate::network::{Family, Network};

const ALLOW_LISTS: &[&str] = &[
    "allowlist-source-range",
    "whitelist-source-range",
    "allow-list",
    "whitelist",
    "inbound-cidrs",
];
const DENY_LISTS: &[&str] = &["denylist-source-range", "deny-list", "blacklist"];

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Access {
    /// A client must be in each of them.
    allow_lists: Vec<Vec<Network>>,
    denied: Vec<Network>,
    pub basic: Option<BasicAuth>,
    pub external: Option<ExternalAuth>,
    /// `satisfy: any`: one of the allow-list, the password and the authentication service admits a
    /// client.
    pub is_any_enough: bool,
    /// Why nobody gets in.
    pub closed: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BasicAuth {
    /// Always the namespace of the Ingress, and the name.
    pub secret: (String, String),
    /// Whether each key of the Secret is a user. Otherwise, its key `auth` has an htpasswd file.
    pub is_map: bool,
    /// The value for `WWW-Authenticate`.
    pub challenge: HeaderValue,
}

/// What a client's address alone decides.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Admitted,
    Refused,
    MustAuthenticate,
}

impl Access {
    pub fn of(ingress: &Ingress) -> Self {
        Settings::of(ingress).access
    }

    pub(super) fn read(reader: &mut Reader<'_>, ingress: &Ingress) -> Self {
        if reader.peek("whitelist-source-range").is_some() {
            let what =
                format!("is the old name of {NGINX}/allowlist-source-range; it is still enforced");
            reader.warn("whitelist-source-range", &what);
        }

        Self {
            allow_lists: read_ranges(reader, ALLOW_LISTS),
            denied: read_ranges(reader, DENY_LISTS).concat(),
            basic: BasicAuth::read(
                reader,
                ingress.metadata.namespace.as_deref().unwrap_or_default(),
            ),
            external: ExternalAuth::read(reader, ingress),
            is_any_enough: reader.guard("satisfy", |text| {
                one_of(text, &[("all", false), ("any", true)])
            }) == Some(true),
            closed: None,
        }
    }

    pub fn is_restricted(&self) -> bool {
        self.closed.is_some()
            || self.authenticates()
            || !self.allow_lists.is_empty()
            || !self.denied.is_empty()
    }

    /// Whether the Ingress is served, and its source ranges have nothing against the client.
    pub fn admits(&self, client: IpAddr) -> bool {
        let is_in = |ranges: &Vec<Network>| {
            ranges
                .iter()
                .any(|range| range.contains(client.to_canonical()))
        };
        self.closed.is_none() && self.allow_lists.iter().all(is_in) && !is_in(&self.denied)
    }

    pub fn verdict(&self, client: IpAddr) -> Verdict {
        let is_in_range = self.admits(client);
        if self.closed.is_some() || !self.authenticates() {
            if is_in_range {
                Verdict::Admitted
            } else {
                Verdict::Refused
            }
        } else if self.is_any_enough {
            // To be missing from a deny-list is no credential.
            if is_in_range && !self.allow_lists.is_empty() {
                Verdict::Admitted
            } else {
                Verdict::MustAuthenticate
            }
        } else if is_in_range {
            Verdict::MustAuthenticate
        } else {
            Verdict::Refused
        }
    }

    pub(super) fn authenticates(&self) -> bool {
        self.basic.is_some() || self.external.is_some()
    }
}

impl BasicAuth {
    fn read(reader: &mut Reader<'_>, namespace: &str) -> Option<Self> {
        match (reader.peek("auth-type"), reader.peek("auth-secret")) {
            (None | Some("none"), None) => return None,
            (None, Some(_)) => reader.close("auth-secret", "needs auth-type"),
            (Some(_), None) => reader.close("auth-type", "needs auth-secret"),
            (Some(_), Some(_)) => {}
        }

        reader.guard("auth-type", |text| one_of(text, &[("basic", ())]))?;
        let secret = reader.guard("auth-secret", |text| secret_name(text, namespace))?;
        let is_map = reader.guard("auth-secret-type", |text| {
            one_of(text, &[("auth-file", false), ("auth-map", true)])
        });
        let challenge = reader.guard("auth-realm", challenge);

        Some(Self {
            secret: (namespace.to_owned(), secret),
            is_map: is_map.unwrap_or(false),
            challenge: challenge.unwrap_or(HeaderValue::from_static("Basic realm=\"\"")),
        })
    }
}

fn secret_name(text: &str, own_namespace: &str) -> Parsed<String> {
    let (namespace, name) = text.split_once('/').unwrap_or((own_namespace, text));
    if namespace != own_namespace {
        return Err("names a Secret of another namespace".to_owned());
    }
    match dns1123_subdomain(name) {
        Some(_) => Err("is not the name of a Secret".to_owned()),
        None => Ok(name.to_owned()),
    }
}

fn challenge(realm: &str) -> Parsed<HeaderValue> {
    let quoted = realm.replace('\\', r"\\").replace('"', "\\\"");
    HeaderValue::from_bytes(format!("Basic realm=\"{quoted}\"").as_bytes())
        .map_err(|_| "has a control character".to_owned())
}

fn read_ranges(reader: &mut Reader<'_>, names: &[&str]) -> Vec<Vec<Network>> {
    let range = |(index, text): (usize, &str)| {
        source_range(text)
            .ok_or_else(|| format!("has no address or network as its item {}", index + 1))
    };
    let lists = reader
        .take_any(names)
        .into_iter()
        .filter_map(|(key, text)| {
            let ranges: Parsed<Vec<Network>> = list(text).enumerate().map(range).collect();
            ranges.map_err(|why| reader.close(key, &why)).ok()
        });
    lists.collect()
}

/// A network, or a single address.
pub fn source_range(text: &str) -> Option<Network> {
    let single = || {
        text.parse()
            .ok()
            .and_then(|address| Network::new(address, Family::of(address).bits()))
    };
    Network::parse(text).or_else(single)
}
