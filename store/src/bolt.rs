//! Reads and writes bbolt files, the format of etcd's database and snapshots.
//!
//! Kontiki's snapshots are bbolt files like etcd's, so migrating from etcd, migrating back and
//! making backups all use one format. [`reader`] and [`writer`] handle pages and buckets and know
//! nothing about etcd. [`schema`] defines what etcd stores in which bucket. [`export`] and
//! [`import`] convert to and from a state database. [`crate::edge`] streams exports,
//! [`crate::restore`] creates a data directory from an import.

use std::io;

mod format;

pub mod export;
pub mod import;
pub mod reader;
pub mod rewrite;
#[cfg(test)]
mod roundtrip_tests;
pub mod schema;
pub mod status;
#[cfg(test)]
mod tests;
pub mod trailer;
pub mod writer;

pub use self::reader::{Bucket, Db, Source, Value};
pub use self::writer::{Layout, Writer};

/// Why a file cannot be read as a bbolt database of etcd's.
#[derive(Debug, thiserror::Error)]
pub enum BoltError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("not a bbolt file: {0}")]
    Invalid(String),
    /// A bbolt file with an invalid page.
    #[error("damaged bbolt file: page {page}: {what}")]
    Damaged { page: u64, what: String },
    /// The pages are valid, but their contents do not match etcd's schema.
    #[error("not etcd's data: bucket {bucket:?}: {what}")]
    Schema { bucket: &'static str, what: String },
}
