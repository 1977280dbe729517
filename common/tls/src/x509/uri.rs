//! Checks the URIs of a certificate, such as SPIFFE IDs, and finds their hosts.
//!
//! Go cannot load a certificate unless `url.Parse` takes each of them, so we must not sign it.

use std::net::Ipv6Addr;

/// The host with its port, which is empty for a URI such as `urn:a`. `None` if the URI is invalid.
pub(super) fn host_and_port(uri: &str) -> Option<&str> {
    let (uri_before_fragment, fragment) = uri.split_once('#').unwrap_or((uri, ""));
    if uri.contains(|c: char| c.is_ascii_control()) || !has_valid_escapes(fragment) {
        return None;
    }

    let before_query = uri_before_fragment.split('?').next()?;
    let (has_scheme, rest) = match before_query.split_once(':') {
        Some((scheme, rest)) if is_scheme(scheme) => (true, rest),
        Some((first_segment, _)) if !first_segment.contains('/') => return None,
        _ => (false, before_query),
    };
    let is_opaque = has_scheme && !rest.starts_with('/');
    if is_opaque {
        return Some("");
    }
    if !has_valid_escapes(rest) {
        return None;
    }

    let authority = match rest.strip_prefix("//") {
        Some(rest) => rest.split('/').next()?,
        None => "",
    };
    let (user, host) = authority.rsplit_once('@').unwrap_or(("", authority));
    (consists_of(user, "-._~!$&'()*+,;=:%@") && is_host_and_port(host)).then_some(host)
}

fn is_scheme(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphabetic()) && consists_of(text, "+-.")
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

fn has_valid_escapes(text: &str) -> bool {
    let is_escape = |after: &str| match after.as_bytes() {
        [high, low, ..] => high.is_ascii_hexdigit() && low.is_ascii_hexdigit(),
        _ => false,
    };
    text.split('%').skip(1).all(is_escape)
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
