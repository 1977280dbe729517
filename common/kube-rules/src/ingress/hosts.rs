//! Which namespace owns a host name.
//!
//! The API server refuses an Ingress that claims a host of another namespace. Agents apply the same
//! ownership to what is stored, since an Ingress may be older than that rule, or than the
//! IngressClass that hands it to them.

use std::collections::{BTreeSet, HashMap};

use k8s_openapi::api::networking::v1::Ingress;

/// The hosts that an Ingress names in its rules and certificates.
pub fn hosts(ingress: &Ingress) -> impl Iterator<Item = &str> {
    let spec = ingress.spec.iter();
    let of_rules = spec
        .clone()
        .flat_map(|spec| spec.rules.iter().flatten())
        .filter_map(|rule| rule.host.as_ref());
    let of_tls = spec
        .flat_map(|spec| spec.tls.iter().flatten())
        .flat_map(|tls| tls.hosts.iter().flatten());
    of_rules
        .chain(of_tls)
        .map(String::as_str)
        .filter(|host| !host.is_empty())
}

/// Stands for all hosts that nobody names, as in nginx.
pub const CATCH_ALL: &str = "_";

/// Whether the Ingress is meant for requests to any host.
pub fn is_catch_all(ingress: &Ingress) -> bool {
    ingress.spec.as_ref().is_some_and(|spec| {
        let rules = spec.rules.as_deref().unwrap_or_default();
        let mut named = rules.iter().map(|rule| rule.host.as_deref());
        rules.is_empty() || named.any(|host| host.is_none_or(str::is_empty))
    })
}

/// The [`hosts`], and [`CATCH_ALL`] if the Ingress is one.
pub fn claimed_hosts(ingress: &Ingress) -> impl Iterator<Item = &str> {
    hosts(ingress).chain(is_catch_all(ingress).then_some(CATCH_ALL))
}

/// The oldest first.
pub fn by_age<'a>(ingresses: impl IntoIterator<Item = &'a Ingress>) -> Vec<&'a Ingress> {
    let mut ingresses: Vec<&Ingress> = ingresses.into_iter().collect();
    ingresses.sort_by_key(|Ingress { metadata, .. }| {
        (
            &metadata.creation_timestamp,
            &metadata.namespace,
            &metadata.name,
        )
    });
    ingresses
}

/// Hosts are written as in an Ingress: `shop.org`, or `*.shop.org` for exactly one more label.
#[derive(Clone, Debug, Default)]
pub struct HostOwners {
    shared: BTreeSet<String>,
    /// The namespace of the oldest Ingress that names a host.
    owners: HashMap<String, String>,
    /// For each wildcard, the owners of the hosts that it covers.
    covered: HashMap<String, BTreeSet<String>>,
}

impl HostOwners {
    /// `shared` are the values of [`SHARED_HOSTS_ANNOTATION`](super::SHARED_HOSTS_ANNOTATION).
    pub fn new<'a, 'b>(
        ingresses: impl IntoIterator<Item = &'a Ingress>,
        shared: impl IntoIterator<Item = &'b str>,
    ) -> Self {
        let shared = shared
            .into_iter()
            .flat_map(|list| list.split(','))
            .map(|host| host.trim().to_ascii_lowercase());
        let mut all = Self {
            shared: shared.collect(),
            ..Self::default()
        };

        for ingress in by_age(ingresses) {
            let namespace = ingress.metadata.namespace.as_deref().unwrap_or_default();
            for host in claimed_hosts(ingress) {
                if all.is_shared(host) || all.owners.contains_key(host) {
                    continue;
                }
                all.owners.insert(host.to_owned(), namespace.to_owned());
                all.covered
                    .entry(wildcard(host))
                    .or_default()
                    .insert(namespace.to_owned());
            }
        }
        all
    }

    /// The namespace that has the host, or else the wildcard for it. `None` if it is free or
    /// shared.
    pub fn owner(&self, host: &str) -> Option<&str> {
        if self.is_shared(host) {
            return None;
        }

        let owner = self
            .owners
            .get(host)
            .or_else(|| self.owners.get(&wildcard(host)));
        owner.map(String::as_str)
    }

    /// Whether rules and certificates of the namespace count for the host.
    pub fn may_serve(&self, namespace: &str, host: &str) -> bool {
        self.owner(host).is_none_or(|owner| owner == namespace)
    }

    /// Whether the namespace may start to name the host. A new wildcard must not cover hosts of
    /// others, who could otherwise not create their Ingresses again.
    pub fn may_claim(&self, namespace: &str, host: &str) -> bool {
        let covers_others = || {
            self.covered
                .get(host)
                .is_some_and(|all| all.iter().any(|owner| owner != namespace))
        };
        self.may_serve(namespace, host) && (self.owners.contains_key(host) || !covers_others())
    }

    pub fn is_shared(&self, host: &str) -> bool {
        !self.shared.is_empty()
            && ["*", host, &wildcard(host)]
                .iter()
                .any(|pattern| self.shared.contains(*pattern))
    }
}

/// The wildcard that covers a host. That of a wildcard is itself.
pub fn wildcard(host: &str) -> String {
    format!(
        "*.{}",
        host.split_once('.').map_or("", |(_, parent)| parent)
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn ingress(namespace: &str, day: u8, host: &str) -> Ingress {
        let metadata = json!({"namespace": namespace, "creationTimestamp": format!("2026-01-0{day}T00:00:00Z")});
        serde_json::from_value(json!({"metadata": metadata, "spec": {"rules": [{"host": host}]}}))
            .unwrap()
    }

    #[test]
    fn a_host_belongs_to_the_namespace_that_had_it_first_unless_it_is_shared() {
        let all = [
            ingress("late", 3, "a.org"),
            ingress("shop", 2, "a.org"),
            ingress("shop", 1, "*.shop.org"),
        ];
        for (shared, namespace, host, may_claim) in [
            ("", "shop", "a.org", true),
            ("", "late", "a.org", false),
            ("", "late", "b.org", true),
            ("", "late", "www.a.org", true),
            ("", "late", "*.org", false),
            ("", "shop", "*.org", true),
            ("", "late", "*.shop.org", false),
            ("", "late", "login.shop.org", false),
            ("", "shop", "login.shop.org", true),
            ("b.org, a.org", "late", "a.org", true),
            ("login.shop.org", "late", "login.shop.org", true),
            ("login.shop.org", "late", "*.shop.org", false),
            ("*.shop.org", "late", "login.shop.org", true),
            ("*", "late", "a.org", true),
        ] {
            let owners = HostOwners::new(&all, [shared]);
            assert_eq!(
                owners.may_claim(namespace, host),
                may_claim,
                "{namespace}, {host} with {shared:?}"
            );
        }
    }
}
