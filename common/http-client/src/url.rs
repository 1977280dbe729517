//! The parts of URLs that decide where a request goes and what it may carry.

mod parsed;

use http::Uri;

pub use self::parsed::Url;

/// The server of a URL. Tokens and passwords are only sent to the endpoint that they are for.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Endpoint {
    pub is_tls: bool,
    /// The host is in lower case. An IPv6 address has brackets.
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

/// Resolves a `Location`.
pub fn join(base: &Uri, location: &str) -> Option<Uri> {
    let (base, _) = Url::default().join(base.to_string().as_bytes()).ok()?;
    let (url, _) = base.join(location.as_bytes()).ok()?;
    url.to_string().parse().ok()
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
            ("../two words#top", "https://r.example/two%20words"),
            ("?y=2", "https://r.example/v2/a?y=2"),
        ] {
            assert_eq!(join(&base, location).unwrap().to_string(), expected);
        }
    }
}
