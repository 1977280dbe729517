//! etcd's JSON mapping, driven by the descriptors of the `.proto` files.
//!
//! Field names are those of the `.proto` files (camel case is accepted too), 64-bit numbers are
//! strings, bytes are base64, zero values are omitted, and unknown fields are ignored.

mod parse;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message;
use prost_reflect::{DynamicMessage, MessageDescriptor, SerializeOptions};
use tonic::Status;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

pub(super) use self::parse::parse;
use crate::io::offload::offload_if;
use crate::limits::INLINE_MESSAGE_BYTES;

const OUTPUT: SerializeOptions = SerializeOptions::new()
    .use_proto_field_name(true)
    .skip_default_fields(true);

/// Translates a request to Protocol Buffers.
pub(super) async fn to_protobuf(
    descriptor: &MessageDescriptor,
    text: Bytes,
) -> Result<Bytes, Status> {
    let descriptor = descriptor.clone();
    let is_large = text.len() > INLINE_MESSAGE_BYTES;
    offload_if(is_large, async move {
        Ok(parse(&descriptor, &text)?.encode_to_vec().into())
    })
    .await
}

/// Translates a response to JSON, between the two parts of `frame`.
pub(super) async fn from_protobuf(
    descriptor: &MessageDescriptor,
    encoded: Bytes,
    frame: [&'static str; 2],
) -> Result<Bytes, Status> {
    let descriptor = descriptor.clone();
    let is_large = encoded.len() > INLINE_MESSAGE_BYTES;
    let translate = async move {
        let message = DynamicMessage::decode(descriptor, encoded)
            .map_err(|error| Status::internal(error.to_string()))?;
        let mut text = frame[0].as_bytes().to_vec();
        print(&message, &mut text);
        text.extend_from_slice(frame[1].as_bytes());
        Ok(text.into())
    };
    offload_if(is_large, translate).await
}

/// Appends a message to `text`.
pub(super) fn print(message: &DynamicMessage, text: &mut Vec<u8>) {
    let mut json = serde_json::Serializer::new(text);
    message
        .serialize_with_options(&mut json, &OUTPUT)
        .expect("every message of these services serializes");
}

/// Splits a body that arrives in chunks into its JSON objects, which may be separated by
/// whitespace.
#[derive(Debug)]
pub(super) struct Splitter {
    buffer: BytesMut,
    /// Bytes of the buffer that have been scanned.
    seen: usize,
    depth: usize,
    in_string: bool,
    escaped: bool,
    bytes_max: usize,
}

impl Splitter {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self {
            buffer: BytesMut::new(),
            seen: 0,
            depth: 0,
            in_string: false,
            escaped: false,
            bytes_max,
        }
    }

    pub(super) fn push(&mut self, piece: &[u8]) {
        self.buffer.extend_from_slice(piece);
    }

    /// The next complete value, if any.
    ///
    /// # Errors
    /// The value is not an object, or exceeds the limit.
    pub(super) fn next(&mut self) -> Result<Option<Bytes>, Status> {
        if self.depth == 0 {
            let blank = self
                .buffer
                .iter()
                .take_while(|byte| byte.is_ascii_whitespace())
                .count();
            self.buffer.advance(blank);
            match self.buffer.first() {
                None => return Ok(None),
                Some(b'{') => {}
                Some(other) => {
                    let other = char::from(*other).escape_default();
                    return Err(Status::invalid_argument(format!(
                        "invalid character '{other}' looking for beginning of value"
                    )));
                }
            }
        }

        while self.seen < self.buffer.len() {
            let byte = self.buffer[self.seen];
            self.seen += 1;
            if self.step(byte) {
                let value = self.buffer.split_to(self.seen).freeze();
                self.seen = 0;
                return Ok(Some(value));
            }
        }

        if self.buffer.len() > self.bytes_max {
            let max = self.bytes_max;
            return Err(Status::resource_exhausted(format!(
                "grpc: received message larger than max ({max})"
            )));
        }
        Ok(None)
    }

    /// Checks that the body may end here.
    ///
    /// # Errors
    /// The last value is incomplete.
    pub(super) fn end(&self) -> Result<(), Status> {
        match self.depth {
            0 => Ok(()),
            _ => Err(Status::invalid_argument("unexpected EOF")),
        }
    }

    /// Returns whether this byte completes a value.
    fn step(&mut self, byte: u8) -> bool {
        if self.in_string {
            match byte {
                _ if self.escaped => self.escaped = false,
                b'\\' => self.escaped = true,
                b'"' => self.in_string = false,
                _ => {}
            }
            return false;
        }

        match byte {
            b'"' => self.in_string = true,
            b'{' | b'[' => self.depth += 1,
            b'}' | b']' => self.depth -= 1,
            _ => {}
        }
        self.depth == 0
    }
}

/// A tonic codec that leaves messages encoded.
#[derive(Debug)]
pub(super) struct Encoded;

impl Codec for Encoded {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Encoded {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&message);
        Ok(())
    }
}

impl Decoder for Encoded {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}
