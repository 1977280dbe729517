//! The Ingress proxy: accepts HTTP and HTTPS from outside, and passes requests on to pods.
//!
//! Each request uses the rules, endpoints and certificates of its moment. Connections outlive all
//! changes of them, and even the port on which they arrived.

#![allow(clippy::disallowed_methods)]

mod backends;
mod connections;
mod escaping;
mod hashing;
mod ingresses;
mod link;
mod names;
mod own_ports;
mod pods;
mod proxy;
mod silence;
#[cfg(test)]
mod tests;

use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use hyper_util::server::conn::auto;
use kontiki_connections::limits::HEADERS_MAX;
use kontiki_connections::{Connection, GuardedIo, Io, Permit, Timeouts};
use rustls::ServerConfig;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;

use super::certificates::Certificates;
use super::forwarding::Client;
use super::gateway::GatewayPort;
use crate::limits::{
    CLOSE_LINGER, DATA_PLANE_DRAIN_MAX, INGRESS_FIRST_REQUEST_TIMEOUT, INGRESS_HEADER_BYTES_MAX,
    INGRESS_IDLE_TIMEOUT, INGRESS_KEEP_ALIVE, TLS_HANDSHAKE_TIMEOUT,
};
pub(crate) use connections::Connections;
use escaping::Escaping;
pub(crate) use ingresses::Ingresses;
pub(crate) use proxy::{Proxy, Rules};

const TIMEOUTS: Timeouts = Timeouts {
    first_request: INGRESS_FIRST_REQUEST_TIMEOUT,
    idle: Some(INGRESS_IDLE_TIMEOUT),
    unread: None,
};

/// A certificate for hosts without one.
pub(crate) fn fallback_certificate() -> io::Result<Arc<CertifiedKey>> {
    let key =
        rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(io::Error::other)?;
    let certificate = rcgen::CertificateParams::new(["ingress.kontiki.invalid".to_owned()])
        .and_then(|params| params.self_signed(&key))
        .map_err(io::Error::other)?;

    let key = key.serialize_der().try_into().map_err(io::Error::other)?;
    kontiki_tls::key_pair(vec![certificate.into()], key).map_err(io::Error::other)
}

#[derive(Debug)]
struct Resolver {
    certificates: watch::Receiver<Arc<Certificates>>,
    /// Where the connection has arrived.
    address: IpAddr,
}

impl ResolvesServerCert for Resolver {
    fn resolve(&self, client: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(
            self.certificates
                .borrow()
                .find(client.server_name(), self.address),
        )
    }
}

#[derive(Debug)]
struct GatewayResolver(watch::Receiver<GatewayPort>);

impl ResolvesServerCert for GatewayResolver {
    fn resolve(&self, client: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.0
            .borrow()
            .certificate(client.server_name().unwrap_or_default())
    }
}

/// The TLS of a port.
pub(crate) struct Tls {
    config: Arc<ServerConfig>,
    /// Those of Ingresses, which also depend on the address of a connection.
    certificates: Option<watch::Receiver<Arc<Certificates>>>,
}

/// Accepts HTTPS with the current certificates.
pub(crate) fn tls(certificates: watch::Receiver<Arc<Certificates>>) -> Tls {
    let resolver = Resolver {
        certificates: certificates.clone(),
        address: Ipv4Addr::UNSPECIFIED.into(),
    };
    Tls {
        config: tls_config(Arc::new(resolver)),
        certificates: Some(certificates),
    }
}

pub(crate) fn gateway_tls(port: watch::Receiver<GatewayPort>) -> Tls {
    Tls {
        config: tls_config(Arc::new(GatewayResolver(port))),
        certificates: None,
    }
}

fn tls_config(resolver: Arc<dyn ResolvesServerCert>) -> Arc<ServerConfig> {
    let mut config = kontiki_tls::server(None).with_cert_resolver(resolver);
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Arc::new(config)
}

impl Tls {
    fn acceptor(&self, stream: &TcpStream) -> TlsAcceptor {
        let (Some(certificates), Ok(local)) = (&self.certificates, stream.local_addr()) else {
            return self.config.clone().into();
        };

        // rustls does not tell a resolver about the socket. The copy shares the cache of sessions.
        let mut config = ServerConfig::clone(&self.config);
        config.cert_resolver = Arc::new(Resolver {
            certificates: certificates.clone(),
            address: local.ip().to_canonical(),
        });
        Arc::new(config).into()
    }
}

/// Accepts connections, with TLS if there is any. Never returns. When dropped, open
/// connections go on.
pub(crate) async fn serve(listener: TcpListener, tls: Option<Tls>, proxy: Arc<Proxy>) {
    let own_ports = &proxy.backends.own_ports;
    let _listening = listener.local_addr().map(|address| own_ports.add(address));

    loop {
        let accepted = proxy
            .gate
            .accept(&listener, |address| proxy.trusts(address));
        let (stream, peer, permit) = accepted.await;

        let address = peer.ip().to_canonical();
        let acceptor = tls.as_ref().map(|tls| tls.acceptor(&stream));
        proxy
            .connections
            .tasks
            .spawn(connection(stream, address, acceptor, proxy.clone(), permit));
    }
}

async fn connection(
    stream: TcpStream,
    address: IpAddr,
    tls: Option<TlsAcceptor>,
    proxy: Arc<Proxy>,
    permit: Arc<Permit>,
) {
    let stream = GuardedIo::new(stream, permit.clone());
    let client = Client {
        address,
        is_encrypted: tls.is_some(),
    };
    let Some(tls) = tls else {
        return requests(Box::new(stream), client, proxy, permit).await;
    };

    let stream = permit.account().below_tls(stream);
    let handshake = tokio::select! {
        handshake = tokio::time::timeout(TLS_HANDSHAKE_TIMEOUT, tls.accept(stream)) => handshake,
        () = permit.clone().must_close(TIMEOUTS) => return,
    };
    match handshake {
        Ok(Ok(stream)) => requests(Box::new(stream), client, proxy, permit).await,
        Ok(Err(error)) => tracing::debug!(%error, "a TLS handshake with the Ingress proxy failed"),
        Err(_) => tracing::debug!("a TLS handshake with the Ingress proxy timed out"),
    }
}

async fn requests(stream: Box<dyn Io>, client: Client, proxy: Arc<Proxy>, permit: Arc<Permit>) {
    let service = {
        let proxy = proxy.clone();
        let permit = permit.clone();
        service_fn(move |request| {
            let response = proxy.clone().answer(request, client, permit.clone());
            async move { Ok::<_, Infallible>(response.await) }
        })
    };

    let mut builder = auto::Builder::new(TokioExecutor::new());
    // This timeout also runs between requests.
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(INGRESS_IDLE_TIMEOUT)
        .max_headers(HEADERS_MAX)
        .preserve_header_case(true)
        .title_case_headers(true);
    builder
        .http2()
        .max_header_list_size(INGRESS_HEADER_BYTES_MAX)
        .timer(TokioTimer::new())
        .keep_alive_interval(INGRESS_KEEP_ALIVE)
        .keep_alive_timeout(INGRESS_KEEP_ALIVE);

    let account = permit.account().clone();
    let stream = account.below_http(Escaping::new(stream));
    let connection = Connection::new(&builder, stream, account.above_http(service));
    let shut_down = Connection::graceful_shutdown;
    let draining = proxy.connections.draining.clone();
    let serving = permit.drive_by(
        connection,
        shut_down,
        TIMEOUTS,
        draining,
        DATA_PLANE_DRAIN_MAX,
    );
    let cut = async {
        proxy.connections.closing.cancelled().await;
        tokio::time::sleep(CLOSE_LINGER).await;
    };

    tokio::select! {
        served = serving => if let Err(error) = served {
            tracing::debug!(%error, "a connection to the Ingress proxy failed");
        },
        () = cut => {}
    }
}
