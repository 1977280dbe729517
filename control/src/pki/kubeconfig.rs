//! Self-contained kubeconfig files, and writing files that only their owner can read.

use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kontiki_data_dir::durable;
use kontiki_schema::yaml;
use serde_json::{Value, json};

use super::{API_SERVER_NAME, Identity, PkiError};
use crate::auth::authentication::user;

/// A kubeconfig with embedded credentials. Each server gets a context (`kontiki`, `kontiki-2`, …), because kubectl uses
/// one server per cluster. The first is current.
#[must_use]
pub fn kubeconfig(ca_pem: &str, user: &str, identity: &Identity, servers: &[String]) -> String {
    yaml::to_string(&value(ca_pem, user, identity, servers))
}

/// A node agent's kubeconfig. It verifies API servers by their common name, so any address works.
#[must_use]
pub fn agent_kubeconfig(ca_pem: &str, node_name: &str, identity: &Identity, servers: &[String]) -> String {
    let mut config = value(ca_pem, &user::of_node(node_name), identity, servers);
    for entry in config["clusters"].as_array_mut().into_iter().flatten() {
        entry["cluster"]["tls-server-name"] = API_SERVER_NAME.into();
    }
    yaml::to_string(&config)
}

fn value(ca_pem: &str, user: &str, identity: &Identity, servers: &[String]) -> Value {
    let context = |at: usize| if at == 0 { "kontiki".to_owned() } else { format!("kontiki-{}", at + 1) };
    let embedded = |pem: &str| STANDARD.encode(pem);
    let clusters: Vec<Value> = servers
        .iter()
        .enumerate()
        .map(|(at, server)| {
            json!({"name": context(at), "cluster": {"server": server, "certificate-authority-data": embedded(ca_pem)}})
        })
        .collect();
    let contexts: Vec<Value> = (0..servers.len())
        .map(|at| json!({"name": context(at), "context": {"cluster": context(at), "user": user}}))
        .collect();
    let credentials = json!({
        "client-certificate-data": embedded(&identity.cert_pem),
        "client-key-data": embedded(&identity.key_pem),
    });
    json!({
        "apiVersion": "v1",
        "kind": "Config",
        "preferences": {},
        "clusters": clusters,
        "users": [{"name": user, "user": credentials}],
        "contexts": contexts,
        "current-context": context(0),
    })
}

/// Atomically and durably writes a file that only its owner can read.
pub fn write_private(path: &Path, contents: &str) -> Result<(), PkiError> {
    durable::write(path, contents.as_bytes()).map_err(|source| PkiError::File { path: path.to_owned(), source })
}
