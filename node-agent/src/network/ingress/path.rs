//! The path of a request as rules see it: decoded, without repeated slashes and dot segments, as in
//! nginx.
//!
//! Backends do the same, so `/%61dmin`, `//admin` and `/a/../admin` would otherwise get around a
//! rule for `/admin`.

use std::borrow::Cow;

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, percent_encode};

/// What nginx escapes in a path that it has changed.
pub(super) const IN_PATH: &AsciiSet = &CONTROLS
    .add(b' ')
    .add(b'"')
    .add(b'#')
    .add(b'%')
    .add(b'<')
    .add(b'>')
    .add(b'?')
    .add(b'\\')
    .add(b'^')
    .add(b'`')
    .add(b'{')
    .add(b'|')
    .add(b'}');

/// A path that could mean different things to the proxy and to the backend.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct AmbiguousPath(pub &'static str);

/// `sent` is as the client has sent it. The result need not be UTF-8.
pub(crate) fn normalise(sent: &str) -> Result<Vec<u8>, AmbiguousPath> {
    if sent.contains("%00") {
        return Err(AmbiguousPath("the path has a null byte"));
    }
    let decoded = Cow::from(percent_decode_str(sent));
    let Some(relative) = decoded.strip_prefix(b"/") else {
        return Ok(decoded.to_vec());
    };

    // Ends with a slash whenever a segment follows.
    let mut path = vec![b'/'];
    for segment in relative.split_inclusive(|byte| *byte == b'/') {
        match segment.strip_suffix(b"/").unwrap_or(segment) {
            b"" | b"." => {}
            b".." => {
                let parent = path[..path.len() - 1]
                    .iter()
                    .rposition(|byte| *byte == b'/');
                path.truncate(parent.ok_or(AmbiguousPath("the path leads above the root"))? + 1);
            }
            _ => path.extend_from_slice(segment),
        }
    }
    Ok(path)
}

pub(crate) fn escape(path: &[u8]) -> String {
    percent_encode(path, IN_PATH).to_string()
}

/// The decoded path, if it has no dot segment.
pub(super) fn plain_path(sent: &str) -> Result<Cow<'_, str>, AmbiguousPath> {
    let path = decode(sent);
    if path.split('/').any(|segment| matches!(segment, "." | "..")) {
        return Err(AmbiguousPath("the path has the segment . or .."));
    }
    Ok(path)
}

pub(super) fn decode(text: &str) -> Cow<'_, str> {
    percent_decode_str(text).decode_utf8_lossy()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected paths are `$uri` of nginx 1.22, escaped again.
    #[test]
    fn paths_are_normalised_as_by_nginx() {
        for (sent, expected) in [
            ("/a/../b", Some("/b")),
            ("/a/..", Some("/")),
            ("/a/.", Some("/a/")),
            ("/a/./b", Some("/a/b")),
            ("/a//b", Some("/a/b")),
            ("//", Some("/")),
            ("/a/%2e%2e/b", Some("/b")),
            ("/a%2f..%2fb", Some("/b")),
            ("/a//../b", Some("/b")),
            ("/a/.../b", Some("/a/.../b")),
            ("/a;b/../c", Some("/c")),
            ("/%2541", Some("/%2541")),
            ("/a%3Fb", Some("/a%3Fb")),
            ("/%ff", Some("/%FF")),
            ("/../b", None),
            ("/%00", None),
        ] {
            assert_eq!(
                normalise(sent).ok().map(|path| escape(&path)).as_deref(),
                expected,
                "{sent}"
            );
        }
    }
}
