//! The TLS settings of registries: whom the agent trusts, and which certificate it presents.

use std::sync::{Arc, LazyLock};

use kontiki_tls::verifier::{Trust, of_servers};
use kontiki_tls::{Owner, Purpose, Roots, provider, unverified};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, ClientConfig, Error};

/// The system's authorities. Without any, imported images and registries with their own authority
/// still work.
static SYSTEM: LazyLock<Roots> = LazyLock::new(|| {
    let roots = Roots::of_system();
    if roots.is_empty() {
        tracing::warn!(
            "this machine has no certificate authorities: install the package ca-certificates"
        );
    }
    roots
});

#[derive(Clone, Debug, Default)]
pub(super) struct Tls {
    /// Trusted besides the system's.
    pub(super) authorities: Vec<CertificateDer<'static>>,
    pub(super) skips_verification: bool,
    pub(super) identity: Option<Arc<CertifiedKey>>,
}

impl Tls {
    pub(super) fn without_identity(&self) -> Self {
        Self {
            identity: None,
            ..self.clone()
        }
    }

    pub(super) fn client_config(&self) -> Arc<ClientConfig> {
        let verifier = if self.skips_verification {
            unverified::verifier(provider())
        } else {
            // They were checked when the registries file was read.
            let own = Roots::of_readable(self.authorities.clone()).unwrap_or_default();
            of_servers(OwnOrSystem(own))
        };

        Arc::new(kontiki_tls::client(verifier, self.identity.clone()))
    }
}

/// Reads the system's authorities only when a server needs them.
#[derive(Debug)]
struct OwnOrSystem(Roots);

impl Trust for OwnOrSystem {
    fn check(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        now: UnixTime,
    ) -> Result<(), Error> {
        let check = |roots: &Roots| {
            if roots.contains(leaf) && has_only_common_name(leaf, name) {
                return roots.verify(leaf, intermediates, Purpose::Server, now);
            }
            roots.check(leaf, intermediates, name, now)
        };

        match check(&self.0) {
            Err(Error::InvalidCertificate(CertificateError::UnknownIssuer)) => check(&SYSTEM),
            checked => checked,
        }
    }
}

/// Without `-addext`, `openssl req -x509` puts the host only into the common name. Go refuses that.
fn has_only_common_name(leaf: &CertificateDer<'_>, name: &ServerName<'_>) -> bool {
    Owner::of(leaf).is_some_and(|owner| {
        owner.dns_names.is_empty()
            && owner.addresses.is_empty()
            && owner.common_name.eq_ignore_ascii_case(&name.to_str())
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rcgen::{CertificateParams, DnType, ExtendedKeyUsagePurpose, KeyPair, date_time_ymd};

    use super::*;

    #[test]
    fn a_trusted_certificate_still_needs_its_name_dates_and_purpose() {
        let is_valid = |alternative: &[&str],
                        usages: &[ExtendedKeyUsagePurpose],
                        name: &'static str,
                        year: u64| {
            let mut params =
                CertificateParams::new(Vec::from_iter(alternative.iter().map(|n| n.to_string())))
                    .unwrap();
            params.distinguished_name.push(DnType::CommonName, "common");
            params.extended_key_usages = usages.to_vec();
            (params.not_before, params.not_after) =
                (date_time_ymd(2000, 1, 1), date_time_ymd(2010, 1, 1));
            let certificate = params
                .self_signed(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap())
                .unwrap();
            let now = UnixTime::since_unix_epoch(Duration::from_secs((year - 1970) * 365 * 86_400));
            let trust = OwnOrSystem(Roots::new([certificate.der().clone()]).unwrap());
            trust
                .check(certificate.der(), &[], &name.try_into().unwrap(), now)
                .is_ok()
        };

        assert!(is_valid(&["host"], &[], "host", 2005) && is_valid(&[], &[], "common", 2005));
        assert!(!is_valid(&["host"], &[], "common", 2005) && !is_valid(&[], &[], "host", 2005));
        assert!(!is_valid(&["host"], &[], "host", 1995) && !is_valid(&["host"], &[], "host", 2015));
        assert!(!is_valid(
            &["host"],
            &[ExtendedKeyUsagePurpose::ClientAuth],
            "host",
            2005
        ));
    }
}
