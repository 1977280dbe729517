//! The `WWW-Authenticate` header of a registry (RFC 9110, section 11.6.1), and what answers it.

use http::Uri;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

const QUERY_VALUE: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b':')
    .remove(b'/')
    .remove(b',');

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Challenge {
    Basic,
    /// The URL of a token.
    Bearer(String),
}

impl Challenge {
    /// `asked` is the URL that the header is a response to.
    pub(crate) fn parse(header: &str, asked: &Uri) -> Option<Self> {
        let (scheme, mut rest) = header.split_once(' ').unwrap_or((header, ""));
        if scheme.eq_ignore_ascii_case("basic") {
            return Some(Self::Basic);
        }
        if !scheme.eq_ignore_ascii_case("bearer") {
            return None;
        }

        let mut realm = None;
        let mut service = None;
        let mut scope = None;
        while let Some((name, after)) = rest.split_once('=') {
            let (value, after) = value(after.trim_start())?;
            match name
                .trim_matches([',', ' ', '\t'])
                .to_ascii_lowercase()
                .as_str()
            {
                "realm" => realm = Some(value),
                "service" => service = Some(value),
                "scope" => scope = Some(value),
                _ => {}
            }
            rest = after;
        }

        let scope = scope
            .filter(|scope| !scope.is_empty())
            .or_else(|| scope_of(asked))
            .unwrap_or_default();
        let scopes = scope.split_whitespace().map(|scope| ("scope", scope));
        let mut url = realm?;
        for (name, value) in service
            .as_deref()
            .map(|service| ("service", service))
            .into_iter()
            .chain(scopes)
        {
            let separator = if url.contains('?') { '&' } else { '?' };
            url.push_str(&format!(
                "{separator}{name}={}",
                utf8_percent_encode(value, QUERY_VALUE)
            ));
        }
        Some(Self::Bearer(url))
    }
}

/// A token or a quoted string, and the text after it.
fn value(text: &str) -> Option<(String, &str)> {
    let Some(quoted) = text.strip_prefix('"') else {
        let (token, rest) = text.split_once(',').unwrap_or((text, ""));
        return Some((token.trim().to_owned(), rest));
    };
    let mut value = String::new();
    let mut characters = quoted.chars();
    loop {
        match characters.next()? {
            '"' => return Some((value, characters.as_str())),
            '\\' => value.push(characters.next()?),
            other => value.push(other),
        }
    }
}

/// Returns the scope for `/v2/REPOSITORY/KIND/VERSION`. After a redirect, the repository may differ
/// from the image's.
fn scope_of(url: &Uri) -> Option<String> {
    let repository = url.path().strip_prefix("/v2/")?.rsplitn(3, '/').nth(2)?;
    Some(format!("repository:{repository}:pull"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn challenges_are_parsed() {
        let parse = |header| {
            Challenge::parse(
                header,
                &Uri::from_static("https://r.example/v2/a/b/manifests/1"),
            )
        };
        for (header, url) in [
            (
                r#"Bearer realm="https://t/",service="r s",scope="c:d""#,
                "https://t/?service=r%20s&scope=c:d",
            ),
            (
                r#"bearer realm=https://t/?a=1, scope="c d,e""#,
                "https://t/?a=1&scope=c&scope=d,e",
            ),
            (
                r#"Bearer error="no \"x=\"", realm="https://t/""#,
                "https://t/?scope=repository:a/b:pull",
            ),
        ] {
            assert_eq!(parse(header), Some(Challenge::Bearer(url.to_owned())));
        }

        assert_eq!(parse("Basic realm=\"x\""), Some(Challenge::Basic));
        assert_eq!(parse("Negotiate"), None);
        assert_eq!(parse("Bearer service=\"x\""), None);
    }
}
