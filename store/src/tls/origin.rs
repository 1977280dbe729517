//! Checks that a member connects from an address that its certificate covers, as etcd does.
//!
//! A certificate without addresses and DNS names passes. A DNS name matches if it resolves to the
//! caller's address, or if that address resolves to the name. A wildcard can match only the second
//! way.

use kontiki_tls::Owner;
use std::future::Future;
use std::io;
use std::net::IpAddr;

use crate::io::network::resolve;

/// DNS lookups.
pub(super) trait Dns: Sync {
    fn has(&self, name: &str, address: IpAddr) -> impl Future<Output = bool> + Send;
    /// The name of an address.
    fn name_of(&self, address: IpAddr) -> impl Future<Output = Option<String>> + Send;
}

/// The system resolver.
pub(super) struct Resolver;

impl Dns for Resolver {
    async fn has(&self, name: &str, address: IpAddr) -> bool {
        resolve(name)
            .await
            .is_ok_and(|found| found.contains(&address))
    }

    async fn name_of(&self, address: IpAddr) -> Option<String> {
        // Fails only while the runtime shuts down.
        tokio::task::spawn_blocking(move || dns_lookup::lookup_addr(&address).ok())
            .await
            .ok()
            .flatten()
    }
}

/// # Errors
/// `PermissionDenied` if the certificate does not cover the address.
pub(super) async fn check(owner: &Owner, from: IpAddr, dns: &impl Dns) -> io::Result<()> {
    let Owner {
        addresses,
        dns_names,
        ..
    } = owner;
    if (addresses.is_empty() && dns_names.is_empty()) || addresses.contains(&from) {
        return Ok(());
    }

    for name in dns_names.iter().filter(|name| !name.starts_with("*.")) {
        if dns.has(name, from).await {
            return Ok(());
        }
    }
    if !dns_names.is_empty()
        && let Some(found) = dns.name_of(from).await
        && dns_names.iter().any(|name| covers(name, &found))
    {
        return Ok(());
    }

    Err(io::Error::new(
        io::ErrorKind::PermissionDenied,
        format!("tls: {from:?} does not match any of DNSNames {dns_names:?} or {addresses:?}"),
    ))
}

/// As in etcd, a wildcard matches any number of labels here.
fn covers(name: &str, found: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let found = found.trim_end_matches('.').to_ascii_lowercase();
    match name
        .strip_prefix('*')
        .filter(|domain| domain.starts_with('.'))
    {
        Some(domain) => found.len() > domain.len() && found.ends_with(domain),
        None => name == found,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fixed DNS records of names and addresses.
    struct Records {
        forward: &'static [(&'static str, &'static str)],
        reverse: &'static [(&'static str, &'static str)],
    }

    impl Dns for Records {
        async fn has(&self, name: &str, address: IpAddr) -> bool {
            self.forward.contains(&(name, address.to_string().as_str()))
        }

        async fn name_of(&self, address: IpAddr) -> Option<String> {
            let found = self
                .reverse
                .iter()
                .find(|(_, listed)| *listed == address.to_string());
            found.map(|(name, _)| (*name).to_owned())
        }
    }

    const RECORDS: Records = Records {
        forward: &[("a.example.org", "10.0.0.1")],
        reverse: &[
            ("B.example.org.", "10.0.0.2"),
            ("c.z1.example.org", "10.0.0.3"),
            ("badexample.org", "10.0.0.4"),
        ],
    };

    async fn check(dns_names: &[&str], addresses: &[&str], from: &str) -> bool {
        let owner = Owner {
            dns_names: dns_names.iter().map(|name| (*name).to_owned()).collect(),
            addresses: addresses
                .iter()
                .map(|address| address.parse().unwrap())
                .collect(),
            ..Owner::default()
        };
        super::check(&owner, from.parse().unwrap(), &RECORDS)
            .await
            .is_ok()
    }

    #[tokio::test]
    async fn a_name_matches_by_forward_or_reverse_lookup() {
        assert!(check(&[], &[], "10.0.0.9").await);
        assert!(
            check(&[], &["10.0.0.9"], "10.0.0.9").await
                && !check(&[], &["10.0.0.9"], "10.0.0.8").await
        );
        assert!(check(&["x", "a.example.org"], &[], "10.0.0.1").await);
        assert!(check(&["b.example.org"], &["10.0.0.9"], "10.0.0.2").await);
        assert!(!check(&["a.example.org", "b.example.org"], &[], "10.0.0.3").await);
    }

    #[tokio::test]
    async fn a_wildcard_covers_names_in_its_domain() {
        for from in ["10.0.0.2", "10.0.0.3"] {
            assert!(check(&["*.example.org"], &[], from).await, "{from}");
        }
        for from in ["10.0.0.1", "10.0.0.4", "10.0.0.5"] {
            assert!(!check(&["*.example.org"], &[], from).await, "{from}");
        }
        assert!(!check(&["*", "*example.org"], &[], "10.0.0.4").await);
    }
}
