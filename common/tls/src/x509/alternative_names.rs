//! The extension `subjectAltName`, and the syntax of the names in it.

use std::net::IpAddr;

use super::der::{Reader, SEQUENCE, primitive};
use super::uri;

/// The forms of a `GeneralName` that Go reads.
pub(super) const EMAIL: u8 = primitive(1);
pub(super) const DNS_NAME: u8 = primitive(2);
pub(super) const URI: u8 = primitive(6);
pub(super) const ADDRESS: u8 = primitive(7);

/// Names of other forms, such as Active Directory's principal names, identify nobody and are never
/// signed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AlternativeNames {
    pub dns_names: Vec<String>,
    /// The addresses are kept as written, so an IPv4 address may be mapped into IPv6.
    pub addresses: Vec<IpAddr>,
    pub emails: Vec<String>,
    pub uris: Vec<String>,
}

impl AlternativeNames {
    pub(super) fn parse(der: &[u8]) -> Option<Self> {
        let mut names = Self::default();

        for name in Reader::inside(der, SEQUENCE)?.each(Reader::any)? {
            match name.tag {
                DNS_NAME => names.dns_names.push(ascii(name.content)?.to_owned()),
                EMAIL => names.emails.push(ascii(name.content)?.to_owned()),
                ADDRESS => names.addresses.push(address(name.content)?),
                URI => {
                    let text = ascii(name.content)?;
                    uri::host_and_port(text).filter(|host| is_domain(host))?;
                    names.uris.push(text.to_owned());
                }
                _ => {}
            }
        }
        Some(names)
    }

    /// `None` for a URI without a domain name, to which no constraint can apply.
    pub(super) fn uri_domains(&self) -> impl Iterator<Item = Option<&str>> {
        self.uris.iter().map(|text| {
            let host = uri::host_and_port(text)?.split(':').next()?;
            let is_address = host.starts_with('[') || host.parse::<IpAddr>().is_ok();
            (!host.is_empty() && !is_address && is_domain(host)).then_some(host)
        })
    }
}

pub(super) fn ascii(bytes: &[u8]) -> Option<&str> {
    str::from_utf8(bytes).ok().filter(|text| text.is_ascii())
}

pub(super) fn address(bytes: &[u8]) -> Option<IpAddr> {
    let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    v4.or(<[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

/// Go's lenient rule: no empty label, and so no final dot, but any visible character.
pub(super) fn is_domain(name: &str) -> bool {
    let is_label =
        |label: &str| !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_graphic());
    name.is_empty() || name.split('.').all(is_label)
}

/// The local part and the domain of an e-mail address. Quoting is not supported.
pub(super) fn mailbox(email: &str) -> Option<(&str, &str)> {
    let (local, domain) = email.split_once('@')?;
    let is_atom = |atom: &str| !atom.is_empty() && uri::consists_of(atom, "!#$%&'*+-/=?^_`{|}~");

    let is_valid = local.split('.').all(is_atom) && is_domain(domain) && !domain.contains('@');
    is_valid.then_some((local, domain))
}
