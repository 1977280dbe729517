//! The certificates of Ingresses, chosen by the host name that a client sends when it connects.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::api::networking::v1::{Ingress, IngressTLS};
use kontiki_rules::ingress::{HostOwners, by_age, hosts};
use kontiki_rules::network::limits::INGRESS_CERTIFICATES_MAX;
use kontiki_tls::{Owner, key_pair_from_pem};
use kube::ResourceExt as _;
use rustls::sign::CertifiedKey;

use super::host::{ByHost, HostPattern};

/// Namespace and name.
pub(crate) type SecretName = (String, String);

#[derive(Debug)]
pub(crate) struct Certificates {
    by_host: ByHost<Arc<CertifiedKey>>,
    /// For clients that connect to an address, and so send no name.
    by_address: BTreeMap<IpAddr, Arc<CertifiedKey>>,
    /// Behind a load balancer or NAT, the address that such a client has used is unknown here.
    for_addresses: Option<Arc<CertifiedKey>>,
    /// The certificate for all other hosts. No client trusts it, but those that do not ask for
    /// trust can connect.
    fallback: Arc<CertifiedKey>,
}

impl Certificates {
    pub(crate) fn new<'a>(
        ingresses: impl IntoIterator<Item = &'a Ingress>,
        owners: &HostOwners,
        secrets: &BTreeMap<SecretName, Arc<CertifiedKey>>,
        fallback: Arc<CertifiedKey>,
    ) -> Self {
        let mut by_host = ByHost::default();
        let mut by_address = BTreeMap::new();
        let mut for_addresses = None;
        // A certificate may have thousands of names, and thousands of entries may refer to it.
        let mut read = BTreeSet::new();
        let ingresses = by_age(ingresses);

        for ingress in &ingresses {
            let namespace = ingress.namespace().unwrap_or_default();
            for tls in entries(ingress) {
                let secret = (
                    namespace.clone(),
                    tls.secret_name.clone().unwrap_or_default(),
                );
                let Some(certificate) = secrets.get(&secret) else {
                    continue;
                };
                let hosts = match tls.hosts.as_ref().filter(|hosts| !hosts.is_empty()) {
                    Some(hosts) => hosts.clone(),
                    None if read.insert(secret) => {
                        let owner = owner(certificate);
                        for address in owner.addresses {
                            by_address
                                .entry(address)
                                .or_insert_with(|| certificate.clone());
                            for_addresses.get_or_insert_with(|| certificate.clone());
                        }
                        owner.dns_names
                    }
                    None => continue,
                };
                for host in hosts
                    .iter()
                    .filter(|host| owners.may_serve(&namespace, &host.to_ascii_lowercase()))
                {
                    by_host
                        .entry(HostPattern::new(Some(host)))
                        .or_insert_with(|| certificate.clone());
                }
            }
        }

        // As in ingress-nginx, a rule's host that no entry lists gets a certificate that covers it.
        let mut covering = BTreeMap::new();
        for ingress in ingresses {
            let namespace = ingress.namespace().unwrap_or_default();
            let unlisted = hosts(ingress).filter(|host| {
                by_host.matching(host).next().is_none() && owners.may_serve(&namespace, host)
            });
            let unlisted: Vec<_> = unlisted.map(str::to_owned).collect();
            if unlisted.is_empty() {
                continue;
            }

            let own = Vec::from_iter(secret_names([ingress]));
            for (name, certificate) in own.iter().filter_map(|name| secrets.get_key_value(name)) {
                let covered = covering.entry(name).or_insert_with(|| covered(certificate));
                for host in &unlisted {
                    if covered.matching(host).next().is_some() {
                        by_host
                            .entry(HostPattern::new(Some(host)))
                            .or_insert_with(|| certificate.clone());
                    }
                }
            }
        }

        Self {
            by_host,
            by_address,
            for_addresses,
            fallback,
        }
    }

    /// `address` is the one at which the connection has arrived.
    pub(crate) fn find(&self, host: Option<&str>, address: IpAddr) -> Arc<CertifiedKey> {
        let found = match host {
            Some(host) => self.by_host.matching(host).next(),
            None => self
                .by_address
                .get(&address)
                .or(self.for_addresses.as_ref()),
        };
        found.unwrap_or(&self.fallback).clone()
    }

    /// Whether the host of a request, which may be an address, has a certificate of an Ingress.
    pub(crate) fn covers(&self, host: &str) -> bool {
        match host.trim_matches(['[', ']']).parse() {
            Ok(address) => self.by_address.contains_key(&address),
            Err(_) => self.by_host.matching(host).next().is_some(),
        }
    }
}

pub(super) fn entries(ingress: &Ingress) -> impl Iterator<Item = &IngressTLS> {
    ingress
        .spec
        .iter()
        .flat_map(|spec| spec.tls.iter().flatten())
        .take(INGRESS_CERTIFICATES_MAX)
}

/// The Secrets that Ingresses name.
pub(crate) fn secret_names<'a>(
    ingresses: impl IntoIterator<Item = &'a Ingress>,
) -> BTreeSet<SecretName> {
    let of = |ingress: &'a Ingress| {
        let names = entries(ingress)
            .filter_map(|tls| tls.secret_name.clone())
            .filter(|name| !name.is_empty());
        names.map(|name| (ingress.namespace().unwrap_or_default(), name))
    };
    ingresses.into_iter().flat_map(of).collect()
}

/// Reads a Secret of type `kubernetes.io/tls`.
pub(crate) fn parse(secret: &Secret) -> Result<CertifiedKey, String> {
    let field = |name: &str| {
        let data = secret.data.as_ref().and_then(|data| data.get(name));
        data.map(|data| data.0.as_slice())
            .ok_or_else(|| format!("it has no {name}"))
    };

    let pair = key_pair_from_pem(field("tls.crt")?, field("tls.key")?);
    pair.map(Arc::unwrap_or_clone)
        .map_err(|error| error.to_string())
}

fn owner(certificate: &CertifiedKey) -> Owner {
    let owner = certificate.cert.first().and_then(Owner::of);
    owner.unwrap_or_default()
}

/// The host names in a certificate.
pub(super) fn names(certificate: &CertifiedKey) -> Vec<String> {
    owner(certificate).dns_names
}

fn covered(certificate: &CertifiedKey) -> ByHost<()> {
    let mut covered = ByHost::default();
    for name in names(certificate).iter().filter(|name| !name.is_empty()) {
        covered.entry(HostPattern::new(Some(name))).or_default();
    }
    covered
}

#[cfg(test)]
mod tests {
    use k8s_openapi::ByteString;
    use serde_json::json;

    use super::*;

    const NODE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 9));

    fn secret(hosts: &[&str]) -> Secret {
        let hosts: Vec<String> = hosts.iter().map(|host| (*host).to_owned()).collect();
        let made = rcgen::generate_simple_self_signed(hosts).unwrap();
        let data = [
            ("tls.crt", made.cert.pem()),
            ("tls.key", made.signing_key.serialize_pem()),
        ];
        let data = data.map(|(name, pem)| (name.to_owned(), ByteString(pem.into_bytes())));
        Secret {
            data: Some(data.into()),
            ..Secret::default()
        }
    }

    fn read(secret: &Secret) -> Result<Arc<CertifiedKey>, String> {
        parse(secret).map(Arc::new)
    }

    #[test]
    fn the_host_name_selects_the_certificate() {
        let ingress = json!({
            "metadata": {"name": "a", "namespace": "shop"},
            "spec": {"rules": [{"host": "a.more.org"}, {"host": "bare.org"}], "tls": [
                {"hosts": ["more.org"], "secretName": "more"},
                {"hosts": ["shop.org"], "secretName": "shop"},
                {"hosts": ["*.shop.org"], "secretName": "wildcard"},
                {"secretName": "named"},
                {"hosts": ["lost.org"], "secretName": "missing"},
            ]},
        });
        let ingress: Ingress = serde_json::from_value(ingress).unwrap();
        let name = |name: &str| ("shop".to_owned(), name.to_owned());
        assert_eq!(
            secret_names([&ingress]),
            ["more", "shop", "wildcard", "named", "missing"]
                .map(name)
                .into()
        );

        let secrets = [
            ("shop", "shop.org"),
            ("wildcard", "*.shop.org"),
            ("named", "named.org"),
            ("more", "*.more.org"),
        ]
        .map(|(secret_name, host)| (name(secret_name), read(&secret(&[host])).unwrap()));
        let certificates = Certificates::new(
            [&ingress],
            &HostOwners::default(),
            &secrets.into(),
            read(&secret(&["fallback"])).unwrap(),
        );
        for (host, expected) in [
            (Some("shop.org"), "shop.org"),
            (Some("www.shop.org"), "*.shop.org"),
            (Some("named.org"), "named.org"),
            (Some("a.more.org"), "*.more.org"),
            (Some("b.more.org"), "fallback"),
            (Some("bare.org"), "fallback"),
            (Some("lost.org"), "fallback"),
            (None, "fallback"),
        ] {
            assert_eq!(
                names(&certificates.find(host, NODE)),
                [expected],
                "{host:?}"
            );
        }
    }

    #[test]
    fn a_certificate_of_another_namespace_does_not_replace_that_of_a_host() {
        let ingress = |namespace: &str, spec| {
            serde_json::from_value::<Ingress>(
                json!({"metadata": {"namespace": namespace}, "spec": spec}),
            )
            .unwrap()
        };
        let all = [
            ingress("other", json!({"tls": [{"secretName": "s"}]})),
            ingress(
                "shop",
                json!({"tls": [{"secretName": "s", "hosts": ["shop.org"]}]}),
            ),
        ];
        let secrets = [
            ("other", &["Shop.org", "other.org"][..]),
            ("shop", &["shop.org"]),
        ]
        .map(|(namespace, hosts)| {
            (
                (namespace.to_owned(), "s".to_owned()),
                read(&secret(hosts)).unwrap(),
            )
        });
        let (owners, fallback) = (
            HostOwners::new(&all, []),
            read(&secret(&["fallback"])).unwrap(),
        );
        let certificates = Certificates::new(&all, &owners, &secrets.into(), fallback);

        assert_eq!(
            ["shop.org", "other.org"].map(|host| names(&certificates.find(Some(host), NODE)).len()),
            [1, 2]
        );
    }

    #[test]
    fn a_client_without_a_name_gets_the_certificate_of_its_address_or_else_the_first_with_any() {
        let ingress = json!({"metadata": {"namespace": "n"}, "spec": {"tls": [
            {"secretName": "limited", "hosts": ["limited"]},
            {"secretName": "named"},
            {"secretName": "first"},
            {"secretName": "second"},
        ]}});
        let ingress: Ingress = serde_json::from_value(ingress).unwrap();
        let secrets = [
            &["limited", "192.0.2.1"][..],
            &["named"],
            &["first", "192.0.2.1"],
            &["second", "192.0.2.1", "192.0.2.2"],
        ]
        .map(|hosts| {
            let name = ("n".to_owned(), hosts[0].to_owned());
            (name, read(&secret(hosts)).unwrap())
        });
        let fallback = read(&secret(&["fallback"])).unwrap();

        let certificates = Certificates::new(
            [&ingress],
            &HostOwners::default(),
            &secrets.into(),
            fallback,
        );

        let at = |last| names(&certificates.find(None, [192, 0, 2, last].into()));
        assert_eq!([1, 2, 3].map(at), [["first"], ["second"], ["first"]]);
        assert_eq!(names(&certificates.find(Some("other"), NODE)), ["fallback"]);
    }

    #[test]
    fn unusable_secrets_are_explained() {
        let (good, other) = (secret(&["a.org"]), secret(&["a.org"]));
        let with = |name: &str, value: Option<&[u8]>| {
            let mut secret = good.clone();
            let data = secret.data.as_mut().unwrap();
            match value {
                Some(value) => drop(data.insert(name.to_owned(), ByteString(value.to_vec()))),
                None => drop(data.remove(name)),
            }
            read(&secret).unwrap_err()
        };
        assert_eq!(with("tls.crt", None), "it has no tls.crt");
        assert_eq!(with("tls.crt", Some(b"")), "no certificate");
        assert!(with("tls.key", Some(b"nonsense")).starts_with("invalid private key: "));

        let foreign = &other.data.as_ref().unwrap()["tls.key"].0;
        assert!(with("tls.key", Some(foreign)).contains("does not belong"));
    }
}
