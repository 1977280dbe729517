//! What the proxy does with annotations that were written for other Ingress controllers.
//!
//! It enforces source ranges. An Ingress with any other annotation that may restrict access is closed, because serving
//! it would expose what its author has protected. The remaining ones have no effect, and get a warning.

use std::net::IpAddr;

use super::{Ingress, annotation};
use crate::network::{Family, Network};

/// Annotation of an Ingress: the annotations, separated by commas, without which it is safe to serve.
const IGNORED_ANNOTATION: &str = "kontiki/ignored-annotations";

const NGINX: &str = "nginx.ingress.kubernetes.io";
/// The prefixes of the annotations of well-known controllers.
const CONTROLLERS: &[&str] = &[
    NGINX,
    "alb.ingress.kubernetes.io",
    "haproxy-ingress.github.io",
    "haproxy.org",
    "ingress.kubernetes.io",
    "konghq.com",
    "nginx.com",
    "nginx.org",
    "traefik.ingress.kubernetes.io",
];
const ALLOW_LISTS: &[&str] =
    &["allowlist-source-range", "whitelist-source-range", "allow-list", "whitelist", "inbound-cidrs"];
const DENY_LISTS: &[&str] = &["denylist-source-range", "deny-list", "blacklist"];
/// These turn on authentication, or refer to objects that may.
const GUARDS: &[&str] = &[
    "auth-secret",
    "auth-tls-secret",
    "auth-type",
    "auth-url",
    "basic-auth-secret",
    "jwt-key",
    "oauth",
    "plugins",
    "router.middlewares",
    "router.tls.options",
    "security-groups",
];
/// Starts of nginx's directives with which a snippet restricts nothing.
const HARMLESS_DIRECTIVES: &[&str] = &["add_header", "client_", "gzip", "more_", "proxy_", "server_tokens"];

/// Who may reach the backends of an Ingress.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Access {
    /// A client must be in each of them.
    allow_lists: Vec<Vec<Network>>,
    denied: Vec<Network>,
    /// Why nobody may.
    pub closed: Option<String>,
}

enum Meaning {
    Allow(Vec<Network>),
    Deny(Vec<Network>),
    /// With the reason.
    Closed(String),
    NoEffect,
}

impl Access {
    #[must_use]
    pub fn of(ingress: &Ingress) -> Self {
        let mut access = Self::default();
        for (key, meaning) in meanings(ingress) {
            match meaning {
                Meaning::Allow(ranges) => access.allow_lists.push(ranges),
                Meaning::Deny(ranges) => access.denied.extend(ranges),
                Meaning::Closed(why) => drop(access.closed.get_or_insert_with(|| closure(key, &why))),
                Meaning::NoEffect => {}
            }
        }
        if access.is_restricted() && has_regex_paths(ingress) {
            let why = "the Ingress is not served: it restricts access to regular expressions, which are not supported";
            access.closed.get_or_insert_with(|| why.to_owned());
        }
        access
    }

    #[must_use]
    pub fn is_restricted(&self) -> bool {
        *self != Self::default()
    }

    #[must_use]
    pub fn admits(&self, client: IpAddr) -> bool {
        let is_in = |ranges: &Vec<Network>| ranges.iter().any(|range| range.contains(client.to_canonical()));
        self.closed.is_none() && self.allow_lists.iter().all(is_in) && !is_in(&self.denied)
    }
}

/// Whether ingress-nginx would read the paths as regular expressions.
#[must_use]
pub fn has_regex_paths(ingress: &Ingress) -> bool {
    let value = |name: &str| annotation(&ingress.metadata, &format!("{NGINX}/{name}"));
    let is_regex = value("use-regex").is_some_and(|on| ["1", "t", "true"].contains(&on.to_lowercase().as_str()));
    is_regex || value("rewrite-target").is_some()
}

/// What the author of an Ingress has to know about its annotations.
#[must_use]
pub fn annotation_warnings(ingress: &Ingress) -> Vec<String> {
    let ignored = meanings(ingress).filter(|(_, meaning)| matches!(meaning, Meaning::NoEffect));
    let ignored = ignored.map(|(key, _)| format!("the annotation {key} has no effect"));
    Access::of(ingress).closed.into_iter().chain(ignored).collect()
}

fn closure(key: &str, why: &str) -> String {
    format!("the Ingress is not served: {key} {why}; to serve it unprotected, list that in {IGNORED_ANNOTATION}")
}

fn meanings(ingress: &Ingress) -> impl Iterator<Item = (&str, Meaning)> {
    let ignored = annotation(&ingress.metadata, IGNORED_ANNOTATION).unwrap_or_default();
    let ignored: std::collections::HashSet<&str> = ignored.split(',').map(str::trim).collect();
    ingress.metadata.annotations.iter().flatten().filter_map(move |(key, value)| {
        let (_, name) = key.split_once('/').filter(|(prefix, _)| CONTROLLERS.contains(prefix))?;
        // Charts leave annotations empty to turn them off.
        let counts = !value.trim().is_empty() && !ignored.contains(key.as_str());
        counts.then(|| (key.as_str(), meaning(name, value)))
    })
}

fn meaning(name: &str, value: &str) -> Meaning {
    let is_snippet = name.contains("snippet") || name == "config-backend";
    if ALLOW_LISTS.contains(&name) {
        ranges(value).map_or_else(Meaning::Closed, Meaning::Allow)
    } else if DENY_LISTS.contains(&name) {
        ranges(value).map_or_else(Meaning::Closed, Meaning::Deny)
    } else if (GUARDS.contains(&name) && value != "none") || (is_snippet && !is_harmless(value)) {
        Meaning::Closed("may restrict access, and is not supported".to_owned())
    } else {
        Meaning::NoEffect
    }
}

/// Networks or addresses, separated by commas.
fn ranges(list: &str) -> Result<Vec<Network>, String> {
    let single = |text: &str| text.parse().ok().and_then(|address| Network::new(address, Family::of(address).bits()));
    let range = |(index, text): (usize, &str)| {
        let range = Network::parse(text).or_else(|| single(text));
        range.ok_or_else(|| format!("has no address or network as its item {}", index + 1))
    };
    list.split(',').map(str::trim).enumerate().filter(|(_, text)| !text.is_empty()).map(range).collect()
}

fn is_harmless(snippet: &str) -> bool {
    let code = String::from_iter(
        snippet.lines().filter(|line| !line.trim_start().starts_with('#')).flat_map(|line| [line, " "]),
    );
    // Headers often have semicolons in their quoted values.
    let unquoted = String::from_iter(code.split('"').step_by(2));
    let mut directives = unquoted.split([';', '{', '}']).map(str::trim).filter(|directive| !directive.is_empty());
    directives.all(|directive| HARMLESS_DIRECTIVES.iter().any(|start| directive.starts_with(start)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Keys without a prefix are those of ingress-nginx.
    fn ingress(annotations: &[(&str, &str)]) -> Ingress {
        let key = |key: &str| if key.contains('/') { key.to_owned() } else { format!("{NGINX}/{key}") };
        let mut ingress = Ingress::default();
        ingress.metadata.annotations =
            Some(annotations.iter().map(|(name, value)| (key(name), (*value).to_owned())).collect());
        ingress
    }

    /// Whether 10.0.0.1, 10.0.0.2 through an IPv6 socket, and 192.0.2.1 get in.
    #[track_caller]
    fn check(annotations: &[(&str, &str)], expected: &str, warnings: usize) {
        let ingress = ingress(annotations);
        let admits = |client: &str| if Access::of(&ingress).admits(client.parse().unwrap()) { '+' } else { '-' };
        assert_eq!(String::from_iter(["10.0.0.1", "::ffff:10.0.0.2", "192.0.2.1"].map(admits)), expected);
        assert_eq!(annotation_warnings(&ingress).len(), warnings);
    }

    #[test]
    fn source_ranges_are_enforced() {
        check(&[], "+++", 0);
        check(&[("whitelist-source-range", "")], "+++", 0);
        check(&[("whitelist-source-range", "10.0.0.0/8, 2001:db8::/32,")], "++-", 0);
        check(&[("allowlist-source-range", "10.0.0.0/8"), ("denylist-source-range", "10.0.0.1")], "-+-", 0);
        check(&[("haproxy.org/deny-list", "192.0.2.0/24")], "++-", 0);
    }

    #[test]
    fn a_restriction_that_is_not_enforced_closes_the_ingress() {
        check(&[("denylist-source-range", "10.0.0.0/33")], "---", 1);
        check(&[("auth-type", "basic"), ("auth-secret", "users")], "---", 1);
        check(&[("auth-url", "http://login/")], "---", 1);
        check(&[("traefik.ingress.kubernetes.io/router.middlewares", "shop-login@kubernetescrd")], "---", 1);
        check(&[("server-snippet", "add_header A b;\nlocation /config { deny all; }")], "---", 1);
        check(&[("whitelist-source-range", "10.0.0.0/8"), ("use-regex", "True")], "---", 2);
    }

    #[test]
    fn other_annotations_of_controllers_only_get_a_warning() {
        check(&[("proxy-body-size", "8m"), ("cert-manager.io/issuer", "ca")], "+++", 1);
        check(&[("configuration-snippet", "# deny\nmore_set_headers \"A: b; deny\";")], "+++", 1);
        check(
            &[("auth-url", "http://login/"), (IGNORED_ANNOTATION, "a, nginx.ingress.kubernetes.io/auth-url")],
            "+++",
            0,
        );
    }
}
