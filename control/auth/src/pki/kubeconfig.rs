//! Self-contained kubeconfig files, and writing files that only their owner can read.

use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kontiki_data_dir::durable;
use kontiki_schema::yaml;
use rustls_pki_types::PrivatePkcs8KeyDer;
use rustls_pki_types::pem::PemObject as _;
use serde::Serialize;
use serde_json::{Map, Value, json};
use yasna::Tag;

use super::{API_SERVER_NAME, Identity, PkiError, pem};
use crate::authentication::user;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Config<'a> {
    api_version: &'static str,
    kind: &'static str,
    preferences: Map<String, Value>,
    clusters: Vec<Named<'a>>,
    users: [Named<'a>; 1],
    contexts: Vec<Named<'a>>,
    #[serde(rename = "current-context")]
    current_context: String,
}

#[derive(Serialize)]
struct Named<'a> {
    name: String,
    #[serde(flatten)]
    entry: Entry<'a>,
}

#[derive(Serialize)]
#[serde(rename_all = "lowercase", rename_all_fields = "kebab-case")]
enum Entry<'a> {
    Cluster {
        server: &'a str,
        certificate_authority_data: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        tls_server_name: Option<&'a str>,
    },
    User {
        client_certificate_data: String,
        client_key_data: String,
    },
    Context {
        cluster: String,
        user: &'a str,
        #[serde(skip_serializing_if = "Option::is_none")]
        namespace: Option<&'a str>,
    },
}

/// What a kubeconfig is made from.
struct Access<'a> {
    ca_pem: &'a str,
    servers: &'a [String],
    /// The name that the servers' certificates must have, if not their address.
    tls_server_name: Option<&'a str>,
    user: &'a str,
    identity: &'a Identity,
    namespace: Option<&'a str>,
}

/// A kubeconfig with embedded credentials. Each server gets a context (`kontiki`, `kontiki-2`, …),
/// because kubectl uses one server per cluster. The first is current.
pub fn kubeconfig(ca_pem: &str, user: &str, identity: &Identity, servers: &[String]) -> String {
    kubeconfig_in(None, ca_pem, user, identity, servers)
}

/// Works like [`kubeconfig`], with a default namespace in each context.
pub fn kubeconfig_in(
    namespace: Option<&str>,
    ca_pem: &str,
    user: &str,
    identity: &Identity,
    servers: &[String],
) -> String {
    let key_pem = as_sec1(&identity.key_pem).unwrap_or_else(|| identity.key_pem.clone());
    let cert_pem = identity.cert_pem.clone();
    let identity = Identity { cert_pem, key_pem };

    render(&Access {
        ca_pem,
        servers,
        tls_server_name: None,
        user,
        identity: &identity,
        namespace,
    })
}

/// An EC key as `EC PRIVATE KEY` (RFC 5915). The Java client fabric8 takes any key in PKCS #8 for
/// RSA.
fn as_sec1(key_pem: &str) -> Option<String> {
    /// The index of the optional curve in an `ECPrivateKey`. It is followed by the public key.
    const CURVE: usize = 2;

    let pkcs8 = PrivatePkcs8KeyDer::from_pem_slice(key_pem.as_bytes()).ok()?;
    let [_version, algorithm, key] =
        <[_; 3]>::try_from(elements(pkcs8.secret_pkcs8_der()).ok()?).ok()?;
    let [_ec_public_key, curve] = <[_; 2]>::try_from(elements(&algorithm).ok()?).ok()?;
    let curve = yasna::parse_der(&curve, |reader| reader.read_oid()).ok()?;
    let curve = yasna::construct_der(|writer| {
        writer.write_tagged(Tag::context(0), |writer| writer.write_oid(&curve))
    });

    let mut fields = elements(&yasna::parse_der(&key, |reader| reader.read_bytes()).ok()?).ok()?;
    if *fields.get(CURVE)? != curve {
        fields.insert(CURVE, curve);
    }
    Some(pem::block("EC PRIVATE KEY", &sequence(&fields)))
}

/// The DER of each element of a `SEQUENCE`.
fn elements(sequence: &[u8]) -> yasna::ASN1Result<Vec<Vec<u8>>> {
    yasna::parse_der(sequence, |reader| {
        reader.collect_sequence_of(|reader| reader.read_der())
    })
}

fn sequence(elements: &[Vec<u8>]) -> Vec<u8> {
    yasna::construct_der(|writer| {
        writer.write_sequence(|writer| writer.next().write_der(&elements.concat()));
    })
}

/// A node agent's kubeconfig. It verifies API servers by their common name, so any address works.
pub fn agent_kubeconfig(
    ca_pem: &str,
    node_name: &str,
    identity: &Identity,
    servers: &[String],
) -> String {
    render(&Access {
        ca_pem,
        servers,
        tls_server_name: Some(API_SERVER_NAME),
        user: &user::of_node(node_name),
        identity,
        namespace: None,
    })
}

fn render(access: &Access<'_>) -> String {
    let mut clusters = Vec::new();
    let mut contexts = Vec::new();
    for (at, server) in access.servers.iter().enumerate() {
        clusters.push(Named {
            name: context_name(at),
            entry: Entry::Cluster {
                server,
                certificate_authority_data: STANDARD.encode(access.ca_pem),
                tls_server_name: access.tls_server_name,
            },
        });
        contexts.push(Named {
            name: context_name(at),
            entry: Entry::Context {
                cluster: context_name(at),
                user: access.user,
                namespace: access.namespace,
            },
        });
    }

    let user = Named {
        name: access.user.to_owned(),
        entry: Entry::User {
            client_certificate_data: STANDARD.encode(&access.identity.cert_pem),
            client_key_data: STANDARD.encode(&access.identity.key_pem),
        },
    };

    yaml::to_string(&json!(Config {
        api_version: "v1",
        kind: "Config",
        preferences: Map::new(),
        clusters,
        users: [user],
        contexts,
        current_context: context_name(0),
    }))
}

/// The name of the context and of the cluster for the server with this index.
fn context_name(at: usize) -> String {
    match at {
        0 => "kontiki".to_owned(),
        _ => format!("kontiki-{}", at + 1),
    }
}

/// Atomically and durably writes a file that only its owner can read.
pub fn write_private(path: &Path, contents: &str) -> Result<(), PkiError> {
    durable::write(path, contents.as_bytes()).map_err(|source| PkiError::File {
        path: path.to_owned(),
        source,
    })
}

#[cfg(test)]
mod tests {
    use rcgen::{KeyPair, PublicKeyData as _};
    use rustls_pki_types::PrivateSec1KeyDer;

    use super::*;

    #[test]
    fn a_users_key_is_in_sec1_and_names_its_curve() {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let identity = Identity {
            cert_pem: String::new(),
            key_pem: key.serialize_pem(),
        };
        let file = kubeconfig("", "ann", &identity, &[]);

        let encoded = file
            .split("client-key-data: ")
            .nth(1)
            .unwrap()
            .lines()
            .next()
            .unwrap();
        let written =
            PrivateSec1KeyDer::from_pem_slice(&STANDARD.decode(encoded).unwrap()).unwrap();
        let fields = elements(written.secret_sec1_der()).unwrap();
        assert_eq!(
            fields[2], b"\xa0\x0a\x06\x08\x2a\x86\x48\xce\x3d\x03\x01\x07",
            "prime256v1"
        );
        assert!(fields[3].ends_with(key.der_bytes()));
    }
}
