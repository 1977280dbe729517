//! Watches and logs over WebSocket, and the tokens of clients that cannot set headers.
//!
//! A handler builds its usual streaming response and lets a [`Handshake`] turn it into a 101. The
//! listener then [`relay`]s the same body as messages, so limits, revocation, metrics and the audit
//! log need no second path. `exec`, `attach` and `portforward` do not come here: their node speaks
//! the protocol.

use axum::body::Body;
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use bytes::{Buf as _, Bytes};
use futures::{SinkExt as _, StreamExt as _};
use http::header::{
    AUTHORIZATION, CONNECTION, CONTENT_TYPE, HeaderMap, HeaderValue, SEC_WEBSOCKET_ACCEPT,
    SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_PROTOCOL, SEC_WEBSOCKET_VERSION, UPGRADE,
};
use http::{Response, StatusCode};
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use kontiki_auth::authentication::bearer_token;
use kontiki_connections::RequestGuard;
use kontiki_schema::status::ApiError;
use tokio::time::timeout;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};
use tokio_tungstenite::tungstenite::{self, Message};
use tokio_util::sync::CancellationToken;

use super::protobuf::PROTOBUF;
use super::resources::connect::is_upgrade;
use crate::limits;

/// RFC 6455's.
pub(super) const VERSION: &str = "13";
/// Starts a subprotocol that carries a bearer token.
const TOKEN_PROTOCOL: &str = "base64url.bearer.authorization.k8s.io.";
const LOG_PROTOCOLS: [(&str, Framing); 2] = [
    ("binary.k8s.io", Framing::Binary),
    ("base64.binary.k8s.io", Framing::Base64),
];

pub(super) type Socket = WebSocketStream<TokioIo<Upgraded>>;

fn is_requested(headers: &HeaderMap) -> bool {
    headers
        .get(UPGRADE)
        .is_some_and(|to| to.as_bytes().eq_ignore_ascii_case(b"websocket"))
        && is_upgrade(headers)
}

fn protocols(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    let lists = headers
        .get_all(SEC_WEBSOCKET_PROTOCOL)
        .iter()
        .filter_map(|list| list.to_str().ok());
    lists
        .flat_map(|list| list.split(','))
        .map(str::trim)
        .filter(|name| !name.is_empty())
}

/// Moves a token from the subprotocols to `Authorization`, unless that has one. Nodes and pods
/// never see it.
///
/// # Errors
/// 401 for several tokens, a malformed one, or one without another subprotocol to answer with.
pub(super) fn adopt_token(headers: &mut HeaderMap) -> Result<(), ApiError> {
    if !is_requested(headers) {
        return Ok(());
    }

    let (tokens, others): (Vec<&str>, Vec<&str>) =
        protocols(headers).partition(|name| name.starts_with(TOKEN_PROTOCOL));
    let token = match tokens[..] {
        [] => return Ok(()),
        [token] if !others.is_empty() => {
            URL_SAFE_NO_PAD.decode(&token[TOKEN_PROTOCOL.len()..]).ok()
        }
        _ => None,
    };

    let others = HeaderValue::try_from(others.join(","))
        .ok()
        .filter(|others| !others.is_empty());
    headers.remove(SEC_WEBSOCKET_PROTOCOL);
    headers.extend(others.map(|others| (SEC_WEBSOCKET_PROTOCOL, others)));

    if bearer_token(headers)?.is_none() {
        let header =
            token.and_then(|token| HeaderValue::try_from([b"Bearer ", &token[..]].concat()).ok());
        headers.insert(AUTHORIZATION, header.ok_or_else(ApiError::unauthorized)?);
    }
    Ok(())
}

/// How the chunks of a body become messages. It marks the responses that the listener has to
/// [`relay`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Framing {
    /// A text for each line. Chunks have whole lines.
    Lines,
    /// A binary message for each part, without the four bytes of its length. Chunks have whole
    /// parts.
    LengthPrefixed,
    Binary,
    Base64,
}

impl Framing {
    /// Of a finished response, whose events may have been converted to protobuf.
    pub(super) fn of(response: &Response<Body>) -> Option<Self> {
        let framing = *response.extensions().get::<Self>()?;
        let content_type = response.headers().get(CONTENT_TYPE);
        let is_protobuf =
            content_type.is_some_and(|found| found.as_bytes().starts_with(PROTOBUF.as_bytes()));
        Some(if is_protobuf {
            Self::LengthPrefixed
        } else {
            framing
        })
    }

    fn messages(self, mut chunk: Bytes) -> Vec<Message> {
        match self {
            Self::Lines => String::from_utf8_lossy(&chunk)
                .split_inclusive('\n')
                .map(Message::text)
                .collect(),
            Self::LengthPrefixed => {
                let next = || {
                    chunk
                        .try_get_u32()
                        .ok()
                        .map(|length| Message::Binary(chunk.split_to(length as usize)))
                };
                std::iter::from_fn(next).collect()
            }
            Self::Binary => vec![Message::Binary(chunk)],
            Self::Base64 => vec![Message::text(STANDARD.encode(chunk))],
        }
    }
}

/// A valid request for a WebSocket.
pub(super) struct Handshake {
    headers: HeaderMap,
    framing: Framing,
}

impl Handshake {
    /// Watches have no subprotocols. But a browser that sends its token as one needs another one
    /// echoed.
    pub(super) fn of_watch(headers: &HeaderMap) -> Result<Option<Self>, ApiError> {
        is_requested(headers)
            .then(|| Self::new(headers, protocols(headers).next(), Framing::Lines))
            .transpose()
    }

    pub(super) fn of_log(headers: &HeaderMap) -> Result<Option<Self>, ApiError> {
        if !is_requested(headers) {
            return Ok(None);
        }

        let known = protocols(headers)
            .find_map(|name| LOG_PROTOCOLS.into_iter().find(|(known, _)| *known == name));
        match known {
            Some((name, framing)) => Self::new(headers, Some(name), framing).map(Some),
            None if protocols(headers).next().is_none() => {
                Self::new(headers, None, Framing::Binary).map(Some)
            }
            None => {
                let names = LOG_PROTOCOLS.map(|(name, _)| name).join(" or ");
                Err(ApiError::new(
                    403,
                    "Forbidden",
                    format!("the WebSocket protocol of a log must be {names}"),
                ))
            }
        }
    }

    fn new(
        request: &HeaderMap,
        protocol: Option<&str>,
        framing: Framing,
    ) -> Result<Self, ApiError> {
        let has_version = request
            .get(SEC_WEBSOCKET_VERSION)
            .is_some_and(|version| version == VERSION);
        let key = match request.get(SEC_WEBSOCKET_KEY) {
            Some(key) if has_version => key,
            _ => {
                return Err(ApiError::bad_request(format!(
                    "a WebSocket needs Sec-WebSocket-Key, and Sec-WebSocket-Version {VERSION}"
                )));
            }
        };

        let accept = derive_accept_key(key.as_bytes());
        let fields = [
            (CONNECTION, "Upgrade"),
            (UPGRADE, "websocket"),
            (SEC_WEBSOCKET_ACCEPT, &*accept),
        ];
        let mut headers = HeaderMap::new();
        for (name, value) in fields
            .into_iter()
            .chain(protocol.map(|name| (SEC_WEBSOCKET_PROTOCOL, name)))
        {
            headers.insert(
                name,
                HeaderValue::from_str(value).map_err(ApiError::internal)?,
            );
        }

        Ok(Self { headers, framing })
    }

    pub(super) fn accept(self, mut response: Response<Body>) -> Response<Body> {
        *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
        response.headers_mut().extend(self.headers);
        response.extensions_mut().insert(self.framing);
        response
    }
}

/// Speaks WebSocket on a connection that has been upgraded.
pub(super) async fn socket(connection: Upgraded, role: Role, message_size_max: usize) -> Socket {
    // The default buffers have 128 KiB each, for every watch.
    let config = WebSocketConfig::default()
        .read_buffer_size(message_size_max.min(limits::WATCH_CHUNK_SIZE))
        .write_buffer_size(limits::WATCH_CHUNK_SIZE)
        .max_message_size(Some(message_size_max))
        .max_frame_size(Some(message_size_max));

    WebSocketStream::from_raw_socket(TokioIo::new(connection), role, Some(config)).await
}

/// Sends `body` until it ends, the client leaves, or `shutdown`.
pub(super) async fn relay(
    client: OnUpgrade,
    body: Body,
    framing: Framing,
    request: RequestGuard,
    shutdown: CancellationToken,
) {
    let Ok(client) = client.await else { return };
    let mut socket = socket(client, Role::Server, limits::IGNORED_MESSAGE_SIZE_MAX).await;

    if let Some(Err(error)) = shutdown
        .run_until_cancelled(send_all(&mut socket, body, framing, &request))
        .await
    {
        return tracing::debug!(%error, "a WebSocket ended");
    }

    // Closing a socket with unread data would discard what the client has not received yet.
    let closing = async {
        let _ = socket
            .close(Some(CloseFrame {
                code: CloseCode::Normal,
                reason: "".into(),
            }))
            .await;
        while let Some(Ok(_)) = socket.next().await {}
    };
    let _ = timeout(limits::DRAIN_TIMEOUT, closing).await;
}

async fn send_all(
    socket: &mut Socket,
    body: Body,
    framing: Framing,
    request: &RequestGuard,
) -> Result<(), tungstenite::Error> {
    let mut chunks = body.into_data_stream();
    // As upstream, an empty message tells the client of a log that the connection works.
    let mut messages = framing.messages(Bytes::new());

    loop {
        // This also sends the answer to a Ping or a Close, before more is read.
        let size = messages.iter().map(Message::len).sum();
        let mut queued = futures::stream::iter(messages).map(Ok);
        let sending = timeout(limits::UNREAD_TIMEOUT, socket.send_all(&mut queued));
        let sent = request.memory().while_sending(size, sending).await;
        sent.map_err(std::io::Error::other)?
            .map_err(std::io::Error::from)??;

        messages = tokio::select! {
            chunk = chunks.next() => match chunk {
                Some(Ok(chunk)) => framing.messages(chunk),
                Some(Err(_)) | None => return Ok(()),
            },
            received = socket.next() => {
                received.unwrap_or(Err(tungstenite::Error::ConnectionClosed))?;
                Vec::new()
            }
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn offering(protocols: &str) -> HeaderMap {
        let fields = [
            (CONNECTION, "keep-alive, Upgrade"),
            (UPGRADE, "WebSocket"),
            (SEC_WEBSOCKET_PROTOCOL, protocols),
        ];
        fields
            .into_iter()
            .map(|(name, value)| (name, value.parse().unwrap()))
            .collect()
    }

    #[test]
    fn a_token_leaves_the_subprotocols() {
        let mut headers = offering(&format!("a, {TOKEN_PROTOCOL}dG9rZW4, b"));
        adopt_token(&mut headers).unwrap();
        assert_eq!(
            (
                bearer_token(&headers).unwrap(),
                Vec::from_iter(protocols(&headers))
            ),
            (Some("token"), vec!["a", "b"])
        );

        let mut headers = offering(&format!("a, {TOKEN_PROTOCOL}dG9rZW4"));
        headers.insert(AUTHORIZATION, "Bearer first".parse().unwrap());
        adopt_token(&mut headers).unwrap();
        assert_eq!(
            (
                bearer_token(&headers).unwrap(),
                Vec::from_iter(protocols(&headers))
            ),
            (Some("first"), vec!["a"])
        );
    }

    #[test]
    fn a_refused_token_leaves_them_too() {
        for offer in [
            "@dG9rZW4",
            "a, @dG9rZW4, @dG9rZW4",
            "a, @dG9rZW4=",
            "a, @Cg",
        ] {
            let mut headers = offering(&offer.replace('@', TOKEN_PROTOCOL));
            assert_eq!(adopt_token(&mut headers).unwrap_err().code, 401, "{offer}");
            assert!(protocols(&headers).all(|name| name == "a"), "{offer}");
        }
    }
}
