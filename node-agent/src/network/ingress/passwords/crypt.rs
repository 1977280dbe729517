//! The crypt(3) schemes that stretch a digest: MD5 (`$1$` and Apache's `$apr1$`), SHA-256 (`$5$`) and SHA-512 (`$6$`).
//!
//! Each function returns the last field of the hash. The odd steps are what the formats prescribe.

use md5::Md5;
use sha2::Digest;

const ALPHABET: &[u8; 64] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";

// The order in which each scheme writes the bytes of its digest.
const MD5_ORDER: &[usize] = &[0, 6, 12, 1, 7, 13, 2, 8, 14, 3, 9, 15, 4, 10, 5, 11];
pub(super) const SHA256_ORDER: &[usize] = &[
    0, 10, 20, 21, 1, 11, 12, 22, 2, 3, 13, 23, 24, 4, 14, 15, 25, 5, 6, 16, 26, 27, 7, 17, 18, 28, 8, 9, 19, 29, 31,
    30,
];
pub(super) const SHA512_ORDER: &[usize] = &[
    0, 21, 42, 22, 43, 1, 44, 2, 23, 3, 24, 45, 25, 46, 4, 47, 5, 26, 6, 27, 48, 28, 49, 7, 50, 8, 29, 9, 30, 51, 31,
    52, 10, 53, 11, 32, 12, 33, 54, 34, 55, 13, 56, 14, 35, 15, 36, 57, 37, 58, 16, 59, 17, 38, 18, 39, 60, 40, 61, 19,
    62, 20, 41, 63,
];

pub(super) fn md5_crypt(prefix: &str, password: &[u8], salt: &[u8]) -> Vec<u8> {
    let alternate = repeat(&digest::<Md5>([password, salt, password]), password.len());
    let by_length = bits(password.len()).map(|is_set| if is_set { &[0][..] } else { &password[..1] });
    let first = digest::<Md5>([password, prefix.as_bytes(), salt, &alternate].into_iter().chain(by_length));
    encode(&stretch::<Md5>(first, password, salt, 1000), MD5_ORDER)
}

pub(super) fn sha_crypt<D: Digest>(password: &[u8], salt: &[u8], rounds: u32, order: &[usize]) -> Vec<u8> {
    let alternate = digest::<D>([password, salt, password]);
    let repeated = repeat(&alternate, password.len());
    let by_length = bits(password.len()).map(|is_set| if is_set { &alternate[..] } else { password });
    let first = digest::<D>([password, salt, &repeated].into_iter().chain(by_length));
    let disguise = |text: &[u8], times| repeat(&digest::<D>(std::iter::repeat_n(text, times)), text.len());
    let (password, salt) = (disguise(password, password.len()), disguise(salt, 16 + usize::from(first[0])));
    encode(&stretch::<D>(first, &password, &salt, rounds), order)
}

fn stretch<D: Digest>(first: Vec<u8>, password: &[u8], salt: &[u8], rounds: u32) -> Vec<u8> {
    (0..rounds).fold(first, |last, round| {
        let unless_every = |period: u32, part| if round.is_multiple_of(period) { &[][..] } else { part };
        let (start, end) = if round.is_multiple_of(2) { (&last[..], password) } else { (password, &last[..]) };
        digest::<D>([start, unless_every(3, salt), unless_every(7, password), end])
    })
}

fn digest<'a, D: Digest>(parts: impl IntoIterator<Item = &'a [u8]>) -> Vec<u8> {
    parts.into_iter().fold(D::new(), |digest, part| digest.chain_update(part)).finalize().to_vec()
}

fn repeat(bytes: &[u8], length: usize) -> Vec<u8> {
    bytes.iter().copied().cycle().take(length).collect()
}

/// From the lowest up to the highest that is set.
fn bits(number: usize) -> impl Iterator<Item = bool> {
    (0..usize::BITS - number.leading_zeros()).map(move |bit| (number >> bit) & 1 == 1)
}

/// Like base64, but with the lowest six bits of each group first.
fn encode(digest: &[u8], order: &[usize]) -> Vec<u8> {
    let groups = order.chunks(3).flat_map(|group| {
        let value = group.iter().fold(0, |value, at| (value << 8) | usize::from(digest[*at]));
        (0..=group.len()).map(move |digit| ALPHABET[(value >> (6 * digit)) & 63])
    });
    groups.collect()
}
