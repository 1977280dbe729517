//! Watches over WebSocket. The expected answers are those of kube-apiserver 1.34.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures::{SinkExt as _, StreamExt as _};
use hyper_util::rt::TokioIo;
use kube::Client;
use serde_json::{Value, json};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::Role;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;

use crate::support::world::{TIMEOUT, World, call, create};

const MAPS: &str = "/api/v1/namespaces/w/configmaps";

type Socket = WebSocketStream<TokioIo<hyper::upgrade::Upgraded>>;

/// The socket and its subprotocol, or the code of the refusal. The key is the example of RFC 6455.
async fn open(
    client: &Client,
    path: &str,
    headers: &[(&str, &str)],
) -> Result<(Socket, String), u16> {
    let mut request = http::Request::get(path)
        .header("connection", "keep-alive, Upgrade")
        .header("upgrade", "websocket")
        .header("sec-websocket-version", "13")
        .header("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ==");
    for (name, value) in headers {
        request = request.header(*name, *value);
    }

    let response = client
        .send(request.body(kube::client::Body::empty()).unwrap())
        .await
        .unwrap();
    if response.status() != 101 {
        return Err(response.status().as_u16());
    }
    assert_eq!(
        response.headers()["sec-websocket-accept"],
        "s3pPLMBiTxaQ9kYGzzhZRbK+xOo="
    );
    let protocol = response
        .headers()
        .get("sec-websocket-protocol")
        .map_or("", |name| name.to_str().unwrap())
        .to_owned();

    let connection = TokioIo::new(hyper::upgrade::on(response).await.unwrap());
    Ok((
        WebSocketStream::from_raw_socket(connection, Role::Client, None).await,
        protocol,
    ))
}

async fn next(socket: &mut Socket) -> Message {
    tokio::time::timeout(TIMEOUT, socket.next())
        .await
        .unwrap()
        .unwrap()
        .unwrap()
}

async fn event(socket: &mut Socket) -> Value {
    let Message::Text(text) = next(socket).await else {
        panic!("events are text")
    };
    serde_json::from_str(&text).unwrap()
}

async fn assert_closed(socket: &mut Socket) {
    let message = next(socket).await;
    assert!(
        matches!(&message, Message::Close(Some(frame)) if frame.code == CloseCode::Normal),
        "{message:?}"
    );
}

async fn with_two_maps() -> (World, Client) {
    let world = World::single().await;
    let admin = world.admin(0).await;
    create(
        &admin,
        "/api/v1/namespaces",
        json!({"metadata": {"name": "w"}}),
    )
    .await;
    for name in ["a", "b"] {
        create(
            &admin,
            MAPS,
            json!({"metadata": {"name": name, "labels": {"test": "yes"}}}),
        )
        .await;
    }
    (world, admin)
}

#[tokio::test]
async fn each_event_is_a_message_until_either_side_closes() {
    let (world, admin) = with_two_maps().await;
    let watch = format!("{MAPS}?watch=true&labelSelector=test");

    let (mut socket, _) = open(&admin, &watch, &[]).await.unwrap();
    for name in ["a", "b"] {
        assert_eq!(event(&mut socket).await["object"]["metadata"]["name"], name);
    }
    socket.send(Message::text("ignored")).await.unwrap();
    socket.send(Message::Ping("p".into())).await.unwrap();
    assert_eq!(next(&mut socket).await, Message::Pong("p".into()));
    call(&admin, "DELETE", &format!("{MAPS}/a"), Value::Null).await;
    assert_eq!(event(&mut socket).await["type"], "DELETED");
    socket.close(None).await.unwrap();
    assert!(next(&mut socket).await.is_close());

    let protobuf = [("accept", "application/vnd.kubernetes.protobuf")];
    let (mut socket, _) = open(&admin, &format!("{watch}&timeoutSeconds=1"), &protobuf)
        .await
        .unwrap();
    assert!(
        matches!(next(&mut socket).await, Message::Binary(event) if event.starts_with(b"\x0a\x05ADDED"))
    );
    assert_closed(&mut socket).await;

    assert_eq!(
        open(&admin, MAPS, &[]).await.err(),
        Some(200),
        "a list is no stream"
    );
    assert_eq!(
        open(&admin, &format!("{watch}&fieldSelector=no=1"), &[])
            .await
            .err(),
        Some(400)
    );

    let (mut socket, _) = open(&admin, &watch, &[]).await.unwrap();
    event(&mut socket).await;
    tokio::join!(world.stop(), assert_closed(&mut socket));
}

#[tokio::test]
async fn a_browsers_token_works_until_it_is_revoked() {
    let (world, admin) = with_two_maps().await;
    let account = "/api/v1/namespaces/w/serviceaccounts";
    create(&admin, account, json!({"metadata": {"name": "ui"}})).await;
    let binding = json!({
        "metadata": {"name": "ui"}, "roleRef": {"kind": "ClusterRole", "name": "cluster-admin"},
        "subjects": [{"kind": "ServiceAccount", "namespace": "w", "name": "ui"}],
    });
    create(
        &admin,
        "/apis/rbac.authorization.k8s.io/v1/namespaces/w/rolebindings",
        binding,
    )
    .await;
    let token = create(&admin, &format!("{account}/ui/token"), json!({"spec": {}})).await["status"]
        ["token"]
        .take();

    let (browser, watch) = (
        world.anonymous(0).await,
        format!("{MAPS}?watch=true&fieldSelector=metadata.name=a"),
    );
    let offer = |token: &str| {
        format!(
            "base64url.bearer.authorization.k8s.io.{}",
            URL_SAFE_NO_PAD.encode(token)
        )
    };
    let open = async |protocols: &str| {
        open(&browser, &watch, &[("sec-websocket-protocol", protocols)]).await
    };
    let token = token.as_str().unwrap();
    assert_eq!(
        open(&offer(token)).await.err(),
        Some(401),
        "nothing could be echoed"
    );
    assert_eq!(
        open(&format!("{}, any", offer("wrong"))).await.err(),
        Some(401)
    );

    let (mut socket, protocol) = open(&format!("{}, base64.binary.k8s.io", offer(token)))
        .await
        .unwrap();
    assert_eq!(protocol, "base64.binary.k8s.io");
    assert_eq!(event(&mut socket).await["type"], "ADDED");

    call(&admin, "DELETE", &format!("{account}/ui"), Value::Null).await;
    kontiki_eventually::eventually("the token is refused", async || {
        open(&format!("{}, any", offer(token))).await.err() == Some(401)
    })
    .await;
    call(&admin, "DELETE", &format!("{MAPS}/a"), Value::Null).await;
    assert_closed(&mut socket).await;
    world.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_watch_of_a_join_token_ends_with_the_token() {
    let (world, admin) = with_two_maps().await;
    let secrets = "/api/v1/namespaces/kube-system/secrets";
    let secret = json!({
        "metadata": {"name": "bootstrap-token-abcdef"}, "type": "bootstrap.kubernetes.io/token",
        "stringData": {"token-id": "abcdef", "token-secret": "0123456789abcdef", "usage-bootstrap-authentication": "true"},
    });
    create(&admin, secrets, secret).await;
    let binding = json!({
        "metadata": {"name": "joiner"}, "roleRef": {"kind": "ClusterRole", "name": "cluster-admin"},
        "subjects": [{"kind": "User", "name": "system:bootstrap:abcdef"}],
    });
    let bindings = "/apis/rbac.authorization.k8s.io/v1/namespaces/w/rolebindings";
    create(&admin, bindings, binding).await;

    let joiner = world.anonymous(0).await;
    let watch = format!("{MAPS}?watch=true&fieldSelector=metadata.name=a");
    let bearer = [("authorization", "Bearer abcdef.0123456789abcdef")];
    let (mut socket, _) = open(&joiner, &watch, &bearer).await.unwrap();
    assert_eq!(event(&mut socket).await["type"], "ADDED");

    let token = format!("{secrets}/bootstrap-token-abcdef");
    call(&admin, "DELETE", &token, Value::Null).await;
    // A list waits until the cache has heard of the deletion.
    call(&admin, "GET", secrets, Value::Null).await;
    call(&admin, "DELETE", &format!("{MAPS}/a"), Value::Null).await;
    assert_closed(&mut socket).await;
    world.stop().await;
}
