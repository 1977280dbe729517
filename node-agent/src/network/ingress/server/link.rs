//! Opens the stream to a backend, with TLS if it asks for that.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};

use kontiki_connections::unverified_tls;
use kontiki_rules::ingress::Timeouts;
use rustls::crypto::ring::default_provider;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;

use super::silence::Watched;
use crate::limits::{INGRESS_CONNECT_TIMEOUT, INGRESS_SILENCE_MAX, TLS_HANDSHAKE_TIMEOUT};
use crate::network::ingress::endpoints::Protocol;

type Stream = Either<Watched<TcpStream>, Box<TlsStream<Watched<TcpStream>>>>;

/// All that a connection is opened with. Only requests with equal links share one.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Link {
    pub protocol: Protocol,
    pub tls: Option<Tls>,
    pub timeouts: Timeouts,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct Tls {
    pub name: Option<String>,
    /// Against the machine's certificate authorities. Pods rarely have a certificate from one of
    /// those.
    pub is_verified: bool,
}

impl Link {
    pub(super) async fn connect(&self, address: SocketAddr) -> io::Result<TcpStream> {
        timeout(
            self.timeouts.connect.unwrap_or(INGRESS_CONNECT_TIMEOUT),
            TcpStream::connect(address),
        )
        .await?
    }

    pub(super) async fn open(&self, address: SocketAddr) -> io::Result<Stream> {
        let Timeouts { read, send, .. } = self.timeouts;
        let stream = self.connect(address).await?;
        stream.set_nodelay(true)?;
        let stream = Watched::new(
            stream,
            read.unwrap_or(INGRESS_SILENCE_MAX),
            send.unwrap_or(INGRESS_SILENCE_MAX),
        );
        let Some(tls) = &self.tls else {
            return Ok(Either::Left(stream));
        };
        let name = match &tls.name {
            Some(name) => ServerName::try_from(name.clone()).map_err(io::Error::other)?,
            None => address.ip().into(),
        };
        let config = if tls.is_verified {
            verifying()
        } else {
            unverified_tls::config()
        };
        let mut config = config.map_err(io::Error::other)?;
        if self.protocol == Protocol::Http2 {
            config.alpn_protocols = vec![b"h2".to_vec()];
        }
        let handshake = TlsConnector::from(Arc::new(config)).connect(name, stream);
        Ok(Either::Right(Box::new(
            timeout(TLS_HANDSHAKE_TIMEOUT, handshake).await??,
        )))
    }
}

fn verifying() -> Result<ClientConfig, rustls::Error> {
    static ROOTS: LazyLock<Arc<RootCertStore>> = LazyLock::new(|| {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        Arc::new(roots)
    });
    let config = ClientConfig::builder_with_provider(Arc::new(default_provider()))
        .with_safe_default_protocol_versions()?;
    Ok(config
        .with_root_certificates(ROOTS.clone())
        .with_no_client_auth())
}
