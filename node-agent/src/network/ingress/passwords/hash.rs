//! The password hashes of htpasswd files.

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA1_OUTPUT_LEN, SHA256, digest};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use sha_crypt::Params;
use subtle::ConstantTimeEq as _;

use super::crypt::{md5_crypt, sha256_crypt, sha512_crypt};
use crate::limits::{INGRESS_BCRYPT_COST_MAX, INGRESS_CRYPT_ROUNDS_MAX};

const UNSUPPORTED: &str =
    "the hash is not a valid apr1, bcrypt, MD5, SHA-256 or SHA-512 crypt, {SHA}, {SSHA} or {PLAIN}";
const TOO_SLOW: &str = "the hash takes too long to compute; choose a lower cost or fewer rounds";

#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct Hash {
    scheme: Scheme,
    salt: Vec<u8>,
    expected: Vec<u8>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Scheme {
    Plain,
    Sha1,
    /// The hash has this prefix, which is part of the digest.
    Md5(&'static str),
    /// The hash has this many rounds.
    Sha256(u32),
    Sha512(u32),
    /// The text is the whole hash.
    Bcrypt(String),
}

impl Hash {
    pub(super) fn parse(text: &[u8]) -> Result<Self, &'static str> {
        if let Some(password) = text.strip_prefix(b"{PLAIN}") {
            // Digests have one length, so the comparison does not reveal that of the password.
            let expected = digest(&SHA256, password).as_ref().to_vec();
            return Ok(Self {
                scheme: Scheme::Plain,
                salt: Vec::new(),
                expected,
            });
        }

        if let Some(encoded) = text
            .strip_prefix(b"{SHA}")
            .or_else(|| text.strip_prefix(b"{SSHA}"))
        {
            let decoded = BASE64_STANDARD.decode(encoded).or(Err(UNSUPPORTED))?;
            let (expected, salt) = decoded
                .split_at_checked(SHA1_OUTPUT_LEN)
                .ok_or(UNSUPPORTED)?;
            return Ok(Self {
                scheme: Scheme::Sha1,
                salt: salt.to_vec(),
                expected: expected.to_vec(),
            });
        }

        let text = str::from_utf8(text).or(Err(UNSUPPORTED))?;
        // The lengths are those of the encoded digests. bcrypt's includes its 22 characters of
        // salt.
        let (scheme, salt, expected, length) = match text.split('$').collect::<Vec<_>>()[..] {
            ["", "apr1", salt, expected] => (Scheme::Md5("$apr1$"), salt, expected, 22),
            ["", "1", salt, expected] => (Scheme::Md5("$1$"), salt, expected, 22),
            ["", "5", ref option @ .., salt, expected] => {
                (Scheme::Sha256(rounds(option)?), salt, expected, 43)
            }
            ["", "6", ref option @ .., salt, expected] => {
                (Scheme::Sha512(rounds(option)?), salt, expected, 86)
            }
            ["", "2a" | "2b" | "2y", _, expected] => (bcrypt_scheme(text)?, "", expected, 53),
            _ => return Err(UNSUPPORTED),
        };

        if expected.len() != length || salt.len() > 16 {
            return Err(UNSUPPORTED);
        }
        Ok(Self {
            scheme,
            salt: salt.into(),
            expected: expected.into(),
        })
    }

    /// May take a second. Compares in constant time.
    pub(crate) fn verify(&self, password: &[u8]) -> bool {
        let salt = &self.salt[..];
        let found = match &self.scheme {
            Scheme::Plain => digest(&SHA256, password).as_ref().to_vec(),
            Scheme::Sha1 => digest(&SHA1_FOR_LEGACY_USE_ONLY, &[password, salt].concat())
                .as_ref()
                .to_vec(),
            Scheme::Md5(prefix) => md5_crypt(prefix, password, salt),
            Scheme::Sha256(rounds) => sha256_crypt(password, salt, *rounds),
            Scheme::Sha512(rounds) => sha512_crypt(password, salt, *rounds),
            Scheme::Bcrypt(hash) => return bcrypt::verify(password, hash).unwrap_or(false),
        };
        found.ct_eq(&self.expected).into()
    }
}

impl std::fmt::Debug for Hash {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Hash").finish_non_exhaustive()
    }
}

fn rounds(option: &[&str]) -> Result<u32, &'static str> {
    let rounds = match option {
        [] => 5000,
        [option] => option
            .strip_prefix("rounds=")
            .and_then(|count| count.parse().ok())
            .ok_or(UNSUPPORTED)?,
        _ => return Err(UNSUPPORTED),
    };

    match rounds {
        // crypt(3) neither writes nor accepts such a hash.
        ..Params::ROUNDS_MIN => Err(UNSUPPORTED),
        Params::ROUNDS_MIN..=INGRESS_CRYPT_ROUNDS_MAX => Ok(rounds),
        _ => Err(TOO_SLOW),
    }
}

fn bcrypt_scheme(text: &str) -> Result<Scheme, &'static str> {
    let parts: bcrypt::HashParts = text.parse().or(Err(UNSUPPORTED))?;
    if parts.get_cost() > INGRESS_BCRYPT_COST_MAX {
        Err(TOO_SLOW)
    } else {
        Ok(Scheme::Bcrypt(text.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The hashes come from `openssl passwd` and the C library.
    #[test]
    fn each_scheme_accepts_only_its_password() {
        let long = "a password that is longer than the sixty-four bytes of the largest digest";
        for (password, hash) in [
            ("sesame", "$apr1$abcdefgh$GQVaHFsauSKl0cgw4bVFJ/"),
            (long, "$apr1$x$kJamd3j09Zdppv8/r7AuD/"),
            ("sesame", "$1$abcdefgh$5XhrJpGu.bBXAZh4lT8oY/"),
            (
                "sesame",
                "$5$rounds=1000$abc$jX8XTqyQhvSfDomOuUN2Co5aLqzPh6MYHxEjQL6zvlA",
            ),
            (
                "sesame",
                "$5$a_b#c$uuFuZ3/ZYnB5tUC5P.PWsiv.cA1OKsbZ1lwsv3NsGTA",
            ),
            (long, "$5$x$eXtNH/oDR6DbBqIWA.sVq5L8mwdJb2GpjGqRmGJ/.gC"),
            (
                long,
                "$6$x$TEsoY0mMi3T/SpBS1OshUmYKSRvNU4PxisenG2n92X9d3PVL7sD6emWwiDo9KSX/Tls51AWnxokMo/KqMRD.40",
            ),
            (
                "sesame",
                "$2y$04$abcdefghijklmnopqrstuuinwY/tkBVrn3xrxQI/TgnMHhkvl85RW",
            ),
            ("sesame", "{SHA}CEo1Ae3vaEXy8eQZjsOiuBz1xrw="),
            ("sesame", "{SSHA}IdfzURG1vYyQ1FyGVPK2qgo4BTpzYWx0"),
            ("sesame", "{PLAIN}sesame"),
        ] {
            let parsed = Hash::parse(hash.as_bytes()).unwrap();
            assert!(parsed.verify(password.as_bytes()), "{hash}");
            assert!(!parsed.verify(b"sesam") && !parsed.verify(b""), "{hash}");
        }
    }

    #[test]
    fn other_hashes_are_refused_with_the_reason() {
        for (hash, expected) in [
            ("", UNSUPPORTED),
            ("sesame", UNSUPPORTED),
            ("$apr1$abcdefgh$", UNSUPPORTED),
            ("{SHA}", UNSUPPORTED),
            ("$y$j9T$abc$def", UNSUPPORTED),
            (
                "$5$rounds=999$abc$jX8XTqyQhvSfDomOuUN2Co5aLqzPh6MYHxEjQL6zvlA",
                UNSUPPORTED,
            ),
            (
                "$2y$31$abcdefghijklmnopqrstuuinwY/tkBVrn3xrxQI/TgnMHhkvl85RW",
                TOO_SLOW,
            ),
            (
                "$5$rounds=999999999$abc$jX8XTqyQhvSfDomOuUN2Co5aLqzPh6MYHxEjQL6zvlA",
                TOO_SLOW,
            ),
        ] {
            assert_eq!(Hash::parse(hash.as_bytes()), Err(expected), "{hash}");
        }
    }
}
