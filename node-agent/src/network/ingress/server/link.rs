//! Opens the stream to a backend, with TLS if it asks for that.

use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, LazyLock};

use kontiki_rules::ingress::Timeouts;
use kontiki_tls::Roots;
use kontiki_tls::unverified;
use kontiki_tls::verifier::of_servers;
use rustls::client::danger::ServerCertVerifier;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;

use super::silence::IdleTimeout;
use crate::limits::{INGRESS_CONNECT_TIMEOUT, INGRESS_SILENCE_MAX, TLS_HANDSHAKE_TIMEOUT};
use crate::network::ingress::endpoints::Protocol;

type Stream = Either<IdleTimeout<TcpStream>, Box<TlsStream<IdleTimeout<TcpStream>>>>;

static SYSTEM: LazyLock<Arc<dyn ServerCertVerifier>> =
    LazyLock::new(|| of_servers(Roots::of_system()));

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
        let stream = IdleTimeout::new(
            stream,
            read.unwrap_or(INGRESS_SILENCE_MAX),
            send.unwrap_or(INGRESS_SILENCE_MAX),
        );
        let Some(tls) = &self.tls else {
            return Ok(Either::Left(stream));
        };

        let name = tls.name.clone().unwrap_or_else(|| address.ip().to_string());
        let verifier = if tls.is_verified {
            SYSTEM.clone()
        } else {
            unverified::verifier(kontiki_tls::provider())
        };
        let mut config = kontiki_tls::client(verifier, None);
        if self.protocol == Protocol::Http2 {
            config.alpn_protocols = vec![b"h2".to_vec()];
        }
        let handshake = kontiki_tls::connect(config.into(), &name, stream);
        Ok(Either::Right(Box::new(
            timeout(TLS_HANDSHAKE_TIMEOUT, handshake).await??,
        )))
    }
}
