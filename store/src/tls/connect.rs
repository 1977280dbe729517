//! Peer connections, incoming and outgoing: plain TCP for `http`, TLS for `https`.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use async_trait::async_trait;
use futures::future::{BoxFuture, TryMaybeDone, try_maybe_done};
use futures::{FutureExt as _, TryFutureExt as _};
use kontiki_tls::verifier::of_servers;
use kontiki_tls::{Owner, unverified};
use rustls::ClientConfig;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::{TlsAcceptor, server};

use super::settings::TlsSettings;
use super::verify::Allowed;
use super::{Certificates, TlsError, files, origin, suites};
use crate::io::network::{Listener, Network, Stream, TcpFrom, accept_peer, host_port};
use crate::url::Address;

/// The configuration for outgoing connections; `None` if there is nothing to verify servers
/// against.
pub(super) fn config(settings: &TlsSettings) -> Result<Option<ClientConfig>, TlsError> {
    let provider = suites::provider(settings)?;
    let builder = ClientConfig::builder_with_provider(provider.clone())
        .with_protocol_versions(&suites::versions(settings))
        .map_err(|error| TlsError::new(error.to_string()))?;
    let verifier = match &settings.trusted_ca_file {
        Some(ca) => of_servers(Allowed::new(ca, settings)?),
        // Every member has a self-signed certificate, so there is nothing to verify.
        None if settings.auto_tls => unverified::verifier(provider),
        None => return Ok(None),
    };
    let builder = builder
        .dangerous()
        .with_custom_certificate_verifier(verifier);

    let own = match (&settings.client_cert_file, &settings.client_key_file) {
        (Some(cert), Some(key)) => Some((cert, key)),
        _ => settings.cert_file.as_ref().zip(settings.key_file.as_ref()),
    };
    let Some((cert, key)) = own else {
        return Ok(Some(builder.with_no_client_auth()));
    };
    Ok(Some(
        builder.with_client_cert_resolver(files::pair(cert, key)?),
    ))
}

/// Peer connections with TLS.
pub struct SecureTcp {
    tcp: TcpFrom,
    certificates: Arc<Certificates>,
}

impl SecureTcp {
    pub fn shared(certificates: Arc<Certificates>) -> Arc<dyn Network> {
        Self::over(TcpFrom(None), certificates)
    }

    pub(crate) fn over(tcp: TcpFrom, certificates: Arc<Certificates>) -> Arc<dyn Network> {
        Arc::new(Self { tcp, certificates })
    }
}

#[async_trait]
impl Network for SecureTcp {
    async fn connect(&self, url: &str) -> io::Result<Box<dyn Stream>> {
        if !url.starts_with("https://") {
            return self.tcp.connect(url).await;
        }

        let address = host_port(url);
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
        let config = self.certificates.client().ok_or_else(|| {
            io::Error::other(
                "connecting to an https member requires --peer-trusted-ca-file or --peer-auto-tls",
            )
        })?;

        let stream = self.tcp.dial(address).await?;
        let stream = kontiki_tls::connect(config, host.trim_matches(['[', ']']), stream);
        Ok(Box::new(stream.await?))
    }

    async fn ping(&self, url: &str) -> io::Result<()> {
        self.tcp.ping(&url.replacen("https://", "http://", 1)).await
    }

    async fn listen(&self, address: &Address) -> io::Result<Box<dyn Listener>> {
        let Address::Tcp(address) = address else {
            return self.tcp.listen(address).await;
        };
        let listener = TcpListener::bind(address).await?;
        Ok(Box::new(SecureListener {
            listener,
            certificates: self.certificates.clone(),
        }))
    }

    fn is_certified(&self, url: &str) -> bool {
        url.starts_with("https://") && self.certificates.identify_peers()
    }
}

struct SecureListener {
    listener: TcpListener,
    certificates: Arc<Certificates>,
}

#[async_trait]
impl Listener for SecureListener {
    /// Defers the handshake to the first read or write, so that a slow caller does not block the
    /// accept loop.
    async fn accept(&self) -> io::Result<(Box<dyn Stream>, String)> {
        let (stream, from) = accept_peer(&self.listener).await?;
        let certificates = self.certificates.clone();

        let handshake = async move {
            let acceptor = TlsAcceptor::from(certificates.server());
            let stream = acceptor.accept(stream).await?;
            if !certificates.settings.skip_client_san_verification
                && let Some(owner) = Owner::of_peer(stream.get_ref().1)
            {
                origin::check(&owner, from.ip().to_canonical(), &origin::Resolver).await?;
            }
            io::Result::Ok(stream)
        };
        let handshake = handshake.inspect_err(|error| {
            // A ping or a port probe just hangs up.
            if error.kind() != io::ErrorKind::UnexpectedEof {
                tracing::warn!(%error, "rejected connection on peer endpoint");
            }
        });

        let stream = Handshaking(try_maybe_done(handshake.boxed()));
        Ok((Box::new(stream), from.to_string()))
    }

    fn address(&self) -> io::Result<Address> {
        self.listener.local_addr().map(Address::Tcp)
    }

    fn is_certified(&self) -> bool {
        self.certificates.identify_peers()
    }
}

/// An accepted stream, during and after its handshake.
struct Handshaking(TryMaybeDone<BoxFuture<'static, io::Result<Secure>>>);

type Secure = server::TlsStream<TcpStream>;

impl Handshaking {
    fn poll_done(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Pin<&mut Secure>>> {
        // It is gone after a failure.
        if !matches!(self.0, TryMaybeDone::Gone) {
            ready!(self.0.poll_unpin(cx))?;
        }

        let stream = Pin::new(&mut self.0).output_mut().map(Pin::new);
        Poll::Ready(stream.ok_or_else(|| io::ErrorKind::NotConnected.into()))
    }
}

impl AsyncRead for Handshaking {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.poll_done(cx))?.poll_read(cx, buffer)
    }
}

impl AsyncWrite for Handshaking {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_done(cx))?.poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_done(cx))?.poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_done(cx))?.poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::path::{Path, PathBuf};

    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
    use tokio::io::AsyncReadExt;

    use super::*;

    /// Creates a CA and a certificate for each name, as the settings of one member each.
    fn issue(dir: &Path, names: &[&str]) -> Vec<TlsSettings> {
        let write = |name: String, text: String| -> PathBuf {
            let path = dir.join(name);
            std::fs::write(&path, text).unwrap();
            path
        };
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let ca = write("ca".to_owned(), params.self_signed(&key).unwrap().pem());
        let issuer = Issuer::new(params, key);
        let settings = |name: &&str| {
            let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
            params.distinguished_name.push(DnType::CommonName, *name);
            let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
            let certificate = params.signed_by(&key, &issuer).unwrap();
            TlsSettings {
                cert_file: Some(write(format!("{name}.crt"), certificate.pem())),
                key_file: Some(write(format!("{name}.key"), key.serialize_pem())),
                trusted_ca_file: Some(ca.clone()),
                client_cert_auth: true,
                ..TlsSettings::default()
            }
        };
        names.iter().map(settings).collect()
    }

    async fn call(from: &TlsSettings, to: &TlsSettings) -> io::Result<u8> {
        let network = |settings: &TlsSettings| {
            SecureTcp::shared(Certificates::load(settings.clone()).unwrap())
        };
        let listener = network(to)
            .listen(&Address::Tcp(([127, 0, 0, 1], 0).into()))
            .await?;
        let url = format!("https://{}", listener.address()?);
        assert!(listener.is_certified() && network(from).is_certified(&url));
        let answering = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            // Fails if one side refuses the other.
            let _ = tokio::io::AsyncWriteExt::write_all(&mut stream, &[7]).await;
            let _ = stream.read_u8().await;
        };
        let calling = async { network(from).connect(&url).await?.read_u8().await };
        tokio::select! {
            answer = calling => answer,
            () = async { answering.await; std::future::pending().await } => unreachable!("the server never finishes first"),
        }
    }

    #[tokio::test]
    async fn allowed_names_apply_to_both_ends() {
        let dir = tempfile::tempdir().unwrap();
        let [member, other] = &issue(dir.path(), &["member", "other"])[..] else {
            panic!("two certificates")
        };
        let strict = TlsSettings {
            allowed_cn: vec!["member".to_owned()],
            ..member.clone()
        };
        assert_eq!(call(&strict, member).await.unwrap(), 7);
        assert_eq!(call(member, other).await.unwrap(), 7);

        let refusal = call(other, &strict).await.unwrap_err().to_string();
        assert!(refusal.contains("HandshakeFailure"), "{refusal}");
        let refused = call(&strict, other).await.unwrap_err().to_string();
        assert!(
            refused.contains("client certificate authentication failed"),
            "{refused}"
        );
    }
}
