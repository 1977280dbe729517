//! Streaming calls over a WebSocket, one message per request and response. Vitastor watches etcd
//! this way.

use std::sync::Arc;

use axum::extract::ws::{Message, WebSocket, WebSocketUpgrade};
use axum::extract::{FromRequestParts, Request};
use axum::http::header::{AUTHORIZATION, SEC_WEBSOCKET_PROTOCOL, UPGRADE};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::stream::{SplitSink, SplitStream};
use futures::{SinkExt, StreamExt};
use kontiki_connections::strangers::{Account, Charge, request_cost};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::stream::Fault;
use super::table::Call;
use super::{Gateway, answer, stream};

pub(super) fn is_upgrade_request(headers: &HeaderMap) -> bool {
    headers
        .get(UPGRADE)
        .is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"websocket"))
}

pub(super) async fn upgrade(gateway: Arc<Gateway>, call: Call, request: Request) -> Response {
    let (mut parts, _) = request.into_parts();
    let upgrade = match WebSocketUpgrade::from_request_parts(&mut parts, &()).await {
        Ok(upgrade) => upgrade
            .protocols(["Bearer"])
            .max_frame_size(gateway.request_bytes_max)
            .max_message_size(gateway.request_bytes_max),
        Err(rejection) => return rejection.into_response(),
    };

    // Browsers cannot set headers on a WebSocket and send `Sec-WebSocket-Protocol: Bearer, <token>`
    // instead.
    let token = parts
        .headers
        .get(SEC_WEBSOCKET_PROTOCOL)
        .and_then(|value| value.to_str().ok()?.strip_prefix("Bearer, "));
    if let Some(token) =
        token.and_then(|token| HeaderValue::from_str(&format!("Bearer {token}")).ok())
    {
        parts.headers.insert(AUTHORIZATION, token);
    }

    // The head outlives its request, and the library reserves the declared length of a frame.
    let account = parts.extensions.get::<Arc<Account>>();
    let charge = account.map(|account| {
        let head = request_cost(&parts.uri, &parts.headers);
        Charge::new(account, head + gateway.request_bytes_max)
    });
    upgrade.on_upgrade(move |socket| async move {
        run(gateway, call, parts, socket).await;
        drop(charge);
    })
}

async fn run(gateway: Arc<Gateway>, call: Call, head: Parts, socket: WebSocket) {
    let (mut sink, source) = socket.split();
    let (requests, pieces) = mpsc::channel(1);

    let serving = async {
        let pieces = ReceiverStream::new(pieces).map(Ok).boxed();
        let mut answers = match stream::open(&gateway, &call, &head, pieces).await {
            Ok(answers) => answers,
            Err(Fault::Malformed(status) | Fault::Failed(status)) => {
                return failed(&mut sink, &status).await;
            }
        };
        while let Some(line) = answers.next().await {
            match line {
                Ok(line) => send(&mut sink, line).await?,
                Err(status) => return failed(&mut sink, &status).await,
            }
        }
        sink.close().await
    };

    tokio::select! {
        served = serving => {
            if let Err(error) = served {
                tracing::debug!(%error, "a WebSocket ended");
            }
        }
        () = read(source, requests) => {}
    }
}

/// Forwards requests until the client disconnects, which ends the call.
async fn read(mut source: SplitStream<WebSocket>, requests: mpsc::Sender<Bytes>) {
    while let Some(Ok(message)) = source.next().await {
        let piece = match message {
            Message::Text(text) => Bytes::from(text),
            Message::Binary(bytes) => bytes,
            // The library answers them during the next read, which ends the stream after a Close.
            Message::Ping(_) | Message::Pong(_) | Message::Close(_) => continue,
        };
        // Fails if the call takes only one request.
        let _ = requests.send(piece).await;
    }
}

type Sink = SplitSink<WebSocket, Message>;

async fn send(sink: &mut Sink, line: Bytes) -> Result<(), axum::Error> {
    let text = String::from_utf8_lossy(line.trim_ascii_end()).into_owned();
    sink.send(Message::Text(text.into())).await
}

async fn failed(sink: &mut Sink, status: &Status) -> Result<(), axum::Error> {
    send(sink, answer::failure_line(status)).await?;
    sink.close().await
}
