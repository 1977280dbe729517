//! Client side of joining: requests credentials and keys from an API server.
//!
//! A machine with only a token connects to servers whose certificate chain contains the CA that the
//! token names ([`pinned`]), and sends nothing, not even the secret, to any other. After joining it
//! uses its client certificate.

pub(crate) mod messages;
mod pinned;

use std::net::IpAddr;
use std::sync::Arc;

use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{Method, Request, StatusCode, Uri};
use http_body_util::{BodyExt as _, Full, Limited};
use kontiki_auth::pki::{API_SERVER_NAME, Identity, PkiError, fingerprints, request};
use kontiki_data_dir::identity::{self, ClusterIdentity};
use kontiki_http_client::{Client, Connector, Pooling};
use kontiki_tls::Roots;
use kontiki_tls::verifier::of_servers;
use rustls::ClientConfig;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use self::messages::{
    AgentGrant, Authorities, JoinRequest, Machine, PATH_PREFIX, RenewRequest, Secret, ServerGrant,
    Servers,
};
use crate::cluster_settings::Flags;
use crate::join::JoinToken;
use crate::limits::{JOIN_TIMEOUT, REQUEST_BODY_SIZE_MAX};
use crate::object::ErrorBody;

/// Default port of API servers.
pub const API_PORT: u16 = 6443;

#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    #[error("{0:?} is not an API server's URL, such as https://10.0.0.1:6443")]
    Url(String),
    /// Worth a retry.
    #[error("cannot reach {url}: {reason}")]
    Unreachable { url: String, reason: String },
    #[error(
        "the server at {url} cannot prove that it belongs to this cluster: the token is for another one, or the \
         connection is intercepted; nothing was sent ({reason})"
    )]
    Untrusted { url: String, reason: String },
    /// The server's own message.
    #[error("{message}")]
    Refused { code: u16, message: String },
    #[error("unexpected response from {url}: {reason}")]
    Response { url: String, reason: String },
    #[error(transparent)]
    Pki(#[from] PkiError),
}

impl JoinError {
    /// Whether a retry may succeed.
    pub fn is_temporary(&self) -> bool {
        matches!(
            self,
            Self::Unreachable { .. }
                | Self::Refused {
                    code: 429 | 500..=599,
                    ..
                }
        )
    }
}

/// A node agent's credentials.
#[derive(Clone, Debug)]
pub struct Joined {
    pub identity: Identity,
    /// CA certificate, PEM.
    pub authority: String,
    /// The API servers' URLs.
    pub servers: Vec<String>,
    /// Servers of another cluster, or of an earlier epoch, refuse requests that name it.
    pub cluster: Option<ClusterIdentity>,
}

/// Requests a certificate for a node agent.
///
/// # Errors
/// When the server is unreachable, untrusted, or rejects the request.
pub async fn join_agent(
    url: &str,
    token: &JoinToken,
    node_name: &str,
) -> Result<Joined, JoinError> {
    let (key_pem, request) = request()?;
    let machine = Machine::Agent {
        node_name: node_name.to_owned(),
        request,
    };
    let grant: AgentGrant = join(url, token, machine).await?;
    Ok(joined(grant, key_pem, &[url.to_owned()]))
}

/// Requests the cluster's keys, and adds the server's member to the store.
///
/// # Errors
/// As [`join_agent`].
pub async fn join_server(
    url: &str,
    token: &JoinToken,
    (member_name, peer_urls): (&str, &[String]),
    settings: &Flags,
) -> Result<ServerGrant, JoinError> {
    let machine = Machine::Server {
        member_name: member_name.to_owned(),
        peer_urls: peer_urls.to_vec(),
        settings: settings.clone(),
    };
    join(url, token, machine).await
}

async fn join<T: DeserializeOwned>(
    url: &str,
    token: &JoinToken,
    machine: Machine,
) -> Result<T, JoinError> {
    let tls = Arc::new(pinned::tls(token.authority));
    let request = JoinRequest {
        token: Secret(token.bootstrap()),
        format_max: kontiki_data_dir::format::NEWEST,
        machine,
    };
    send(url, tls, None, Method::POST, "join", Some(&request)).await
}

/// The client of a joined node agent.
pub struct Agent<'a>(pub &'a Joined);

impl Agent<'_> {
    /// Requests a new certificate for a new key.
    ///
    /// # Errors
    /// When no server is reachable, or one rejects the request.
    pub async fn renew(&self) -> Result<Joined, JoinError> {
        self.renew_at(None).await
    }

    /// Works like [`Agent::renew`]. The certificate is also valid for `address`, if the request
    /// comes from there.
    ///
    /// # Errors
    /// As [`Agent::renew`].
    pub async fn renew_at(&self, address: Option<IpAddr>) -> Result<Joined, JoinError> {
        let (key_pem, request) = request()?;
        let request = RenewRequest { request, address };
        let grant: AgentGrant = self.send(Method::POST, "renew", Some(&request)).await?;
        Ok(joined(grant, key_pem, &self.0.servers))
    }

    /// The URLs of the running API servers.
    ///
    /// # Errors
    /// As [`Agent::renew`].
    pub async fn servers(&self) -> Result<Vec<String>, JoinError> {
        let answer: Servers = self.send(Method::GET, "servers", None::<&()>).await?;
        Ok(answer.servers)
    }

    /// Whether the cluster's CAs have changed since the last renewal. Older servers never say so.
    pub async fn has_old_authority(&self) -> bool {
        let issuer = fingerprints(&self.0.identity.cert_pem).pop();
        let own = Authorities {
            issuer,
            trusted: fingerprints(&self.0.authority),
        };
        matches!(
            self.send::<bool>(Method::POST, "authority", Some(&own))
                .await,
            Ok(false)
        )
    }

    /// Tries the servers in turn until one is reachable.
    async fn send<T: DeserializeOwned>(
        &self,
        method: Method,
        what: &str,
        body: Option<&impl Serialize>,
    ) -> Result<T, JoinError> {
        let tls = Arc::new(own_tls(self.0)?);
        let cluster = self.0.cluster.as_ref();

        let mut last = JoinError::Url(String::new());
        for url in &self.0.servers {
            match send(url, tls.clone(), cluster, method.clone(), what, body).await {
                Err(error) if error.is_temporary() => last = error,
                other => return other,
            }
        }
        Err(last)
    }
}

/// Keeps the known servers if none is registered yet, as while a cluster starts.
fn joined(grant: AgentGrant, key_pem: String, known: &[String]) -> Joined {
    let AgentGrant {
        certificate,
        authority,
        mut servers,
    } = grant;
    if servers.is_empty() {
        servers = known.to_vec();
    }

    Joined {
        identity: Identity {
            cert_pem: certificate,
            key_pem,
        },
        authority,
        servers,
        cluster: None,
    }
}

fn own_tls(joined: &Joined) -> Result<ClientConfig, PkiError> {
    let roots = Roots::from_pem(joined.authority.as_bytes())?;
    let identity = joined.identity.key_pair()?;

    Ok(kontiki_tls::client(of_servers(roots), Some(identity)))
}

async fn send<T: DeserializeOwned>(
    url: &str,
    tls: Arc<ClientConfig>,
    cluster: Option<&ClusterIdentity>,
    method: Method,
    what: &str,
    body: Option<&impl Serialize>,
) -> Result<T, JoinError> {
    let answer = |reason: String| JoinError::Response {
        url: url.to_owned(),
        reason,
    };
    let (host, port) = host_and_port(url).ok_or_else(|| JoinError::Url(url.to_owned()))?;
    let body = body
        .map(|body| serde_json::to_vec(body).expect("messages serialize to JSON"))
        .unwrap_or_default();

    let mut request = Request::builder();
    if let Some(cluster) = cluster {
        request = request.header(identity::HEADER, cluster.to_string());
    }
    let request = request
        .method(method)
        .uri(format!("https://{host}:{port}{PATH_PREFIX}{what}"))
        .header(CONTENT_TYPE, "application/json")
        .body(Full::new(Bytes::from(body)))
        .map_err(|error| answer(error.to_string()))?;

    let answered = tokio::time::timeout(JOIN_TIMEOUT, exchange(url, tls, request)).await;
    let (status, body) = answered.unwrap_or_else(|_| Err(unreachable(url, "timed out")))?;
    if status == StatusCode::OK {
        return serde_json::from_slice(&body).map_err(|error| answer(error.to_string()));
    }

    let said = serde_json::from_slice::<Value>(&body).ok();
    let message = said.and_then(|status| ErrorBody(&status).message().map(str::to_owned));
    Err(match message {
        Some(message) => JoinError::Refused {
            code: status.as_u16(),
            message,
        },
        None => answer(status.to_string()),
    })
}

/// Sends a request on a new connection.
async fn exchange(
    url: &str,
    tls: Arc<ClientConfig>,
    request: Request<Full<Bytes>>,
) -> Result<(StatusCode, Bytes), JoinError> {
    let connector = Connector::direct(tls).with_server_name(Some(API_SERVER_NAME.to_owned()));
    let sent = Client::new(connector, Pooling::NONE).send(request).await;
    let response = sent.map_err(|error| match error.tls() {
        Some(rustls::Error::InvalidCertificate(_)) => JoinError::Untrusted {
            url: url.to_owned(),
            reason: error.to_string(),
        },
        _ => unreachable(url, &error),
    })?;

    let (head, body) = response.into_parts();
    let body = Limited::new(body, REQUEST_BODY_SIZE_MAX).collect().await;
    let body = body.map_err(|error| unreachable(url, error))?;
    Ok((head.status, body.to_bytes()))
}

fn unreachable(url: &str, reason: impl std::fmt::Display) -> JoinError {
    JoinError::Unreachable {
        url: url.to_owned(),
        reason: reason.to_string(),
    }
}

/// Host and port of `https://host[:port]`.
fn host_and_port(url: &str) -> Option<(String, u16)> {
    let uri: Uri = url.trim().trim_end_matches('/').parse().ok()?;
    if uri.scheme_str() != Some("https") || !matches!(uri.path(), "" | "/") {
        return None;
    }
    Some((uri.host()?.to_owned(), uri.port_u16().unwrap_or(API_PORT)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn agents_keep_known_servers_if_none_is_registered() {
        let known = ["https://a:6443".to_owned()];
        let granted = |servers: &[&str]| {
            let servers = servers.iter().map(|url| (*url).to_owned()).collect();
            let grant = AgentGrant {
                certificate: String::new(),
                authority: String::new(),
                servers,
            };
            joined(grant, String::new(), &known).servers
        };
        assert_eq!(granted(&[]), known);
        assert_eq!(granted(&["https://b:6443"]), ["https://b:6443"]);
    }

    #[test]
    fn urls_are_parsed_into_host_and_port() {
        let all = [
            "https://10.0.0.1",
            "https://a.example:7000/",
            "https://[::1]:1",
        ]
        .map(|url| host_and_port(url).unwrap());
        assert_eq!(
            all,
            [
                ("10.0.0.1".to_owned(), 6443),
                ("a.example".to_owned(), 7000),
                ("[::1]".to_owned(), 1)
            ]
        );
        for wrong in ["", "10.0.0.1:6443", "http://10.0.0.1:6443", "https://a/b"] {
            assert_eq!(host_and_port(wrong), None, "{wrong}");
        }
    }
}
