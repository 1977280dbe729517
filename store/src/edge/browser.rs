//! Refuses requests from web pages unless `--cors` allows their origin.
//!
//! Browsers send a page's POST to any reachable server, including one on loopback, and without a
//! preflight if the body claims to be text. The page cannot read the response, but the write has
//! happened (cross-site request forgery). Such requests are recognised by `Origin`, which browsers
//! add to every POST and WebSocket handshake and which pages cannot remove. etcd accepts them all
//! unless `--cors` is given.
//!
//! Pages served by this server are allowed, unless their host name could have been pointed at this
//! address by DNS rebinding.

use std::net::IpAddr;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::header::ORIGIN;
use axum::http::{HeaderMap, StatusCode};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;

use super::http::{HttpConfig, authority, host_name, plain};
use super::{Edge, http};
use crate::tls::OverTls;

/// Wraps `routes` with the check.
pub(super) fn with_origin_check(edge: &Edge, routes: Router) -> Router {
    routes.layer(from_fn_with_state(edge.clone(), check_origin))
}

/// Whether a web page sent the request.
pub(super) fn is_from_web_page(headers: &HeaderMap) -> bool {
    headers.contains_key(ORIGIN)
}

async fn check_origin(State(edge): State<Edge>, request: Request, next: Next) -> Response {
    let Some(origin) = request.headers().get(ORIGIN) else {
        return next.run(request).await;
    };

    let is_secure = request.extensions().get::<OverTls>().is_some();
    let origin = String::from_utf8_lossy(origin.as_bytes()).into_owned();
    if is_allowed(&edge.config.http, &origin, authority(&request), is_secure) {
        return next.run(request).await;
    }

    tracing::warn!(origin, "refused a request from a web page");
    plain(
        StatusCode::FORBIDDEN,
        format!("web pages from {origin} may not call this server; --cors can allow them\n"),
    )
}

fn is_allowed(config: &HttpConfig, origin: &str, authority: &str, is_secure: bool) -> bool {
    if http::allows(&config.cors, origin) {
        return true;
    }

    let own = format!("{}://{authority}", if is_secure { "https" } else { "http" });
    let host = host_name(authority);
    // An attacker's host name has no valid certificate.
    let is_ours = || {
        is_secure
            || host == "localhost"
            || host.parse::<IpAddr>().is_ok()
            || config.host_whitelist.contains(&host)
    };
    !authority.is_empty() && origin.eq_ignore_ascii_case(&own) && is_ours()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_are_refused_unless_allowed_or_served_from_here() {
        let config = |cors: &[&str]| HttpConfig {
            cors: cors.iter().map(|origin| (*origin).to_owned()).collect(),
            host_whitelist: vec!["*".to_owned(), "etcd.example".to_owned()],
            ..HttpConfig::default()
        };
        let none = config(&[]);
        let check =
            |config: &HttpConfig, origin: &str, host: &str| is_allowed(config, origin, host, false);
        for (origin, host) in [
            ("http://bad.example", "127.0.0.1:2379"),
            ("null", "127.0.0.1:2379"),
            ("http://127.0.0.1:8080", "127.0.0.1:2379"),
            ("https://127.0.0.1:2379", "127.0.0.1:2379"),
            // DNS rebinding: to the browser, the page and this server have the same origin.
            ("http://bad.example:2379", "bad.example:2379"),
            ("http://", ""),
        ] {
            assert!(!check(&none, origin, host), "{origin} {host}");
        }
        for host in [
            "127.0.0.1:2379",
            "[::1]:2379",
            "localhost:2379",
            "etcd.example:2379",
            "10.0.0.1",
        ] {
            assert!(check(&none, &format!("http://{host}"), host), "{host}");
        }

        assert!(is_allowed(&none, "https://a.example", "a.example", true));
        assert!(
            check(&config(&["*"]), "null", "h") && check(&config(&["http://a"]), "http://a", "h")
        );
        assert!(!check(&config(&["http://a"]), "http://b", "h"));
    }
}
