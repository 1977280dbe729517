//! TLS for clients and peers: loads certificates, reloads them when the files change, and verifies
//! callers.
//!
//! As with etcd, renewing a certificate requires no restart. Every handshake compares the files'
//! modification times and reloads them after a change. If that fails, the previous certificates
//! stay in use and one warning is logged.

#![allow(clippy::disallowed_methods, reason = "reads and writes certificates")]

mod automatic;
mod connect;
mod files;
mod origin;
mod server;
pub mod settings;
mod suites;
mod verify;

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use parking_lot::Mutex;
use rustls::{ClientConfig, ServerConfig};

pub use self::automatic::self_signed;
pub use self::connect::SecureTcp;
pub use self::server::{Accepted, Acceptor, OverTls};
use self::settings::TlsSettings;

/// A TLS configuration error; the message names the file or flag.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct TlsError(String);

impl TlsError {
    fn new(message: impl Into<String>) -> Self {
        Self(message.into())
    }

    fn file(path: &Path, error: impl std::fmt::Display) -> Self {
        Self(format!("{}: {error}", path.display()))
    }
}

/// Path, modification time and size: detects changed files.
type Stamp = (PathBuf, Option<(SystemTime, u64)>);

#[derive(Clone)]
struct Loaded {
    stamps: Vec<Stamp>,
    server: Arc<ServerConfig>,
    client: Option<Arc<ClientConfig>>,
    /// Reloading has failed and been logged.
    is_stale: bool,
}

/// The current certificates of one side, client or peer.
pub struct Certificates {
    settings: TlsSettings,
    loaded: Mutex<Loaded>,
}

impl Certificates {
    /// Loads the files named in `settings`.
    ///
    /// # Errors
    /// A missing or invalid file, or settings without a common protocol version or cipher suite.
    pub fn load(settings: TlsSettings) -> Result<Arc<Self>, TlsError> {
        let loaded = Mutex::new(load(&settings)?);
        Ok(Arc::new(Self { settings, loaded }))
    }

    /// Whether both ends of a connection present a certificate from a known CA. With
    /// `--peer-auto-tls`, or without `--peer-trusted-ca-file`, connections are only encrypted.
    fn identify_peers(&self) -> bool {
        self.settings.trusted_ca_file.is_some()
    }

    fn server(&self) -> Arc<ServerConfig> {
        self.current(|loaded| loaded.server.clone())
    }

    /// The configuration for outgoing connections, with the same CAs.
    fn client(&self) -> Option<Arc<ClientConfig>> {
        self.current(|loaded| loaded.client.clone())
    }

    fn current<T>(&self, of: impl FnOnce(&Loaded) -> T) -> T {
        let mut loaded = self.loaded.lock();
        let stamps = stamps(&self.settings);
        if stamps != loaded.stamps {
            match load(&self.settings) {
                Ok(newer) => {
                    tracing::info!("reloaded changed TLS files");
                    *loaded = newer;
                }
                // The files may be in the middle of a change; the next handshake tries again.
                Err(error) if !loaded.is_stale => {
                    tracing::warn!(%error, "cannot reload changed TLS files, keeping the previous ones");
                    loaded.is_stale = true;
                }
                Err(_) => {}
            }
        }
        of(&loaded)
    }
}

fn load(settings: &TlsSettings) -> Result<Loaded, TlsError> {
    // Taken before reading, so that a change during the read is noticed next time.
    let stamps = stamps(settings);
    let server = Arc::new(server::config(settings)?);
    let client = connect::config(settings)?.map(Arc::new);
    Ok(Loaded {
        stamps,
        server,
        client,
        is_stale: false,
    })
}

fn stamps(settings: &TlsSettings) -> Vec<Stamp> {
    let files = [
        &settings.cert_file,
        &settings.key_file,
        &settings.trusted_ca_file,
        &settings.client_cert_file,
        &settings.client_key_file,
        &settings.crl_file,
    ];

    let stamp = |path: &PathBuf| {
        let meta = fs::metadata(path)
            .ok()
            .and_then(|meta| Some((meta.modified().ok()?, meta.len())));
        (path.clone(), meta)
    };
    files.into_iter().flatten().map(stamp).collect()
}
