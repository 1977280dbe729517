//! Validation of IP addresses and blocks, with upstream's messages.

use std::net::{IpAddr, Ipv4Addr};

use kontiki_schema::status::FieldError;
use serde_json::json;

use super::field_rules::IP_RULE;

const BLOCK_RULE: &str = "must be a valid CIDR value, (e.g. 10.9.8.0/24 or 2001:db8::/64)";

/// Why the text is not an address in an unambiguous form, if so.
pub(crate) fn address_error(text: &str) -> Option<&'static str> {
    match text.parse::<IpAddr>() {
        Ok(IpAddr::V6(address)) if address.to_ipv4_mapped().is_some() => {
            Some("must not be an IPv4-mapped IPv6 address")
        }
        Ok(_) => None,
        Err(_) if has_leading_zeros(text) => Some("must not have leading 0s"),
        Err(_) => Some(IP_RULE),
    }
}

/// Works like [`address_error`], but the address must also be in its shortest form.
pub(crate) fn canonical_address_error(text: &str) -> Option<String> {
    if let Some(error) = address_error(text) {
        return Some(error.to_owned());
    }
    let canonical = text.parse::<IpAddr>().ok()?.to_string();
    (canonical != text).then(|| format!("must be in canonical form ({canonical:?})"))
}

/// Why traffic of a Service must not be sent to this address, if so.
pub fn endpoint_error(address: IpAddr) -> Option<String> {
    let address = address.to_canonical();
    let (is_link_local, is_local_multicast) = match address {
        IpAddr::V4(address) => (
            address.is_link_local(),
            address.octets()[..3] == [224, 0, 0],
        ),
        // The mask ignores the flags of a multicast address, and keeps its scope.
        IpAddr::V6(address) => (
            address.is_unicast_link_local(),
            address.segments()[0] & 0xff0f == 0xff02,
        ),
    };

    let why = if address.is_unspecified() {
        return Some(format!("may not be unspecified ({address})"));
    } else if address.is_loopback() {
        "may not be in the loopback range (127.0.0.0/8, ::1/128)"
    } else if is_link_local {
        "may not be in the link-local range (169.254.0.0/16, fe80::/10)"
    } else if is_local_multicast {
        "may not be in the link-local multicast range (224.0.0.0/24, ff02::/10)"
    } else {
        return None;
    };
    Some(why.to_owned())
}

/// An address block, such as `10.0.0.0/8`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Block {
    pub address: IpAddr,
    pub length: u8,
}

impl Block {
    /// # Errors
    /// Why the text is not a block.
    pub(crate) fn parse(text: &str) -> Result<Self, &'static str> {
        let (address, length) = text.split_once('/').ok_or(BLOCK_RULE)?;
        // `parse` would accept a sign.
        if !length.bytes().all(|byte| byte.is_ascii_digit()) {
            return Err(BLOCK_RULE);
        }
        let bits: u8 = length.parse().map_err(|_| BLOCK_RULE)?;
        let parsed = match address.parse::<IpAddr>() {
            Ok(parsed) => parsed,
            Err(_) if has_leading_zeros(address) => {
                return Err("must not have leading 0s in IP or prefix length");
            }
            Err(_) => return Err(BLOCK_RULE),
        };

        if bits > bits_of(parsed) {
            return Err(BLOCK_RULE);
        }
        if length.len() > 1 && length.starts_with('0') {
            return Err("must not have leading 0s in IP or prefix length");
        }
        if matches!(parsed, IpAddr::V6(address) if address.to_ipv4_mapped().is_some()) {
            return Err("must not have an IPv4-mapped IPv6 address");
        }

        let block = Self {
            address: parsed,
            length: bits,
        };
        if number(parsed) != block.network() {
            return Err("must not have bits set beyond the prefix length");
        }
        Ok(block)
    }

    /// Whether `other` is a part of this block, but not all of it.
    pub(crate) fn strictly_contains(self, other: Self) -> bool {
        let outer = Self {
            address: other.address,
            length: self.length,
        };
        self.address.is_ipv4() == other.address.is_ipv4()
            && self.length < other.length
            && outer.network() == self.network()
    }

    /// The address with all bits beyond the prefix cleared.
    fn network(self) -> u128 {
        let host_bits = u32::from(bits_of(self.address).saturating_sub(self.length));
        let number = number(self.address);
        number
            .checked_shr(host_bits)
            .and_then(|network| network.checked_shl(host_bits))
            .unwrap_or(0)
    }
}

/// Adds an error unless the text is a block in its shortest form.
pub(crate) fn canonical_block(text: &str, path: &str, errors: &mut Vec<FieldError>) {
    match Block::parse(text) {
        Err(why) => errors.push(FieldError::invalid(path, &json!(text), why)),
        Ok(block) => {
            let canonical = format!("{}/{}", block.address, block.length);
            if canonical != text {
                let why = format!("must be in canonical form ({canonical:?})");
                errors.push(FieldError::invalid(path, &json!(text), &why));
            }
        }
    }
}

fn bits_of(address: IpAddr) -> u8 {
    if address.is_ipv4() { 32 } else { 128 }
}

fn number(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => u128::from(address.to_bits()),
        IpAddr::V6(address) => address.to_bits(),
    }
}

/// Some programs read `010.0.0.1` as octal.
fn has_leading_zeros(text: &str) -> bool {
    let short = |part: &str| match part.trim_start_matches('0') {
        "" if !part.is_empty() => "0".to_owned(),
        rest => rest.to_owned(),
    };
    let stripped: Vec<String> = text.split('.').map(short).collect();
    stripped.join(".").parse::<Ipv4Addr>().is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_must_be_unambiguous() {
        let table = [
            ("10.0.0.1", None),
            ("fd00::1", None),
            ("FD00:0::1", Some("must be in canonical form (\"fd00::1\")")),
            ("010.0.0.1", Some("must not have leading 0s")),
            (
                "::ffff:1.2.3.4",
                Some("must not be an IPv4-mapped IPv6 address"),
            ),
            ("10.0.0", Some(IP_RULE)),
            ("", Some(IP_RULE)),
        ];
        for (text, expected) in table {
            assert_eq!(canonical_address_error(text).as_deref(), expected, "{text}");
        }
    }

    #[test]
    fn blocks_must_not_have_host_bits() {
        let table = [
            ("10.0.0.0/8", None),
            ("0.0.0.0/0", None),
            ("::/0", None),
            ("fd00::/64", None),
            ("10.0.0.1/32", None),
            (
                "10.0.0.1/8",
                Some("must not have bits set beyond the prefix length"),
            ),
            (
                "10.0.0.0/08",
                Some("must not have leading 0s in IP or prefix length"),
            ),
            ("10.0.0.0/33", Some(BLOCK_RULE)),
            ("10.0.0.0/+8", Some(BLOCK_RULE)),
            ("10.0.0.0", Some(BLOCK_RULE)),
        ];
        for (text, expected) in table {
            assert_eq!(Block::parse(text).err(), expected, "{text}");
        }
    }

    #[test]
    fn a_block_contains_smaller_ones() {
        let contains = |outer: &str, inner: &str| {
            let parse = |text| Block::parse(text).expect("a valid block");
            parse(outer).strictly_contains(parse(inner))
        };
        assert!(contains("10.0.0.0/8", "10.1.0.0/16") && contains("0.0.0.0/0", "10.0.0.0/8"));
        assert!(!contains("10.0.0.0/8", "10.0.0.0/8") && !contains("10.0.0.0/8", "11.0.0.0/16"));
        assert!(!contains("0.0.0.0/0", "fd00::/8"));
    }
}
