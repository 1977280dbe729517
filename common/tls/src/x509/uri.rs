//! Checks the URIs of a certificate, such as SPIFFE IDs, and finds their hosts.
//!
//! Go cannot load a certificate unless `url.Parse` takes each of them, so we must not sign it.

use std::net::Ipv6Addr;

use kontiki_encodings::url::{self, check_escapes};

/// The host with its port, which is empty for a URI such as `urn:a`. `None` if the URI is invalid.
pub(super) fn host_and_port(uri: &str) -> Option<&str> {
    // `url::split` allows control characters in the fragment.
    if uri.contains(|c: char| c.is_ascii_control()) {
        return None;
    }

    let parts = url::split(uri.as_bytes()).ok()?;
    let is_opaque =
        parts.scheme.is_some() && parts.authority.is_none() && !parts.path.starts_with(b"/");
    if is_opaque {
        return Some("");
    }

    let authority = parts.authority.unwrap_or_default();
    check_escapes(authority).ok()?;
    check_escapes(parts.path).ok()?;

    let authority = str::from_utf8(authority).ok()?;
    let (user, host) = authority.rsplit_once('@').unwrap_or(("", authority));
    (consists_of(user, "-._~!$&'()*+,;=:%@") && is_host_and_port(host)).then_some(host)
}

fn is_host_and_port(text: &str) -> bool {
    let (host, port) = match text.rsplit_once(':') {
        Some(parts) if !text.ends_with(']') => parts,
        _ => (text, ""),
    };

    let is_host = match host.strip_prefix('[').and_then(|it| it.strip_suffix(']')) {
        Some(address) => address.parse::<Ipv6Addr>().is_ok(),
        None => consists_of(host, "-._~!$&'()*+,;="),
    };
    is_host && port.bytes().all(|byte| byte.is_ascii_digit())
}

/// Whether `text` has only letters, digits and `others`.
pub(super) fn consists_of(text: &str, others: &str) -> bool {
    text.chars()
        .all(|c| c.is_ascii_alphanumeric() || others.contains(c))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_host_follows_the_last_at_sign_of_the_authority() {
        for (uri, host) in [
            ("spiffe://example.test/a@b", Some("example.test")),
            ("https://a.test@b.test:8443?c", Some("b.test:8443")),
            ("https://a.test#@b.test", Some("a.test")),
            ("https://[::1]/", Some("[::1]")),
            ("urn:uuid:100%", Some("")),
            ("relative", Some("")),
            ("https://a.test/100%", None),
            ("https://a.test:port", None),
            ("https://a.test\\@b.test", None),
            ("1:2", None),
        ] {
            assert_eq!(host_and_port(uri), host, "{uri}");
        }
    }
}
