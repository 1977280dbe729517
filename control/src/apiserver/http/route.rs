//! Maps paths and methods to routes and API verbs.

use http::Method;
use kontiki_auth::authorization::Verb;

use crate::apiserver::subresource::Subresource;

/// A parsed path under `/api/v1` or `/apis/<group>/<version>`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ResourcePath {
    pub group: String,
    pub version: String,
    pub resource: String,
    pub namespace: Option<String>,
    pub name: Option<String>,
    pub subresource: Option<String>,
    /// Whether the path has the legacy `/watch/` prefix.
    pub watch: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    /// `/healthz`, `/livez`, `/readyz` and their subpaths.
    Health {
        endpoint: String,
        /// Empty for all checks.
        check: String,
    },
    Metrics,
    /// `/metrics/slis`.
    HealthMetrics,
    /// `/statusz`.
    Status,
    Version,
    /// `/.well-known/openid-configuration`.
    OpenIdConfiguration,
    /// `/openid/v1/jwks`.
    OpenIdKeys,
    /// `/api`.
    CoreVersions,
    /// `/apis`.
    Groups,
    /// `/apis/<group>`.
    Group(String),
    /// `/api/v1`, `/apis/<group>/<version>`.
    Resources {
        group: String,
        version: String,
    },
    OpenApiV2,
    OpenApiIndex,
    /// `/openapi/v3/<path>`.
    OpenApi(String),
    Resource(ResourcePath),
    /// `/`.
    Root,
    Unknown,
}

impl ResourcePath {
    pub(super) fn known_subresource(&self) -> Option<Subresource> {
        Subresource::parse(self.subresource.as_deref()?)
    }
}

/// Parses a path.
pub(crate) fn route(path: &str) -> Route {
    let decoded: Option<Vec<String>> = path
        .split('/')
        .filter(|s| !s.is_empty())
        .map(percent_decoded)
        .collect();
    let Some(segments) = decoded else {
        return Route::Unknown;
    };

    let parts: Vec<&str> = segments.iter().map(String::as_str).collect();
    match parts.as_slice() {
        [] => Route::Root,
        [endpoint @ ("healthz" | "livez" | "readyz"), check @ ..] => Route::Health {
            endpoint: (*endpoint).to_owned(),
            check: check.join("/"),
        },
        ["metrics"] => Route::Metrics,
        ["metrics", "slis"] => Route::HealthMetrics,
        ["statusz"] => Route::Status,
        ["version"] => Route::Version,
        [".well-known", "openid-configuration"] => Route::OpenIdConfiguration,
        ["openid", "v1", "jwks"] => Route::OpenIdKeys,
        ["api"] => Route::CoreVersions,
        ["apis"] => Route::Groups,
        ["apis", group] => Route::Group((*group).to_owned()),
        ["api", version] => Route::Resources {
            group: String::new(),
            version: (*version).to_owned(),
        },
        ["apis", group, version] => Route::Resources {
            group: (*group).to_owned(),
            version: (*version).to_owned(),
        },
        ["openapi", "v2"] => Route::OpenApiV2,
        ["openapi", "v3"] => Route::OpenApiIndex,
        ["openapi", "v3", rest @ ..] => Route::OpenApi(rest.join("/")),
        ["api", version, rest @ ..] => resource("", version, rest),
        ["apis", group, version, rest @ ..] => resource(group, version, rest),
        _ => Route::Unknown,
    }
}

fn resource(group: &str, version: &str, rest: &[&str]) -> Route {
    let (watch, rest) = match rest {
        ["watch", rest @ ..] => (true, rest),
        rest => (false, rest),
    };

    let owned = |s: &&str| Some((*s).to_owned());
    let (namespace, rest) = match rest {
        // `namespaces/x` and its subresources refer to the Namespace object.
        ["namespaces", _] | ["namespaces", _, "status" | "finalize"] => (None, rest),
        ["namespaces", namespace, rest @ ..] => (owned(namespace), rest),
        rest => (None, rest),
    };
    let (resource, name, subresource) = match rest {
        [resource] => (*resource, None, None),
        [resource, name] => (*resource, owned(name), None),
        [resource, name, subresource] => (*resource, owned(name), owned(subresource)),
        // What follows is for the proxied server.
        [resource, name, "proxy", ..] => (*resource, owned(name), Some("proxy".to_owned())),
        _ => return Route::Unknown,
    };

    Route::Resource(ResourcePath {
        group: group.to_owned(),
        version: version.to_owned(),
        resource: resource.to_owned(),
        namespace,
        name,
        subresource,
        watch,
    })
}

/// The API verb of a request, for authorization and audit.
pub(crate) fn verb(method: &Method, path: &ResourcePath, watch: bool) -> Verb {
    let collection = path.name.is_none();
    match *method {
        Method::GET | Method::HEAD if (watch && path.subresource.is_none()) || path.watch => {
            Verb::Watch
        }
        Method::GET | Method::HEAD if collection => Verb::List,
        Method::GET | Method::HEAD => Verb::Get,
        Method::POST => Verb::Create,
        Method::PUT => Verb::Update,
        Method::PATCH => Verb::Patch,
        Method::DELETE if collection => Verb::DeleteCollection,
        Method::DELETE => Verb::Delete,
        // As upstream, it has no verb, so only a rule for all verbs allows it.
        _ => Verb::Other,
    }
}

/// Whether a resource can have a handler for the method. Only an authorized client is told.
pub(crate) fn takes(method: &Method, path: &ResourcePath) -> bool {
    match *method {
        Method::GET | Method::POST | Method::PUT | Method::PATCH | Method::DELETE => true,
        Method::HEAD | Method::OPTIONS => path.known_subresource() == Some(Subresource::Proxy),
        _ => false,
    }
}

/// `None` if a segment is not UTF-8, is `.` or `..`, or contains an encoded slash or NUL.
fn percent_decoded(segment: &str) -> Option<String> {
    let mut out = Vec::with_capacity(segment.len());
    let mut bytes = segment.bytes();
    while let Some(byte) = bytes.next() {
        if byte != b'%' {
            out.push(byte);
            continue;
        }

        let hex = [bytes.next()?, bytes.next()?];
        let code = u8::from_str_radix(std::str::from_utf8(&hex).ok()?, 16).ok()?;
        if code == b'/' || code == 0 {
            return None;
        }
        out.push(code);
    }
    String::from_utf8(out)
        .ok()
        .filter(|s| s != "." && s != "..")
}

pub(crate) fn is_signing_request(group: &str, resource: &str) -> bool {
    (group, resource) == ("certificates.k8s.io", "certificatesigningrequests")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn path(text: &str) -> ResourcePath {
        match route(text) {
            Route::Resource(path) => path,
            other => panic!("{text} is {other:?}"),
        }
    }

    #[test]
    fn namespaced_and_cluster_scoped_paths_are_parsed() {
        let pods = path("/api/v1/namespaces/default/pods/a/log");
        assert_eq!(pods.namespace.as_deref(), Some("default"));
        assert_eq!(
            (pods.resource.as_str(), pods.name.as_deref()),
            ("pods", Some("a"))
        );
        assert_eq!(pods.subresource.as_deref(), Some("log"));

        let all = path("/apis/batch/v1/jobs");
        assert_eq!(
            (all.group.as_str(), all.namespace, all.name),
            ("batch", None, None)
        );

        let namespace = path("/api/v1/namespaces/x/finalize");
        assert_eq!(
            (namespace.resource.as_str(), namespace.name.as_deref()),
            ("namespaces", Some("x"))
        );
        assert_eq!(namespace.subresource.as_deref(), Some("finalize"));
        assert!(path("/api/v1/watch/pods").watch);

        let proxy = path("/api/v1/namespaces/default/services/https:a:web/proxy/b/c/");
        assert_eq!(
            (proxy.name.as_deref(), proxy.subresource.as_deref()),
            (Some("https:a:web"), Some("proxy"))
        );
        assert_eq!(verb(&Method::GET, &proxy, true).name(), "get");
    }

    #[test]
    fn escapes_cannot_leave_their_path_segment() {
        assert_eq!(path("/api/v1/nodes/a%2Db").name.as_deref(), Some("a-b"));
        assert_eq!(route("/api/v1/nodes/a%2Fb"), Route::Unknown);
        assert_eq!(route("/api/v1/nodes/%2e%2e"), Route::Unknown);
    }

    #[test]
    fn only_proxies_take_head() {
        let takes_head = |path| match route(path) {
            Route::Resource(path) => takes(&Method::HEAD, &path),
            _ => panic!("{path} is no resource"),
        };
        assert!(takes_head("/api/v1/nodes/a/proxy"));
        assert!(!takes_head("/api/v1/nodes/a"));
    }
}
