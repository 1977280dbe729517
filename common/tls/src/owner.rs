//! The identity in a certificate: common name, DNS names and IP addresses.

use std::net::IpAddr;

use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{CertificateError, CommonState, Error};
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer, X509Certificate};

/// The owner of a certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Owner {
    pub common_name: String,
    pub dns_names: Vec<String>,
    pub addresses: Vec<IpAddr>,
}

impl Owner {
    /// `None` if the bytes are not a certificate.
    pub fn of(certificate: &CertificateDer<'_>) -> Option<Self> {
        let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
        let common_name = parsed
            .subject()
            .iter_common_name()
            .next()
            .and_then(|name| name.as_str().ok());
        let mut owner = Self {
            common_name: common_name.unwrap_or_default().to_owned(),
            ..Self::default()
        };
        let Ok(Some(alternatives)) = parsed.subject_alternative_name() else {
            return Some(owner);
        };
        for name in &alternatives.value.general_names {
            match name {
                GeneralName::DNSName(name) => owner.dns_names.push((*name).to_owned()),
                GeneralName::IPAddress(bytes) => owner.addresses.extend(address(bytes)),
                _ => {}
            }
        }
        Some(owner)
    }

    /// `None` if the other end of a connection has presented no certificate.
    pub fn of_peer(connection: &CommonState) -> Option<Self> {
        Self::of(connection.peer_certificates()?.first()?)
    }

    /// Whether the certificate covers `host`, a name or an address. A leading `*.` matches one
    /// label.
    pub fn is_for(&self, host: &str) -> bool {
        if let Ok(address) = host.parse::<IpAddr>() {
            return self.addresses.contains(&address);
        }

        let host = host.strip_suffix('.').unwrap_or(host);
        self.dns_names
            .iter()
            .any(|name| match name.strip_prefix("*.") {
                Some(parent) => host
                    .split_once('.')
                    .is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(parent)),
                None => name.eq_ignore_ascii_case(host),
            })
    }

    /// As in Go, the common name does not count.
    ///
    /// # Errors
    /// If the certificate does not cover the server `name`.
    pub fn check_name(&self, name: &ServerName<'_>) -> Result<(), Error> {
        if self.is_for(&name.to_str()) {
            return Ok(());
        }

        let addresses = self.addresses.iter().map(IpAddr::to_string);
        Err(CertificateError::NotValidForNameContext {
            expected: name.to_owned(),
            presented: self.dns_names.iter().cloned().chain(addresses).collect(),
        }
        .into())
    }
}

fn address(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or(<[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}
