//! The rules of all Ingresses as one table.
//!
//! An exact host is preferred to a wildcard, and that to no host. Among the paths of a host, exact ones come first, then the
//! longest. A host that has an owner is served only by the rules and default backends of that namespace.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::HashSet;

use k8s_openapi::api::networking::v1::{HTTPIngressPath, Ingress, IngressBackend};
use kontiki_rules::ingress::{HostOwners, by_age, hosts};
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
    defaults: Vec<(String, Backend)>,
}

#[derive(Debug, Clone)]
struct Rule {
    namespace: String,
    path: String,
    is_exact: bool,
    backend: Backend,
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
            // Requests that match no rule at all go to the oldest default backend, whatever their host is.
            let mut hosts = HashSet::from([HostPattern::Any]);
            for rule in spec.rules.iter().flatten() {
                let host = HostPattern::new(rule.host.as_deref());
                let paths = rule.http.iter().flat_map(|http| &http.paths);
                let rules = paths.map(|path| Rule::new(path, &namespace));
                table.entry(host.clone()).or_default().paths.extend(rules);
                hosts.insert(host);
            }
            if let Some(default) = &spec.default_backend {
                for host in hosts {
                    table.entry(host).or_default().defaults.push((namespace.clone(), backend(default, &namespace)));
                }
            }
        }
        // Stable, so equal rules stay in the order of age.
        table.values_mut().for_each(|rules| rules.paths.sort_by_key(|rule| Reverse((rule.is_exact, rule.path.len()))));
        Self(table)
    }

    /// The backend for a request. `path` is as the client has sent it.
    pub(crate) fn find(&self, host: &str, path: &str) -> Result<Option<&Backend>, AmbiguousPath> {
        let path = plain_path(path)?;
        let owner = self.0.matching(host).next().and_then(|rules| rules.owner.as_ref());
        let counts = |namespace: &String| owner.is_none_or(|owner| owner == namespace);
        let mut rules = self.0.matching(host).flat_map(|rules| &rules.paths);
        let found = rules.find(|rule| rule.matches(&path) && counts(&rule.namespace)).map(|rule| &rule.backend);
        let mut defaults = self.0.matching(host).flat_map(|rules| &rules.defaults);
        Ok(found.or_else(|| defaults.find(|(namespace, _)| counts(namespace)).map(|(_, backend)| backend)))
    }
}

impl Rule {
    fn new(path: &HTTPIngressPath, namespace: &str) -> Self {
        // `ImplementationSpecific` means `Prefix` here. Only such paths may be missing.
        let is_exact = path.path_type == "Exact";
        let text = decode(path.path.as_deref().unwrap_or("/"));
        let text = if is_exact { &text } else { text.trim_end_matches('/') };
        Self {
            namespace: namespace.to_owned(),
            path: text.to_owned(),
            is_exact,
            backend: backend(&path.backend, namespace),
        }
    }

    /// A prefix ends at a slash: `/a` matches `/a/b`, but not `/ab`.
    fn matches(&self, path: &str) -> bool {
        match path.strip_prefix(&self.path) {
            Some("") => true,
            Some(rest) => !self.is_exact && rest.starts_with('/'),
            None => false,
        }
    }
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
