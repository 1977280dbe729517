//! The identity in a certificate: common name, DNS names and IP addresses.

use std::net::IpAddr;

use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{CertificateError, CommonState, Error};

use crate::x509::Certificate;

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
        let Certificate { subject, names, .. } = Certificate::parse(certificate).ok()?;

        Some(Self {
            common_name: subject.common_name().to_owned(),
            dns_names: names.dns_names,
            addresses: names.addresses.iter().map(IpAddr::to_canonical).collect(),
        })
    }

    /// `None` if the other end of a connection has presented no certificate.
    pub fn of_peer(connection: &CommonState) -> Option<Self> {
        Self::of(connection.peer_certificates()?.first()?)
    }

    /// Whether the certificate covers `host`, a name or an address. A leading `*.` matches one
    /// label.
    pub fn is_for(&self, host: &str) -> bool {
        if let Ok(address) = host.parse::<IpAddr>() {
            return self.addresses.contains(&address.to_canonical());
        }
        self.dns_names.iter().any(|pattern| covers(pattern, host))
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

fn covers(pattern: &str, host: &str) -> bool {
    let relative = host.strip_suffix('.').unwrap_or(host);
    let parent = pattern.strip_prefix("*.");

    // Anything but two host names has to be equal, so `*.a` is no host that a wildcard covers.
    if !is_host_name(relative) || !is_host_name(parent.unwrap_or(pattern)) {
        return !relative.is_empty() && pattern.eq_ignore_ascii_case(host);
    }

    match (parent, relative.split_once('.')) {
        (Some(parent), Some((_, rest))) => parent.eq_ignore_ascii_case(rest),
        _ => pattern.eq_ignore_ascii_case(relative),
    }
}

/// Private networks have underscores in their names.
fn is_host_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    let is_label =
        |label: &str| !label.is_empty() && !label.starts_with('-') && label.bytes().all(is_allowed);

    name.split('.').all(is_label)
}
