//! The sender of a request, as recorded in its log entry.
//!
//! The caller is encoded between an entry's origin and its command, and only while authentication
//! is enabled. An entry without a caller starts with its command's kind, which is always below the
//! markers used here. Common entries therefore pay nothing, and entries from before callers existed
//! still decode.

use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};

/// The identity whose permissions apply to a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Caller {
    /// No user: may do everything while authentication is disabled, and nothing while it is
    /// enabled.
    Anonymous,
    /// This member, or the control plane in its process. Exempt from permission checks.
    Internal,
    /// A user, and the auth revision at which the name was verified.
    User { name: Arc<str>, revision: u64 },
}

const INTERNAL: u8 = 0xfe;
const USER: u8 = 0xff;

impl Caller {
    pub(crate) fn encoded_len(&self) -> usize {
        match self {
            Self::Anonymous => 0,
            Self::Internal => 1,
            // The marker, the revision and the name's length come first.
            Self::User { name, .. } => 13 + name.len(),
        }
    }

    pub(crate) fn encode(&self, buffer: &mut BytesMut) {
        match self {
            Self::Anonymous => {}
            Self::Internal => buffer.put_u8(INTERNAL),
            Self::User { name, revision } => {
                buffer.put_u8(USER);
                buffer.put_u64_le(*revision);
                buffer.put_u32_le(u32::try_from(name.len()).expect("a user's name fits a request"));
                buffer.put_slice(name.as_bytes());
            }
        }
    }

    /// What follows the caller in an entry; `None` if the bytes are truncated.
    pub(crate) fn skip(bytes: &[u8]) -> Option<&[u8]> {
        match bytes.split_first() {
            Some((&INTERNAL, rest)) => Some(rest),
            Some((&USER, rest)) => {
                let (_revision, rest) = rest.split_first_chunk::<8>()?;
                let (name_length, rest) = rest.split_first_chunk()?;
                rest.get(u32::from_le_bytes(*name_length) as usize..)
            }
            _ => Some(bytes),
        }
    }

    /// Splits the caller off the front of an entry; `None` if the bytes are truncated or invalid.
    pub(crate) fn decode(bytes: &mut Bytes) -> Option<Self> {
        match bytes.first() {
            Some(&INTERNAL) => {
                bytes.advance(1);
                Some(Self::Internal)
            }
            Some(&USER) => {
                bytes.advance(1);
                // The revision, and the length of the name.
                if bytes.len() < 12 {
                    return None;
                }

                let revision = bytes.get_u64_le();
                let length = bytes.get_u32_le() as usize;
                if bytes.len() < length {
                    return None;
                }
                let name = bytes.split_to(length);
                Some(Self::User {
                    name: std::str::from_utf8(&name).ok()?.into(),
                    revision,
                })
            }
            // No marker: this byte is the command's kind, and stays.
            _ => Some(Self::Anonymous),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn callers_round_trip_and_anonymous_takes_no_bytes() {
        for caller in [
            Caller::Anonymous,
            Caller::Internal,
            Caller::User {
                name: "zoë".into(),
                revision: 7,
            },
        ] {
            let mut buffer = BytesMut::new();
            caller.encode(&mut buffer);
            assert_eq!(buffer.len(), caller.encoded_len());
            buffer.put_slice(b"\x01body");
            let mut bytes = buffer.freeze();
            assert_eq!(Caller::decode(&mut bytes), Some(caller));
            assert_eq!(&bytes[..], b"\x01body");
        }
        assert_eq!(Caller::Anonymous.encoded_len(), 0);
    }

    #[test]
    fn a_truncated_caller_does_not_decode() {
        let mut buffer = BytesMut::new();
        Caller::User {
            name: "alice".into(),
            revision: 7,
        }
        .encode(&mut buffer);
        for length in 1..buffer.len() {
            let mut cut = Bytes::copy_from_slice(&buffer[..length]);
            assert_eq!(Caller::decode(&mut cut), None, "{length} bytes");
        }
    }
}
