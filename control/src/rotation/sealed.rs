//! Passes a secret from server to server through the store: X25519, HKDF and AES-GCM.
//!
//! Both private keys are used once and never leave memory. So neither a snapshot nor any older key
//! reveals the secret.

#![allow(clippy::disallowed_methods, reason = "draws keys")]

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce};
use aws_lc_rs::agreement::{EphemeralPrivateKey, UnparsedPublicKey, X25519, agree_ephemeral};
use aws_lc_rs::hkdf::{HKDF_SHA256, Salt};
use aws_lc_rs::rand::SystemRandom;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

const PUBLIC_KEY_BYTES: usize = 32;

/// A key pair that opens one parcel.
pub(super) struct Recipient {
    private: EphemeralPrivateKey,
    public: Vec<u8>,
}

impl Recipient {
    pub(super) fn generate() -> Self {
        let private = EphemeralPrivateKey::generate(&X25519, &SystemRandom::new());
        let private = private.expect("the kernel provides random numbers");
        let public = private
            .compute_public_key()
            .expect("every X25519 key has one")
            .as_ref()
            .to_vec();
        Self { private, public }
    }

    /// The public key, as text.
    pub(super) fn address(&self) -> String {
        URL_SAFE_NO_PAD.encode(&self.public)
    }

    pub(super) fn open(self, parcel: &[u8]) -> Option<Vec<u8>> {
        let (sender, encrypted) = parcel.split_at_checked(PUBLIC_KEY_BYTES)?;
        let key = agree(self.private, sender, &[sender, &self.public])?;
        Some(
            key.open_in_place(only_nonce(), Aad::empty(), &mut encrypted.to_vec())
                .ok()?
                .to_vec(),
        )
    }
}

/// `None` if `address` is not a public key.
pub(super) fn seal(address: &str, mut secret: Vec<u8>) -> Option<Vec<u8>> {
    let recipient = URL_SAFE_NO_PAD.decode(address).ok()?;
    let Recipient { private, public } = Recipient::generate();
    let key = agree(private, &recipient, &[&public, &recipient])?;
    key.seal_in_place_append_tag(only_nonce(), Aad::empty(), &mut secret)
        .ok()?;
    Some([public, secret].concat())
}

fn agree(private: EphemeralPrivateKey, other: &[u8], parties: &[&[u8]]) -> Option<LessSafeKey> {
    let extract = |shared: &[u8]| Ok(Salt::new(HKDF_SHA256, b"kontiki sealed key").extract(shared));
    let material =
        agree_ephemeral(private, UnparsedPublicKey::new(&X25519, other), (), extract).ok()?;
    Some(LessSafeKey::new(
        material.expand(parties, &AES_256_GCM).ok()?.into(),
    ))
}

/// Each key encrypts a single message.
fn only_nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_its_recipient_opens_a_parcel() {
        let recipient = Recipient::generate();
        let parcel = seal(&recipient.address(), b"the secret".to_vec()).unwrap();
        assert!(!parcel.windows(6).any(|part| part == b"secret"));
        assert_eq!(Recipient::generate().open(&parcel), None);
        assert_eq!(recipient.open(&parcel).unwrap(), b"the secret");
        assert_eq!(seal("no key", Vec::new()), None);
    }
}
