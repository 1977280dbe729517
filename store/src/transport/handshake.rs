//! Handshake of a connection: both ends prove their keys, and the caller states its identity, its
//! addressee and the lane.
//!
//! ```text
//! caller:   magic 8 | version u16 | nonce 32
//! receiver: key 32 | nonce 32 | signature 64
//! caller:   cluster u64 | from u64 | to u64 | lane u8 | key 32 | signature 64
//! receiver: verdict u8
//! ```
//!
//! Each signature covers both nonces, which prevents replay; the caller's also covers the
//! receiver's key, which prevents relaying. The receiver reveals no ids. `admission` and `dial`
//! check whether a key belongs to a member. A caller that only wants the receiver's key disconnects
//! after the second message. Joiners send 0 for their ids, and 0 as `to` addresses any member.
//!
//! The version above is that of the handshake. Each end announces its [`Versions`] inside its
//! nonce, like the downgrade sentinel of TLS 1.3: the signatures cover them, and a member that does
//! not negotiate sees an ordinary nonce.
//!
//! ```text
//! nonce:    "versions" | protocol_min u16 | protocol_max u16 | format u16 | format_max u16 | random 16
//! ```

use std::io;

use bytes::{Buf, BufMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::keys::{KEY, Keyring, PublicKey, SIGNATURE, is_signed, random};
use super::{Identity, JOINER, Lane};
use crate::cluster::versions::Versions;
use crate::ids::{ClusterId, MemberId};

/// Length of the magic, which tells members from HTTP clients.
pub(super) const OPENING: usize = 8;
const MAGIC: &[u8; OPENING] = b"kontikiP";
const VERSION: u16 = 2;
const CLAIM: usize = 25;
const SENTINEL: &[u8] = b"versions";

/// Reason for which a receiver rejects a caller. The texts are shown on the caller's side.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Refusal {
    #[error("the peer is still starting")]
    Starting = 1,
    #[error("the peer belongs to another cluster")]
    OtherCluster,
    #[error("the peer is another member: is --initial-cluster the same everywhere?")]
    OtherMember,
    #[error("this member has been removed from the cluster")]
    Removed,
    #[error(
        "the peer knows this member by another key: was the data directory lost, or copied from another member?"
    )]
    OtherKey,
    #[error("the peer cannot verify this member's key at any of its peer URLs")]
    Unverified,
}

const REFUSALS: [Refusal; 6] = [
    Refusal::Starting,
    Refusal::OtherCluster,
    Refusal::OtherMember,
    Refusal::Removed,
    Refusal::OtherKey,
    Refusal::Unverified,
];
const ADMITTED: u8 = 0;

impl Refusal {
    /// The refusal behind a failed connection, if it was one.
    pub(super) fn of(error: &io::Error) -> Option<Self> {
        error.get_ref()?.downcast_ref().copied()
    }
}

/// Result of the first two messages.
pub(super) struct Greeting {
    /// The receiver's key.
    pub(super) key: PublicKey,
    nonces: [[u8; KEY]; 2],
}

impl Greeting {
    /// What the receiver has announced.
    pub(super) fn versions(&self) -> Versions {
        announced(&self.nonces[1])
    }

    /// The message that the receiver signs.
    fn receiver_transcript(&self) -> Vec<u8> {
        [b"kontiki peer receives", self.nonces.as_flattened()].concat()
    }

    /// The message that the caller signs.
    fn caller_transcript(&self, claim: &[u8]) -> Vec<u8> {
        [
            b"kontiki peer calls",
            self.nonces.as_flattened(),
            &self.key,
            claim,
        ]
        .concat()
    }
}

fn announce(own: Versions) -> io::Result<[u8; KEY]> {
    let Versions {
        protocol_min,
        protocol_max,
        format,
        format_max,
    } = own;

    let mut nonce: [u8; KEY] = random()?;
    let mut start = &mut nonce[..];
    start.put_slice(SENTINEL);
    [protocol_min, protocol_max, format, format_max]
        .into_iter()
        .for_each(|version| start.put_u16_le(version));
    Ok(nonce)
}

fn announced(nonce: &[u8; KEY]) -> Versions {
    let Some(mut rest) = nonce.strip_prefix(SENTINEL) else {
        return Versions::UNANNOUNCED;
    };
    let [protocol_min, protocol_max, format, format_max] =
        std::array::from_fn(|_| rest.get_u16_le());
    Versions {
        protocol_min,
        protocol_max,
        format,
        format_max,
    }
}

/// Fails unless this member can work with `peer`.
pub(super) fn negotiate(own: Versions, peer: Versions) -> io::Result<()> {
    let protocol = own
        .negotiate(peer)
        .map_err(|reason| io::Error::new(io::ErrorKind::Unsupported, reason))?;
    tracing::debug!(protocol, ?peer, "negotiated the peer protocol");
    Ok(())
}

/// Exchanges the first two messages, which reveal the receiver's key.
///
/// # Errors
/// When the receiver does not speak this protocol.
pub(super) async fn greet<S: AsyncRead + AsyncWrite + Unpin>(
    stream: &mut S,
    own: Versions,
) -> io::Result<Greeting> {
    let nonce = announce(own)?;
    let mut hello = MAGIC.to_vec();
    hello.put_u16_le(VERSION);
    hello.extend_from_slice(&nonce);
    stream.write_all(&hello).await?;

    let mut key = [0; KEY];
    let mut answer = [0; KEY];
    let mut signature = [0; SIGNATURE];
    stream.read_exact(&mut key).await?;
    stream.read_exact(&mut answer).await?;
    stream.read_exact(&mut signature).await?;

    let greeting = Greeting {
        key,
        nonces: [nonce, answer],
    };
    if is_signed(&key, &greeting.receiver_transcript(), &signature) {
        Ok(greeting)
    } else {
        Err(invalid(
            "the process there does not speak the peer protocol",
        ))
    }
}

/// Authenticates `me` to `to`.
///
/// # Errors
/// The receiver's [`Refusal`], or an I/O error.
pub(super) async fn introduce<S: AsyncRead + AsyncWrite + Unpin>(
    stream: &mut S,
    greeting: &Greeting,
    keys: &Keyring,
    (me, to, lane): (Identity, MemberId, Lane),
) -> io::Result<()> {
    let mut claim = Vec::with_capacity(CLAIM + KEY + SIGNATURE);
    claim.put_u64_le(me.cluster.0);
    claim.put_u64_le(me.member.0);
    claim.put_u64_le(to.0);
    claim.put_u8(lane as u8);
    claim.extend_from_slice(&keys.public());

    let signature = keys.sign(&greeting.caller_transcript(&claim));
    claim.extend_from_slice(&signature);
    stream.write_all(&claim).await?;

    let verdict = stream.read_u8().await?;
    if verdict == ADMITTED {
        return Ok(());
    }
    match REFUSALS
        .into_iter()
        .find(|refusal| *refusal as u8 == verdict)
    {
        Some(refusal) => Err(io::Error::new(io::ErrorKind::PermissionDenied, refusal)),
        None => Err(invalid(&format!(
            "unknown verdict {verdict}: does the peer run another version?"
        ))),
    }
}

/// The caller's signed claim.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Caller {
    pub(super) identity: Identity,
    pub(super) to: MemberId,
    pub(super) lane: Lane,
    pub(super) key: PublicKey,
}

impl Caller {
    pub(super) fn is_joiner(&self) -> bool {
        self.identity == JOINER
    }
}

/// Reads the magic.
///
/// # Errors
/// `UnexpectedEof` when the caller disconnects before.
pub(super) async fn opening<S: AsyncRead + Unpin>(stream: &mut S) -> io::Result<[u8; OPENING]> {
    let mut opening = [0; OPENING];
    stream.read_exact(&mut opening).await?;
    Ok(opening)
}

/// Runs the receiver's side for a caller that sent `opening`, up to the verdict.
///
/// # Errors
/// `UnexpectedEof` when the caller only wanted the key; `InvalidData` when the handshake is
/// invalid; `Unsupported` when its release is too old or too new.
pub(super) async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
    stream: &mut S,
    opening: [u8; OPENING],
    keys: &Keyring,
    own: Versions,
) -> io::Result<Caller> {
    if opening != *MAGIC {
        return Err(invalid(
            "not the peer protocol: is this meant for the client port?",
        ));
    }

    let version = stream.read_u16_le().await?;
    if version != VERSION {
        return Err(invalid(&format!(
            "unsupported protocol version {version}: this member speaks version {VERSION}"
        )));
    }

    let mut nonce = [0; KEY];
    stream.read_exact(&mut nonce).await?;
    let greeting = Greeting {
        key: keys.public(),
        nonces: [nonce, announce(own)?],
    };
    let signature = keys.sign(&greeting.receiver_transcript());
    stream
        .write_all(&[&greeting.key[..], &greeting.nonces[1], &signature].concat())
        .await?;

    let mut claim = [0; CLAIM + KEY];
    let mut signature = [0; SIGNATURE];
    stream.read_exact(&mut claim).await?;
    stream.read_exact(&mut signature).await?;

    let mut rest = &claim[..];
    let identity = Identity {
        cluster: ClusterId(rest.get_u64_le()),
        member: MemberId(rest.get_u64_le()),
    };
    let to = MemberId(rest.get_u64_le());
    let lane = match rest.get_u8() {
        0 => Lane::Control,
        1 => Lane::Append,
        _ => Lane::Bulk,
    };
    let key = rest.try_into().expect("the key is the rest of the claim");

    if !is_signed(&key, &greeting.caller_transcript(&claim), &signature) {
        return Err(invalid("invalid signature"));
    }
    negotiate(own, announced(&nonce))?;
    Ok(Caller {
        identity,
        to,
        lane,
        key,
    })
}

/// Sends the verdict.
///
/// # Errors
/// When the caller has disconnected.
pub(super) async fn answer<S: AsyncWrite + Unpin>(
    stream: &mut S,
    verdict: Result<(), Refusal>,
) -> io::Result<()> {
    stream
        .write_u8(verdict.map_or_else(|refusal| refusal as u8, |()| ADMITTED))
        .await
}

fn invalid(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: Identity = Identity {
        cluster: ClusterId(1),
        member: MemberId(0xa),
    };
    const B: MemberId = MemberId(0xb);

    /// Runs a handshake; returns the claim that the receiver got and the caller's result.
    async fn handshake(verdict: Result<(), Refusal>) -> (Caller, io::Result<()>) {
        let (near, far) = (Keyring::ephemeral().unwrap(), Keyring::ephemeral().unwrap());
        let (mut caller, mut receiver) = tokio::io::duplex(1000);
        let receiving = async {
            let opening = opening(&mut receiver).await.unwrap();
            let claim = accept(&mut receiver, opening, &far, Versions::CURRENT)
                .await
                .unwrap();
            answer(&mut receiver, verdict).await.unwrap();
            claim
        };
        let calling = async {
            let greeting = greet(&mut caller, Versions::CURRENT).await.unwrap();
            assert_eq!(greeting.key, far.public());
            introduce(&mut caller, &greeting, &near, (A, B, Lane::Append)).await
        };
        let (claim, result) = tokio::join!(receiving, calling);
        assert_eq!(
            claim,
            Caller {
                identity: A,
                to: B,
                lane: Lane::Append,
                key: near.public()
            }
        );
        (claim, result)
    }

    #[tokio::test]
    async fn a_caller_is_admitted_or_gets_the_reason() {
        handshake(Ok(())).await.1.unwrap();
        for refusal in REFUSALS {
            assert_eq!(
                Refusal::of(&handshake(Err(refusal)).await.1.unwrap_err()),
                Some(refusal)
            );
        }
    }

    #[test]
    fn versions_travel_in_the_nonce() {
        let versions = Versions {
            protocol_min: 2,
            protocol_max: 3,
            format: 4,
            format_max: 5,
        };
        let nonce = announce(versions).unwrap();
        assert_eq!(nonce[..16], *b"versions\x02\0\x03\0\x04\0\x05\0");
        assert_eq!(announced(&nonce), versions);
        assert_ne!(announce(versions).unwrap(), nonce);
    }

    /// The caller's bytes are spelt out, as the first release of format 2 sends them.
    #[tokio::test]
    async fn a_caller_that_announces_nothing_is_admitted_until_the_format_changes() {
        for (format, expected) in [(2, Ok(A)), (3, Err(io::ErrorKind::Unsupported))] {
            let (near, far) = (Keyring::ephemeral().unwrap(), Keyring::ephemeral().unwrap());
            let (mut caller, mut receiver) = tokio::io::duplex(1000);
            let calling = async {
                caller
                    .write_all(&[&b"kontikiP\x02\0"[..], &[7; 32]].concat())
                    .await
                    .unwrap();
                let mut greeting = [0; 128];
                caller.read_exact(&mut greeting).await.unwrap();
                let ids = [1u64, 0xa, 0xb].map(u64::to_le_bytes);
                let claim = [ids.as_flattened(), &[1], &near.public()].concat();
                let signed = [
                    &b"kontiki peer calls"[..],
                    &[7; 32],
                    &greeting[32..64],
                    &greeting[..32],
                    &claim,
                ]
                .concat();
                caller
                    .write_all(&[&claim[..], &near.sign(&signed)].concat())
                    .await
                    .unwrap();
            };
            let receiving = async {
                let opening = opening(&mut receiver).await.unwrap();
                accept(
                    &mut receiver,
                    opening,
                    &far,
                    Versions {
                        format,
                        format_max: 3,
                        ..Versions::CURRENT
                    },
                )
                .await
            };
            let ((), accepted) = tokio::join!(calling, receiving);
            assert_eq!(
                accepted
                    .map(|caller| caller.identity)
                    .map_err(|error| error.kind()),
                expected
            );
        }
    }

    #[tokio::test]
    async fn a_replayed_handshake_is_rejected() {
        let (near, far) = (Keyring::ephemeral().unwrap(), Keyring::ephemeral().unwrap());
        let (mut caller, mut receiver) = tokio::io::duplex(1000);
        let (mut tap, mut wire) = tokio::io::duplex(1000);
        let recorded = async {
            let mut recorded = Vec::new();
            let mut bytes = [0; OPENING + 2 + KEY + CLAIM + KEY + SIGNATURE];
            for (from, to) in [(0, OPENING + 2 + KEY), (OPENING + 2 + KEY, bytes.len())] {
                wire.read_exact(&mut bytes[from..to]).await.unwrap();
                receiver.write_all(&bytes[from..to]).await.unwrap();
                if from == 0 {
                    let mut response = [0; KEY + KEY + SIGNATURE];
                    receiver.read_exact(&mut response).await.unwrap();
                    wire.write_all(&response).await.unwrap();
                }
            }
            recorded.extend_from_slice(&bytes);
            recorded
        };
        let calling = async {
            let greeting = greet(&mut tap, Versions::CURRENT).await.unwrap();
            // The receiver sends no verdict.
            let introduction = introduce(&mut tap, &greeting, &near, (A, B, Lane::Control));
            let _ = tokio::time::timeout(std::time::Duration::from_millis(1), introduction).await;
        };
        let receiving = async {
            let opening = opening(&mut caller).await.unwrap();
            accept(&mut caller, opening, &far, Versions::CURRENT)
                .await
                .unwrap()
        };
        let (recorded, (), claim) = tokio::join!(recorded, calling, receiving);
        assert_eq!(claim.identity, A);

        let (mut caller, mut receiver) = tokio::io::duplex(1000);
        caller.write_all(&recorded).await.unwrap();
        let opening = opening(&mut receiver).await.unwrap();
        let refused = accept(&mut receiver, opening, &far, Versions::CURRENT)
            .await
            .unwrap_err();
        assert_eq!(refused.to_string(), "invalid signature");
    }
}
