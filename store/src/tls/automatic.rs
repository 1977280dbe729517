//! `--auto-tls`: generates a self-signed certificate at the first start and keeps it.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::Duration;

use kontiki_data_dir::durable;
use rcgen::{
    CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, KeyPair, KeyUsagePurpose,
};

use super::TlsError;
use super::settings::TlsSettings;

const YEAR: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// Adds a self-signed certificate for `hosts` to `settings`. It is stored in `dir` and reused.
///
/// # Errors
/// A directory that is not writable, or an invalid host name.
pub fn self_signed(
    settings: &TlsSettings,
    dir: &Path,
    hosts: &[String],
) -> Result<TlsSettings, TlsError> {
    if !settings.auto_tls || settings.cert_file.is_some() {
        return Ok(settings.clone());
    }

    let cert = dir.join("cert.pem");
    let key = dir.join("key.pem");
    if !cert.is_file() || !key.is_file() {
        make(&cert, &key, hosts, settings.self_signed_cert_validity_years)?;
        tracing::info!(cert = %cert.display(), "generated a self-signed certificate");
    }
    Ok(TlsSettings {
        cert_file: Some(cert),
        key_file: Some(key),
        ..settings.clone()
    })
}

fn make(cert: &Path, key: &Path, hosts: &[String], years: u64) -> Result<(), TlsError> {
    let failed =
        |error: rcgen::Error| TlsError::new(format!("cannot generate a certificate: {error}"));
    let mut params = CertificateParams::new(hosts).map_err(failed)?;
    let mut name = DistinguishedName::new();
    name.push(DnType::OrganizationName, "etcd");
    params.distinguished_name = name;
    params.key_usages = vec![
        KeyUsagePurpose::KeyEncipherment,
        KeyUsagePurpose::DigitalSignature,
    ];
    params.extended_key_usages = vec![
        ExtendedKeyUsagePurpose::ServerAuth,
        ExtendedKeyUsagePurpose::ClientAuth,
    ];

    params.not_before = std::time::SystemTime::now().into();
    let years = u32::try_from(years).unwrap_or(u32::MAX).min(100);
    params.not_after = (std::time::SystemTime::now() + YEAR * years).into();

    let pair = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(failed)?;
    let certificate = params.self_signed(&pair).map_err(failed)?;

    let dir = cert
        .parent()
        .expect("the certificate file is in a directory");
    std::fs::create_dir_all(dir).map_err(|error| TlsError::file(dir, error))?;

    // Atomically, because a start trusts any file that exists.
    for (path, text) in [(key, pair.serialize_pem()), (cert, certificate.pem())] {
        durable::write(path, text.as_bytes()).map_err(|error| TlsError::file(path, error))?;
    }

    // Clients of other users may want to pin it.
    std::fs::set_permissions(cert, Permissions::from_mode(0o644))
        .map_err(|error| TlsError::file(cert, error))
}
