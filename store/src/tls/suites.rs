//! Protocol versions and cipher suites, mapped from their Go names to rustls.

use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::{SupportedCipherSuite, SupportedProtocolVersion, version};

use super::TlsError;
use super::settings::{TlsSettings, TlsVersion};

/// The cryptography provider with the enabled suites.
pub(super) fn provider(settings: &TlsSettings) -> Result<Arc<CryptoProvider>, TlsError> {
    let mut provider = Arc::unwrap_or_clone(kontiki_tls::provider());
    if settings.cipher_suites.is_empty() {
        return Ok(Arc::new(provider));
    }

    // Those of TLS 1.3 are always enabled, as in Go.
    let is_chosen = |suite: &SupportedCipherSuite| {
        let mut names = settings.cipher_suites.iter();
        suite.tls13().is_some() || names.any(|name| is_named(suite, name))
    };
    provider.cipher_suites.retain(is_chosen);

    let lacks_tls12 = provider.cipher_suites.iter().all(|it| it.tls13().is_some());
    if lacks_tls12 && settings.max_version == Some(TlsVersion::V1_2) {
        let named = settings.cipher_suites.join(",");
        return Err(TlsError::new(format!(
            "--cipher-suites: none of {named} is supported, because they are insecure"
        )));
    }
    Ok(Arc::new(provider))
}

/// Go and rustls use IANA's names. etcd also takes those with ChaCha20 without their hash.
fn is_named(suite: &SupportedCipherSuite, name: &str) -> bool {
    let own = suite.suite().as_str().unwrap_or_default();
    own == name || (name.ends_with("POLY1305") && own.starts_with(name))
}

pub(super) fn versions(settings: &TlsSettings) -> Vec<&'static SupportedProtocolVersion> {
    let all = [
        (TlsVersion::V1_2, &version::TLS12),
        (TlsVersion::V1_3, &version::TLS13),
    ];
    let is_allowed = |offered: TlsVersion| {
        settings.min_version.is_none_or(|min| offered >= min)
            && settings.max_version.is_none_or(|max| offered <= max)
    };
    all.into_iter()
        .filter(|(offered, _)| is_allowed(*offered))
        .map(|(_, version)| version)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_named_suites_of_tls_1_2_are_enabled() {
        let names = [
            "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
            "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305",
            "TLS_RSA_WITH_AES_128_CBC_SHA",
        ];
        let settings = TlsSettings {
            cipher_suites: names.map(String::from).into(),
            ..TlsSettings::default()
        };

        let suites = provider(&settings).unwrap().cipher_suites.clone();
        let (tls13, tls12): (Vec<_>, Vec<_>) =
            suites.into_iter().partition(|it| it.tls13().is_some());
        assert_eq!(tls13.len(), 3);
        assert_eq!(
            Vec::from_iter(tls12.iter().flat_map(|it| it.suite().as_str())),
            [names[0], "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256"]
        );
    }
}
