//! Name resolution in a pod: hostname, `/etc/hosts` and `/etc/resolv.conf`.
//!
//! These files have no escapes. A stored pod may be older than the validation of its fields, so
//! text that would start a new line is left out.

use std::collections::HashSet;
use std::net::IpAddr;

use k8s_openapi::api::core::v1::{PodDNSConfigOption, PodSpec};
use kontiki_rules::text::is_plain;

use crate::limits::{HOSTNAME_BYTES_MAX, NAMESERVERS_MAX, SEARCH_CHARS_MAX, SEARCH_DOMAINS_MAX};

/// The node's settings for name resolution.
#[derive(Debug, Clone, Default)]
pub struct NodeNames {
    pub hostname: String,
    /// Contents of the node's own files, for pods on the host network and `dnsPolicy: Default`.
    pub hosts: String,
    pub resolv_conf: String,
    /// Overrides the address of cluster DNS.
    pub cluster_dns: Vec<String>,
    pub cluster_domain: String,
}

/// The hostname and, with a subdomain, the fully qualified name.
pub fn names(
    spec: &PodSpec,
    pod_name: &str,
    namespace: &str,
    node: &NodeNames,
) -> (String, Option<String>) {
    if spec.host_network == Some(true) {
        return (node.hostname.clone(), None);
    }
    if let Some(name) = spec.hostname_override.as_ref().filter(|name| is_word(name)) {
        return (name.clone(), None);
    }

    let wanted = spec
        .hostname
        .as_deref()
        .filter(|name| !name.is_empty())
        .unwrap_or(pod_name);
    let cut: String = wanted.chars().take(HOSTNAME_BYTES_MAX).collect();
    // The cut may leave a separator at the end, where no hostname has one.
    let short = cut.trim_end_matches(['-', '.']).to_owned();

    let subdomain = spec.subdomain.as_deref().filter(|name| !name.is_empty());
    let full = subdomain.map(|subdomain| {
        format!(
            "{short}.{subdomain}.{namespace}.svc.{}",
            node.cluster_domain
        )
    });
    match (&full, spec.set_hostname_as_fqdn) {
        (Some(fqdn), Some(true)) => (fqdn.clone(), full),
        _ => (short, full),
    }
}

fn is_word(text: &str) -> bool {
    !text.is_empty() && is_plain(text) && !text.contains(' ')
}

/// `/etc/hosts`.
pub fn hosts(
    spec: &PodSpec,
    ips: &[String],
    short: &str,
    full: Option<&str>,
    node: &NodeNames,
) -> String {
    let mut out = if spec.host_network == Some(true) {
        format!(
            "# Kubernetes-managed hosts file (host network).\n{}",
            node.hosts
        )
    } else {
        let mut out = "# Kubernetes-managed hosts file.\n\
            127.0.0.1\tlocalhost\n\
            ::1\tlocalhost ip6-localhost ip6-loopback\n\
            fe00::0\tip6-localnet\n\
            fe00::0\tip6-mcastprefix\n\
            fe00::1\tip6-allnodes\n\
            fe00::2\tip6-allrouters\n"
            .to_owned();
        // With `setHostnameAsFQDN`, the host name is the full one, and its first label is an alias.
        let short = match short.split_once('.') {
            Some((label, _)) if full == Some(short) => label,
            _ => short,
        };
        for ip in ips {
            match full {
                Some(full) => out.push_str(&format!("{ip}\t{full}\t{short}\n")),
                None => out.push_str(&format!("{ip}\t{short}\n")),
            }
        }
        out
    };

    let aliases = spec.host_aliases.iter().flatten();
    let lines: Vec<String> = aliases
        .map(|alias| {
            let names = alias.hostnames.as_deref().unwrap_or_default();
            format!("{}\t{}\n", alias.ip, names.join("\t"))
        })
        .collect();
    if !lines.is_empty() {
        out.push_str("\n# Entries added by HostAliases.\n");
        lines.iter().for_each(|line| out.push_str(line));
    }
    out
}

#[derive(Default)]
pub(crate) struct Resolver {
    pub nameservers: Vec<String>,
    pub searches: Vec<String>,
    pub options: Vec<String>,
}

/// The servers in a `resolv.conf`.
pub fn nameservers(resolv_conf: &str) -> Vec<std::net::IpAddr> {
    parse(resolv_conf)
        .nameservers
        .iter()
        .filter_map(|address| address.parse().ok())
        .collect()
}

/// Whether all its servers are on loopback addresses, which mean something else in a pod.
pub fn is_only_local(resolv_conf: &str) -> bool {
    let servers = nameservers(resolv_conf);
    !servers.is_empty() && servers.iter().all(std::net::IpAddr::is_loopback)
}

/// `/etc/resolv.conf` for the pod's `dnsPolicy` and `dnsConfig`. Without `cluster_dns`,
/// `ClusterFirst` falls back to the node's own. Also returns a warning if entries had to be left
/// out.
pub fn resolv_conf(
    spec: &PodSpec,
    namespace: &str,
    node: &NodeNames,
    cluster_dns: &[String],
) -> (String, Option<String>) {
    let host_network = spec.host_network == Some(true);
    let policy = spec.dns_policy.as_deref().unwrap_or("ClusterFirst");
    let cluster_first = match policy {
        "ClusterFirst" => !host_network,
        "ClusterFirstWithHostNet" => true,
        _ => false,
    };

    let mut resolver = match policy {
        "None" => Resolver::default(),
        _ if cluster_first && !cluster_dns.is_empty() => {
            cluster_resolver(namespace, node, cluster_dns)
        }
        _ => parse(&node.resolv_conf),
    };

    // The zone of an address such as `fe80::1%3` is an interface of the node, so it does not parse.
    if !host_network {
        resolver
            .nameservers
            .retain(|server| server.parse::<IpAddr>().is_ok());
    }

    if let Some(config) = &spec.dns_config {
        append_new(
            &mut resolver.nameservers,
            config.nameservers.iter().flatten(),
        );
        append_new(&mut resolver.searches, config.searches.iter().flatten());
        override_options(
            &mut resolver.options,
            config.options.as_deref().unwrap_or_default(),
        );
    }
    render(resolver)
}

/// The last option of a name counts.
fn override_options(options: &mut Vec<String>, more: &[PodDNSConfigOption]) {
    let mut names = HashSet::new();
    let mut added = Vec::new();
    for option in more.iter().rev() {
        let Some(name) = option.name.as_deref() else {
            continue;
        };
        let text = option
            .value
            .as_ref()
            .map_or_else(|| name.to_owned(), |value| format!("{name}:{value}"));
        if is_plain(&text) && names.insert(name) {
            added.push(text);
        }
    }

    options.retain(|existing| {
        existing
            .split(':')
            .next()
            .is_none_or(|name| !names.contains(name))
    });
    options.extend(added.into_iter().rev());
}

fn cluster_resolver(namespace: &str, node: &NodeNames, cluster_dns: &[String]) -> Resolver {
    let domain = &node.cluster_domain;
    let mut searches = vec![
        format!("{namespace}.svc.{domain}"),
        format!("svc.{domain}"),
        domain.clone(),
    ];
    append_new(&mut searches, parse(&node.resolv_conf).searches.iter());
    Resolver {
        nameservers: cluster_dns.to_vec(),
        searches,
        options: vec!["ndots:5".to_owned()],
    }
}

pub(crate) fn parse(resolv_conf: &str) -> Resolver {
    let mut resolver = Resolver::default();
    for line in resolv_conf.lines() {
        let mut words = line
            .split_whitespace()
            .take_while(|word| !word.starts_with(['#', ';']));
        match words.next() {
            Some("nameserver") => append_new(
                &mut resolver.nameservers,
                words.next().map(str::to_owned).iter(),
            ),
            Some("search" | "domain") => {
                // systemd-resolved writes `search .` for no domain. At the end of a pod's list, it
                // makes musl give up.
                let domains = words
                    .map(|domain| domain.trim_end_matches('.'))
                    .filter(|domain| !domain.is_empty());
                resolver.searches.clear();
                append_new(
                    &mut resolver.searches,
                    domains.map(str::to_owned).collect::<Vec<_>>().iter(),
                );
            }
            Some("options") => {
                for option in words {
                    resolver
                        .options
                        .retain(|earlier| earlier.split(':').next() != option.split(':').next());
                    resolver.options.push(option.to_owned());
                }
            }
            _ => {}
        }
    }
    resolver
}

fn append_new<'a>(list: &mut Vec<String>, more: impl Iterator<Item = &'a String>) {
    for item in more {
        if !list.contains(item) {
            list.push(item.clone());
        }
    }
}

/// Applies the limits of libc's resolver, like the kubelet.
fn render(mut resolver: Resolver) -> (String, Option<String>) {
    let nameservers = resolver.nameservers.len();
    let searches = resolver.searches.len();
    resolver.nameservers.truncate(NAMESERVERS_MAX);
    resolver.searches.truncate(SEARCH_DOMAINS_MAX);
    while resolver.searches.join(" ").len() > SEARCH_CHARS_MAX {
        resolver.searches.pop();
    }

    let mut out = String::new();
    if !resolver.searches.is_empty() {
        out.push_str(&format!("search {}\n", resolver.searches.join(" ")));
    }
    for nameserver in &resolver.nameservers {
        out.push_str(&format!("nameserver {nameserver}\n"));
    }
    if !resolver.options.is_empty() {
        out.push_str(&format!("options {}\n", resolver.options.join(" ")));
    }

    let lists = [
        ("nameservers", nameservers, resolver.nameservers),
        ("search domains", searches, resolver.searches),
    ];
    let cut = lists
        .into_iter()
        .find(|(_, wanted, kept)| kept.len() < *wanted);
    (
        out,
        cut.map(|(what, _, kept)| format!("Too many {what}. Only these apply: {}", kept.join(" "))),
    )
}

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use serde_json::json;

    use super::*;

    fn spec(value: serde_json::Value) -> PodSpec {
        let mut value = value;
        value["containers"] = json!([]);
        serde_json::from_value(value).unwrap()
    }

    fn node() -> NodeNames {
        NodeNames {
            hostname: "node-1".into(),
            hosts: "127.0.0.1 localhost node-1\n".into(),
            resolv_conf: "# local\nsearch example.org\nnameserver 192.0.2.53\noptions edns0\n"
                .into(),
            cluster_dns: Vec::new(),
            cluster_domain: "cluster.local".into(),
        }
    }

    #[test]
    fn only_a_pod_on_the_nodes_network_inherits_a_scoped_or_invalid_name_server() {
        let mut node = node();
        node.resolv_conf += "nameserver fe80::1%3\nnameserver typo\n";

        for host_network in [false, true] {
            let spec = spec(json!({"dnsPolicy": "Default", "hostNetwork": host_network}));
            let (text, _) = resolv_conf(&spec, "ns", &node, &[]);
            assert!(text.contains("192.0.2.53"), "{text}");
            assert_eq!(text.contains("fe80::1%3"), host_network, "{text}");
            assert_eq!(text.contains("typo"), host_network, "{text}");
        }
    }

    #[test]
    fn the_hostname_is_the_truncated_pod_name() {
        assert_eq!(names(&spec(json!({})), "web-0", "ns", &node()).0, "web-0");
        assert_eq!(
            names(&spec(json!({"hostname": "h"})), "web-0", "ns", &node()).0,
            "h"
        );

        let overridden =
            spec(json!({"hostname": "h", "subdomain": "s", "hostnameOverride": "any.name"}));
        assert_eq!(
            names(&overridden, "web-0", "ns", &node()),
            ("any.name".to_owned(), None)
        );
        assert_eq!(
            names(&spec(json!({"hostNetwork": true})), "web-0", "ns", &node()).0,
            "node-1"
        );

        let long = format!("{}-b", "a".repeat(62));
        assert_eq!(
            names(&spec(json!({})), &long, "ns", &node()).0,
            "a".repeat(62)
        );

        let (short, full) = names(&spec(json!({"subdomain": "s"})), "web-0", "ns", &node());
        assert_eq!(
            (short.as_str(), full.as_deref()),
            ("web-0", Some("web-0.s.ns.svc.cluster.local"))
        );
    }

    #[test]
    fn the_hosts_file() {
        let spec = spec(json!({"hostAliases": [{"ip": "192.0.2.9", "hostnames": ["a", "b"]}]}));
        let text = hosts(
            &spec,
            &["10.1.0.2".into()],
            "web-0",
            Some("web-0.s.ns.svc.cluster.local"),
            &node(),
        );
        expect![[r#"
            # Kubernetes-managed hosts file.
            127.0.0.1	localhost
            ::1	localhost ip6-localhost ip6-loopback
            fe00::0	ip6-localnet
            fe00::0	ip6-mcastprefix
            fe00::1	ip6-allnodes
            fe00::2	ip6-allrouters
            10.1.0.2	web-0.s.ns.svc.cluster.local	web-0

            # Entries added by HostAliases.
            192.0.2.9	a	b
        "#]]
        .assert_eq(&text);
    }

    #[test]
    fn dns_policies() {
        let of = |value| resolv_conf(&spec(value), "ns", &node(), &["10.96.0.10".into()]).0;

        expect![[r#"
            search ns.svc.cluster.local svc.cluster.local cluster.local example.org
            nameserver 10.96.0.10
            options ndots:5
        "#]]
        .assert_eq(&of(json!({})));
        expect![[r#"
            search example.org
            nameserver 192.0.2.53
            options edns0
        "#]]
        .assert_eq(&of(json!({"dnsPolicy": "Default"})));
        assert_eq!(
            of(json!({"hostNetwork": true})),
            of(json!({"dnsPolicy": "Default"}))
        );
        assert_eq!(
            of(json!({"hostNetwork": true, "dnsPolicy": "ClusterFirstWithHostNet"})),
            of(json!({}))
        );
        expect![[r#"
            search a.b
            nameserver 192.0.2.1
            options ndots:2
        "#]]
        .assert_eq(&of(json!({"dnsPolicy": "None", "dnsConfig": {"nameservers": ["192.0.2.1"], "searches": ["a.b"], "options": [{"name": "ndots", "value": "2"}]}})));
    }

    #[test]
    fn the_nodes_file_is_normalised() {
        let of = |policy: &str, text: &str| {
            let node = NodeNames {
                resolv_conf: text.into(),
                ..node()
            };
            resolv_conf(
                &spec(json!({"dnsPolicy": policy})),
                "ns",
                &node,
                &["10.96.0.10".into()],
            )
            .0
        };
        for text in [
            "search .\n",
            "search a\r\ndomain .\r\n",
            "search cluster.local. # from DHCP\n",
        ] {
            assert_eq!(of("ClusterFirst", text), of("ClusterFirst", ""), "{text}");
        }
        let text = "search a. . a b ;c\nnameserver ::1\nnameserver ::1\noptions ndots:1 edns0\noptions ndots:2\n";

        assert_eq!(
            of("Default", text),
            "search a b\nnameserver ::1\noptions edns0 ndots:2\n"
        );
    }

    #[test]
    fn a_resolver_is_local_if_all_its_servers_are() {
        assert!(is_only_local("nameserver 127.0.0.53\nnameserver ::1\n"));
        assert!(!is_only_local(
            "nameserver 127.0.0.53\nnameserver 192.0.2.53\n"
        ));
        assert!(!is_only_local("search example.org\n"));
    }

    #[test]
    fn text_of_a_pod_starts_no_line() {
        let options = json!([{"name": "a\nnameserver 192.0.2.9"}, {"name": "b", "value": "1\nsearch c"}, {"name": "d"}]);
        let spec = spec(
            json!({"hostnameOverride": "a\n192.0.2.9 b", "dnsPolicy": "None", "dnsConfig": {"options": options}}),
        );
        assert_eq!(names(&spec, "web-0", "ns", &node()).0, "web-0");
        assert_eq!(resolv_conf(&spec, "ns", &node(), &[]).0, "options d\n");
    }
}
