//! TLS clients that accept any certificate, so the connection is only encrypted.
//!
//! For servers whose certificates no authority signs: pods behind probes and the API server's
//! proxy, APIServices with `insecureSkipTLSVerify`, and members with `--peer-auto-tls`. The
//! signature of the handshake is not verified either. By an unknown key it proves nothing, and it
//! would exclude the keys that AWS-LC refuses, such as RSA-1024.

use std::io;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, Error, SignatureScheme};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::client::TlsStream;

use crate::{client, provider};

/// Sends `name` to the server unless it is an address.
///
/// # Errors
/// The handshake has failed.
pub async fn connect<I: AsyncRead + AsyncWrite + Unpin>(
    stream: I,
    name: ServerName<'static>,
) -> io::Result<TlsStream<I>> {
    crate::connect(client_config().into(), &name.to_str(), stream).await
}

/// A client with the default cipher suites and no certificate of its own.
pub fn client_config() -> ClientConfig {
    client(verifier(provider()), None)
}

#[doc(hidden)]
pub fn config() -> Result<ClientConfig, Error> {
    Ok(client_config())
}

/// Makes the verifier for a client with other settings than [`client_config`].
pub fn verifier(provider: Arc<CryptoProvider>) -> Arc<dyn ServerCertVerifier> {
    Arc::new(TrustAll(provider))
}

#[derive(Debug)]
struct TrustAll(Arc<CryptoProvider>);

impl ServerCertVerifier for TrustAll {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}
