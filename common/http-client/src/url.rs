//! The parts of URLs that decide where a request goes and what it may carry.

use http::Uri;

/// The server of a URL. Tokens and passwords are only sent to the endpoint that they are for.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Endpoint {
    pub is_tls: bool,
    /// In lower case. An IPv6 address has brackets.
    pub host: String,
    pub port: u16,
}

impl Endpoint {
    /// `None` unless the URL is absolute, and for HTTP or HTTPS.
    pub fn of(url: &Uri) -> Option<Self> {
        let (is_tls, default_port) = match url.scheme_str()? {
            "https" => (true, 443),
            "http" => (false, 80),
            _ => return None,
        };
        Some(Self {
            is_tls,
            host: url.host()?.to_ascii_lowercase(),
            port: url.port_u16().unwrap_or(default_port),
        })
    }

    pub fn authority(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }

    pub fn host_without_brackets(&self) -> &str {
        self.host.trim_matches(['[', ']'])
    }
}

/// A URL for error messages, which end up in Events. Omits a password, and the query, which may be
/// a signed credential.
pub fn redacted(url: &Uri) -> String {
    let authority = url
        .authority()
        .and_then(|authority| authority.as_str().rsplit('@').next())
        .unwrap_or_default();
    format!(
        "{}://{authority}{}",
        url.scheme_str().unwrap_or_default(),
        url.path()
    )
}

/// Resolves a `Location`. Dot segments are left to the server.
pub fn join(base: &Uri, location: &str) -> Option<Uri> {
    let (scheme, authority) = (base.scheme_str()?, base.authority()?);
    let has_scheme = location
        .split(['/', '?'])
        .next()
        .is_some_and(|first| first.ends_with(':'));
    let url = if has_scheme {
        location.to_owned()
    } else if location.starts_with("//") {
        format!("{scheme}:{location}")
    } else if location.starts_with('/') {
        format!("{scheme}://{authority}{location}")
    } else if location.starts_with('?') {
        format!("{scheme}://{authority}{}{location}", base.path())
    } else {
        format!(
            "{scheme}://{authority}{}/{location}",
            base.path().rsplit_once('/')?.0
        )
    };
    url.parse().ok()
}

/// Whether `host`, without port, is `localhost` or a loopback address. Resolves no names.
pub fn is_loopback(host: &str) -> bool {
    let host = host.trim_start_matches('[').trim_end_matches(']');
    host == "localhost"
        || host
            .parse::<std::net::IpAddr>()
            .is_ok_and(|address| address.is_loopback())
}

/// Ignores colons inside a bracketed IPv6 address.
pub fn split_port(authority: &str) -> (&str, Option<&str>) {
    match authority.rsplit_once(':') {
        Some((host, port)) if !port.contains(']') => (host, Some(port)),
        _ => (authority, None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_messages_omit_passwords_and_signatures() {
        let signed = "https://user:0123@storage.example/blob?X-Signature=0123"
            .parse()
            .unwrap();
        assert_eq!(redacted(&signed), "https://storage.example/blob");
    }

    #[test]
    fn a_location_may_be_relative() {
        let base = "https://r.example/v2/a?x=1".parse().unwrap();
        for (location, expected) in [
            ("http://s.example/b?c=d", "http://s.example/b?c=d"),
            ("//s.example/b", "https://s.example/b"),
            ("/b?u=https://c", "https://r.example/b?u=https://c"),
            ("b/c", "https://r.example/v2/b/c"),
            ("?y=2", "https://r.example/v2/a?y=2"),
        ] {
            assert_eq!(join(&base, location).unwrap().to_string(), expected);
        }
    }
}
