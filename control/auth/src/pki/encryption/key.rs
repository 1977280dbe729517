//! A named key, and the values that it makes: `k8s:enc:CIPHER:v1:NAME:`, a nonce, and the
//! ciphertext.

#![allow(clippy::disallowed_methods, reason = "draws keys and nonces")]

use std::fmt;

use aws_lc_rs::aead::{
    AES_128_GCM, AES_192_GCM, AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey,
};
use aws_lc_rs::cipher::{
    AES_128, AES_192, AES_256, DecryptionContext, EncryptionContext, PaddedBlockDecryptingKey,
    PaddedBlockEncryptingKey, UnboundCipherKey,
};
use aws_lc_rs::rand::{SecureRandom as _, SystemRandom};
use crypto_secretbox::XSalsa20Poly1305;
use crypto_secretbox::aead::{Aead as _, KeyInit as _};

/// What every encrypted value starts with.
pub const ENCRYPTED: &str = "k8s:enc:";
const CBC_IV_BYTES: usize = 16;
const SECRETBOX_NONCE_BYTES: usize = 24;
const SIZE_IS_CHECKED: &str = "`Key::new` has checked the size";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cipher {
    AesGcm,
    AesCbc,
    Secretbox,
}

impl Cipher {
    pub fn name(self) -> &'static str {
        match self {
            Self::AesGcm => "aesgcm",
            Self::AesCbc => "aescbc",
            Self::Secretbox => "secretbox",
        }
    }

    fn key_sizes(self) -> &'static [usize] {
        match self {
            Self::AesGcm | Self::AesCbc => &[16, 24, 32],
            Self::Secretbox => &[32],
        }
    }
}

#[derive(Clone, PartialEq, Eq)]
pub struct Key {
    pub name: String,
    pub cipher: Cipher,
    secret: Vec<u8>,
    prefix: String,
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.prefix)
    }
}

impl Key {
    pub fn new(cipher: Cipher, name: &str, secret: Vec<u8>) -> Result<Self, String> {
        let provider = cipher.name();
        let sizes = cipher.key_sizes();
        if !sizes.contains(&secret.len()) {
            return Err(format!(
                "the key {name:?} has {} bytes, but {provider} takes {sizes:?}",
                secret.len()
            ));
        }

        Ok(Self {
            name: name.to_owned(),
            cipher,
            secret,
            prefix: format!("{ENCRYPTED}{provider}:v1:{name}:"),
        })
    }

    /// The name is random, so that keys of different clusters, or from before and after a restore,
    /// never share one.
    pub fn generate() -> Self {
        let name = format!("key-{:08x}", u32::from_le_bytes(random()));
        Self::new(Cipher::AesGcm, &name, random::<32>().to_vec()).expect("a valid size")
    }

    pub fn secret(&self) -> &[u8] {
        &self.secret
    }

    pub fn is_named_by(&self, value: &[u8]) -> bool {
        value.starts_with(self.prefix.as_bytes())
    }

    /// `path` is the value's key in the store. With `aesgcm`, the value is unreadable anywhere
    /// else.
    pub fn encrypt(&self, path: &[u8], plain: &[u8]) -> Vec<u8> {
        let prefix = self.prefix.as_bytes();
        match self.cipher {
            Cipher::AesGcm => {
                let nonce = random::<NONCE_LEN>();
                let mut data = plain.to_vec();
                self.gcm()
                    .seal_in_place_append_tag(
                        Nonce::assume_unique_for_key(nonce),
                        Aad::from(path),
                        &mut data,
                    )
                    .expect("objects are far below GCM's limit");
                [prefix, &nonce, &data].concat()
            }
            Cipher::AesCbc => {
                let iv = random::<CBC_IV_BYTES>();
                [prefix, &iv, &encrypt_cbc(&self.secret, &iv, plain)].concat()
            }
            Cipher::Secretbox => {
                let nonce = random::<SECRETBOX_NONCE_BYTES>();
                let sealed = self
                    .secretbox()
                    .encrypt(&nonce.into(), plain)
                    .expect("there is no associated data");
                [prefix, &nonce, &sealed].concat()
            }
        }
    }

    pub fn decrypt(&self, path: &[u8], value: &[u8]) -> Option<Vec<u8>> {
        let rest = value.strip_prefix(self.prefix.as_bytes())?;
        match self.cipher {
            Cipher::AesGcm => {
                let (nonce, data) = rest.split_first_chunk()?;
                let nonce = Nonce::assume_unique_for_key(*nonce);
                let mut data = data.to_vec();
                let size = self
                    .gcm()
                    .open_in_place(nonce, Aad::from(path), &mut data)
                    .ok()?
                    .len();
                data.truncate(size);
                Some(data)
            }
            Cipher::AesCbc => {
                let (iv, data) = rest.split_first_chunk()?;
                decrypt_cbc(&self.secret, iv, data)
            }
            Cipher::Secretbox => {
                let (nonce, sealed) = rest.split_first_chunk::<SECRETBOX_NONCE_BYTES>()?;
                self.secretbox().decrypt(nonce.into(), sealed).ok()
            }
        }
    }

    fn gcm(&self) -> LessSafeKey {
        let algorithm = match self.secret.len() {
            16 => &AES_128_GCM,
            24 => &AES_192_GCM,
            _ => &AES_256_GCM,
        };
        LessSafeKey::new(UnboundKey::new(algorithm, &self.secret).expect(SIZE_IS_CHECKED))
    }

    fn secretbox(&self) -> XSalsa20Poly1305 {
        XSalsa20Poly1305::new_from_slice(&self.secret).expect(SIZE_IS_CHECKED)
    }
}

fn aes(secret: &[u8]) -> UnboundCipherKey {
    let algorithm = match secret.len() {
        16 => &AES_128,
        24 => &AES_192,
        _ => &AES_256,
    };
    UnboundCipherKey::new(algorithm, secret).expect(SIZE_IS_CHECKED)
}

fn encrypt_cbc(secret: &[u8], iv: &[u8; CBC_IV_BYTES], plain: &[u8]) -> Vec<u8> {
    let key = PaddedBlockEncryptingKey::cbc_pkcs7(aes(secret)).expect(SIZE_IS_CHECKED);

    let mut data = plain.to_vec();
    key.less_safe_encrypt(&mut data, EncryptionContext::Iv128(iv.into()))
        .expect("the IV has the size of a block");
    data
}

fn decrypt_cbc(secret: &[u8], iv: &[u8; CBC_IV_BYTES], data: &[u8]) -> Option<Vec<u8>> {
    let key = PaddedBlockDecryptingKey::cbc_pkcs7(aes(secret)).expect(SIZE_IS_CHECKED);

    let mut data = data.to_vec();
    let plain = key.decrypt(&mut data, DecryptionContext::Iv128(iv.into()));
    Some(plain.ok()?.to_vec())
}

fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    SystemRandom::new()
        .fill(&mut bytes)
        .expect("the kernel provides random numbers");
    bytes
}
