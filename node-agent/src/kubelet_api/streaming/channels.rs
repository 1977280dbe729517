//! Channels in WebSocket messages: the first byte is the channel's number, the rest its data.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{BufMut as _, Bytes, BytesMut};

/// How a subprotocol writes messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Encoding {
    Binary,
    /// This encoding is for old browsers. It has a digit, and then the data as base64.
    Base64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Message {
    Data {
        channel: u8,
        data: Bytes,
    },
    /// The client sends nothing more on this channel. Only in v5.
    End {
        channel: u8,
    },
}

/// Precedes the number of the channel that ends.
const END: u8 = 255;

/// Decodes a message. `None`: it means nothing, and is ignored as by Kubernetes.
pub(crate) fn decode(encoding: Encoding, has_end: bool, mut message: Bytes) -> Option<Message> {
    if has_end && message.first() == Some(&END) {
        return message
            .get(1)
            .map(|channel| Message::End { channel: *channel });
    }
    if message.is_empty() {
        return None;
    }

    let first = message.split_to(1)[0];
    match encoding {
        Encoding::Binary => Some(Message::Data {
            channel: first,
            data: message,
        }),
        Encoding::Base64 => {
            let data = STANDARD.decode(&message).ok()?.into();
            Some(Message::Data {
                // In the base64 protocol, the channel is an ASCII digit.
                channel: first.checked_sub(b'0')?,
                data,
            })
        }
    }
}

/// Encodes data for a channel. Base64 messages are text.
pub(crate) fn encode(encoding: Encoding, channel: u8, data: &[u8]) -> Bytes {
    let mut message = BytesMut::with_capacity(1 + data.len());
    match encoding {
        Encoding::Binary => {
            message.put_u8(channel);
            message.put_slice(data);
        }
        Encoding::Base64 => {
            message.put_u8(b'0' + channel);
            message.put_slice(STANDARD.encode(data).as_bytes());
        }
    }
    message.freeze()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_decoded() {
        use Encoding::{Base64, Binary};
        let data = |channel, data| {
            Some(Message::Data {
                channel,
                data: Bytes::from_static(data),
            })
        };
        let table: [(Encoding, bool, &[u8], Option<Message>); 9] = [
            (Binary, true, b"\x00hi", data(0, b"hi")),
            (Binary, true, b"\x04", data(4, b"")),
            (Binary, true, b"\xff\x00", Some(Message::End { channel: 0 })),
            (Binary, true, b"\xff", None),
            (Binary, false, b"\xff\x00", data(255, b"\0")),
            (Binary, true, b"", None),
            (Base64, false, b"0aGk=", data(0, b"hi")),
            (Base64, false, b"0not base64", None),
            (Base64, false, b"\x00aGk=", None),
        ];
        for (encoding, has_end, message, expected) in table {
            assert_eq!(
                decode(encoding, has_end, Bytes::from_static(message)),
                expected,
                "{encoding:?} {message:?}"
            );
        }
    }

    #[test]
    fn messages_are_encoded() {
        assert_eq!(encode(Encoding::Binary, 1, b"hi"), &b"\x01hi"[..]);
        assert_eq!(encode(Encoding::Base64, 1, b"hi"), &b"1aGk="[..]);
    }
}
