//! The TLS settings of one side, clients or peers. `config::tls` reads them from flags.

use std::path::PathBuf;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TlsVersion {
    V1_2,
    V1_3,
}

/// The TLS settings of one side.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TlsSettings {
    pub cert_file: Option<PathBuf>,
    pub key_file: Option<PathBuf>,
    pub trusted_ca_file: Option<PathBuf>,
    /// Require a client certificate.
    pub client_cert_auth: bool,
    /// The certificate for outgoing connections, if it is not `cert_file`.
    pub client_cert_file: Option<PathBuf>,
    pub client_key_file: Option<PathBuf>,
    pub crl_file: Option<PathBuf>,
    /// Empty allows any.
    pub allowed_cn: Vec<String>,
    pub allowed_hostname: Vec<String>,
    /// Generate a certificate if no file is named.
    pub auto_tls: bool,
    pub skip_client_san_verification: bool,
    pub min_version: Option<TlsVersion>,
    pub max_version: Option<TlsVersion>,
    /// Valid Go names; empty enables all secure suites.
    pub cipher_suites: Vec<String>,
    pub self_signed_cert_validity_years: u64,
}

impl TlsSettings {
    /// Whether a certificate exists or will be generated.
    pub fn can_serve(&self) -> bool {
        self.cert_file.is_some() || self.auto_tls
    }
}
