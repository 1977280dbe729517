//! The cluster's own signers, and what they accept.

use k8s_openapi::api::certificates::v1::CertificateSigningRequestSpec;
use kontiki_auth::authentication::user::{NODE_PREFIX, NODES, is_unambiguous};
use kontiki_auth::pki::signer::Usage;
use kontiki_auth::pki::{API_SERVER_NAME, agent_server_name, node_of_server_name};
use kontiki_kinds::catalog::certificates::certificate_signing_request::{AlternativeName, Subject};
use kontiki_rules::names;
use kontiki_tls::Owner;
use kontiki_tls::user::is_api_server;

const CLIENT: &str = "kubernetes.io/kube-apiserver-client";
pub(crate) const KUBELET_CLIENT: &str = "kubernetes.io/kube-apiserver-client-kubelet";
const KUBELET_SERVING: &str = "kubernetes.io/kubelet-serving";

/// The rule that a request breaks. Where Kubernetes has the rule too, the text is its own.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("{0}")]
    Unreadable(String),
    #[error("invalid usage for client certificate: {0}")]
    InvalidClientUsage(String),
    #[error("missing required usage for client certificate: client auth")]
    NoClientUsage,
    #[error("usages did not match [{}]", .0.join(" "))]
    OtherUsages([&'static str; 3]),
    #[error("subject common name {0} is reserved for API servers")]
    ReservedCommonName(String),
    #[error("subject name {0:?} has control characters or surrounding spaces")]
    AmbiguousName(String),
    #[error("subject organization is not system:nodes")]
    NotInNodes,
    #[error("subject common name does not begin with {NODE_PREFIX}")]
    NoNodeName,
    #[error("invalid node name {name:?}: {rule}")]
    InvalidNodeName { name: String, rule: String },
    #[error("DNS or IP subjectAltName is required")]
    NoHost,
    #[error("{0} subjectAltNames are not allowed")]
    ForbiddenNames(&'static str),
    #[error(
        "DNS subjectAltName {} is reserved for node agents",
        agent_server_name("*")
    )]
    HostOfAgents,
    #[error("DNS subjectAltName {API_SERVER_NAME} is reserved for API servers")]
    HostOfApiServers,
}

pub(crate) fn is_own(signer: &str) -> bool {
    [CLIENT, KUBELET_CLIENT, KUBELET_SERVING].contains(&signer)
}

/// The usages to certify, or which rule the request breaks. `None` for other signers.
pub(crate) fn check(
    spec: &CertificateSigningRequestSpec,
    subject: &Subject,
    usages: &[String],
) -> Option<Result<Vec<Usage>, Refusal>> {
    let checked = match spec.signer_name.as_str() {
        CLIENT => client(subject, usages),
        KUBELET_CLIENT => kubelet_client(subject, usages),
        KUBELET_SERVING => kubelet_serving(subject, usages),
        _ => return None,
    };
    Some(checked.map(|()| usages.iter().filter_map(|usage| known(usage)).collect()))
}

fn client(subject: &Subject, usages: &[String]) -> Result<(), Refusal> {
    let is_allowed =
        |usage: &&String| matches!(known(usage), Some(usage) if usage != Usage::ServerAuth);
    if let Some(usage) = usages.iter().find(|usage| !is_allowed(usage)) {
        return Err(Refusal::InvalidClientUsage(usage.clone()));
    }
    if !usages
        .iter()
        .any(|usage| known(usage) == Some(Usage::ClientAuth))
    {
        return Err(Refusal::NoClientUsage);
    }
    if is_api_server(&subject.common_name) {
        return Err(Refusal::ReservedCommonName(subject.common_name.clone()));
    }

    let mut names = subject.organizations.iter().chain([&subject.common_name]);
    if let Some(name) = names.find(|name| !is_unambiguous(name)) {
        return Err(Refusal::AmbiguousName(name.clone()));
    }
    Ok(())
}

fn kubelet_client(subject: &Subject, usages: &[String]) -> Result<(), Refusal> {
    in_nodes(subject)?;
    for (is_kind, kind) in ALTERNATIVE_NAMES {
        refuse(subject, is_kind, kind)?;
    }

    // The guards of a running node compare names exactly.
    let node = node_name(subject)?;
    if let Some(rule) = names::dns1123_subdomain(node) {
        return Err(Refusal::InvalidNodeName {
            name: node.to_owned(),
            rule,
        });
    }
    exactly(usages, "client auth")
}

fn kubelet_serving(subject: &Subject, usages: &[String]) -> Result<(), Refusal> {
    in_nodes(subject)?;
    let names = &subject.alternative_names;
    if !names
        .iter()
        .any(|name| matches!(name, AlternativeName::Dns(_) | AlternativeName::Address))
    {
        return Err(Refusal::NoHost);
    }

    for (is_kind, kind) in ALTERNATIVE_NAMES
        .into_iter()
        .filter(|(_, kind)| ["Email", "URI"].contains(kind))
    {
        refuse(subject, is_kind, kind)?;
    }
    exactly(usages, "server auth")?;
    // Any name will do: operators use this signer for their Services, and such a certificate logs
    // nobody in.
    node_name(subject)?;

    names.iter().try_for_each(|name| match name {
        AlternativeName::Dns(name) => check_not_reserved(name),
        _ => Ok(()),
    })
}

fn check_not_reserved(dns_name: &str) -> Result<(), Refusal> {
    // Other clients than ours also ignore a final dot.
    let canonical = dns_name.trim_end_matches('.').to_ascii_lowercase();
    if node_of_server_name(&canonical).is_some() {
        return Err(Refusal::HostOfAgents);
    }

    // By this name, agents recognize API servers at any address.
    let owner = Owner {
        dns_names: vec![canonical],
        ..Owner::default()
    };
    if owner.is_for(API_SERVER_NAME) {
        return Err(Refusal::HostOfApiServers);
    }
    Ok(())
}

type IsKind = fn(&AlternativeName) -> bool;

/// The kinds of names, in the order in which they are checked.
const ALTERNATIVE_NAMES: [(IsKind, &str); 4] = [
    (|name| matches!(name, AlternativeName::Dns(_)), "DNS"),
    (|name| matches!(name, AlternativeName::Email), "Email"),
    (|name| matches!(name, AlternativeName::Address), "IP"),
    (|name| matches!(name, AlternativeName::Uri), "URI"),
];

fn refuse(subject: &Subject, is_kind: IsKind, kind: &'static str) -> Result<(), Refusal> {
    let found = subject.alternative_names.iter().any(is_kind);
    if found {
        Err(Refusal::ForbiddenNames(kind))
    } else {
        Ok(())
    }
}

fn in_nodes(subject: &Subject) -> Result<(), Refusal> {
    let is_node = subject.organizations == [NODES];
    if is_node {
        Ok(())
    } else {
        Err(Refusal::NotInNodes)
    }
}

fn node_name(subject: &Subject) -> Result<&str, Refusal> {
    let name = subject.common_name.strip_prefix(NODE_PREFIX);
    name.ok_or(Refusal::NoNodeName)
}

/// Requires a digital signature and `purpose`. RSA keys may also encipher keys.
fn exactly(usages: &[String], purpose: &'static str) -> Result<(), Refusal> {
    let has = |usage: &str| usages.iter().any(|found| found == usage);
    let is_allowed = |usage: &String| {
        ["digital signature", "key encipherment", purpose].contains(&usage.as_str())
    };
    if has("digital signature") && has(purpose) && usages.iter().all(is_allowed) {
        return Ok(());
    }

    let mut wanted = ["digital signature", "key encipherment", purpose];
    wanted.sort_unstable();
    Err(Refusal::OtherUsages(wanted))
}

fn known(usage: &str) -> Option<Usage> {
    Some(match usage {
        "digital signature" => Usage::DigitalSignature,
        "key encipherment" => Usage::KeyEncipherment,
        "client auth" => Usage::ClientAuth,
        "server auth" => Usage::ServerAuth,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;

    fn result(
        signer: &str,
        common_name: &str,
        group: &str,
        names: &[&str],
        usages: &str,
    ) -> String {
        let alternative = |name: &&str| match *name {
            "address" => AlternativeName::Address,
            "email" => AlternativeName::Email,
            "uri" => AlternativeName::Uri,
            name => AlternativeName::Dns(name.to_owned()),
        };
        let subject = Subject {
            common_name: common_name.to_owned(),
            organizations: vec![group.to_owned()],
            alternative_names: names.iter().map(alternative).collect(),
        };
        let spec = CertificateSigningRequestSpec {
            signer_name: signer.to_owned(),
            ..Default::default()
        };
        let usages: Vec<String> = usages.split(", ").map(str::to_owned).collect();
        match check(&spec, &subject, &usages) {
            None => "ignored".to_owned(),
            Some(Ok(usages)) => format!("{usages:?}"),
            Some(Err(why)) => why.to_string(),
        }
    }

    #[test]
    fn client_certificates_are_only_for_clients() {
        let check = |name, usages| result(CLIENT, name, "dev", &[], usages);
        let results = [
            check("ann", "client auth, key encipherment"),
            check("ann", "client auth, server auth"),
            check("ann", "digital signature"),
            check("system:kube-apiserver", "client auth"),
            result("example.com/own", "ann", "dev", &[], "any"),
        ];
        expect![[r#"
            [ClientAuth, KeyEncipherment]
            invalid usage for client certificate: server auth
            missing required usage for client certificate: client auth
            subject common name system:kube-apiserver is reserved for API servers
            ignored"#]]
        .assert_eq(&results.join("\n"));
    }

    #[test]
    fn kubelets_get_client_certificates_for_their_node() {
        let usages = "digital signature, client auth";
        let check = |name, group, names: &[&str], usages| {
            result(KUBELET_CLIENT, name, group, names, usages)
        };
        let results = [
            check("system:node:a", "system:nodes", &[], usages),
            check("system:node:a", "system:masters", &[], usages),
            check("system:node:a", "system:nodes", &["uri", "a"], usages),
            check("ann", "system:nodes", &[], usages),
            check("system:node:a", "system:nodes", &[], "client auth"),
        ];

        expect![[r#"
            [DigitalSignature, ClientAuth]
            subject organization is not system:nodes
            DNS subjectAltNames are not allowed
            subject common name does not begin with system:node:
            usages did not match [client auth digital signature key encipherment]"#]]
        .assert_eq(&results.join("\n"));
    }

    #[test]
    fn a_name_that_another_reader_would_take_for_a_protected_one_is_refused() {
        for node in ["*", "VICTIM", "victim.", ""] {
            let name = format!("system:node:{node}");
            let usages = "digital signature, client auth";
            let refusal = result(KUBELET_CLIENT, &name, "system:nodes", &[], usages);
            assert!(refusal.starts_with("invalid node name"), "{refusal}");
        }

        for group in ["system:masters ", "\tsystem:masters", "dev\u{1b}[2K"] {
            let refusal = result(CLIENT, "ann", group, &[], "client auth");
            assert!(refusal.ends_with("surrounding spaces"), "{refusal}");
        }

        for host in [
            "*.default.svc",
            "Kubernetes.default.svc",
            "kubernetes.default.svc.",
            "*.node.kontiki.internal.",
        ] {
            let usages = "digital signature, server auth";
            let refusal = result(KUBELET_SERVING, "system:node:a", NODES, &[host], usages);
            assert!(refusal.contains("is reserved"), "{host}: {refusal}");
        }
    }

    #[test]
    fn kubelets_get_server_certificates_for_their_addresses() {
        let usages = "digital signature, key encipherment, server auth";
        let check = |names: &[&str]| {
            result(
                KUBELET_SERVING,
                "system:node:a",
                "system:nodes",
                names,
                usages,
            )
        };
        let results = [
            check(&["a", "address"]),
            check(&[]),
            check(&["a", "email"]),
            check(&["kubernetes.default.svc"]),
            check(&["b.Node.kontiki.internal"]),
        ];

        expect![[r#"
            [DigitalSignature, KeyEncipherment, ServerAuth]
            DNS or IP subjectAltName is required
            Email subjectAltNames are not allowed
            DNS subjectAltName kubernetes.default.svc is reserved for API servers
            DNS subjectAltName *.node.kontiki.internal is reserved for node agents"#]]
        .assert_eq(&results.join("\n"));
    }
}
