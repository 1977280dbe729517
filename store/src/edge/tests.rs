//! The client port over a real socket, with HTTP/1.1 requests as text.

use std::convert::Infallible;
use std::error::Error;
use std::net::SocketAddr;

use bytes::Bytes;
use hyper::body::Body;
use kontiki_eventually::wait_until;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;
use tonic::Code;
use tower::Service;

use super::serve::{Received, ServeOptions};
use super::{EdgeConfig, HttpConfig, grpc_surface, http_router, metrics_router, surface};
use crate::io::network::Socket;
use crate::member::testing::{Alone, run, within};
use crate::tls::Acceptor;

async fn serve<S, B>(service: S) -> (SocketAddr, CancellationToken)
where
    S: Service<http::Request<Received>, Response = http::Response<B>, Error = Infallible>
        + Clone
        + Send
        + 'static,
    S::Future: Send,
    B: Body<Data = Bytes, Error: Into<Box<dyn Error + Send + Sync>> + Send>
        + Send
        + Unpin
        + 'static,
{
    let listener = TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
    let (address, stop) = (listener.local_addr().unwrap(), CancellationToken::new());
    let (acceptor, options) = (Acceptor::plaintext(), ServeOptions::default());
    tokio::spawn(super::serve::serve(
        Socket::Tcp(listener),
        acceptor,
        service,
        options,
        stop.clone(),
    ));
    (address, stop)
}

/// Sends one request on a new connection. Returns status line and headers in lower case, and the
/// body.
async fn ask(address: SocketAddr, request: &str) -> (String, String) {
    send(address, &request.replace('\n', "\r\n")).await
}

/// The same, without translating line endings.
async fn send(address: SocketAddr, request: &str) -> (String, String) {
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut answer = Vec::new();
    within(stream.read_to_end(&mut answer)).await.unwrap();
    let answer = String::from_utf8(answer).unwrap();
    let (head, body) = answer.split_once("\r\n\r\n").expect("a complete response");
    (head.to_lowercase(), body.to_owned())
}

async fn get(address: SocketAddr, path: &str) -> (u16, String) {
    let (head, body) = ask(
        address,
        &format!("GET {path} HTTP/1.1\nHost: x\nConnection: close\n\n"),
    )
    .await;
    (head[9..12].parse().unwrap(), body)
}

#[test]
fn http_endpoints_share_the_port_with_grpc() {
    run(async {
        let alone = Alone::start().await;
        let (address, stop) = serve(surface(alone.member.clone(), EdgeConfig::default())).await;
        let check = async |path: &str, status: u16, body: &str| {
            assert_eq!(
                get(address, path).await,
                (status, body.to_owned()),
                "{path}"
            );
        };
        check("/health", 200, r#"{"health":"true","reason":""}"#).await;
        check(
            "/health?serializable=true&exclude=NOSPACE",
            200,
            r#"{"health":"true","reason":""}"#,
        )
        .await;
        check("/livez", 200, "ok\n").await;
        check(
            "/livez/serializable_read?verbose",
            200,
            "[+]serializable_read ok\nok\n",
        )
        .await;
        let all = "[+]data_corruption ok\n[+]serializable_read ok\n[+]linearizable_read ok\n[+]non_learner ok\nok\n";
        check("/readyz?verbose=1", 200, all).await;
        let some = "[+]data_corruption ok\n[+]serializable_read ok\nok\n";
        check(
            "/readyz?verbose&exclude=linearizable_read&exclude=non_learner",
            200,
            some,
        )
        .await;
        for check_name in [
            "data_corruption",
            "serializable_read",
            "linearizable_read",
            "non_learner",
        ] {
            check(&format!("/readyz/{check_name}"), 200, "ok\n").await;
        }
        check("/livez/linearizable_read", 404, "404 page not found\n").await;
        check(
            "/version",
            200,
            r#"{"etcdserver":"3.7.5","etcdcluster":"3.7.0","storage":"3.7.0"}"#,
        )
        .await;
        check("/nothing", 404, "404 page not found\n").await;
        let (status, vars) = get(address, "/debug/vars").await;
        let vars: serde_json::Value = serde_json::from_str(&vars).unwrap();
        assert_eq!(
            (status, &vars["raft.status"]["raftState"]),
            (200, &"StateLeader".into()),
            "{vars}"
        );
        assert!(
            vars["cmdline"].is_array() && vars["memstats"]["Sys"].as_u64() > Some(0),
            "{vars}"
        );

        check("/v3alpha/kv/range", 404, "404 page not found\n").await;
        let (head, body) = ask(
            address,
            "POST /health HTTP/1.1\nHost: x\nConnection: close\nContent-Length: 0\n\n",
        )
        .await;
        assert!(
            head.starts_with("http/1.1 405") && head.contains("allow: get"),
            "{head}"
        );
        assert_eq!(body, "Method Not Allowed\n");

        let metrics = get(address, "/metrics").await.1;
        assert!(
            metrics.contains("\netcd_server_health_success 2\n"),
            "{metrics}"
        );
        assert!(
            metrics.contains(
                "\netcd_server_healthcheck{name=\"linearizable_read\",type=\"readyz\"} 1\n"
            )
        );

        let counted = "\netcd_server_healthchecks_total{name=\"serializable_read\",status=\"success\",type=\"livez\"} 2\n";
        assert!(metrics.contains(counted), "{metrics}");
        stop.cancel();
        alone.member.shutdown().await;
    });
}

#[test]
fn separate_ports_serve_only_their_own_endpoints() {
    run(async {
        let alone = Alone::start().await;
        let config = EdgeConfig::default();
        let (metrics, _) = serve(metrics_router(alone.member.clone(), config.clone())).await;
        assert_eq!(get(metrics, "/readyz").await.0, 200);
        assert_eq!(get(metrics, "/metrics").await.0, 200);
        assert_eq!(get(metrics, "/version").await.0, 404);
        let (http, _) = serve(http_router(alone.member.clone(), config.clone())).await;
        assert_eq!(get(http, "/version").await.0, 200);
        let (rpc, _) = serve(grpc_surface(alone.member.clone(), config)).await;
        let (_, body) = get(rpc, "/version").await;
        assert!(!body.contains("etcdserver"), "{body}");
        alone.member.shutdown().await;
    });
}

#[test]
fn origins_and_host_names_are_checked() {
    run(async {
        let alone = Alone::start().await;
        let preflight = |origin: &str, host: &str| {
            format!(
                "OPTIONS /v3/kv/range HTTP/1.1\nHost: {host}\nOrigin: {origin}\nConnection: close\n\n"
            )
        };
        let any = HttpConfig {
            cors: vec!["*".to_owned()],
            ..HttpConfig::default()
        };
        let (open, _) = serve(surface(
            alone.member.clone(),
            EdgeConfig {
                http: any,
                ..EdgeConfig::default()
            },
        ))
        .await;
        let (head, _) = ask(open, &preflight("http://a", "anything:1")).await;
        assert!(
            head.starts_with("http/1.1 200") && head.contains("access-control-allow-origin: *"),
            "{head}"
        );
        assert!(
            head.contains("access-control-allow-methods: post, get, options, put, delete"),
            "{head}"
        );

        let http = HttpConfig {
            cors: vec!["http://a".to_owned()],
            host_whitelist: vec!["good.example".to_owned()],
            ..HttpConfig::default()
        };
        let (closed, _) = serve(surface(
            alone.member.clone(),
            EdgeConfig {
                http,
                ..EdgeConfig::default()
            },
        ))
        .await;
        let (head, _) = ask(closed, &preflight("http://a", "good.example:2379")).await;
        assert!(
            head.contains("access-control-allow-origin: http://a"),
            "{head}"
        );

        let (head, _) = ask(closed, &preflight("http://b", "good.example")).await;
        assert!(
            head.starts_with("http/1.1 403") && !head.contains("access-control-allow-origin"),
            "{head}"
        );

        let (head, body) = ask(
            closed,
            "GET /version HTTP/1.1\nHost: bad.example\nConnection: close\n\n",
        )
        .await;
        assert!(head.starts_with("http/1.1 421"), "{head}");
        assert!(
            body.contains("e.g. etcd --host-whitelist \"bad.example\""),
            "{body}"
        );
        alone.member.shutdown().await;
    });
}

/// Sends only requests that browsers make for any page without a preflight.
#[test]
fn requests_from_foreign_web_pages_are_refused() {
    run(async {
        let alone = Alone::start().await;
        let (all, _) = serve(surface(alone.member.clone(), EdgeConfig::default())).await;
        let (rpc, _) = serve(grpc_surface(alone.member.clone(), EdgeConfig::default())).await;
        let (http, _) = serve(http_router(alone.member.clone(), EdgeConfig::default())).await;
        let post = |path: &str, host: &str, origin: &str, body: &str| {
            let head = format!(
                "POST {path} HTTP/1.1\nHost: {host}\n{origin}Content-Type: text/plain\nConnection: close\n\
                 Content-Length: {}\n\n",
                body.len()
            );
            head.replace('\n', "\r\n") + body
        };
        let json = r#"{"key":"Zm9v","value":"YmFy"}"#;

        // A put of `foo` as a gRPC message.
        let message = "\0\0\0\0\x0a\n\x03foo\x12\x03bar";
        let foreign = [
            "Origin: http://bad.example\n",
            "Origin: null\n",
            "Origin: http://rebound:2379\n",
        ];
        for origin in foreign {
            for (address, path, body) in [
                (all, "/v3/kv/put", json),
                (http, "/v3/kv/put", json),
                (all, "/etcdserverpb.KV/Put", message),
                (rpc, "/etcdserverpb.KV/Put", message),
                (rpc, "/etcdserverpb.Lease/LeaseGrant", message),
            ] {
                let (head, body) = send(address, &post(path, "rebound:2379", origin, body)).await;
                assert!(
                    head.starts_with("http/1.1 403") && body.contains("--cors"),
                    "{origin}{path}: {head}{body}"
                );
            }
            let upgrade = format!(
                "GET /v3/watch HTTP/1.1\nHost: rebound:2379\n{origin}Connection: close, Upgrade\nUpgrade: websocket\n\
                 Sec-WebSocket-Version: 13\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\n\n"
            );
            assert!(
                ask(all, &upgrade).await.0.starts_with("http/1.1 403"),
                "{origin}"
            );
        }
        assert_eq!(alone.member.reader().revision().0, 1, "nothing was written");

        // Pages served from here, and clients that are not browsers.
        for origin in ["Origin: http://127.0.0.1:2379\n", ""] {
            assert!(
                send(all, &post("/v3/kv/put", "127.0.0.1:2379", origin, json))
                    .await
                    .0
                    .starts_with("http/1.1 200")
            );
        }
        alone.member.shutdown().await;
    });
}

#[test]
fn a_watch_over_http_ends_when_its_client_disconnects() {
    run(async {
        let alone = Alone::start().await;
        let (address, _) = serve(surface(alone.member.clone(), EdgeConfig::default())).await;
        let mut stream = BufReader::new(TcpStream::connect(address).await.unwrap());
        let body = r#"{"create_request":{"key":"Zm9v"}}"#;
        let request = format!(
            "POST /v3/watch HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        stream
            .get_mut()
            .write_all(request.as_bytes())
            .await
            .unwrap();
        let mut line = String::new();
        while !line.contains("\"created\":true}}") {
            assert!(
                within(stream.read_line(&mut line)).await.unwrap() > 0,
                "{line}"
            );
        }
        assert!(!alone.member.reader().nobody_watches());

        drop(stream);
        wait_until("the watch has ended", || {
            alone.member.reader().nobody_watches()
        })
        .await;
        let metrics = alone.member.metrics();
        wait_until("the call is counted", || {
            metrics
                .rpc
                .handled("/etcdserverpb.Watch/Watch", Code::Cancelled)
                == 1
        })
        .await;
        alone.member.shutdown().await;
    });
}

/// A short text frame from a client, which must be masked.
fn text_frame(text: &str) -> Vec<u8> {
    let mut frame = vec![0x81, 0x80 | u8::try_from(text.len()).unwrap(), 0, 0, 0, 0];
    assert!(text.len() < 126, "longer frames have another format");
    frame.extend_from_slice(text.as_bytes());
    frame
}

/// Reads a text frame from the server.
async fn read_frame(stream: &mut BufReader<TcpStream>) -> String {
    let mut head = [0; 2];
    within(stream.read_exact(&mut head)).await.unwrap();
    assert_eq!(head[0], 0x81, "an unfragmented text frame");
    let length = match head[1] {
        126 => within(stream.read_u16()).await.unwrap(),
        short => u16::from(short),
    };
    let mut text = vec![0; usize::from(length)];
    within(stream.read_exact(&mut text)).await.unwrap();
    String::from_utf8(text).unwrap()
}

#[test]
fn a_websocket_carries_a_watch() {
    run(async {
        let alone = Alone::start().await;
        let (address, _) = serve(surface(alone.member.clone(), EdgeConfig::default())).await;
        let mut stream = BufReader::new(TcpStream::connect(address).await.unwrap());
        let request = "GET /v3/watch HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
                       Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n";
        stream
            .get_mut()
            .write_all(request.as_bytes())
            .await
            .unwrap();
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            assert!(
                within(stream.read_line(&mut head)).await.unwrap() > 0,
                "{head}"
            );
        }
        assert!(head.starts_with("HTTP/1.1 101"), "{head}");

        stream
            .get_mut()
            .write_all(&text_frame(r#"{"create_request":{"key":"Zm9v"}}"#))
            .await
            .unwrap();
        let created = read_frame(&mut stream).await;
        assert!(created.ends_with("\"created\":true}}"), "{created}");

        stream
            .get_mut()
            .write_all(&text_frame(r#"{"cancel_request":{}}"#))
            .await
            .unwrap();
        assert!(read_frame(&mut stream).await.contains("\"canceled\":true"));

        stream
            .get_mut()
            .write_all(&text_frame(r#"{"create_request":{"key":"Zm9v"}}"#))
            .await
            .unwrap();
        read_frame(&mut stream).await;
        drop(stream);
        wait_until("the watch has ended", || {
            alone.member.reader().nobody_watches()
        })
        .await;
        alone.member.shutdown().await;
    });
}
