//! One port of a Gateway: finds the rule for a request, and applies its filters.

use std::sync::Arc;
use std::time::Duration;

use http::header::{HeaderMap, HeaderName, HeaderValue, LOCATION};
use http::request::Parts;
use http::{StatusCode, Uri};
use kontiki_rules::gateway::{
    HeaderChanges, Listener, Match, Pair, PathMatch, UrlChanges, ValueMatch, covers,
};
use kontiki_tls::key_pair_from_pem;
use rustls::sign::CertifiedKey;

use super::path::{decode, normalise, plain_path};
use super::{Backend, Forward, Port, Reply};
use crate::network::services::ServiceName;

const NOT_FOUND: Reply = Reply::Refuse(StatusCode::NOT_FOUND, "no route matches");
const NO_BACKEND: Reply = Reply::Refuse(
    StatusCode::INTERNAL_SERVER_ERROR,
    "the route has no valid backend",
);
const INVALID_URL: Reply = Reply::Refuse(
    StatusCode::INTERNAL_SERVER_ERROR,
    "a filter produces an invalid URL",
);

#[derive(Debug)]
pub(crate) struct GatewayPort {
    number: u16,
    listeners: Vec<(Listener, Option<Arc<CertifiedKey>>)>,
}

impl GatewayPort {
    pub(crate) fn new(number: u16, listeners: Vec<Listener>) -> Self {
        let with_certificate = |listener: Listener| {
            // The control plane has checked it.
            let parse = |(chain, key): &(String, String)| {
                key_pair_from_pem(chain.as_bytes(), key.as_bytes()).ok()
            };
            let certificate = listener.certificate.as_ref().and_then(parse);
            (listener, certificate)
        };
        Self {
            number,
            listeners: listeners.into_iter().map(with_certificate).collect(),
        }
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        self.listeners
            .iter()
            .any(|(listener, _)| listener.certificate.is_some())
    }

    pub(crate) fn certificate(&self, host: &str) -> Option<Arc<CertifiedKey>> {
        self.listeners
            .iter()
            .find(|(listener, _)| covers(&listener.hostname, host))?
            .1
            .clone()
    }

    /// Rewrites the request's path if the rule says so. `random` chooses among the backends.
    pub(crate) fn route(
        &self,
        host: &str,
        request: &mut Parts,
        random: u64,
    ) -> Result<Forward, Reply> {
        let host = host.trim_end_matches('.').to_ascii_lowercase();
        // Pods get the client's spelling, so dot segments are refused, not resolved.
        plain_path(request.uri.path())?;
        let path = normalise(request.uri.path())?;
        let path = String::from_utf8_lossy(&path);

        let (listener, _) = self
            .listeners
            .iter()
            .find(|(listener, _)| covers(&listener.hostname, &host))
            .ok_or(NOT_FOUND)?;
        let rule = listener
            .rules
            .iter()
            .find(|rule| covers(&rule.hostname, &host) && matches(&rule.when, &path, request));
        let rule = rule.ok_or(NOT_FOUND)?;

        // Weighted choice. If all weights are zero, there is no backend.
        let total_weight: u64 = rule.backends.iter().map(|backend| backend.weight).sum();
        let point = random % total_weight.max(1);
        let mut cumulative = 0;
        let backend = rule.backends.iter().find(|backend| {
            cumulative += backend.weight;
            point < cumulative
        });

        let filters: Vec<_> = rule
            .filters
            .iter()
            .chain(backend.iter().flat_map(|backend| &backend.filters))
            .cloned()
            .collect();

        // Before the check for a backend, because a rule that redirects needs none.
        if let Some(redirect) = filters
            .iter()
            .find_map(|filter| filter.request_redirect.as_ref())
        {
            let location =
                self.origin(redirect, &host) + &new_path(redirect, &rule.when.path, &request.uri);
            let location = HeaderValue::from_bytes(location.as_bytes()).or(Err(INVALID_URL))?;
            let mut headers = HeaderMap::from_iter([(LOCATION, location)]);
            change_headers(
                &mut headers,
                filters
                    .iter()
                    .flat_map(|filter| &filter.response_header_modifier),
            );
            let status = redirect
                .status_code
                .and_then(|code| StatusCode::from_u16(code).ok());
            return Err(Reply::Empty(
                status.unwrap_or(StatusCode::FOUND),
                Box::new(headers),
            ));
        }

        let (namespace, name, port) = backend
            .and_then(|backend| backend.service.clone())
            .ok_or(NO_BACKEND)?;
        let backend = Backend::Service {
            name: ServiceName { namespace, name },
            port: Port::Number(port.into()),
        };

        let mut host = None;
        // The backend's filters come last, so its rewrite overrides the rule's.
        if let Some(rewrite) = filters
            .iter()
            .rev()
            .find_map(|filter| filter.url_rewrite.as_ref())
        {
            request.uri = new_path(rewrite, &rule.when.path, &request.uri)
                .parse()
                .or(Err(INVALID_URL))?;
            host = rewrite
                .hostname
                .as_deref()
                .map(str::parse)
                .transpose()
                .or(Err(INVALID_URL))?;
        }

        Ok(Forward {
            backend,
            host,
            filters,
            is_grpc: rule.is_grpc,
            timeout: rule.timeout_ms.map(Duration::from_millis),
        })
    }

    fn origin(&self, redirect: &UrlChanges, host: &str) -> String {
        let scheme = redirect
            .scheme
            .as_deref()
            .unwrap_or(if self.is_encrypted() { "https" } else { "http" });
        let host = redirect.hostname.as_deref().unwrap_or(host);
        // A redirect that sets a scheme but no port uses the scheme's default, not the listener's
        // port.
        match (
            scheme,
            redirect
                .port
                .or(redirect.scheme.is_none().then_some(self.number)),
        ) {
            (_, None) | ("http", Some(80)) | ("https", Some(443)) => format!("{scheme}://{host}"),
            (_, Some(port)) => format!("{scheme}://{host}:{port}"),
        }
    }
}

fn matches(when: &Match, path: &str, request: &Parts) -> bool {
    let is_path = match &when.path {
        PathMatch::Exact(wanted) => path == decode(wanted),
        // A prefix matches whole segments: `/a` matches `/a/b`, but not `/ab`.
        PathMatch::PathPrefix(prefix) => path
            .strip_prefix(decode(prefix).trim_end_matches('/'))
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('/')),
    };

    let has_header = |ValueMatch::Exact(wanted): &ValueMatch| {
        request
            .headers
            .get(&wanted.name)
            .is_some_and(|value| *value == wanted.value)
    };
    let has_parameter = |ValueMatch::Exact(wanted): &ValueMatch| {
        let mut pairs = request
            .uri
            .query()
            .unwrap_or_default()
            .split('&')
            .filter_map(|pair| pair.split_once('='));
        // Of a repeated parameter, only the first value counts, as the Gateway API recommends.
        pairs
            .find(|(name, _)| decode(name) == wanted.name)
            .is_some_and(|(_, value)| decode(value) == wanted.value)
    };

    is_path
        && when
            .method
            .as_deref()
            .is_none_or(|method| request.method == method)
        && when.headers.iter().all(has_header)
        && when.query_params.iter().all(has_parameter)
}

/// Includes the query. What follows a replaced prefix keeps its escapes.
fn new_path(
    changes: &UrlChanges,
    (PathMatch::Exact(matched) | PathMatch::PathPrefix(matched)): &PathMatch,
    uri: &Uri,
) -> String {
    let old = uri.path();
    let change = changes.path.as_ref();
    let with_prefix = change
        .and_then(|change| change.replace_prefix_match.as_ref())
        .map(|prefix| {
            let segments = decode(matched).trim_end_matches('/').matches('/').count();
            [prefix.trim_end_matches('/'), after_segments(old, segments)].concat()
        });

    let path = with_prefix
        .as_deref()
        .or_else(|| change?.replace_full_path.as_deref())
        .unwrap_or(old);
    let query = uri
        .query()
        .map(|query| format!("?{query}"))
        .unwrap_or_default();
    format!("/{}{query}", path.strip_prefix('/').unwrap_or(path))
}

/// What follows the first segments of a path, whose slashes may be repeated or escaped.
fn after_segments(path: &str, count: usize) -> &str {
    // Of the same length, so that positions stay valid.
    let plain = path.replace("%2F", "///").replace("%2f", "///");
    let mut rest = plain.as_str();
    for _ in 0..count {
        rest = rest
            .trim_start_matches('/')
            .trim_start_matches(|c| c != '/');
    }
    &path[path.len() - rest.len()..]
}

/// Leaves the headers alone that delimit a message. Connections are shared, so a route could
/// otherwise smuggle requests.
pub(crate) fn change_headers<'a>(
    headers: &mut HeaderMap,
    changes: impl Iterator<Item = &'a HeaderChanges>,
) {
    let name = |name: &String| {
        HeaderName::try_from(name)
            .ok()
            .filter(|name| name != "content-length" && name != "transfer-encoding")
    };
    let parse = |pair: &Pair| {
        Some((
            name(&pair.name)?,
            HeaderValue::from_bytes(pair.value.as_bytes()).ok()?,
        ))
    };

    for HeaderChanges { set, add, remove } in changes {
        for name in remove
            .iter()
            .chain(set.iter().map(|pair| &pair.name))
            .filter_map(name)
        {
            headers.remove(name);
        }
        for (name, value) in set.iter().chain(add).filter_map(parse) {
            headers.append(name, value);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_prefix_is_replaced_by_whole_segments() {
        for (matched, replacement, sent, expected) in [
            ("/a", "/x", "/a/b?c=d", "/x/b?c=d"),
            ("/a/", "/x/", "/a", "/x"),
            ("/a", "", "/a", "/"),
            ("/a/b", "/x", "//a/%2Fb//c", "/x//c"),
            ("/", "/x", "/b/", "/x/b/"),
            ("/a", "/", "/%61/b%3Fc", "/b%3Fc"),
        ] {
            let changes =
                serde_json::from_value(json!({"path": {"replacePrefixMatch": replacement}}))
                    .unwrap();
            assert_eq!(
                new_path(
                    &changes,
                    &PathMatch::PathPrefix(matched.into()),
                    &Uri::from_static(sent)
                ),
                expected
            );
        }
    }

    #[test]
    fn a_filter_cannot_change_the_length_of_a_message() {
        let changes =
            json!({"set": [{"name": "Content-Length", "value": "1"}, {"name": "A", "value": "1"}]});
        let mut headers = HeaderMap::new();
        change_headers(
            &mut headers,
            [serde_json::from_value(changes).unwrap()].iter(),
        );
        assert_eq!(format!("{headers:?}"), r#"{"a": "1"}"#);
    }

    #[test]
    fn repeated_slashes_do_not_get_around_a_rule() {
        let when = json!({"path": {"type": "PathPrefix", "value": "/admin"}});
        let rule =
            json!({"hostname": "a", "when": when, "filters": [], "backends": [], "is_grpc": false});
        let listeners = serde_json::from_value(json!([{"hostname": "a", "rules": [rule]}]));
        let (mut request, ()) = http::Request::get("//admin").body(()).unwrap().into_parts();

        let reply = GatewayPort::new(80, listeners.unwrap()).route("a", &mut request, 0);
        assert!(matches!(reply, Err(Reply::Refuse(_, why)) if why.contains("no valid backend")));
    }
}
