//! A named key, and the values that it makes: `k8s:enc:CIPHER:v1:NAME:`, a nonce, and the ciphertext.

#![allow(clippy::disallowed_methods, reason = "draws keys and nonces")]

use std::fmt;

use aes::cipher::consts::U16;
use aes::cipher::{Array, BlockCipherDecrypt, BlockCipherEncrypt, KeyInit};
use aes::{Aes128, Aes192, Aes256};
use ring::aead::{AES_128_GCM, AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::rand::{SecureRandom as _, SystemRandom};

use super::secretbox;

/// What every encrypted value starts with.
pub(super) const ENCRYPTED: &str = "k8s:enc:";
const BLOCK_BYTES: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cipher {
    AesGcm,
    AesCbc,
    Secretbox,
}

impl Cipher {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::AesGcm => "aesgcm",
            Self::AesCbc => "aescbc",
            Self::Secretbox => "secretbox",
        }
    }

    fn key_sizes(self) -> &'static [usize] {
        match self {
            // ring has no AES-192.
            Self::AesGcm => &[16, 32],
            Self::AesCbc => &[16, 24, 32],
            Self::Secretbox => &[32],
        }
    }
}

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Key {
    pub name: String,
    pub(super) cipher: Cipher,
    secret: Vec<u8>,
    prefix: String,
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.prefix)
    }
}

impl Key {
    pub(super) fn new(cipher: Cipher, name: &str, secret: Vec<u8>) -> Result<Self, String> {
        let (provider, sizes) = (cipher.name(), cipher.key_sizes());
        if !sizes.contains(&secret.len()) {
            return Err(format!("the key {name:?} has {} bytes, but {provider} takes {sizes:?}", secret.len()));
        }
        Ok(Self { name: name.to_owned(), cipher, secret, prefix: format!("{ENCRYPTED}{provider}:v1:{name}:") })
    }

    /// The name is random, so that keys of different clusters, or from before and after a restore, never share one.
    pub(crate) fn generate() -> Self {
        let name = format!("key-{:08x}", u32::from_le_bytes(random()));
        Self::new(Cipher::AesGcm, &name, random::<32>().to_vec()).expect("a valid size")
    }

    pub(super) fn secret(&self) -> &[u8] {
        &self.secret
    }

    pub(super) fn is_named_by(&self, value: &[u8]) -> bool {
        value.starts_with(self.prefix.as_bytes())
    }

    /// `path` is the value's key in the store. With `aesgcm`, the value is unreadable anywhere else.
    pub(super) fn encrypt(&self, path: &[u8], plain: &[u8]) -> Vec<u8> {
        let prefix = self.prefix.as_bytes();
        match self.cipher {
            Cipher::AesGcm => {
                let (nonce, mut data) = (random::<NONCE_LEN>(), plain.to_vec());
                self.gcm()
                    .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::from(path), &mut data)
                    .expect("objects are far below GCM's limit");
                [prefix, &nonce, &data].concat()
            }
            Cipher::AesCbc => {
                let padding = BLOCK_BYTES - plain.len() % BLOCK_BYTES;
                let (start, mut data) = (random::<BLOCK_BYTES>(), plain.to_vec());
                data.resize(plain.len() + padding, u8::try_from(padding).expect("at most a block"));
                self.cbc(Direction::Encrypt, start, &mut data);
                [prefix, &start, &data].concat()
            }
            Cipher::Secretbox => {
                let nonce = random::<{ secretbox::NONCE_BYTES }>();
                [prefix, &nonce, &secretbox::seal(self.box_key(), &nonce, plain)].concat()
            }
        }
    }

    pub(super) fn decrypt(&self, path: &[u8], value: &[u8]) -> Option<Vec<u8>> {
        let rest = value.strip_prefix(self.prefix.as_bytes())?;
        match self.cipher {
            Cipher::AesGcm => {
                let (nonce, data) = rest.split_first_chunk()?;
                let (nonce, mut data) = (Nonce::assume_unique_for_key(*nonce), data.to_vec());
                let size = self.gcm().open_in_place(nonce, Aad::from(path), &mut data).ok()?.len();
                data.truncate(size);
                Some(data)
            }
            Cipher::AesCbc => {
                let (start, data) = rest.split_first_chunk().filter(|(_, data)| data.len() % BLOCK_BYTES == 0)?;
                let mut data = data.to_vec();
                self.cbc(Direction::Decrypt, *start, &mut data);
                let padding = *data.last().filter(|padding| **padding > 0)?;
                let size = data.len().checked_sub(padding.into())?;
                data.split_off(size).iter().all(|byte| *byte == padding).then_some(data)
            }
            Cipher::Secretbox => {
                let (nonce, data) = rest.split_first_chunk()?;
                secretbox::open(self.box_key(), nonce, data)
            }
        }
    }

    fn gcm(&self) -> LessSafeKey {
        let algorithm = if self.secret.len() == 16 { &AES_128_GCM } else { &AES_256_GCM };
        LessSafeKey::new(UnboundKey::new(algorithm, &self.secret).expect("the size has been checked"))
    }

    fn cbc(&self, direction: Direction, start: [u8; BLOCK_BYTES], data: &mut [u8]) {
        match self.secret.len() {
            16 => chain::<Aes128>(&self.secret, direction, start, data),
            24 => chain::<Aes192>(&self.secret, direction, start, data),
            _ => chain::<Aes256>(&self.secret, direction, start, data),
        }
    }

    fn box_key(&self) -> &[u8; 32] {
        self.secret.first_chunk().expect("the size has been checked")
    }
}

#[derive(Clone, Copy)]
enum Direction {
    Encrypt,
    Decrypt,
}

/// Cipher block chaining: each block of plain text is masked with the preceding block of ciphertext.
fn chain<C>(secret: &[u8], direction: Direction, mut previous: [u8; BLOCK_BYTES], data: &mut [u8])
where
    C: KeyInit + BlockCipherEncrypt<BlockSize = U16> + BlockCipherDecrypt,
{
    let cipher = C::new_from_slice(secret).expect("the size has been checked");
    let masked = |block: [u8; BLOCK_BYTES], mask: [u8; BLOCK_BYTES]| -> [u8; BLOCK_BYTES] {
        std::array::from_fn(|at| block[at] ^ mask[at])
    };
    for bytes in data.as_chunks_mut::<BLOCK_BYTES>().0 {
        match direction {
            Direction::Encrypt => {
                let mut block = Array::<u8, U16>::from(masked(*bytes, previous));
                cipher.encrypt_block(&mut block);
                (*bytes, previous) = (block.0, block.0);
            }
            Direction::Decrypt => {
                let mut block = Array::<u8, U16>::from(*bytes);
                cipher.decrypt_block(&mut block);
                (*bytes, previous) = (masked(block.0, previous), *bytes);
            }
        }
    }
}

fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).expect("the kernel provides random numbers");
    bytes
}
