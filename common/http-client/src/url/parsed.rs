//! Parses URLs and resolves redirects as Go's `net/url` does.
//!
//! Go is more lenient than a browser in some places and stricter in others. A probe that passes on
//! a kubelet, or a pull that works under containerd, must send the same request here.

use std::fmt;

use kontiki_encodings::url::{self, check_escapes};
use percent_encoding::{AsciiSet, CONTROLS, NON_ALPHANUMERIC, percent_decode, percent_encode};

use super::split_port;

/// What Go escapes in a path.
#[rustfmt::skip]
const PATH: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-').remove(b'_').remove(b'.').remove(b'~').remove(b'$').remove(b'&').remove(b'+').remove(b',')
    .remove(b'/').remove(b':').remove(b';').remove(b'=').remove(b'@');
/// Go sends a query as it is. These cannot be part of a request line.
const QUERY: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'<').add(b'>');

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Url {
    pub scheme: String,
    /// An IPv6 address has no brackets.
    pub host: String,
    pub port: Option<u16>,
    /// Escaped, and beginning with a slash.
    path: String,
    query: Option<String>,
}

/// A parsed URL that may be relative.
struct Reference {
    scheme: Option<String>,
    authority: Option<(String, Option<u16>)>,
    path: String,
    query: Option<String>,
}

impl Url {
    /// `path` is that of an `HTTPGetAction`. Only its path and query count. If it is no valid URL,
    /// all of it is the path.
    pub fn new(scheme: &str, host: &str, port: u16, path: &str) -> Self {
        let (path, query) = match Reference::parse(path.as_bytes()) {
            Ok(reference) => (reference.path, reference.query),
            Err(_) => (percent_encode(path.as_bytes(), PATH).to_string(), None),
        };
        let path = if path.starts_with('/') {
            path
        } else {
            format!("/{path}")
        };

        Self {
            scheme: scheme.to_ascii_lowercase(),
            host: host.to_owned(),
            port: Some(port),
            path,
            query,
        }
    }

    /// The target of a redirect, and whether `location` is absolute.
    pub fn join(&self, location: &[u8]) -> Result<(Self, bool), &'static str> {
        let Reference {
            scheme,
            authority,
            path,
            query,
        } = Reference::parse(location)?;

        let is_absolute = scheme.is_some();
        if is_absolute || authority.is_some() {
            let (host, port) = authority.unwrap_or_default();
            let scheme = scheme.unwrap_or_else(|| self.scheme.clone());
            return Ok((
                Self {
                    scheme,
                    host,
                    port,
                    path: without_dots(&path),
                    query,
                },
                is_absolute,
            ));
        }

        let (path, query) = match path.chars().next() {
            None => (self.path.clone(), query.or_else(|| self.query.clone())),
            Some('/') => (path, query),
            Some(_) => (
                format!(
                    "{}/{path}",
                    self.path.rsplit_once('/').unwrap_or_default().0
                ),
                query,
            ),
        };

        Ok((
            Self {
                path: without_dots(&path),
                query,
                ..self.clone()
            },
            false,
        ))
    }

    /// The value of the header `Host`.
    pub fn authority(&self) -> String {
        let host = if self.host.contains(':') {
            format!("[{}]", self.host)
        } else {
            self.host.clone()
        };
        self.port
            .iter()
            .fold(host, |host, port| format!("{host}:{port}"))
    }

    pub fn path_and_query(&self) -> String {
        self.query
            .iter()
            .fold(self.path.clone(), |path, query| format!("{path}?{query}"))
    }
}

impl fmt::Display for Url {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            formatter,
            "{}://{}{}",
            self.scheme,
            self.authority(),
            self.path_and_query()
        )
    }
}

impl Reference {
    fn parse(text: &[u8]) -> Result<Self, &'static str> {
        let parts = url::split(text)?;
        let lower_case = |scheme: &[u8]| String::from_utf8_lossy(scheme).to_ascii_lowercase();
        let escaped_query = |query| percent_encode(query, QUERY).to_string();

        Ok(Self {
            scheme: parts.scheme.map(lower_case),
            authority: parts.authority.map(host_and_port).transpose()?,
            path: escaped_path(parts.path)?,
            query: parts.query.map(escaped_query),
        })
    }
}

fn host_and_port(authority: &[u8]) -> Result<(String, Option<u16>), &'static str> {
    let authority = String::from_utf8_lossy(authority);
    let authority = authority.rsplit('@').next().unwrap_or_default();
    let (host, port) = split_port(authority);
    if host.contains([' ', '\\', '^', '`', '{', '|', '}']) {
        return Err("invalid character in host name");
    }

    let port = port.filter(|port| !port.is_empty()).map(str::parse);
    let port = port.transpose().or(Err("invalid port after host"))?;
    Ok((host.trim_matches(['[', ']']).to_owned(), port))
}

/// A properly escaped path stays as it is. Any other is decoded, even its `%2F`, and escaped anew.
fn escaped_path(path: &[u8]) -> Result<String, &'static str> {
    check_escapes(path)?;

    if path
        .iter()
        .all(|byte| byte.is_ascii_alphanumeric() || b"-_.~$&+,/:;=@!'()*[]%".contains(byte))
    {
        return Ok(String::from_utf8_lossy(path).into_owned());
    }
    let decoded: Vec<u8> = percent_decode(path).collect();
    Ok(percent_encode(&decoded, PATH).to_string())
}

/// Removes the segments `.` and `..` (RFC 3986, 5.2.4).
fn without_dots(path: &str) -> String {
    let mut kept = Vec::new();
    let mut segments = path.split('/').skip(1).peekable();
    while let Some(segment) = segments.next() {
        if segment == ".." {
            kept.pop();
        }
        if !matches!(segment, "." | "..") {
            kept.push(segment);
        } else if segments.peek().is_none() {
            // A final dot segment leaves a trailing slash.
            kept.push("");
        }
    }
    format!("/{}", kept.join("/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_escaped_as_in_go() {
        for (path, expected) in [
            ("", "/"),
            ("ready?full=1&a[]=%zz", "/ready?full=1&a[]=%zz"),
            ("/two words/gr\u{fc}n", "/two%20words/gr%C3%BCn"),
            ("/a%2Fb(c)", "/a%2Fb(c)"),
            ("/a%2Fb (c)", "/a/b%20%28c%29"),
            ("/100%?a#b", "/100%25%3Fa%23b"),
            ("/a/../b?#top", "/a/../b?"),
            ("http://localhost:8080/health", "/health"),
            ("//a/b", "/b"),
            (":8080/health", "/:8080/health"),
            ("/health\n", "/health%0A"),
        ] {
            assert_eq!(
                Url::new("HTTP", "::1", 80, path).to_string(),
                format!("http://[::1]:80{expected}"),
                "{path}"
            );
        }
    }

    #[test]
    fn redirects_are_resolved_as_in_go() {
        let from = Url::new("http", "h", 8080, "/a/b?c");
        for (location, expected) in [
            ("next", "http://h:8080/a/next"),
            ("./log in?to=/a#top", "http://h:8080/a/log%20in?to=/a"),
            ("../../x/.", "http://h:8080/x/"),
            ("?page=2", "http://h:8080/a/b?page=2"),
            ("#top", "http://h:8080/a/b?c"),
            ("/x//y/..", "http://h:8080/x//"),
            ("//other/x", "http://other/x"),
            ("HTTPS://h", "https://h/"),
            ("http://[::1]:9/a/../b", "http://[::1]:9/b"),
        ] {
            assert_eq!(
                from.join(location.as_bytes()).unwrap().0.to_string(),
                expected,
                "{location}"
            );
        }
        for (location, reason) in [
            ("/100%", "invalid URL escape"),
            ("1:2", "first path segment in URL cannot contain colon"),
            ("http://h:port/", "invalid port after host"),
        ] {
            assert_eq!(from.join(location.as_bytes()).err(), Some(reason));
        }
    }
}
