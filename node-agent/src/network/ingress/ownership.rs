//! The hosts that namespaces use, for the node's table of owners.

use std::net::IpAddr;

use k8s_openapi::api::networking::v1::Ingress;
use kontiki_rules::ingress::{CATCH_ALL, HostOwners, by_age, claimed_hosts, is_catch_all};
use kontiki_rules::names::dns1123_subdomain;
use kontiki_rules::owners::{Hosts, Name, Use};
use kube::ResourceExt as _;
use rustls::sign::CertifiedKey;

use super::certificates::{self, SecretName};

/// The hosts that Ingresses name, the oldest first, and then those of `certified` that nobody else
/// names. `shared` hosts have no owner.
pub(crate) fn uses<'a, 'b>(
    ingresses: impl IntoIterator<Item = &'a Ingress>,
    shared: impl IntoIterator<Item = &'b str>,
    certified: &[Use],
) -> Vec<Use> {
    let ingresses = by_age(ingresses);
    let owners = HostOwners::new(ingresses.iter().copied(), shared);

    let mut uses = Vec::new();
    for ingress in ingresses {
        let namespace = ingress.namespace().unwrap_or_default();
        for host in claimed_hosts(ingress).filter(|host| !owners.is_shared(host)) {
            uses.push(Use {
                name: Name::Host(host.to_owned()),
                namespace: namespace.clone(),
                // The proxy serves all stored rules without a host. Only admission guards them,
                // so their owner must never be crowded out of the Node.
                is_evident: host != CATCH_ALL && owners.may_serve(&namespace, host),
            });
        }
    }

    let is_unclaimed = |used: &&Use| match &used.name {
        Name::Host(host) => !owners.is_shared(host) && owners.may_serve(&used.namespace, host),
        Name::Address(_) => false,
    };
    if !owners.is_shared(CATCH_ALL) {
        uses.extend(certified.iter().filter(is_unclaimed).cloned());
    }
    uses
}

/// Those hosts of other nodes' tables that take nothing from a stored Ingress, not even from its
/// wildcard. Otherwise one node could take any site down.
pub(crate) fn unopposed<'a>(
    mut hosts: Hosts,
    ingresses: impl IntoIterator<Item = &'a Ingress>,
) -> Hosts {
    let owners = HostOwners::new(ingresses, []);
    hosts.retain(|host, namespace| owners.may_claim(namespace, host));
    hosts
}

/// An Ingress for any host is in fact for the hosts in its certificate. Wildcards do not count,
/// since several namespaces often get the same one.
pub(crate) fn certified<'a, 'b>(
    ingresses: impl IntoIterator<Item = &'a Ingress>,
    certificate: impl Fn(&SecretName) -> Option<&'b CertifiedKey>,
) -> Vec<Use> {
    // A certificate may have thousands of names, and thousands of entries may refer to it.
    let mut secrets = Vec::new();
    for ingress in by_age(ingresses.into_iter().filter(|it| is_catch_all(it))) {
        let entries = certificates::entries(ingress);
        for tls in entries.filter(|tls| tls.hosts.as_ref().is_none_or(Vec::is_empty)) {
            let name = tls.secret_name.clone().unwrap_or_default();
            let secret = (ingress.namespace().unwrap_or_default(), name);
            if certificate(&secret).is_some() && !secrets.contains(&secret) {
                secrets.push(secret);
            }
        }
    }

    let is_host = |it: &String| dns1123_subdomain(it).is_none() && it.parse::<IpAddr>().is_err();
    let of_secret = |secret: &SecretName| {
        let names = certificate(secret).map(certificates::names);
        let hosts = names.into_iter().flatten();
        let hosts = hosts.map(|it| it.to_ascii_lowercase()).filter(is_host);
        let namespace = secret.0.clone();
        hosts.map(move |host| Use {
            name: Name::Host(host),
            namespace: namespace.clone(),
            is_evident: false,
        })
    };
    secrets.iter().flat_map(of_secret).collect()
}

#[cfg(test)]
mod tests {
    use kontiki_rules::owners::Owners;
    use serde_json::json;

    use super::*;

    #[test]
    fn another_node_takes_nothing_from_a_stored_wildcard() {
        let spec = json!({"rules": [{"host": "*.shop.org"}]});
        let stored = json!({"metadata": {"namespace": "shop"}, "spec": spec});
        let stored: Ingress = serde_json::from_value(stored).unwrap();
        let claims = ["gone.org", "www.shop.org"].map(|it| (it.to_owned(), "other".to_owned()));

        let hosts = unopposed(claims.into(), [&stored]);

        assert_eq!(hosts.keys().collect::<Vec<_>>(), ["gone.org"]);
    }

    #[test]
    fn an_ingress_for_any_host_owns_the_plain_names_in_its_certificate() {
        let names = ["Shop.org", "*.shop.org", "named.org"].map(str::to_owned);
        let made = rcgen::generate_simple_self_signed(names).unwrap();
        let [chain, key] = [made.cert.pem(), made.signing_key.serialize_pem()];
        let pair = kontiki_tls::key_pair_from_pem(chain.as_bytes(), key.as_bytes()).unwrap();
        let ingress = |namespace, rule| -> Ingress {
            let spec = json!({"rules": [rule], "tls": [{"secretName": "s"}]});
            let ingress = json!({"metadata": {"namespace": namespace}, "spec": spec});
            serde_json::from_value(ingress).unwrap()
        };
        let all = [
            ingress("shop", json!({})),
            ingress("other", json!({"host": "named.org"})),
        ];

        let table = |shared| {
            let mut owners = Owners::default();
            owners.set_hosts(&uses(&all, [shared], &certified(&all, |_| Some(&pair))));
            owners.annotation()
        };

        assert_eq!(
            table(""),
            r#"{"namespace/other":["named.org"],"namespace/shop":["_","shop.org"]}"#
        );
        assert_eq!(table("_"), r#"{"namespace/other":["named.org"]}"#);
    }
}
