//! The rules of all Ingresses as one table.
//!
//! An exact host is preferred to a wildcard, and that to no host. Among the paths of a host, exact ones come first, then the
//! longest. A host that has an owner is served only by the rules and default backends of that namespace.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::HashSet;
use std::sync::Arc;

use k8s_openapi::api::networking::v1::{HTTPIngressPath, Ingress, IngressBackend};
use kontiki_rules::ingress::{Access, HostOwners, by_age, has_regex_paths, hosts};
use kube::ResourceExt as _;

use super::host::{ByHost, HostPattern};
use super::{Backend, Port};
use crate::network::services::ServiceName;

#[derive(Debug, Clone, Default)]
pub(crate) struct Table(ByHost<Rules>);

#[derive(Debug, Clone, Default)]
struct Rules {
    /// The only namespace whose rules count for this host; `None` for all.
    owner: Option<String>,
    paths: Vec<Rule>,
    /// `defaultBackend` of the Ingresses that name this host, the oldest first, each with its namespace.
    defaults: Vec<(String, Target)>,
}

#[derive(Debug, Clone)]
pub(crate) struct Target {
    pub backend: Backend,
    pub access: Arc<Access>,
}

/// How the path of a rule is compared with that of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Comparison {
    Exact,
    Prefix,
    /// The literal start of a regular expression, in lower case. It covers all that ingress-nginx would match, so that no
    /// request for a closed path falls through to an open rule.
    Start,
}

#[derive(Debug, Clone)]
struct Rule {
    namespace: String,
    path: String,
    comparison: Comparison,
    target: Target,
}

/// A path that could mean different things to this table and to the backend.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct AmbiguousPath;

impl Table {
    #[must_use]
    pub(crate) fn new<'a>(ingresses: impl IntoIterator<Item = &'a Ingress>, owners: &HostOwners) -> Self {
        let mut table = ByHost::<Rules>::default();
        for ingress in by_age(ingresses) {
            let (namespace, Some(spec)) = (ingress.namespace().unwrap_or_default(), &ingress.spec) else { continue };
            for host in hosts(ingress) {
                table.entry(HostPattern::new(Some(host))).or_default().owner = owners.owner(host).map(str::to_owned);
            }
            let access = Arc::new(Access::of(ingress));
            let target = |of: &IngressBackend| Target { backend: backend(of, &namespace), access: access.clone() };
            let is_closed_regex = access.closed.is_some() && has_regex_paths(ingress);
            // Requests that match no rule at all go to the oldest default backend, whatever their host is.
            let mut hosts = HashSet::from([HostPattern::Any]);
            for rule in spec.rules.iter().flatten() {
                let host = HostPattern::new(rule.host.as_deref());
                let paths = rule.http.iter().flat_map(|http| &http.paths);
                let rules = paths.map(|path| Rule::new(path, &namespace, target(&path.backend), is_closed_regex));
                table.entry(host.clone()).or_default().paths.extend(rules);
                hosts.insert(host);
            }
            if let Some(default) = &spec.default_backend {
                for host in hosts {
                    table.entry(host).or_default().defaults.push((namespace.clone(), target(default)));
                }
            }
        }
        // Stable, so equal rules stay in the order of age.
        let rank = |rule: &Rule| Reverse((rule.comparison == Comparison::Exact, rule.path.len()));
        table.values_mut().for_each(|rules| rules.paths.sort_by_key(rank));
        Self(table)
    }

    /// The backend for a request. `path` is as the client has sent it.
    pub(crate) fn find(&self, host: &str, path: &str) -> Result<Option<&Target>, AmbiguousPath> {
        let path = merge_slashes(plain_path(path)?);
        let owner = self.0.matching(host).next().and_then(|rules| rules.owner.as_ref());
        let counts = |namespace: &String| owner.is_none_or(|owner| owner == namespace);
        let mut rules = self.0.matching(host).flat_map(|rules| &rules.paths);
        let found = rules.find(|rule| rule.matches(&path) && counts(&rule.namespace)).map(|rule| &rule.target);
        let mut defaults = self.0.matching(host).flat_map(|rules| &rules.defaults);
        Ok(found.or_else(|| defaults.find(|(namespace, _)| counts(namespace)).map(|(_, target)| target)))
    }
}

impl Rule {
    fn new(path: &HTTPIngressPath, namespace: &str, target: Target, is_regex: bool) -> Self {
        // `ImplementationSpecific` means `Prefix` here. Only such paths may be missing.
        let text = merge_slashes(decode(path.path.as_deref().unwrap_or("/")));
        let (comparison, path) = if is_regex {
            (Comparison::Start, literal_start(&text).to_ascii_lowercase())
        } else if path.path_type == "Exact" {
            (Comparison::Exact, text.into_owned())
        } else {
            (Comparison::Prefix, text.trim_end_matches('/').to_owned())
        };
        Self { namespace: namespace.to_owned(), path, comparison, target }
    }

    fn matches(&self, path: &str) -> bool {
        match self.comparison {
            Comparison::Exact => path == self.path,
            // A prefix ends at a slash: `/a` matches `/a/b`, but not `/ab`.
            Comparison::Prefix => {
                path.strip_prefix(&self.path).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
            }
            Comparison::Start => {
                path.get(..self.path.len()).is_some_and(|start| start.eq_ignore_ascii_case(&self.path))
            }
        }
    }
}

/// What every match of a regular expression starts with.
fn literal_start(pattern: &str) -> &str {
    let mut depth = 0;
    let has_alternatives = pattern.chars().any(|character| {
        depth += i32::from(character == '(') - i32::from(character == ')');
        character == '|' && depth <= 0
    });
    if has_alternatives {
        return "";
    }
    let (start, rest) = pattern.split_at(pattern.find(|c| r"\.+*?()[]{}^$".contains(c)).unwrap_or(pattern.len()));
    // These make the character before them optional.
    if rest.starts_with(['*', '?', '{']) { start.strip_suffix(|_: char| true).unwrap_or_default() } else { start }
}

/// As nginx and most backends do. Otherwise, `//admin` would get around a rule for `/admin`.
fn merge_slashes(path: Cow<'_, str>) -> Cow<'_, str> {
    if !path.contains("//") {
        return path;
    }
    let mut characters = Vec::from_iter(path.chars());
    characters.dedup_by(|one, other| (*one, *other) == ('/', '/'));
    String::from_iter(characters).into()
}

fn backend(backend: &IngressBackend, namespace: &str) -> Backend {
    let Some(service) = &backend.service else { return Backend::Resource };
    let port = service.port.as_ref();
    let number = port.and_then(|port| port.number).filter(|number| *number != 0);
    let port = match (number, port.and_then(|port| port.name.clone())) {
        (None, Some(name)) => Port::Name(name),
        (number, _) => Port::Number(number.unwrap_or_default()),
    };
    let name = ServiceName { namespace: namespace.to_owned(), name: service.name.clone() };
    Backend::Service { name, port }
}

/// The path that rules are compared with.
pub(super) fn plain_path(path: &str) -> Result<Cow<'_, str>, AmbiguousPath> {
    let path = decode(path);
    if path.split('/').any(|segment| matches!(segment, "." | "..")) { Err(AmbiguousPath) } else { Ok(path) }
}

/// Replaces `%2e` and the like, since backends do so too. Otherwise, `/%61dmin` would get around a rule for `/admin`.
pub(super) fn decode(path: &str) -> Cow<'_, str> {
    if !path.contains('%') {
        return path.into();
    }
    let (mut out, mut rest) = (Vec::with_capacity(path.len()), path.as_bytes());
    while let [first, tail @ ..] = rest {
        let digits = tail.get(..2).filter(|digits| *first == b'%' && digits.iter().all(u8::is_ascii_hexdigit));
        let code = digits.and_then(|digits| std::str::from_utf8(digits).ok());
        match code.and_then(|code| u8::from_str_radix(code, 16).ok()) {
            Some(byte) => {
                out.push(byte);
                rest = &tail[2..];
            }
            None => {
                out.push(*first);
                rest = tail;
            }
        }
    }
    String::from_utf8_lossy(&out).into_owned().into()
}

#[cfg(test)]
mod tests;
