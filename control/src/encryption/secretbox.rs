//! NaCl's secretbox: XSalsa20 and Poly1305.
//!
//! The stream cipher is a few additions and rotations, so it is here instead of in further crates.

use poly1305::Poly1305;
use poly1305::universal_hash::KeyInit as _;
use subtle::ConstantTimeEq as _;

pub(super) const NONCE_BYTES: usize = 24;
const TAG_BYTES: usize = 16;

/// Returns the tag, followed by the ciphertext.
pub(super) fn seal(key: &[u8; 32], nonce: &[u8; NONCE_BYTES], plain: &[u8]) -> Vec<u8> {
    let (authenticator, encrypted) = apply_stream(key, nonce, plain);
    [authenticator.compute_unpadded(&encrypted).as_slice(), &encrypted].concat()
}

pub(super) fn open(key: &[u8; 32], nonce: &[u8; NONCE_BYTES], sealed: &[u8]) -> Option<Vec<u8>> {
    let (tag, encrypted) = sealed.split_at_checked(TAG_BYTES)?;
    let (authenticator, plain) = apply_stream(key, nonce, encrypted);
    bool::from(authenticator.compute_unpadded(encrypted).as_slice().ct_eq(tag)).then_some(plain)
}

/// The first 32 bytes of the key stream are the authenticator's key, and the others encrypt `data`.
fn apply_stream(key: &[u8; 32], nonce: &[u8; NONCE_BYTES], data: &[u8]) -> (Poly1305, Vec<u8>) {
    let word = |bytes: &[u8], at: usize| u32::from_le_bytes(std::array::from_fn(|byte| bytes[4 * at + byte]));
    // HSalsa20 derives a key from the first 16 bytes of the nonce.
    let mixed = rounds(state(std::array::from_fn(|at| word(key, at)), std::array::from_fn(|at| word(nonce, at))));
    let derived = [0, 5, 10, 15, 6, 7, 8, 9].map(|at| mixed[at]);
    let mut stream = (0..=u32::MAX).flat_map(|block| {
        let input = state(derived, [word(nonce, 4), word(nonce, 5), block, 0]);
        rounds(input).into_iter().zip(input).flat_map(|(mixed, input)| mixed.wrapping_add(input).to_le_bytes())
    });
    let mut first = poly1305::Key::default();
    first.iter_mut().zip(stream.by_ref()).for_each(|(byte, next)| *byte = next);
    (Poly1305::new(&first), data.iter().zip(stream).map(|(byte, mask)| byte ^ mask).collect())
}

fn state([k0, k1, k2, k3, k4, k5, k6, k7]: [u32; 8], [n0, n1, n2, n3]: [u32; 4]) -> [u32; 16] {
    let [c0, c1, c2, c3] = [*b"expa", *b"nd 3", *b"2-by", *b"te k"].map(u32::from_le_bytes);
    [c0, k0, k1, k2, k3, c1, n0, n1, n2, n3, c2, k4, k5, k6, k7, c3]
}

fn rounds(mut x: [u32; 16]) -> [u32; 16] {
    const COLUMNS: [[usize; 4]; 4] = [[0, 4, 8, 12], [5, 9, 13, 1], [10, 14, 2, 6], [15, 3, 7, 11]];
    const ROWS: [[usize; 4]; 4] = [[0, 1, 2, 3], [5, 6, 7, 4], [10, 11, 8, 9], [15, 12, 13, 14]];
    for _ in 0..10 {
        for [a, b, c, d] in COLUMNS.into_iter().chain(ROWS) {
            x[b] ^= x[a].wrapping_add(x[d]).rotate_left(7);
            x[c] ^= x[b].wrapping_add(x[a]).rotate_left(9);
            x[d] ^= x[c].wrapping_add(x[b]).rotate_left(13);
            x[a] ^= x[d].wrapping_add(x[c]).rotate_left(18);
        }
    }
    x
}
