//! An HTTPS server with its own certificate, for what the control plane calls.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::Value;

/// Knows its URL before it answers.
pub struct Server {
    pub url: String,
    pub port: u16,
    /// The certificate is in PEM.
    pub certificate: String,
    pub connections: Arc<Connections>,
    listener: std::net::TcpListener,
    tls: rustls::ServerConfig,
}

#[derive(Default)]
pub struct Connections {
    pub accepted: AtomicUsize,
    /// Closes the connection of the next request instead of answering it.
    pub hangs_up: AtomicBool,
}

impl Server {
    pub fn start() -> Self {
        Self::start_as("localhost", Ipv4Addr::LOCALHOST.into())
    }

    /// `name` is that of the certificate.
    pub fn start_as(name: &str, address: IpAddr) -> Self {
        let certified =
            rcgen::generate_simple_self_signed([name.to_owned()]).expect("create a certificate");
        let certificate = certified.cert.pem();
        let chain =
            vec![CertificateDer::from_pem_slice(certificate.as_bytes()).expect("a certificate")];
        let key = PrivateKeyDer::from_pem_slice(certified.signing_key.serialize_pem().as_bytes())
            .expect("a key");
        let tls = rustls::ServerConfig::builder_with_provider(kontiki_tls::provider())
            .with_safe_default_protocol_versions()
            .expect("the provider has these versions")
            .with_no_client_auth()
            .with_single_cert(chain, key);
        let listener = std::net::TcpListener::bind((address, 0)).expect("find a free port");
        let port = listener.local_addr().expect("a bound socket").port();
        Self {
            url: format!("https://{name}:{port}"),
            port,
            certificate,
            connections: Arc::default(),
            listener,
            tls: tls.expect("the key fits the certificate"),
        }
    }

    /// Replaces its self-signed certificate.
    pub fn with_tls(self, tls: rustls::ServerConfig) -> Self {
        Self { tls, ..self }
    }

    /// Answers each request by its path and body, until the test ends.
    pub fn answer(self, answer: impl Fn(&str, &[u8]) -> Value + Send + Sync + 'static) {
        self.answer_by_head(move |head, body| answer(head.uri.path(), body));
    }

    /// Answers each request by its head and body, until the test ends.
    pub fn answer_by_head(
        self,
        answer: impl Fn(&http::request::Parts, &[u8]) -> Value + Send + Sync + 'static,
    ) {
        let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(self.tls));
        let answer = Arc::new(answer);
        self.listener
            .set_nonblocking(true)
            .expect("configure the socket");
        std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()
                .expect("create a runtime");
            runtime.block_on(async move {
                let listener =
                    tokio::net::TcpListener::from_std(self.listener).expect("use the socket");
                while let Ok((stream, _)) = listener.accept().await {
                    self.connections.accepted.fetch_add(1, Ordering::SeqCst);
                    let (acceptor, answer, connections) =
                        (acceptor.clone(), answer.clone(), self.connections.clone());
                    tokio::spawn(async move {
                        let Ok(stream) = acceptor.accept(stream).await else {
                            return;
                        };
                        let respond = |request: Request<Incoming>| async {
                            let (head, body) = request.into_parts();
                            let body = body
                                .collect()
                                .await
                                .map_err(std::io::Error::other)?
                                .to_bytes();
                            if connections.hangs_up.swap(false, Ordering::SeqCst) {
                                return Err(std::io::Error::other("hanging up"));
                            }
                            Ok(Response::new(Full::<bytes::Bytes>::from(
                                answer(&head, &body).to_string(),
                            )))
                        };
                        let service = hyper::service::service_fn(respond);
                        let _ = hyper::server::conn::http1::Builder::new()
                            .serve_connection(TokioIo::new(stream), service)
                            .await;
                    });
                }
            });
        });
    }
}
