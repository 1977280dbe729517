//! How the agent reaches the cluster, and who it is there.

#![allow(clippy::disallowed_methods, reason = "reads a kubeconfig")]

use std::path::Path;

use base64::Engine as _;
use kube::config::KubeConfigOptions;

use crate::error::AgentError;

/// The cluster's API servers, and the TLS identity of the agent's server.
#[derive(Debug, Clone)]
pub struct ClusterAccess {
    /// One per API server. When a connection fails, the next server is tried at once.
    pub servers: Vec<kube::Config>,
    /// The agent's server certificate and key, and the authority that signs its clients'
    /// certificates, as PEM.
    pub certificate: Vec<u8>,
    pub key: Vec<u8>,
    pub client_authority: Vec<u8>,
}

impl ClusterAccess {
    /// Takes every cluster entry as an API server of the same cluster, and the current context's
    /// user as the identity.
    pub async fn from_kubeconfig(path: &Path) -> Result<Self, AgentError> {
        let invalid = |what: String| AgentError::Config {
            what: format!("{}: {what}", path.display()),
        };
        let file = kontiki_kubeconfig::read(path).map_err(|error| invalid(error.to_string()))?;

        let context_name = file.current_context.clone();
        let context = file
            .contexts
            .iter()
            .find(|context| Some(&context.name) == context_name.as_ref())
            .or(file.contexts.first());
        let context = context
            .and_then(|context| context.context.clone())
            .ok_or_else(|| invalid("no context".to_owned()))?;

        let mut names: Vec<String> = file
            .clusters
            .iter()
            .map(|cluster| cluster.name.clone())
            .collect();
        // Clients start with the first server, which should be the current context's.
        names.sort_by_key(|name| *name != context.cluster);

        let mut servers = Vec::with_capacity(names.len());
        for name in names {
            let options = KubeConfigOptions {
                context: context_name.clone(),
                cluster: Some(name),
                user: context.user.clone(),
            };
            servers.push(
                kontiki_kubeconfig::direct(file.clone(), &options)
                    .await
                    .map_err(|error| invalid(error.to_string()))?,
            );
        }

        let user = file
            .auth_infos
            .iter()
            .find(|user| Some(&user.name) == context.user.as_ref())
            .and_then(|user| user.auth_info.clone());
        let user =
            user.ok_or_else(|| invalid("the context's user is not in the file".to_owned()))?;
        // As JSON, the certificate and the key, whose data is a secret string, can be read alike.
        let fields = serde_json::to_value(&user).map_err(|error| invalid(error.to_string()))?;
        let client_authority = servers
            .first()
            .and_then(|server| server.root_cert.as_ref())
            .map(|chain| pem("CERTIFICATE", chain));

        Ok(Self {
            servers,
            certificate: pem_field(&fields, "client-certificate").map_err(invalid)?,
            key: pem_field(&fields, "client-key").map_err(invalid)?,
            client_authority: client_authority
                .ok_or_else(|| invalid("no certificate authority".to_owned()))?,
        })
    }
}

/// A kubeconfig's `<name>-data` (base64) or `<name>` (a path), as PEM.
fn pem_field(user: &serde_json::Value, name: &str) -> Result<Vec<u8>, String> {
    if let Some(data) = user
        .get(format!("{name}-data"))
        .and_then(serde_json::Value::as_str)
    {
        return base64::engine::general_purpose::STANDARD
            .decode(data)
            .map_err(|error| format!("{name}-data: {error}"));
    }

    let path = user
        .get(name)
        .and_then(serde_json::Value::as_str)
        .ok_or_else(|| format!("no {name}"))?;
    std::fs::read(path)
        .map(kontiki_encodings::text::unmarked)
        .map_err(|error| format!("{path}: {error}"))
}

fn pem(label: &str, ders: &[Vec<u8>]) -> Vec<u8> {
    let mut out = String::new();
    for der in ders {
        out.push_str(&format!("-----BEGIN {label}-----\n"));
        let text = base64::engine::general_purpose::STANDARD.encode(der);
        for line in text.as_bytes().chunks(64) {
            out.push_str(&String::from_utf8_lossy(line));
            out.push('\n');
        }
        out.push_str(&format!("-----END {label}-----\n"));
    }
    out.into_bytes()
}
