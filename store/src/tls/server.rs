//! Accepts plaintext and TLS on the same socket, distinguished by the first byte.

use std::io;
use std::sync::Arc;

use kontiki_tls::Owner;
use rustls::ServerConfig;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio_rustls::TlsAcceptor;

use super::settings::TlsSettings;
use super::{Certificates, TlsError, files, suites, verify};
use crate::io::network::Stream;
use crate::limits::TLS_HANDSHAKE_TIMEOUT;

/// The first byte of a TLS connection, a handshake record.
const HANDSHAKE: u8 = 0x16;

pub(super) fn config(settings: &TlsSettings) -> Result<ServerConfig, TlsError> {
    let (Some(cert), Some(key)) = (&settings.cert_file, &settings.key_file) else {
        return Err(TlsError::new(
            "TLS requires a certificate and a key: --cert-file, --key-file",
        ));
    };
    let pair = files::pair(cert, key)?;

    let builder = ServerConfig::builder_with_provider(suites::provider(settings)?)
        .with_protocol_versions(&suites::versions(settings))
        .map_err(|error| TlsError::new(error.to_string()))?;
    let builder = match verify::client_verifier(settings)? {
        Some(verifier) => builder.with_client_cert_verifier(verifier),
        None => builder.with_no_client_auth(),
    };

    let mut config = builder.with_cert_resolver(pair);
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Ok(config)
}

/// Accepts plaintext or TLS connections, or both.
#[derive(Clone)]
pub struct Acceptor {
    pub plaintext: bool,
    pub tls: Option<Arc<Certificates>>,
}

/// An accepted connection.
pub struct Accepted {
    pub stream: Box<dyn Stream>,
    /// Set for TLS connections.
    pub secure: Option<OverTls>,
}

/// An extension of every request received over TLS.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OverTls {
    /// The common name from the client certificate, if one is required.
    pub common_name: Option<String>,
}

impl Acceptor {
    /// Accepts plaintext without inspecting the connection.
    pub fn plaintext() -> Self {
        Self {
            plaintext: true,
            tls: None,
        }
    }

    /// # Errors
    /// A failed or slow handshake, or a kind of connection that is not served.
    pub async fn accept(&self, stream: Box<dyn Stream>) -> io::Result<Accepted> {
        let Some(certificates) = &self.tls else {
            return Ok(Accepted {
                stream,
                secure: None,
            });
        };

        let refused = |reason: &str| io::Error::new(io::ErrorKind::InvalidData, reason.to_owned());
        let accepting = async {
            // Later reads bypass a buffer that is this small.
            let mut stream = BufReader::with_capacity(1, stream);
            if stream.fill_buf().await? == [HANDSHAKE] {
                return handshake(certificates, stream).await;
            }
            if self.plaintext {
                Ok(Accepted {
                    stream: Box::new(stream),
                    secure: None,
                })
            } else {
                Err(refused("first record does not look like a TLS handshake"))
            }
        };
        tokio::time::timeout(TLS_HANDSHAKE_TIMEOUT, accepting)
            .await
            .map_err(|_| refused("TLS handshake timeout"))?
    }
}

async fn handshake(
    certificates: &Certificates,
    stream: BufReader<Box<dyn Stream>>,
) -> io::Result<Accepted> {
    let acceptor = TlsAcceptor::from(certificates.server());
    let stream = acceptor.accept(stream).await?;

    let owner = Owner::of_peer(stream.get_ref().1);
    let common_name = match owner {
        Some(owner) if certificates.settings.client_cert_auth => Some(owner.common_name),
        _ => None,
    };
    Ok(Accepted {
        stream: Box::new(stream),
        secure: Some(OverTls { common_name }),
    })
}
