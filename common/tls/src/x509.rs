//! The one reader of certificates and certificate requests.
//!
//! Programs in Go trust the same authorities as we do, so a name must mean to us what it means to
//! `crypto/x509`: the last common name counts, and so do Teletex and BMP strings. General parsers
//! differ in such details, and skip what they cannot decode. This one accepts nothing that Go
//! refuses, and refuses the whole input if a part of it is unreadable. It does no I/O.

mod alternative_names;
mod certificate;
pub(crate) mod constraints;
pub(crate) mod der;
mod extensions;
mod key;
pub mod pem;
mod request;
mod subject;
mod uri;

pub use self::alternative_names::AlternativeNames;
pub use self::certificate::Certificate;
pub use self::key::{KeyType, PublicKey};
pub use self::request::{Request, RequestError};
pub use self::subject::Subject;
#[cfg(test)]
pub(crate) use self::subject::tests::subject as test_subject;

/// Passes the first block of a PEM text to `read`. `None` if that is not a certificate.
pub fn read_first<T>(text: &[u8], read: impl FnOnce(Certificate<'_>) -> T) -> Option<T> {
    let block = pem::blocks(text).into_iter().next()?.ok()?;
    Certificate::parse(&block.der).ok().map(read)
}

/// Names the part of a certificate or request that cannot be read.
#[derive(Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("x509: malformed {0}")]
pub struct Malformed(&'static str);

/// rustls shows other errors by `Debug`.
impl std::fmt::Debug for Malformed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::Display::fmt(self, f)
    }
}
