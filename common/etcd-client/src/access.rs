//! Connects to an etcd v3 endpoint, with etcdctl's flags and environment variables.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fmt, fs};

use anyhow::{Context, Result, anyhow, bail, ensure};
use futures::future::BoxFuture;
use http_body_util::{BodyExt as _, Limited};
use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::auth_client::AuthClient;
use kontiki_http_client::{Client, Connector, Pooling, for_grpc};
use tokio::time::timeout;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};
use tonic::{Request, Status};

use crate::logins::Logins;
use crate::tls_probe::{is_listening, speaks_tls};

const CERTIFICATES_ADVICE: &str = "on a server of Kontiki, run this as root, or load the cluster's etcdctl.env; \
     otherwise give an https:// URL with --cacert, --cert and --key";
const METRICS_TIMEOUT: Duration = Duration::from_secs(3);
const METRICS_BYTES_MAX: usize = 16 << 20;

/// A connection that sends the user's token.
pub type Connection = InterceptedService<Channel, Token>;

/// Flow-control windows that let a large response arrive without waiting for window updates.
pub const STREAM_WINDOW_BYTES: u32 = 4 << 20;
pub const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;

/// Credentials of the client and trust in the server.
#[derive(clap::Args, Clone, Debug, Default)]
pub struct Access {
    /// CA certificates that verify the server [default: the system's].
    #[arg(long, value_name = "FILE", env = "ETCDCTL_CACERT")]
    cacert: Option<PathBuf>,
    /// Client certificate.
    #[arg(long, value_name = "FILE", env = "ETCDCTL_CERT", requires = "key")]
    cert: Option<PathBuf>,
    /// Private key of the client certificate.
    #[arg(long, value_name = "FILE", env = "ETCDCTL_KEY", requires = "cert")]
    key: Option<PathBuf>,
    /// User to log in as: NAME:PASSWORD, or NAME with --password.
    #[arg(long, env = "ETCDCTL_USER", hide_env_values = true)]
    user: Option<String>,
    /// Password of the user; allows colons in the user name.
    #[arg(
        long,
        env = "ETCDCTL_PASSWORD",
        hide_env_values = true,
        requires = "user"
    )]
    password: Option<String>,
    /// Clones share it.
    #[arg(skip)]
    logins: Logins,
}

impl Access {
    /// What etcdctl's environment variables say.
    ///
    /// # Errors
    /// When they contradict each other.
    pub fn from_environment() -> Result<Self> {
        let command = <Self as clap::Args>::augment_args(clap::Command::new("etcdctl"));
        Ok(clap::FromArgMatches::from_arg_matches(
            &command.try_get_matches_from(["etcdctl"])?,
        )?)
    }

    /// `client` holds a certificate and its key.
    #[must_use]
    pub fn with_certificate(self, authority: PathBuf, client: PathBuf) -> Self {
        Self {
            cacert: Some(authority),
            cert: Some(client.clone()),
            key: Some(client),
            ..self
        }
    }

    /// The access with `user` as the value of `--user`. `None` if it has a user already, or if that
    /// one has no password.
    #[must_use]
    pub fn with_login(&self, user: &str) -> Option<Self> {
        let access = Self {
            user: Some(user.to_owned()),
            ..self.clone()
        };
        (self.user.is_none() && access.credentials().is_ok()).then_some(access)
    }

    /// Connects, and logs in if a user is set. `endpoint` is a URL, or `host:port`.
    ///
    /// # Errors
    /// When a file cannot be read, the endpoint cannot be reached, or the login fails.
    pub async fn connect(&self, endpoint: &str) -> Result<Connection> {
        let channel = self.channel(endpoint).await?;
        let token = self
            .log_in(&channel, endpoint)
            .await?
            .map(|token| token.parse())
            .transpose()
            .context("the server returned an invalid token")?;
        Ok(InterceptedService::new(channel, Token(token)))
    }

    /// The user's token, for a connection of another kind. `None` without a user.
    ///
    /// # Errors
    /// As [`Access::connect`].
    pub async fn token(&self, endpoint: &str) -> Result<Option<String>> {
        match self.user {
            None => Ok(None),
            Some(_) => self.log_in(&self.channel(endpoint).await?, endpoint).await,
        }
    }

    /// Adds advice to the `error` of a call to `endpoint`, if client and server disagree about TLS.
    pub(crate) async fn explain(&self, endpoint: &str, error: anyhow::Error) -> anyhow::Error {
        let url = self.url(endpoint);
        let (scheme, address) = url.split_once("://").unwrap_or_default();
        let address = address.trim_end_matches('/');

        if scheme != "https" {
            // Whatever HTTP/2 has made of the server's answer would only mislead.
            return if speaks_tls(address).await {
                anyhow!("{address} speaks TLS: {CERTIFICATES_ADVICE}")
            } else {
                error
            };
        }

        // A file that cannot be read and a refused login explain themselves.
        let Some(unreachable) = error.downcast_ref::<Unreachable>() else {
            return error;
        };
        // The errors of tonic repeat their causes.
        let cause = format!("{unreachable}: {}", error.root_cause());

        if speaks_tls(address).await {
            if self.cert.is_some() && self.cacert.is_some() {
                anyhow!(cause)
            } else {
                anyhow!("{cause}; {CERTIFICATES_ADVICE}")
            }
        } else if is_listening(address).await {
            anyhow!("{cause}; if the server has no TLS, use http://{address}")
        } else {
            error
        }
    }

    /// The member's Prometheus metrics, from its client port.
    ///
    /// # Errors
    /// When they are not served there, or not in time.
    pub async fn metrics(&self, endpoint: &str) -> Result<String> {
        let url = self.url(endpoint);
        let connector = if url.starts_with("https://") {
            Connector::direct(self.client_config()?.into())
        } else {
            Connector::unverified()
        };
        let request = http::Request::get(format!("{}/metrics", url.trim_end_matches('/')));

        let fetch = async {
            let client = Client::new(connector, Pooling::NONE);
            let response = client.send(request.body(String::new())?).await?;
            let status = response.status();
            ensure!(status.is_success(), "status {status}");

            let body = Limited::new(response.into_body(), METRICS_BYTES_MAX);
            let body = body.collect().await.map_err(anyhow::Error::from_boxed)?;
            Ok(String::from_utf8_lossy(&body.to_bytes()).into_owned())
        };
        timeout(METRICS_TIMEOUT, fetch).await?
    }

    // Boxed, or each crate that connects would compile an HTTP/2 client of its own.
    #[inline(never)]
    fn channel<'a>(&'a self, endpoint: &'a str) -> BoxFuture<'a, Result<Channel>> {
        Box::pin(self.open_channel(endpoint))
    }

    /// Whether connections to `endpoint` are encrypted.
    pub fn uses_tls(&self, endpoint: &str) -> bool {
        self.url(endpoint).starts_with("https://")
    }

    /// As in etcdctl, `host:port` means TLS if there are certificates.
    pub(crate) fn url(&self, endpoint: &str) -> String {
        if endpoint.contains("://") {
            endpoint.to_owned()
        } else if self.cacert.is_some() || self.cert.is_some() {
            format!("https://{endpoint}")
        } else {
            format!("http://{endpoint}")
        }
    }

    async fn open_channel(&self, endpoint: &str) -> Result<Channel> {
        let url = self.url(endpoint);
        let not_a_url = || format!("{endpoint:?} is not a URL");

        // The connector below does the TLS handshake, so tonic must not.
        let address = Endpoint::from_shared(url.replacen("https://", "http://", 1))
            .with_context(not_a_url)?
            .tcp_nodelay(true)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES);

        let connected = if url.starts_with("https://") {
            let connector = for_grpc(self.client_config()?, url.parse().with_context(not_a_url)?);
            address.connect_with_connector(connector).await
        } else {
            address.connect().await
        };
        connected.context(Unreachable(url))
    }

    fn client_config(&self) -> Result<rustls::ClientConfig> {
        let pair = self.cert.as_deref().zip(self.key.as_deref());
        Ok(kontiki_tls::client_from_files(
            self.cacert.as_deref(),
            pair,
        )?)
    }

    async fn log_in(&self, channel: &Channel, endpoint: &str) -> Result<Option<String>> {
        let Some((name, password)) = self.credentials()? else {
            return Ok(None);
        };

        let request = pb::AuthenticateRequest {
            name: name.clone(),
            password,
        };
        let authenticate = async {
            let answer = AuthClient::new(channel.clone()).authenticate(request).await;
            let answer = answer.map_err(|status| {
                anyhow::anyhow!("cannot log in as {name}: {}", status.message())
            })?;
            Ok(answer.into_inner().token)
        };
        self.logins
            .share(endpoint, &name, authenticate)
            .await
            .map(Some)
    }

    fn credentials(&self) -> Result<Option<(String, String)>> {
        Ok(match (&self.user, &self.password) {
            (None, _) => None,
            (Some(name), Some(password)) => Some((name.clone(), password.clone())),
            (Some(user), None) => match user.split_once(':') {
                Some((name, password)) => Some((name.to_owned(), password.to_owned())),
                None => bail!("--user {user}: missing password; use NAME:PASSWORD or --password"),
            },
        })
    }
}

/// Makes the TLS settings for a channel of the caller's own, on which tonic judges the
/// certificates. The default for `cacert` is the system's authorities.
pub fn tls(
    cacert: &Option<PathBuf>,
    cert: &Option<PathBuf>,
    key: &Option<PathBuf>,
) -> Result<ClientTlsConfig> {
    let read =
        |file: &Path| fs::read(file).with_context(|| format!("cannot read {}", file.display()));

    let mut tls = ClientTlsConfig::new();
    tls = match cacert {
        Some(file) => tls.ca_certificate(Certificate::from_pem(read(file)?)),
        None => tls.with_native_roots(),
    };
    if let (Some(cert), Some(key)) = (cert, key) {
        tls = tls.identity(Identity::from_pem(read(cert)?, read(key)?));
    }
    Ok(tls)
}

/// The context of an error of the connection itself, with the URL.
#[derive(Debug)]
pub(crate) struct Unreachable(pub String);

impl fmt::Display for Unreachable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cannot reach {}", self.0)
    }
}

/// Adds the token to every request.
#[derive(Clone, Debug)]
pub struct Token(Option<MetadataValue<Ascii>>);

impl Interceptor for Token {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(token) = &self.0 {
            request.metadata_mut().insert("token", token.clone());
        }
        Ok(request)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificates_turn_on_tls_unless_the_endpoint_has_a_scheme() {
        let secure = Access::default().with_certificate("ca.crt".into(), "client.pem".into());

        assert_eq!(secure.url("a:2379"), "https://a:2379");
        assert_eq!(secure.url("http://a:2379"), "http://a:2379");
        assert_eq!(Access::default().url("a:2379"), "http://a:2379");
    }
}
