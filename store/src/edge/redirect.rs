//! Redirects a path with empty or dot segments to its clean form, as Go's HTTP server does.
//!
//! Clients rely on it when they append `/v3/kv/range` to an endpoint that ends with a slash. The
//! status is 307, after which they repeat the method and the body.

use axum::http::Uri;
use axum::response::{IntoResponse as _, Redirect, Response};

/// `None` if the path is clean.
pub(super) fn to_clean_path(uri: &Uri) -> Option<Response> {
    let path = uri.path();
    if !path.contains("//") && !path.contains("/.") {
        return None;
    }

    // etcd replaces the old prefix before it looks at a path.
    let path = match path.strip_prefix("/v3beta/") {
        Some(rest) => format!("/v3/{rest}"),
        None => path.to_owned(),
    };
    let clean = clean(&path);
    (clean != path).then(|| to(&clean, uri))
}

/// Redirects to `path`, with the query of `uri`.
pub(super) fn to(path: &str, uri: &Uri) -> Response {
    // Browsers take `/\host` for another server.
    let mut location = path.replace('\\', "%5C");
    if let Some(query) = uri.query().filter(|query| !query.is_empty()) {
        location = format!("{location}?{query}");
    }
    Redirect::temporary(&location).into_response()
}

fn clean(path: &str) -> String {
    let mut segments = Vec::new();
    for segment in path.split('/') {
        match segment {
            "" | "." => {}
            ".." => {
                segments.pop();
            }
            name => segments.push(name),
        }
    }

    if path.ends_with('/') {
        segments.push("");
    }
    format!("/{}", segments.join("/"))
}

#[cfg(test)]
mod tests {
    use axum::http::header::LOCATION;

    use super::*;

    fn location(target: &str) -> Option<String> {
        let response = to_clean_path(&target.parse().unwrap())?;
        Some(response.headers()[LOCATION].to_str().unwrap().to_owned())
    }

    #[test]
    fn empty_and_dot_segments_are_removed() {
        for (target, clean) in [
            ("//v3/kv/range?a=//", "/v3/kv/range?a=//"),
            ("/v3beta/./kv//range/", "/v3/kv/range/"),
            ("/../v3/../health/.", "/health"),
            ("//", "/"),
        ] {
            assert_eq!(location(target).as_deref(), Some(clean));
        }
        for clean in ["/", "/v3/kv/range/", "/v3beta/.kv", "/health?a=//"] {
            assert_eq!(location(clean), None);
        }
    }

    #[test]
    fn a_redirect_stays_on_this_server() {
        assert_eq!(location("///example.com").unwrap(), "/example.com");
        assert_eq!(location("//\\example.com").unwrap(), "/%5Cexample.com");
    }
}
