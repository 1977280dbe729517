//! Splits a URL as Go's `url.Parse` does, for the HTTP client and for the URIs of certificates.
//!
//! Each of the two has its own rules for hosts and paths, so those parts are not checked here.

/// The parts of a URL that may be relative, still escaped and without their separators.
#[derive(Clone, Copy, Debug)]
pub struct Parts<'a> {
    pub scheme: Option<&'a [u8]>,
    /// The user, host and port.
    pub authority: Option<&'a [u8]>,
    pub path: &'a [u8],
    pub query: Option<&'a [u8]>,
}

/// Splits a URL, and drops its fragment.
///
/// # Errors
/// Go's message, for a control character, a bad escape in the fragment or a malformed scheme.
pub fn split(text: &[u8]) -> Result<Parts<'_>, &'static str> {
    let (text, fragment) = cut(text, b'#');
    if text.iter().any(u8::is_ascii_control) {
        return Err("invalid control character in URL");
    }
    check_escapes(fragment.unwrap_or_default())?;

    let (text, query) = cut(text, b'?');
    let (scheme, rest) = match cut(text, b':') {
        (scheme, Some(rest)) if is_scheme(scheme) => (Some(scheme), rest),
        (first, Some(_)) if !first.contains(&b'/') => {
            return Err("first path segment in URL cannot contain colon");
        }
        _ => (None, text),
    };

    let (authority, path) = match rest.strip_prefix(b"//") {
        // Without a scheme, Go reads `///a` as a path.
        Some(rest) if scheme.is_some() || !rest.starts_with(b"/") => {
            let (authority, _) = cut(rest, b'/');
            (Some(authority), &rest[authority.len()..])
        }
        _ => (None, rest),
    };

    Ok(Parts {
        scheme,
        authority,
        path,
        query,
    })
}

/// Checks that two hexadecimal digits follow each `%`.
///
/// # Errors
/// Go's message.
pub fn check_escapes(text: &[u8]) -> Result<(), &'static str> {
    let is_escape = |after: &[u8]| match after {
        [high, low, ..] => high.is_ascii_hexdigit() && low.is_ascii_hexdigit(),
        _ => false,
    };
    if text.split(|byte| *byte == b'%').skip(1).all(is_escape) {
        Ok(())
    } else {
        Err("invalid URL escape")
    }
}

fn cut(text: &[u8], separator: u8) -> (&[u8], Option<&[u8]>) {
    let mut parts = text.splitn(2, |byte| *byte == separator);
    (parts.next().unwrap_or_default(), parts.next())
}

fn is_scheme(text: &[u8]) -> bool {
    let is_allowed = |byte: &u8| byte.is_ascii_alphanumeric() || b"+-.".contains(byte);
    text.first().is_some_and(u8::is_ascii_alphabetic) && text.iter().all(is_allowed)
}
