//! JSON messages between a joining machine and an API server.

use std::fmt;
use std::net::IpAddr;

use kontiki_auth::pki::ServerKeys;
use kontiki_auth::pki::pem::Fingerprint;
use serde::{Deserialize, Serialize};

use crate::cluster_settings::Flags;

/// Prefix of the API server's paths that are not Kubernetes'.
pub(crate) const PATH_PREFIX: &str = "/kontiki/v1/";

/// `POST join`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct JoinRequest {
    /// A bootstrap token: `id.secret`.
    pub token: Secret,
    /// The newest data format that the machine reads. Releases that read up to 2 send none.
    #[serde(default)]
    pub format_max: u16,
    #[serde(flatten)]
    pub machine: Machine,
}

/// A string that is kept out of logs.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Secret(pub String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

/// The joining machine.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "role", rename_all = "lowercase")]
pub(crate) enum Machine {
    Agent {
        node_name: String,
        /// Certificate signing request, PEM. The private key never leaves the machine.
        request: String,
    },
    Server {
        member_name: String,
        peer_urls: Vec<String>,
        /// The flags for the whole cluster that the server was given.
        #[serde(default)]
        settings: Flags,
    },
}

/// Response to a node agent that joins or renews its certificate.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct AgentGrant {
    /// PEM, followed by the CA certificate.
    pub certificate: String,
    /// CA certificate, PEM.
    pub authority: String,
    /// The API servers' URLs.
    pub servers: Vec<String>,
}

/// Response to a server that joins.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ServerGrant {
    pub keys: ServerKeys,
    /// The store's members, including the new one: `name=url,…`.
    pub initial_cluster: String,
}

/// `POST renew`, authenticated by the current certificate.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RenewRequest {
    pub request: String,
    /// The node's address, for clients that verify its certificate by address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<IpAddr>,
}

/// `POST authority`: the CAs in a node agent's stored credentials. The response is whether they are
/// current.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Authorities {
    pub issuer: Option<Fingerprint>,
    pub trusted: Vec<Fingerprint>,
}

/// `GET servers`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Servers {
    pub servers: Vec<String>,
}
