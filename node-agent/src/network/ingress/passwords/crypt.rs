//! The crypt(3) schemes that stretch a digest: MD5 (`$1$` and Apache's `$apr1$`), SHA-256 (`$5$`)
//! and SHA-512 (`$6$`).
//!
//! Each function returns the last field of the hash. RustCrypto has no MD5-crypt, whose odd steps
//! are what the format prescribes. Of its SHA-crypt only the digests are used, because its parser
//! refuses salts that crypt(3) accepts.

use md5::{Digest as _, Md5};
use sha_crypt::Params;

const ALPHABET: &[u8; 64] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
const MD5_ROUNDS: u32 = 1000;

// The order in which each scheme writes the bytes of its digest.
const MD5_ORDER: &[usize] = &[0, 6, 12, 1, 7, 13, 2, 8, 14, 3, 9, 15, 4, 10, 5, 11];
const SHA256_ORDER: &[usize] = &[
    0, 10, 20, 21, 1, 11, 12, 22, 2, 3, 13, 23, 24, 4, 14, 15, 25, 5, 6, 16, 26, 27, 7, 17, 18, 28,
    8, 9, 19, 29, 31, 30,
];
const SHA512_ORDER: &[usize] = &[
    0, 21, 42, 22, 43, 1, 44, 2, 23, 3, 24, 45, 25, 46, 4, 47, 5, 26, 6, 27, 48, 28, 49, 7, 50, 8,
    29, 9, 30, 51, 31, 52, 10, 53, 11, 32, 12, 33, 54, 34, 55, 13, 56, 14, 35, 15, 36, 57, 37, 58,
    16, 59, 17, 38, 18, 39, 60, 40, 61, 19, 62, 20, 41, 63,
];

pub(super) fn sha256_crypt(password: &[u8], salt: &[u8], rounds: u32) -> Vec<u8> {
    encode(
        &sha_crypt::sha256_crypt(password, salt, params(rounds)),
        SHA256_ORDER,
    )
}

pub(super) fn sha512_crypt(password: &[u8], salt: &[u8], rounds: u32) -> Vec<u8> {
    encode(
        &sha_crypt::sha512_crypt(password, salt, params(rounds)),
        SHA512_ORDER,
    )
}

pub(super) fn md5_crypt(prefix: &str, password: &[u8], salt: &[u8]) -> Vec<u8> {
    let alternate = repeat(&md5([password, salt, password]), password.len());
    let by_length =
        bits(password.len()).map(|is_set| if is_set { &[0][..] } else { &password[..1] });
    let first = md5([password, prefix.as_bytes(), salt, &alternate]
        .into_iter()
        .chain(by_length));

    let stretched = (0..MD5_ROUNDS).fold(first, |last, round| {
        let unless_every = |period: u32, part| {
            if round.is_multiple_of(period) {
                &[][..]
            } else {
                part
            }
        };
        let (start, end) = if round.is_multiple_of(2) {
            (&last[..], password)
        } else {
            (password, &last[..])
        };
        md5([start, unless_every(3, salt), unless_every(7, password), end])
    });
    encode(&stretched, MD5_ORDER)
}

fn params(rounds: u32) -> Params {
    Params::new(rounds).expect("the parser has checked the rounds")
}

fn md5<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> [u8; 16] {
    parts
        .into_iter()
        .fold(Md5::new(), |digest, part| digest.chain_update(part))
        .finalize()
        .into()
}

fn repeat(bytes: &[u8], length: usize) -> Vec<u8> {
    bytes.iter().copied().cycle().take(length).collect()
}

/// Returns the bits of a number, from the lowest up to the highest that is set.
fn bits(number: usize) -> impl Iterator<Item = bool> {
    (0..usize::BITS - number.leading_zeros()).map(move |bit| (number >> bit) & 1 == 1)
}

/// Encodes a digest like base64, but with the lowest six bits of each group first.
fn encode(digest: &[u8], order: &[usize]) -> Vec<u8> {
    let groups = order.chunks(3).flat_map(|group| {
        let value = group
            .iter()
            .fold(0, |value, at| (value << 8) | usize::from(digest[*at]));
        (0..=group.len()).map(move |digit| ALPHABET[(value >> (6 * digit)) & 63])
    });
    groups.collect()
}
