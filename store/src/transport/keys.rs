//! Key pinning, which authenticates members without certificates. Each member's private key stays
//! in its data directory.
//!
//! A member's public key is learned from the process at its peer URL (`admission`) and can change
//! until the member has published its name. Then it is pinned and saved, like a host key in
//! `known_hosts`: another process at that address is rejected, while the member itself may call
//! from any address.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use aws_lc_rs::rand::{SecureRandom, SystemRandom};
use aws_lc_rs::signature::{ED25519, Ed25519KeyPair, KeyPair, UnparsedPublicKey};
use parking_lot::Mutex;

use crate::ids::MemberId;
use crate::io::disk::disk;

pub(super) const KEY: usize = 32;
pub(super) const SIGNATURE: usize = 64;
pub(super) type PublicKey = [u8; KEY];

/// File with this member's private key in hexadecimal.
const OWN: &str = "peer-key";
/// File with one line per pinned member: id and public key.
const KNOWN: &str = "known-peers";

/// This member's key pair and its peers' public keys.
pub struct Keyring {
    own: Ed25519KeyPair,
    /// `None` if the keys are not saved.
    dir: Option<PathBuf>,
    known: Mutex<BTreeMap<MemberId, Known>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Known {
    key: PublicKey,
    is_pinned: bool,
}

/// Result of checking a key that a caller presents as a member's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyStatus {
    Known,
    /// No key is pinned for the member.
    New,
    /// Another key is pinned for the member.
    Mismatch,
}

impl Keyring {
    /// Loads the keys from `dir`; generates this member's at its first start. Blocks on the disk.
    ///
    /// # Errors
    /// When the disk fails or this member's key is corrupt. A new one would be rejected by its
    /// peers.
    pub fn open(dir: &Path) -> io::Result<Self> {
        disk().create_dir(dir)?;
        let path = dir.join(OWN);
        let seed = match disk().read_text(&path) {
            Ok(text) => parse(text.trim()).ok_or_else(|| {
                io::Error::new(
                    io::ErrorKind::InvalidData,
                    format!("{} is corrupt", path.display()),
                )
            })?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let seed = random()?;
                disk().replace(&dir.join(OWN), format!("{}\n", hex(&seed)).as_bytes())?;
                seed
            }
            Err(error) => return Err(error),
        };

        let known = match disk().read_text(&dir.join(KNOWN)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => BTreeMap::new(),
            read => read?.lines().filter_map(known).collect(),
        };

        Ok(Self {
            own: pair(&seed)?,
            dir: Some(dir.to_owned()),
            known: Mutex::new(known),
        })
    }

    /// A key pair in memory only.
    ///
    /// # Errors
    /// When the system's random number generator fails.
    pub fn ephemeral() -> io::Result<Self> {
        Ok(Self {
            own: pair(&random()?)?,
            dir: None,
            known: Mutex::default(),
        })
    }

    pub(super) fn public(&self) -> PublicKey {
        self.own
            .public_key()
            .as_ref()
            .try_into()
            .expect("an Ed25519 public key has 32 bytes")
    }

    pub(super) fn sign(&self, message: &[u8]) -> [u8; SIGNATURE] {
        #[cfg(test)]
        if crate::simulation::is_running() {
            return crate::simulation::signature(&self.public(), message);
        }
        self.own
            .sign(message)
            .as_ref()
            .try_into()
            .expect("an Ed25519 signature has 64 bytes")
    }

    pub(super) fn check(&self, member: MemberId, key: &PublicKey) -> KeyStatus {
        match self.known.lock().get(&member) {
            Some(known) if known.key == *key => KeyStatus::Known,
            Some(known) if known.is_pinned => KeyStatus::Mismatch,
            _ => KeyStatus::New,
        }
    }

    /// Records `key`, which the process at the address of `member` presented, unless another one is
    /// pinned.
    pub(super) fn learn(&self, member: MemberId, key: PublicKey) {
        let mut known = self.known.lock();
        let known = known.entry(member).or_insert(Known {
            key,
            is_pinned: false,
        });
        if !known.is_pinned {
            known.key = key;
        }
    }

    /// Pins the keys of `members`, which have joined, and unpins all others. Blocks on the disk.
    ///
    /// # Errors
    /// When the disk fails; the keys then stay pinned in memory, and the next call saves them.
    pub fn pin(&self, members: &[MemberId]) -> io::Result<()> {
        let text = {
            let mut known = self.known.lock();
            known.retain(|id, known| !known.is_pinned || members.contains(id));
            known
                .iter_mut()
                .filter(|(id, _)| members.contains(id))
                .for_each(|(_, known)| known.is_pinned = true);

            let pinned = known.iter().filter(|(_, known)| known.is_pinned);
            pinned
                .map(|(id, known)| format!("{id} {}\n", hex(&known.key)))
                .collect::<String>()
        };

        self.dir.as_ref().map_or(Ok(()), |dir| {
            disk().replace(&dir.join(KNOWN), text.as_bytes())
        })
    }
}

pub(super) fn is_signed(key: &PublicKey, message: &[u8], signature: &[u8; SIGNATURE]) -> bool {
    #[cfg(test)]
    if crate::simulation::is_running() {
        return *signature == crate::simulation::signature(key, message);
    }
    UnparsedPublicKey::new(&ED25519, key)
        .verify(message, signature)
        .is_ok()
}

/// Random bytes for a seed or a nonce.
pub(super) fn random() -> io::Result<[u8; KEY]> {
    let mut bytes = [0; KEY];
    SystemRandom::new()
        .fill(&mut bytes)
        .map_err(|_| io::Error::other("the system's random number generator failed"))?;
    Ok(bytes)
}

fn pair(seed: &[u8; KEY]) -> io::Result<Ed25519KeyPair> {
    Ed25519KeyPair::from_seed_unchecked(seed).map_err(|error| io::Error::other(error.to_string()))
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn parse(text: &str) -> Option<[u8; KEY]> {
    let mut bytes = [0; KEY];
    if text.len() != 2 * KEY || !text.is_ascii() {
        return None;
    }
    for (at, byte) in bytes.iter_mut().enumerate() {
        *byte = u8::from_str_radix(&text[2 * at..2 * at + 2], 16).ok()?;
    }
    Some(bytes)
}

/// Parses a line. Corrupt lines are skipped, because the key can be learned again.
fn known(line: &str) -> Option<(MemberId, Known)> {
    let (id, key) = line.split_once(' ')?;
    Some((
        MemberId(u64::from_str_radix(id, 16).ok()?),
        Known {
            key: parse(key)?,
            is_pinned: true,
        },
    ))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    const A: MemberId = MemberId(0xa);
    const B: MemberId = MemberId(0xb);

    #[test]
    fn a_key_is_pinned_once_its_member_has_joined() {
        let dir = tempfile::tempdir().unwrap();
        let keys = Keyring::open(dir.path()).unwrap();
        keys.learn(A, [1; KEY]);
        keys.learn(A, [2; KEY]);
        assert_eq!(
            (keys.check(A, &[2; KEY]), keys.check(A, &[1; KEY])),
            (KeyStatus::Known, KeyStatus::New)
        );

        keys.pin(&[A]).unwrap();
        keys.learn(A, [3; KEY]);
        keys.learn(B, [4; KEY]);
        let again = Keyring::open(dir.path()).unwrap();
        for keys in [&keys, &again] {
            assert_eq!(
                (keys.check(A, &[2; KEY]), keys.check(A, &[3; KEY])),
                (KeyStatus::Known, KeyStatus::Mismatch)
            );
        }
        assert_eq!(
            (keys.check(B, &[4; KEY]), again.check(B, &[4; KEY])),
            (KeyStatus::Known, KeyStatus::New)
        );
        assert_eq!(again.public(), keys.public());

        again.pin(&[]).unwrap();
        assert_eq!(
            Keyring::open(dir.path()).unwrap().check(A, &[3; KEY]),
            KeyStatus::New
        );
    }

    #[test]
    fn pins_that_could_not_be_saved_are_saved_by_the_next_call() {
        let dir = tempfile::tempdir().unwrap();
        let keys = Keyring::open(dir.path()).unwrap();
        keys.learn(A, [1; KEY]);

        fs::create_dir(dir.path().join(KNOWN)).unwrap();
        assert_eq!(
            keys.pin(&[A]).unwrap_err().kind(),
            io::ErrorKind::IsADirectory
        );
        fs::remove_dir(dir.path().join(KNOWN)).unwrap();
        keys.pin(&[A]).unwrap();

        let reopened = Keyring::open(dir.path()).unwrap();
        assert_eq!(reopened.check(A, &[2; KEY]), KeyStatus::Mismatch);
    }

    #[test]
    fn the_private_key_is_readable_by_its_owner_only_and_kept_if_corrupt() {
        let dir = tempfile::tempdir().unwrap();
        Keyring::open(dir.path()).unwrap();
        let path = dir.path().join(OWN);
        assert_eq!(
            fs::metadata(&path).unwrap().permissions().mode() & 0o777,
            0o600
        );

        fs::write(&path, "12").unwrap();
        let damaged = Keyring::open(dir.path()).map(drop).unwrap_err();
        assert!(
            damaged.to_string().ends_with("peer-key is corrupt"),
            "{damaged}"
        );
    }

    #[test]
    fn a_signature_is_valid_for_its_key_and_message_only() {
        let (keys, others) = (Keyring::ephemeral().unwrap(), Keyring::ephemeral().unwrap());
        let signature = keys.sign(b"message");
        assert!(is_signed(&keys.public(), b"message", &signature));
        assert!(
            !is_signed(&keys.public(), b"massage", &signature)
                && !is_signed(&others.public(), b"message", &signature)
        );
    }
}
