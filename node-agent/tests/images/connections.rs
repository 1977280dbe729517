//! Proxies, plain HTTP and TLS.
//!
//! The registry is `registry.test`, and its blobs are at `storage.test`. Only the proxies here know
//! these names.

use std::path::Path;
use std::sync::Arc;

use kontiki_node_agent::image::pull::PullingStore;
use kontiki_node_agent::image::{Images as _, Proxies, Registries};
use parking_lot::Mutex;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use crate::artifacts::Artifact;
use crate::registry::{Access, Registry};

/// The header for `user:p@ss`.
const PROXY_LOGIN: &str = "proxy-authorization: basic dxnlcjpwqhnz";

type Log = Arc<Mutex<Vec<String>>>;

/// Returns the address.
async fn serve<F>(handle: impl Fn(TcpStream) -> F + Send + 'static) -> String
where
    F: Future<Output = std::io::Result<()>> + Send + 'static,
{
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(handle(stream));
        }
    });
    address
}

/// Leads every connection to `server`, and logs its first line.
async fn http_proxy(server: &str) -> (String, Log) {
    let (server, log) = (server.to_owned(), Log::default());
    let shared = log.clone();
    let address = serve(move |mut client| {
        let (server, log) = (server.clone(), shared.clone());
        async move {
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") {
                head.push(client.read_u8().await?.into());
            }
            log.lock()
                .extend(head.split(" HTTP/").next().map(str::to_owned));
            if !head.to_ascii_lowercase().contains(PROXY_LOGIN) {
                return client
                    .write_all(b"HTTP/1.1 407 No\r\ncontent-length: 0\r\n\r\n")
                    .await;
            }
            let mut server = TcpStream::connect(server).await?;
            if head.starts_with("CONNECT") {
                client
                    .write_all(b"HTTP/1.0 200 Connection established\r\n\r\n")
                    .await?;
            } else {
                server.write_all(head.as_bytes()).await?;
            }
            tokio::io::copy_bidirectional(&mut client, &mut server)
                .await
                .map(drop)
        }
    });
    (address.await, log)
}

/// RFC 1928 without authentication. Leads every name to `server`.
async fn socks_proxy(server: &str) -> String {
    let server = server.to_owned();
    let address = serve(move |mut client| {
        let server = server.clone();
        async move {
            client.read_exact(&mut [0; 3]).await?;
            client.write_all(&[5, 0]).await?;
            let mut head = [0; 5];
            client.read_exact(&mut head).await?;
            client
                .read_exact(&mut vec![0; usize::from(head[4]) + 2])
                .await?;
            client.write_all(&[5, 0, 0, 1, 0, 0, 0, 0, 0, 0]).await?;
            tokio::io::copy_bidirectional(&mut client, &mut TcpStream::connect(server).await?)
                .await
                .map(drop)
        }
    });
    address.await
}

struct Certificates {
    /// The certificate is its own authority, as from `openssl req -x509`.
    authority: CertifiedIssuer<'static, KeyPair>,
    /// Signed by the authority.
    leaf: (CertificateDer<'static>, KeyPair),
}

impl Certificates {
    /// Writes `ca.crt`, `leaf.crt` and `leaf.key`.
    fn create(dir: &Path) -> Self {
        let names = || {
            CertificateParams::new(["registry.test", "storage.test", "127.0.0.1"].map(String::from))
                .unwrap()
        };
        let mut params = names();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params
            .distinguished_name
            .push(DnType::CommonName, "authority");
        let authority = CertifiedIssuer::self_signed(
            params,
            KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
        )
        .unwrap();
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let leaf = names().signed_by(&key, &authority).unwrap();
        for (name, pem) in [
            ("ca.crt", authority.pem()),
            ("leaf.crt", leaf.pem()),
            ("leaf.key", key.serialize_pem()),
        ] {
            std::fs::write(dir.join(name), pem).unwrap();
        }
        Self {
            authority,
            leaf: (leaf.der().clone(), key),
        }
    }

    /// Terminates TLS for `server`, and logs for which names the client presents a certificate.
    async fn front(&self, server: &str, is_self_signed: bool) -> (String, Log) {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let mut roots = rustls::RootCertStore::empty();
        roots.add(self.authority.der().clone()).unwrap();
        let clients = WebPkiClientVerifier::builder_with_provider(roots.into(), provider.clone())
            .allow_unauthenticated();
        let (certificate, key) = if is_self_signed {
            (self.authority.der(), self.authority.key())
        } else {
            (&self.leaf.0, &self.leaf.1)
        };
        let config = rustls::ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap();
        let config = config.with_client_cert_verifier(clients.build().unwrap());
        let config = config.with_single_cert(
            vec![certificate.clone()],
            PrivateKeyDer::Pkcs8(key.serialize_der().into()),
        );
        let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config.unwrap()));
        let (server, log) = (server.to_owned(), Log::default());
        let shared = log.clone();
        let address = serve(move |client| {
            let (accepting, server, log) =
                (acceptor.accept(client), server.clone(), shared.clone());
            async move {
                let mut client = accepting.await?;
                let session = client.get_ref().1;
                log.lock().extend(
                    session
                        .peer_certificates()
                        .and(session.server_name())
                        .map(str::to_owned),
                );
                tokio::io::copy_bidirectional(&mut client, &mut TcpStream::connect(server).await?)
                    .await
                    .map(drop)
            }
        });
        (address.await, log)
    }
}

async fn fixture() -> (Registry, tempfile::TempDir) {
    let registry = Registry::start(Access::Open).await;
    registry.push("app:1", &Artifact::one_file("file", b"x"));
    (registry, tempfile::tempdir().unwrap())
}

/// Pulls into an empty store, with `proxy` as both variables.
async fn pull(dir: &Path, registries: &Value, proxy: &str) -> Result<(), String> {
    std::fs::write(
        dir.join("file"),
        json!({"registries": registries}).to_string(),
    )
    .unwrap();
    let proxies = Proxies::new(|name| name.starts_with("HTTP").then(|| proxy.to_owned()));
    let images = tempfile::tempdir().unwrap();
    let store = PullingStore::open(images.path()).unwrap();
    let store = store.with_registries(Registries::read(&dir.join("file")).unwrap(), proxies);
    store
        .pull("registry.test/team/app:1", &[])
        .await
        .map(drop)
        .map_err(|error| error.to_string())
}

fn distinct(log: &Log) -> Vec<String> {
    let mut lines = std::mem::take(&mut *log.lock());
    lines.dedup();
    lines
}

#[tokio::test]
async fn plain_http_goes_to_the_proxy_and_only_to_hosts_that_allow_it() {
    let (registry, dir) = fixture().await;
    let (proxy, log) = http_proxy(registry.address()).await;
    let (proxy, plain) = (format!("user:p%40ss@{proxy}"), json!({"plainHttp": true}));
    pull(
        dir.path(),
        &json!({"registry.test": plain, "storage.test": plain}),
        &proxy,
    )
    .await
    .unwrap();
    assert_eq!(
        distinct(&log)[0],
        "GET http://registry.test/v2/team/app/manifests/1"
    );

    let error = pull(dir.path(), &json!({"registry.test": plain}), &proxy)
        .await
        .unwrap_err();
    assert!(
        error.contains("http://storage.test/") && error.contains("plainHttp"),
        "{error}"
    );

    let error = pull(dir.path(), &json!({}), &proxy).await.unwrap_err();
    assert!(error.contains("set plainHttp"), "{error}");
}

#[tokio::test]
async fn a_registry_and_its_storage_are_trusted_as_the_file_says() {
    let (registry, dir) = fixture().await;
    let certificates = Certificates::create(dir.path());
    std::fs::create_dir(dir.path().join("other")).unwrap();
    Certificates::create(&dir.path().join("other"));
    for is_self_signed in [false, true] {
        let (proxy, log) = http_proxy(
            &certificates
                .front(registry.address(), is_self_signed)
                .await
                .0,
        )
        .await;
        let proxy = format!("http://user:p%40ss@{proxy}");
        for settings in [
            json!({"caFile": "ca.crt"}),
            json!({"insecureSkipVerify": true}),
        ] {
            pull(dir.path(), &json!({"registry.test": settings}), &proxy)
                .await
                .unwrap();
            assert_eq!(
                distinct(&log),
                ["CONNECT registry.test:443", "CONNECT storage.test:443"]
            );
        }
        let error = pull(
            dir.path(),
            &json!({"storage.test": {"caFile": "ca.crt"}}),
            &proxy,
        )
        .await
        .unwrap_err();
        assert!(error.contains("set caFile"), "{error}");
        let error = pull(
            dir.path(),
            &json!({"registry.test": {"caFile": "other/ca.crt"}}),
            &proxy,
        )
        .await
        .unwrap_err();
        assert!(error.contains("invalid peer certificate"), "{error}");
    }
}

#[tokio::test]
async fn only_the_registry_sees_its_client_certificate_through_any_kind_of_proxy() {
    let (registry, dir) = fixture().await;
    let certificates = Certificates::create(dir.path());
    let (front, identified) = certificates.front(registry.address(), false).await;
    let (tls_proxy, _) = certificates.front(&http_proxy(&front).await.0, false).await;
    let file = json!({"registry.test": {"caFile": "ca.crt", "certFile": "leaf.crt", "keyFile": "leaf.key"}});
    for proxy in [
        format!("https://user:p%40ss@{tls_proxy}"),
        format!("socks5://{}", socks_proxy(&front).await),
    ] {
        pull(dir.path(), &file, &proxy).await.unwrap();
        assert_eq!(distinct(&identified), ["registry.test"], "{proxy}");
    }
}

#[tokio::test]
async fn a_refusal_of_the_proxy_names_it_without_its_password() {
    let (registry, dir) = fixture().await;
    let (proxy, _) = http_proxy(registry.address()).await;
    let error = pull(dir.path(), &json!({}), &format!("user:guess@{proxy}"))
        .await
        .unwrap_err();
    assert!(
        error.contains(&format!("proxy {proxy}: 407")) && !error.contains("guess"),
        "{error}"
    );
}
