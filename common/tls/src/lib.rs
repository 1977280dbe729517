//! Decides which certificates Kontiki accepts, in every client and server.
//!
//! Go's `crypto/x509` is the specification, because users' certificates were made for etcd and
//! Kubernetes. [`x509`] reads certificates and requests as Go does. [`Roots`] applies Go's rules to a
//! chain, whose signatures webpki and AWS-LC verify. The programs `certificates` and
//! `identities` in `tests/kubernetes/clients/go` compare the result with Go.
//!
//! A caller with a rule of its own implements [`verifier::Trust`] or [`verifier::ClientTrust`].
//! [`unverified`] is the only place that accepts any certificate.

mod files;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod key_pair;
mod owner;
mod path;
mod provider;
mod roots;
pub mod unverified;
pub mod user;
pub mod verifier;
pub mod x509;

use std::io;
use std::sync::Arc;

use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::ServerName;
use rustls::server::WantsServerCert;
use rustls::server::danger::ClientCertVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ConfigBuilder, ServerConfig};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

pub use self::files::{FileError, client_from_files};
pub use self::key_pair::{KeyPairError, key_pair, key_pair_from_pem};
pub use self::owner::Owner;
pub use self::path::Unsupported;
pub use self::provider::provider;
pub use self::roots::{Purpose, Roots};

const HAS_VERSIONS: &str = "the provider supports TLS 1.2 and 1.3";

/// A client with the default versions and cipher suites. `identity` is its own certificate.
pub fn client(
    verifier: Arc<dyn ServerCertVerifier>,
    identity: Option<Arc<CertifiedKey>>,
) -> ClientConfig {
    let builder = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .expect(HAS_VERSIONS)
        .dangerous()
        .with_custom_certificate_verifier(verifier);

    match identity {
        Some(pair) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(pair))),
        None => builder.with_no_client_auth(),
    }
}

/// The handshake of a client. `name` is a DNS name, or an address without brackets.
pub async fn connect<I: AsyncRead + AsyncWrite + Unpin>(
    config: Arc<ClientConfig>,
    name: &str,
    stream: I,
) -> io::Result<TlsStream<I>> {
    let name = ServerName::try_from(name.to_owned()).map_err(io::Error::other)?;
    TlsConnector::from(config).connect(name, stream).await
}

/// A server with the default versions and cipher suites. Without a verifier, it asks for no client
/// certificate.
pub fn server(
    verifier: Option<Arc<dyn ClientCertVerifier>>,
) -> ConfigBuilder<ServerConfig, WantsServerCert> {
    let builder = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .expect(HAS_VERSIONS);

    match verifier {
        Some(verifier) => builder.with_client_cert_verifier(verifier),
        None => builder.with_no_client_auth(),
    }
}
