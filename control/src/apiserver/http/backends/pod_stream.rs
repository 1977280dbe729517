//! TCP connections to pods, for proxies, webhooks and aggregated APIs.
//!
//! A server may have no route to a pod, and must not dial an address that a node has merely
//! claimed. So the pod's node opens the connection: an agent by its own `/connect`, a kubelet by a
//! port-forward.

use std::io;

use axum::body::Body;
use bytes::Bytes;
use futures::{SinkExt as _, TryStreamExt as _, future};
use http::header::{
    CONNECTION, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_PROTOCOL, SEC_WEBSOCKET_VERSION, UPGRADE,
};
use http::{Request, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use kontiki_http_client::Io;
use kontiki_schema::status::ApiError;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::handshake::client::generate_key;
use tokio_tungstenite::tungstenite::protocol::Role;
use tokio_util::io::{CopyToBytes, SinkWriter, StreamReader};

use super::{Backends, agents};
use crate::apiserver::api::ObjectKey;
use crate::apiserver::http::websocket;
use crate::apiserver::http::websocket::Socket;
use crate::limits;

/// The first byte of a port-forward's message names its channel: this one, or that for an error.
const DATA_CHANNEL: u8 = 0;

impl Backends {
    pub(crate) async fn pod_stream(
        &self,
        node: &str,
        namespace: &str,
        name: &str,
        port: u16,
    ) -> Result<Box<dyn Io>, ApiError> {
        let key = ObjectKey::core("nodes", None, node);
        if !agents::is_kubelet(&self.api.get(key).await?) {
            let request =
                Request::get(format!("/connect/{namespace}/{name}/{port}")).header(UPGRADE, "tcp");
            return Ok(Box::new(TokioIo::new(self.upgrade(node, request).await?)));
        }

        let request = Request::get(format!("/portForward/{namespace}/{name}?port={port}"))
            .header(UPGRADE, "websocket")
            .header(SEC_WEBSOCKET_VERSION, websocket::VERSION)
            .header(SEC_WEBSOCKET_KEY, generate_key())
            .header(SEC_WEBSOCKET_PROTOCOL, "v4.channel.k8s.io");
        let connection = self.upgrade(node, request).await?;

        Ok(forwarded_port(
            websocket::socket(connection, Role::Client, limits::POD_MESSAGE_SIZE_MAX).await,
        ))
    }

    async fn upgrade(
        &self,
        node: &str,
        request: http::request::Builder,
    ) -> Result<Upgraded, ApiError> {
        let request = request
            .header(CONNECTION, "Upgrade")
            .body(Body::empty())
            .map_err(ApiError::internal)?;
        let response = self.ask_agent(node, request).await?;

        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            let why = Limited::new(response.into_body(), limits::POD_MESSAGE_SIZE_MAX)
                .collect()
                .await;
            return Err(unreachable(String::from_utf8_lossy(
                &why.map_err(unreachable)?.to_bytes(),
            )));
        }
        hyper::upgrade::on(response).await.map_err(unreachable)
    }
}

pub(crate) fn unreachable(why: impl std::fmt::Display) -> ApiError {
    ApiError::unavailable(format!("error trying to reach service: {why}"), 1)
}

/// The failure of a request that the other server may have carried out. It has no `Retry-After`,
/// with which clients would send the request again.
pub(crate) fn unanswered(why: impl std::fmt::Display) -> ApiError {
    let message = format!("error trying to reach service: {why}");
    ApiError::new(503, "ServiceUnavailable", message)
}

/// The bytes of the only port of a port-forward.
fn forwarded_port(socket: Socket) -> Box<dyn Io> {
    let (sink, messages) = futures::StreamExt::split(socket);

    let mut channels = Channels::default();
    let read = messages
        .map_err(io::Error::other)
        .try_filter_map(move |message| future::ready(channels.read(message)));

    let frame = |data: Bytes| {
        future::ok::<_, io::Error>(Message::binary([&[DATA_CHANNEL], &data[..]].concat()))
    };
    let write = sink.sink_map_err(io::Error::other).with(frame);

    Box::new(tokio::io::join(
        StreamReader::new(read),
        SinkWriter::new(CopyToBytes::new(write)),
    ))
}

/// Whether the channels for data and errors have had their first message, which only repeats the
/// port.
#[derive(Default)]
struct Channels {
    is_open: [bool; 2],
}

impl Channels {
    fn read(&mut self, message: Message) -> io::Result<Option<Bytes>> {
        let Message::Binary(message) = message else {
            return Ok(None);
        };
        let Some(is_data) = message.first().map(|channel| *channel == DATA_CHANNEL) else {
            return Ok(None);
        };

        let was_open = std::mem::replace(&mut self.is_open[usize::from(is_data)], true);
        match (was_open, is_data) {
            (false, _) => Ok(None),
            (true, true) => Ok(Some(message.slice(1..))),
            (true, false) => Err(io::Error::other(String::from_utf8_lossy(&message[1..]))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_port_is_skipped_and_an_error_ends_the_data() {
        let mut channels = Channels::default();
        let mut read = |message: &'static [u8]| {
            channels
                .read(Message::binary(message))
                .map_err(|why| why.to_string())
        };

        assert_eq!(
            [read(b"\0P\0"), read(b"\x01P\0"), read(b"")],
            [Ok(None), Ok(None), Ok(None)]
        );
        assert_eq!(read(b"\0hi"), Ok(Some(Bytes::from("hi"))));
        assert_eq!(read(b"\x01refused"), Err("refused".to_owned()));
    }
}
