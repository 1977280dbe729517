//! SPDY/3.1, as far as kubectl and other clients of Go's `spdystream` speak it.
//!
//! They open all streams themselves, send no request headers in them, and ignore flow control: a
//! receiver that cannot keep up stops reading the connection. [`Codec`] translates between bytes
//! and frames; it knows no streams.

mod dictionary;
mod headers;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use tokio_util::codec::{Decoder, Encoder};

pub(crate) use headers::Headers;
use headers::{HeaderReader, empty_block};

use crate::limits::SPDY_HEADERS_BYTES_MAX;

/// A frame from the client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Received {
    /// The client opens a stream. `ends`: it will not send data on it.
    Opened {
        stream: u32,
        headers: Headers,
        ends: bool,
    },
    /// Data, or a part of a longer frame's data. `ends`: it is the last of this stream.
    Data {
        stream: u32,
        data: Bytes,
        ends: bool,
    },
    /// The client has lost interest in the stream.
    Reset {
        stream: u32,
    },
    Ping(u32),
    /// The client opens no more streams.
    GoAway,
}

/// A frame to the client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Sent {
    Accept {
        stream: u32,
    },
    Refuse {
        stream: u32,
    },
    Data {
        stream: u32,
        data: Bytes,
        ends: bool,
    },
    Ping(u32),
    GoAway {
        last_stream: u32,
    },
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum SpdyError {
    #[error("a SPDY frame has an invalid header block")]
    Headers,
    #[error("a SPDY frame is too large")]
    TooLarge,
    #[error("a SPDY frame of type {0} is malformed")]
    Malformed(u16),
    #[error("the client does not speak SPDY/3")]
    Version,
    #[error(transparent)]
    Io(#[from] std::io::Error),
}

const HEADER_BYTES: usize = 8;
const CONTROL: u16 = 0x8000;
const VERSION: u16 = 3;
const FIN: u8 = 1;
const STREAM_MASK: u32 = 0x7fff_ffff;

const SYN_STREAM: u16 = 1;
const SYN_REPLY: u16 = 2;
const RST_STREAM: u16 = 3;
const PING: u16 = 6;
const GOAWAY: u16 = 7;

const REFUSED_STREAM: u32 = 3;

#[derive(Debug, Default)]
pub(crate) struct Codec {
    headers: HeaderReader,
    /// The data frame that is being received.
    data: Option<Partial>,
    has_replied: bool,
}

#[derive(Clone, Copy, Debug)]
struct Partial {
    stream: u32,
    left: usize,
    ends: bool,
}

impl Decoder for Codec {
    type Item = Received;
    type Error = SpdyError;

    fn decode(&mut self, from: &mut BytesMut) -> Result<Option<Received>, SpdyError> {
        loop {
            if let Some(partial) = self.data {
                return Ok(self.data(partial, from));
            }

            let Some(header) = from.first_chunk::<HEADER_BYTES>() else {
                return Ok(None);
            };
            let mut header = &header[..];
            let first = header.get_u32();
            let flags = header[0];
            let length = usize::try_from(header.get_u32() & 0x00ff_ffff).unwrap_or(usize::MAX);

            // The highest bit is clear in data frames. They are passed on in pieces, so their
            // length needs no limit.
            if first & !STREAM_MASK == 0 {
                from.advance(HEADER_BYTES);
                self.data = Some(Partial {
                    stream: first,
                    left: length,
                    ends: flags & FIN != 0,
                });
                continue;
            }

            let version = (first >> 16) as u16 & !CONTROL;
            let kind = (first & 0xffff) as u16;
            if version != VERSION {
                return Err(SpdyError::Version);
            }
            if length > SPDY_HEADERS_BYTES_MAX {
                return Err(SpdyError::TooLarge);
            }

            if from.len() < HEADER_BYTES + length {
                from.reserve(HEADER_BYTES + length - from.len());
                return Ok(None);
            }
            from.advance(HEADER_BYTES);
            if let Some(frame) = self.control(kind, flags, &from.split_to(length))? {
                return Ok(Some(frame));
            }
        }
    }
}

impl Codec {
    /// What has arrived of a data frame. `None` if that is nothing.
    fn data(&mut self, partial: Partial, from: &mut BytesMut) -> Option<Received> {
        let Partial { stream, left, ends } = partial;
        if left > 0 && from.is_empty() {
            return None;
        }

        let data = from.split_to(left.min(from.len())).freeze();
        let left = left - data.len();
        self.data = (left > 0).then_some(Partial { stream, left, ends });
        Some(Received::Data {
            stream,
            data,
            ends: ends && left == 0,
        })
    }

    /// `None` for frames that need no reaction: settings, window updates, further headers.
    fn control(
        &mut self,
        kind: u16,
        flags: u8,
        mut body: &[u8],
    ) -> Result<Option<Received>, SpdyError> {
        let number = |body: &mut &[u8]| body.try_get_u32().map_err(|_| SpdyError::Malformed(kind));
        Ok(Some(match kind {
            SYN_STREAM => {
                let stream = number(&mut body)? & STREAM_MASK;
                // The associated stream, priority and slot.
                let block = body.get(6..).ok_or(SpdyError::Malformed(kind))?;
                Received::Opened {
                    stream,
                    headers: self.headers.read(block)?,
                    ends: flags & FIN != 0,
                }
            }
            RST_STREAM => Received::Reset {
                stream: number(&mut body)? & STREAM_MASK,
            },
            PING => Received::Ping(number(&mut body)?),
            GOAWAY => Received::GoAway,
            _ => return Ok(None),
        }))
    }
}

impl Encoder<Sent> for Codec {
    type Error = SpdyError;

    fn encode(&mut self, frame: Sent, to: &mut BytesMut) -> Result<(), SpdyError> {
        let mut control = |kind: u16, body: &[u8]| {
            to.put_u16(CONTROL | VERSION);
            to.put_u16(kind);
            to.put_u32(u32::try_from(body.len()).expect("control frames are short"));
            to.put_slice(body);
        };

        match frame {
            Sent::Accept { stream } => {
                let block = empty_block(!self.has_replied);
                self.has_replied = true;
                control(SYN_REPLY, &[&stream.to_be_bytes()[..], &block].concat());
            }
            Sent::Refuse { stream } => control(RST_STREAM, &pair(stream, REFUSED_STREAM)),
            Sent::Ping(id) => control(PING, &id.to_be_bytes()),
            Sent::GoAway { last_stream } => control(GOAWAY, &pair(last_stream, 0)),
            Sent::Data { stream, data, ends } => {
                // Flags and length share a word: 8 bits and 24.
                let length = u32::try_from(data.len())
                    .ok()
                    .filter(|length| length >> 24 == 0);
                to.put_u32(stream & STREAM_MASK);
                to.put_u32(
                    length.ok_or(SpdyError::TooLarge)?
                        | if ends { u32::from(FIN) << 24 } else { 0 },
                );
                to.put_slice(&data);
            }
        }
        Ok(())
    }
}

fn pair(first: u32, second: u32) -> [u8; 8] {
    ((u64::from(first) << 32) | u64::from(second)).to_be_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Decodes frames that arrive in pieces of `size` bytes.
    fn decode(bytes: &[u8], size: usize) -> Result<Vec<Received>, SpdyError> {
        let (mut codec, mut buffer, mut frames) = (Codec::default(), BytesMut::new(), Vec::new());
        for piece in bytes.chunks(size) {
            buffer.extend_from_slice(piece);
            while let Some(frame) = codec.decode(&mut buffer)? {
                frames.push(frame);
            }
        }
        Ok(frames)
    }

    fn encode(frames: Vec<Sent>) -> BytesMut {
        let (mut codec, mut buffer) = (Codec::default(), BytesMut::new());
        frames
            .into_iter()
            .for_each(|frame| codec.encode(frame, &mut buffer).unwrap());
        buffer
    }

    #[test]
    fn frames_are_decoded_from_any_pieces() {
        let block = empty_block(true);
        let length = u8::try_from(10 + block.len()).unwrap();
        let frames = [
            &[0x80, 3, 0, 1, 0, 0, 0, length, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0][..],
            &block,
            &[0x80, 3, 0, 4, 0, 0, 0, 4, 0, 0, 0, 0],
            &[0, 0, 0, 1, 1, 0, 0, 2, b'h', b'i'],
            &[0, 0, 0, 3, 1, 0, 0, 0],
            &[0x80, 3, 0, 6, 0, 0, 0, 4, 0, 0, 0, 7],
            &[0x80, 3, 0, 3, 0, 0, 0, 8, 0, 0, 0, 1, 0, 0, 0, 5],
            &[0x80, 3, 0, 7, 0, 0, 0, 8, 0, 0, 0, 1, 0, 0, 0, 0],
        ]
        .concat();
        let data = |stream, data, ends| Received::Data {
            stream,
            data: Bytes::from_static(data),
            ends,
        };
        let end = [
            data(3, b"", true),
            Received::Ping(7),
            Received::Reset { stream: 1 },
            Received::GoAway,
        ];
        let opened = Received::Opened {
            stream: 1,
            headers: Headers::new(),
            ends: false,
        };
        let whole = [&[opened.clone(), data(1, b"hi", true)][..], &end].concat();
        let bytewise = [
            &[opened, data(1, b"h", false), data(1, b"i", true)][..],
            &end,
        ]
        .concat();

        assert_eq!(decode(&frames, frames.len()).unwrap(), whole);
        assert_eq!(decode(&frames, 1).unwrap(), bytewise);
    }

    #[test]
    fn malformed_frames_are_refused() {
        let table: [(&[u8], &str); 5] = [
            (
                &[0x80, 2, 0, 6, 0, 0, 0, 4, 0, 0, 0, 7],
                "the client does not speak SPDY/3",
            ),
            (b"GET / HTTP/1.1\r\n\r\n\x80\x02\0\0\0\0\0\0", ""),
            (
                &[0x80, 3, 0, 1, 0, 0xff, 0xff, 0xff],
                "a SPDY frame is too large",
            ),
            (
                &[0x80, 3, 0, 6, 0, 0, 0, 0],
                "a SPDY frame of type 6 is malformed",
            ),
            (
                &[0x80, 3, 0, 1, 0, 0, 0, 4, 0, 0, 0, 1],
                "a SPDY frame of type 1 is malformed",
            ),
        ];
        for (bytes, error) in table {
            let found = decode(bytes, bytes.len())
                .err()
                .map(|error| error.to_string())
                .unwrap_or_default();
            assert_eq!(found, error, "{bytes:?}");
        }
    }

    #[test]
    fn frames_are_encoded() {
        let frames = encode(vec![
            Sent::Data {
                stream: 5,
                data: Bytes::from_static(b"hi"),
                ends: true,
            },
            Sent::Ping(3),
            Sent::Refuse { stream: 9 },
            Sent::GoAway { last_stream: 5 },
        ]);
        let expected = [
            &[0, 0, 0, 5, 1, 0, 0, 2, b'h', b'i'][..],
            &[0x80, 3, 0, 6, 0, 0, 0, 4, 0, 0, 0, 3],
            &[0x80, 3, 0, 3, 0, 0, 0, 8, 0, 0, 0, 9, 0, 0, 0, 3],
            &[0x80, 3, 0, 7, 0, 0, 0, 8, 0, 0, 0, 5, 0, 0, 0, 0],
        ];
        assert_eq!(frames, expected.concat());
    }
}
