//! The gRPC service `Registration`, on the least of HTTP/2 (RFC 9113) that it needs.
//!
//! Most plugins dial with Go's library and a bare path, which it then sends as `:authority`. That
//! is no valid authority, so the `h2` crate resets every such request. The service has a single
//! method, so this server does not read request headers at all.

use std::collections::BTreeMap;
use std::io;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use prost::Message as _;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

use super::messages::RegisterRequest;
use crate::limits::DEVICE_REQUEST_BYTES_MAX;

const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

// Frame types.
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const WINDOW_UPDATE: u8 = 8;

// Flags.
const END_STREAM: u8 = 1;
const ACK: u8 = 1;
const END_HEADERS: u8 = 4;
const PADDED: u8 = 8;

/// An uncompressed gRPC message starts with a zero and four bytes of length. This is the empty one.
const EMPTY_MESSAGE: [u8; 5] = [0; 5];
/// Longer errors are cut, so that they fit a frame even when every byte is escaped.
const ERROR_CHARS_MAX: usize = 1000;

struct Frame {
    kind: u8,
    flags: u8,
    stream: u32,
    payload: Vec<u8>,
}

/// Responds to requests until the connection ends.
pub(super) async fn serve<F: Future<Output = Result<(), String>>>(
    mut connection: impl AsyncRead + AsyncWrite + Unpin,
    register: impl Fn(RegisterRequest) -> F,
) -> io::Result<()> {
    connection.write_all(&frame(SETTINGS, 0, 0, &[])).await?;
    let mut preface = [0; PREFACE.len()];
    connection.read_exact(&mut preface).await?;
    if preface != *PREFACE {
        return Err(io::Error::other("the client does not speak HTTP/2"));
    }
    let mut bodies: BTreeMap<u32, Vec<u8>> = BTreeMap::new();
    loop {
        let Frame {
            kind,
            flags,
            stream,
            payload,
        } = read_frame(&mut connection).await?;
        match kind {
            SETTINGS if flags & ACK == 0 => {
                connection.write_all(&frame(SETTINGS, ACK, 0, &[])).await?
            }
            PING if flags & ACK == 0 => {
                connection.write_all(&frame(PING, ACK, 0, &payload)).await?
            }
            RST_STREAM => drop(bodies.remove(&stream)),
            DATA if !payload.is_empty() => {
                connection
                    .write_all(&frame(WINDOW_UPDATE, 0, 0, &length(&payload)))
                    .await?;
                bodies
                    .entry(stream)
                    .or_default()
                    .extend(unpadded(flags, &payload)?);
            }
            _ => {}
        }
        if bodies.len() + bodies.values().map(Vec::len).sum::<usize>() > DEVICE_REQUEST_BYTES_MAX {
            return Err(io::Error::other("the request is too large"));
        }
        if matches!(kind, DATA | HEADERS) && flags & END_STREAM != 0 {
            let result = match decode(&bodies.remove(&stream).unwrap_or_default()) {
                Some(request) => register(request).await,
                None => Err("expected an uncompressed RegisterRequest".to_owned()),
            };
            connection.write_all(&response(stream, &result)).await?;
        }
    }
}

async fn read_frame(connection: &mut (impl AsyncRead + Unpin)) -> io::Result<Frame> {
    let mut header = [0; 9];
    connection.read_exact(&mut header).await?;
    let [l0, l1, l2, kind, flags, s0, s1, s2, s3] = header;
    let length = u32::from_be_bytes([0, l0, l1, l2]) as usize;
    if length > DEVICE_REQUEST_BYTES_MAX {
        return Err(io::Error::other("the frame is too large"));
    }
    let mut payload = vec![0; length];
    connection.read_exact(&mut payload).await?;
    Ok(Frame {
        kind,
        flags,
        stream: u32::from_be_bytes([s0 & 0x7f, s1, s2, s3]),
        payload,
    })
}

fn unpadded(flags: u8, payload: &[u8]) -> io::Result<&[u8]> {
    if flags & PADDED == 0 {
        return Ok(payload);
    }
    let data = payload
        .split_first()
        .and_then(|(padding, rest)| rest.get(..rest.len().checked_sub((*padding).into())?));
    data.ok_or_else(|| io::Error::other("the padding is longer than its frame"))
}

fn decode(body: &[u8]) -> Option<RegisterRequest> {
    let ([0, announced @ ..], message) = body.split_first_chunk::<5>()? else {
        return None;
    };
    RegisterRequest::decode(message)
        .ok()
        .filter(|_| *announced == length(message))
}

fn response(stream: u32, result: &Result<(), String>) -> Vec<u8> {
    let head = [
        field(":status", "200"),
        field("content-type", "application/grpc"),
    ]
    .concat();
    let Err(error) = result else {
        let trailers = frame(
            HEADERS,
            END_HEADERS | END_STREAM,
            stream,
            &field("grpc-status", "0"),
        );
        return [
            frame(HEADERS, END_HEADERS, stream, &head),
            frame(DATA, 0, stream, &EMPTY_MESSAGE),
            trailers,
        ]
        .concat();
    };
    let error = String::from_iter(error.chars().take(ERROR_CHARS_MAX));
    let message = field(
        "grpc-message",
        &utf8_percent_encode(&error, NON_ALPHANUMERIC).to_string(),
    );
    // `Unknown`, as from a kubelet.
    frame(
        HEADERS,
        END_HEADERS | END_STREAM,
        stream,
        &[head, field("grpc-status", "2"), message].concat(),
    )
}

/// A literal header field without indexing (RFC 7541, 6.2.2).
fn field(name: &str, value: &str) -> Vec<u8> {
    const SHORT_MAX: usize = 127;
    let mut bytes = vec![0];
    for text in [name, value] {
        bytes.push(text.len().min(SHORT_MAX) as u8);
        // The rest of a longer length has the form of a varint (5.1).
        if let Some(rest) = text.len().checked_sub(SHORT_MAX) {
            prost::encoding::encode_varint(rest as u64, &mut bytes);
        }
        bytes.extend(text.as_bytes());
    }
    bytes
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    [
        &length(payload)[1..],
        &[kind, flags],
        &stream.to_be_bytes(),
        payload,
    ]
    .concat()
}

fn length(bytes: &[u8]) -> [u8; 4] {
    u32::try_from(bytes.len())
        .expect("invariant: frames are small")
        .to_be_bytes()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::io::grpc;

    async fn only_gpus(request: RegisterRequest) -> Result<(), String> {
        if request.resource_name == "gpu" {
            Ok(())
        } else {
            Err(request.resource_name)
        }
    }

    fn request(name: &str) -> RegisterRequest {
        RegisterRequest {
            resource_name: name.to_owned(),
            ..RegisterRequest::default()
        }
    }

    #[tokio::test]
    async fn a_grpc_client_gets_success_and_errors() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("socket");
        let listener = tokio::net::UnixListener::bind(&socket).unwrap();
        tokio::spawn(async move {
            while let Ok((connection, _)) = listener.accept().await {
                tokio::spawn(serve(connection, only_gpus));
            }
        });
        let time_limit = Duration::from_secs(60);
        let call = |name: &str| {
            grpc::call::<()>(
                &socket,
                "/v1beta1.Registration",
                "Register",
                request(name),
                time_limit,
            )
        };
        assert_eq!(call("gpu").await, Ok(()));
        for name in ["x".repeat(127), "100% grün\n".repeat(40)] {
            assert_eq!(
                call(&name).await,
                Err(format!("Register: rpc error: code = Unknown desc = {name}"))
            );
        }
    }

    #[tokio::test]
    async fn the_authority_may_be_a_path_and_the_request_may_come_in_parts() {
        let (mut client, server) = tokio::io::duplex(1000);
        tokio::spawn(serve(server, only_gpus));
        let message = request("gpu").encode_to_vec();
        let frames = [
            PREFACE.to_vec(),
            frame(
                HEADERS,
                END_HEADERS,
                1,
                &field(":authority", "%2Fvar%2Flib%2Fkubelet.sock"),
            ),
            frame(
                DATA,
                PADDED,
                1,
                &[&[2, 0][..], &length(&message), &[0, 0]].concat(),
            ),
            frame(DATA, END_STREAM, 1, &message),
        ];
        client.write_all(&frames.concat()).await.unwrap();
        client.shutdown().await.unwrap();
        let mut received = Vec::new();
        client.read_to_end(&mut received).await.unwrap();
        assert!(received.ends_with(&response(1, &Ok(()))), "{received:?}");
    }
}
