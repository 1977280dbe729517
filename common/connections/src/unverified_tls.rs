//! TLS clients that accept any certificate, so the connection is only encrypted.
//!
//! For servers whose certificates no authority signs: pods behind probes and the API server's
//! proxy, APIServices with `insecureSkipTLSVerify`, and members with `--peer-auto-tls`. The server
//! must still hold its certificate's key.

use std::io;
use std::sync::Arc;

use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::default_provider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, Error};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::verifier::Trust;

/// Sends `name` to the server unless it is an address.
///
/// # Errors
/// The handshake has failed.
pub async fn connect<I: AsyncRead + AsyncWrite + Unpin>(
    stream: I,
    name: ServerName<'static>,
) -> io::Result<TlsStream<I>> {
    let config = config().map_err(io::Error::other)?;
    TlsConnector::from(Arc::new(config))
        .connect(name, stream)
        .await
}

/// A client with the default cipher suites and no certificate of its own.
///
/// # Errors
/// The provider supports no safe version of TLS.
pub fn config() -> Result<ClientConfig, Error> {
    let provider = Arc::new(default_provider());
    let config = ClientConfig::builder_with_provider(provider.clone())
        .with_safe_default_protocol_versions()?;
    Ok(config
        .dangerous()
        .with_custom_certificate_verifier(verifier(provider))
        .with_no_client_auth())
}

/// For a client with other settings than [`config`].
#[must_use]
pub fn verifier(provider: Arc<CryptoProvider>) -> Arc<dyn ServerCertVerifier> {
    crate::verifier::verifier(TrustAll, provider.signature_verification_algorithms)
}

#[derive(Debug)]
struct TrustAll;

impl Trust for TrustAll {
    fn check(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: UnixTime,
    ) -> Result<(), Error> {
        Ok(())
    }
}
