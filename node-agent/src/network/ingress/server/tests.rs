//! The proxy between real clients and servers.

mod annotations;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Request, Response, StatusCode};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt as _, Empty, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper_util::rt::TokioIo;
use k8s_openapi::api::networking::v1::Ingress;
use kontiki_rules::network::Network;
use kontiki_tls::Roots;
use kontiki_tls::verifier::of_servers;
use kube::runtime::watcher::Event;
use parking_lot::RwLock;
use rustls::pki_types::ServerName;
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::task::AbortOnDropHandle;

use super::*;
use crate::network::ingress::isolation::{Fact, Isolation, Subject};
use crate::network::ingress::passwords::Passwords;
use crate::network::ingress::table::Table;
use crate::network::ingress::trusted::TrustedProxies;
use crate::network::services::driver::Services;
use crate::network::services::objects::Objects;

const TIMEOUT: Duration = Duration::from_secs(30);
const TRUSTED: [u8; 4] = [127, 0, 0, 9];

/// A proxy for the Ingress `shop.org`, whose pods have loopback addresses.
struct World {
    http: SocketAddr,
    https: SocketAddr,
    table: watch::Sender<Arc<Table>>,
    passwords: watch::Sender<Passwords>,
    certificates: watch::Sender<Arc<Certificates>>,
    isolation: Arc<RwLock<Isolation>>,
    certificate: Arc<CertifiedKey>,
    serving: Vec<AbortOnDropHandle<()>>,
}

impl World {
    /// `pods` are the last bytes of their addresses.
    async fn start(port: u16, pods: &[u8], app_protocol: Option<&str>) -> Self {
        let backend = json!({"service": {"name": "kubernetes", "port": {"number": 80}}});
        let ingress: Ingress = serde_json::from_value(json!({
            "metadata": {"name": "shop", "namespace": "default"},
            "spec": {
                "rules": [{"host": "shop.org", "http": {"paths": [{"path": "/", "pathType": "Prefix", "backend": backend}]}}],
                "tls": [{"hosts": ["shop.org"], "secretName": "shop"}],
            },
        }))
        .unwrap();
        let certificate = certificate("shop.org");
        let secrets = BTreeMap::from([(
            ("default".to_owned(), "shop".to_owned()),
            certificate.clone(),
        )]);
        let certificates = Certificates::new(
            [&ingress],
            &Default::default(),
            &secrets,
            fallback_certificate().unwrap(),
        );
        let table = watch::Sender::new(Arc::new(Table::new([&ingress], &Default::default())));
        let services = Services::of(objects(port, pods, app_protocol));
        let (passwords, trusted) = (
            watch::Sender::default(),
            TrustedProxies(vec![Network::ipv4(TRUSTED, 32)]),
        );
        let certificates = watch::Sender::new(Arc::new(certificates));
        let isolation = Arc::new(RwLock::new(Isolation::default()));
        isolation.write().set(Subject::Lists, Some(Fact::Complete));
        let ingresses = Ingresses::new(
            table.subscribe(),
            certificates.subscribe(),
            passwords.subscribe(),
            trusted,
            "cluster.local",
        );
        let proxy = Proxy::new(
            Rules::Ingresses(Box::new(ingresses)),
            services,
            isolation.clone(),
            Connections::default(),
        );
        let tls = tls(certificates.subscribe());
        let (mut addresses, mut serving) = (Vec::new(), Vec::new());
        for tls in [None, Some(tls)] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            addresses.push(listener.local_addr().unwrap());
            serving.push(AbortOnDropHandle::new(tokio::spawn(serve(
                listener,
                tls,
                proxy.clone(),
            ))));
        }
        Self {
            http: addresses[0],
            https: addresses[1],
            table,
            passwords,
            certificates,
            isolation,
            certificate,
            serving,
        }
    }

    /// Sends one request as text, and returns the response as text.
    async fn ask(&self, request: &str) -> String {
        let mut stream = TcpStream::connect(self.http).await.unwrap();
        ask(&mut stream, request).await
    }

    async fn connect_as_trusted(&self) -> TcpStream {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind((TRUSTED, 0).into()).unwrap();
        socket.connect(self.http).await.unwrap()
    }

    async fn connect_tls(
        &self,
        host: &str,
        protocol: &str,
    ) -> std::io::Result<TlsStream<TcpStream>> {
        let roots = Roots::new(self.certificate.cert.clone()).unwrap();
        let mut config = kontiki_tls::client(of_servers(roots), None);
        config.alpn_protocols = vec![protocol.into()];
        let stream = TcpStream::connect(self.https).await.unwrap();
        TlsConnector::from(Arc::new(config))
            .connect(ServerName::try_from(host.to_owned()).unwrap(), stream)
            .await
    }
}

fn certificate(host: &str) -> Arc<CertifiedKey> {
    let made = rcgen::generate_simple_self_signed([host.to_owned()]).unwrap();
    let key = made.signing_key.serialize_der().try_into().unwrap();
    kontiki_tls::key_pair(vec![made.cert.into()], key).unwrap()
}

/// No other Service may have endpoints at loopback addresses.
fn objects(port: u16, pods: &[u8], app_protocol: Option<&str>) -> Objects {
    let service = json!({
        "metadata": {"name": "kubernetes", "namespace": "default"},
        "spec": {"clusterIP": "10.0.0.1", "ports": [{"port": 80, "appProtocol": app_protocol}]},
    });
    let endpoints: Vec<Value> = pods
        .iter()
        .map(|pod| json!({"addresses": [format!("127.0.0.{pod}")]}))
        .collect();
    let slice = json!({
        "metadata": {"name": "a", "namespace": "default", "labels": {"kubernetes.io/service-name": "kubernetes"}},
        "addressType": "IPv4", "ports": [{"port": port}], "endpoints": endpoints,
    });
    let (mut objects, mut changed) = (Objects::default(), BTreeSet::new());
    objects.apply_service(
        Event::Apply(serde_json::from_value(service).unwrap()),
        &mut changed,
    );
    objects.apply_slice(
        Event::Apply(serde_json::from_value(slice).unwrap()),
        &mut changed,
    );
    objects
}

async fn ask(stream: &mut (impl AsyncRead + AsyncWrite + Unpin), request: &str) -> String {
    stream
        .write_all(request.replace('\n', "\r\n").as_bytes())
        .await
        .unwrap();
    let mut response = Vec::new();
    // Without `close_notify`, the end of a TLS connection is an error.
    let _ = tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut response))
        .await
        .unwrap();
    String::from_utf8(response).unwrap().replace('\r', "")
}

type Reply = Response<BoxBody<Bytes, Infallible>>;

/// A pod at 127.0.0.1 that describes each request. At `/login`, the cookie is its status. Returns
/// its port.
async fn pod() -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                let builder = auto::Builder::new(TokioExecutor::new());
                let service = service_fn(async |request| Ok::<_, Infallible>(reply(request).await));
                let _ = builder
                    .serve_connection_with_upgrades(TokioIo::new(stream), service)
                    .await;
            });
        }
    });
    port
}

async fn reply(mut request: Request<Incoming>) -> Reply {
    if request.headers().contains_key("upgrade") {
        let upgraded = hyper::upgrade::on(&mut request);
        tokio::spawn(async move {
            let (mut reading, mut writing) =
                tokio::io::split(TokioIo::new(upgraded.await.unwrap()));
            tokio::io::copy(&mut reading, &mut writing).await
        });
        let response = Response::builder()
            .status(101)
            .header("connection", "upgrade")
            .header("upgrade", "echo");
        return response.body(Empty::new().boxed()).unwrap();
    }
    let header = |name: &str| {
        request
            .headers()
            .get(name)
            .map_or("-", |value| value.to_str().unwrap())
            .to_owned()
    };
    if request.uri().path() == "/login" {
        let response = Response::builder().status(header("cookie").as_str());
        return response
            .header("x-user", "ann")
            .header("set-cookie", "renewed")
            .body(Empty::new().boxed())
            .unwrap();
    }
    let mut response = Response::builder();
    for (name, value) in request.headers() {
        response = response.header(format!("seen-{name}"), value);
    }
    let seen = format!(
        "{} {} {:?} from {} by {} to {}",
        request.method(),
        request.uri().path(),
        request.version(),
        header("x-forwarded-for"),
        header("x-forwarded-proto"),
        header("x-forwarded-host"),
    );
    let body = request.into_body().collect().await.unwrap().to_bytes();
    let text = Bytes::from(format!("{seen}: {}\n", String::from_utf8_lossy(&body)));
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", "0".parse().unwrap());
    if seen.contains("HTTP/2.0") {
        let frames = [Frame::data(text), Frame::trailers(trailers)].map(Ok::<_, Infallible>);
        return response
            .body(StreamBody::new(futures::stream::iter(frames)).boxed())
            .unwrap();
    }
    response.body(Full::new(text).boxed()).unwrap()
}

/// The status and the body of a response.
fn summary(response: &str) -> String {
    let (head, body) = response.split_once("\n\n").unwrap();
    format!("{} {body}", head.split_whitespace().nth(1).unwrap())
}

#[tokio::test]
async fn requests_reach_pods() {
    // Nothing listens at the second address, so some requests are tried twice.
    let world = World::start(pod().await, &[1, 2], None).await;
    let seen = "by http to shop.org";
    for _ in 0..8 {
        let response = world
            .ask("GET /a?b HTTP/1.1\nHost: shop.org\nConnection: close\n\n")
            .await;
        assert_eq!(
            summary(&response),
            format!("200 GET /a HTTP/1.1 from 127.0.0.1 {seen}: \n")
        );
    }
    let post = "POST / HTTP/1.1\nHost: shop.org\nConnection: close\nTransfer-Encoding: chunked\n\n5\nhello\n0\n\n";
    assert_eq!(
        summary(&world.ask(post).await),
        format!("200 POST / HTTP/1.1 from 127.0.0.1 {seen}: hello\n")
    );

    let head = world
        .ask("HEAD / HTTP/1.1\nHost: shop.org\nConnection: close\n\n")
        .await;
    assert!(
        head.contains("content-length: ") && head.ends_with("\n\n"),
        "{head}"
    );
}

#[tokio::test]
async fn only_an_idempotent_request_goes_on_to_the_next_pod_after_a_hang_up() {
    let (port, dying) = loop {
        let port = pod().await;
        if let Ok(listener) = TcpListener::bind(("127.0.0.2", port)).await {
            break (port, listener);
        }
    };
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = dying.accept().await {
            let _ = stream.read(&mut [0; 4096]).await;
        }
    });
    let world = World::start(port, &[1, 2], None).await;

    for (method, expected) in [("GET", &["200"][..]), ("POST", &["200", "502"])] {
        let mut statuses = BTreeSet::new();
        for _ in 0..40 {
            let request = format!("{method} / HTTP/1.1\nHost: shop.org\nConnection: close\n\n");
            statuses.insert(summary(&world.ask(&request).await)[..3].to_owned());
        }
        assert_eq!(Vec::from_iter(statuses), expected, "{method}");
    }
}

#[tokio::test]
async fn many_headers_pass_and_keep_their_spelling() {
    // Answers with the head of the request.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let world = World::start(listener.local_addr().unwrap().port(), &[1], None).await;
    tokio::spawn(async move {
        let (mut stream, mut head) = (listener.accept().await.unwrap().0, Vec::new());
        while !head.ends_with(b"\r\n\r\n") {
            head.push(stream.read_u8().await.unwrap());
        }
        let reply = format!(
            "HTTP/1.1 200 OK\r\nX-Reply-ID: 1\r\nContent-Length: {}\r\n\r\n",
            head.len()
        );
        stream.write_all(&[reply.as_bytes(), &head].concat()).await
    });

    let many = String::from_iter((0..200).map(|index| format!("x-{index}: a\n")));
    let request =
        format!("GET / HTTP/1.1\nHost: shop.org\nSOAPAction: a\n{many}Connection: close\n\n");
    let response = world.ask(&request).await;
    for line in [
        "X-Reply-ID: 1",
        "SOAPAction: a",
        "x-199: a",
        "X-Request-Id: ",
    ] {
        assert!(response.contains(line), "{line}: {response}");
    }
}

#[tokio::test]
async fn failures_are_explained() {
    let world = World::start(pod().await, &[1], None).await;
    let dead = World::start(1, &[1], None).await;
    let idle = World::start(1, &[], None).await;
    for (world, request, expected) in [
        (
            &world,
            "GET / HTTP/1.1\nHost: else.org",
            "404 Not Found: no Ingress has a rule for this host and path",
        ),
        (
            &world,
            "GET /../x HTTP/1.1\nHost: shop.org",
            "400 Bad Request: the path leads above the root",
        ),
        (
            &world,
            "GET / HTTP/1.1",
            "400 Bad Request: the request names no host",
        ),
        (
            &world,
            "CONNECT shop.org:80 HTTP/1.1\nHost: shop.org",
            "405 Method Not Allowed: this is no forward proxy",
        ),
        (
            &dead,
            "GET / HTTP/1.1\nHost: shop.org",
            "502 Bad Gateway: the backend does not answer",
        ),
        (
            &idle,
            "GET / HTTP/1.1\nHost: shop.org",
            "503 Service Unavailable: the Service has no ready endpoint",
        ),
    ] {
        let response = world
            .ask(&format!("{request}\nConnection: close\n\n"))
            .await;
        assert_eq!(
            response.split_once("\n\n").unwrap().1,
            format!("{expected}\n"),
            "{request}"
        );
    }
}

#[tokio::test]
async fn the_certificate_belongs_to_the_host() {
    let world = World::start(pod().await, &[1], None).await;
    let mut stream = world.connect_tls("shop.org", "http/1.1").await.unwrap();
    let response = ask(
        &mut stream,
        "GET / HTTP/1.1\nHost: shop.org\nConnection: close\n\n",
    )
    .await;
    assert_eq!(
        summary(&response),
        "200 GET / HTTP/1.1 from 127.0.0.1 by https to shop.org: \n"
    );

    let error = world.connect_tls("else.org", "http/1.1").await.unwrap_err();
    assert!(error.to_string().contains("certificate"), "{error}");
}

#[tokio::test]
async fn grpc_passes_with_its_trailers() {
    let world = World::start(pod().await, &[1], Some("kubernetes.io/h2c")).await;
    let stream = world.connect_tls("shop.org", "h2").await.unwrap();
    let (mut client, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream))
            .await
            .unwrap();
    tokio::spawn(connection);
    for _ in 0..2 {
        let request = Request::post("https://shop.org/pkg.Service/Call").header("te", "trailers");
        let response = client
            .send_request(request.body(Full::new(Bytes::from("ping"))).unwrap())
            .await
            .unwrap();
        assert_eq!(response.status(), StatusCode::OK);
        let body = response.into_body().collect().await.unwrap();
        assert_eq!(body.trailers().unwrap()["grpc-status"], "0");
        let expected =
            "POST /pkg.Service/Call HTTP/2.0 from 127.0.0.1 by https to shop.org: ping\n";
        assert_eq!(body.to_bytes(), expected);
    }
}

#[tokio::test]
async fn an_upgraded_connection_survives_the_end_of_its_ingress() {
    let mut world = World::start(pod().await, &[1], None).await;
    let mut stream = world.connect_tls("shop.org", "http/1.1").await.unwrap();
    let request =
        "GET / HTTP/1.1\r\nHost: shop.org\r\nConnection: Upgrade\r\nUpgrade: echo\r\n\r\n";
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap());
    }
    let head = String::from_utf8(head).unwrap();
    assert!(
        head.starts_with("HTTP/1.1 101 ") && head.contains("upgrade: echo\r\n"),
        "{head}"
    );

    world.table.send_replace(Arc::default());
    world.serving.clear();
    for word in [b"one", b"two"] {
        let mut echo = [0; 3];
        stream.write_all(word).await.unwrap();
        tokio::time::timeout(TIMEOUT, stream.read_exact(&mut echo))
            .await
            .unwrap()
            .unwrap();
        assert_eq!(&echo, word);
    }
}

/// Answers the first request of each connection, and closes it during the second one.
async fn forgetful_pod() -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut buffer = [0; 4096];
            let _ = stream.read(&mut buffer).await;
            let _ = stream
                .write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok")
                .await;
            let _ = stream.read(&mut buffer).await;
        }
    });
    port
}

#[tokio::test]
async fn only_harmless_requests_are_repeated() {
    for (method, second) in [
        ("GET", "200 ok"),
        ("POST", "502 502 Bad Gateway: the backend does not answer\n"),
    ] {
        let world = World::start(forgetful_pod().await, &[1], None).await;
        let request = format!("{method} / HTTP/1.1\nHost: shop.org\nConnection: close\n\n");
        assert_eq!(summary(&world.ask(&request).await), "200 ok");
        assert_eq!(summary(&world.ask(&request).await), second, "{method}");
    }
}

/// Answers one request, and then neither that connection nor a new one, whose SYN finds the backlog
/// full.
async fn pod_that_loses_power(
    address: SocketAddr,
    lost: tokio::sync::oneshot::Sender<()>,
) -> AbortOnDropHandle<()> {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind(address).unwrap();
    let listener = socket.listen(0).unwrap();
    AbortOnDropHandle::new(tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        let _in_backlog = TcpStream::connect(address).await.unwrap();
        let _ = stream.read(&mut [0; 4096]).await;
        stream
            .write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 4\r\n\r\nlast")
            .await
            .unwrap();
        let _ = stream.read(&mut [0; 4096]).await;
        lost.send(()).unwrap();
        std::future::pending::<()>().await;
    }))
}

#[tokio::test]
async fn a_request_on_a_kept_connection_to_a_dead_machine_goes_to_another_pod() {
    let port = pod().await;
    let (lost, mut has_lost_a_request) = tokio::sync::oneshot::channel();
    let _dying = pod_that_loses_power(([127, 0, 0, 2], port).into(), lost).await;
    let world = World::start(port, &[1, 2], None).await;

    for _ in 0..100 {
        let response = world
            .ask("GET / HTTP/1.1\nHost: shop.org\nConnection: close\n\n")
            .await;
        assert!(summary(&response).starts_with("200 "), "{response}");
        if has_lost_a_request.try_recv().is_ok() {
            return;
        }
    }
    panic!("the second pod was never tried again");
}

#[tokio::test]
async fn restrictions_of_access_hold() {
    let world = World::start(pod().await, &[1], None).await;
    for (name, value, expected) in [
        ("whitelist-source-range", "127.0.0.0/8", "200 "),
        ("whitelist-source-range", "192.0.2.1", "403 "),
        ("auth-tls-secret", "ca", "503 "),
    ] {
        let ingress: Ingress = serde_json::from_value(json!({
            "metadata": {"namespace": "default", "annotations": {format!("nginx.ingress.kubernetes.io/{name}"): value}},
            "spec": {"defaultBackend": {"service": {"name": "kubernetes", "port": {"number": 80}}}},
        }))
        .unwrap();
        world
            .table
            .send_replace(Arc::new(Table::new([&ingress], &Default::default())));
        let response = world
            .ask("GET / HTTP/1.1\nHost: a\nX-Forwarded-For: 192.0.2.1\nConnection: close\n\n")
            .await;
        assert!(
            summary(&response).starts_with(expected),
            "{name}: {response}"
        );
    }
}
