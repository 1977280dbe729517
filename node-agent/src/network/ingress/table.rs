//! The rules of all Ingresses as one table.
//!
//! An exact host is preferred to a wildcard, and that to no host. Among the paths of a host, exact
//! ones come first, then the longest. A host that has an owner is served only by the rules and
//! default backends of that namespace.

use std::collections::HashSet;
use std::sync::Arc;

use k8s_openapi::api::networking::v1::{HTTPIngressPath, Ingress, IngressBackend};
use kontiki_rules::ingress::{
    CATCH_ALL, HostOwners, Settings, by_age, has_regex_paths, hosts, is_catch_all, path_pattern,
    path_text, paths,
};
use kube::ResourceExt as _;
use percent_encoding::percent_decode_str;
use regex::bytes::Regex;

use super::host::{ByHost, HostPattern};
use super::path::{AmbiguousPath, normalise};
use super::{Backend, Port};
use crate::network::services::ServiceName;

#[derive(Debug, Clone, Default)]
pub(crate) struct Table(ByHost<Rules>);

#[derive(Debug, Clone, Default)]
struct Rules {
    /// The only namespace whose rules count for this host; `None` for all.
    owner: Option<String>,
    paths: Vec<Arc<Rule>>,
    /// `defaultBackend` of the Ingresses that name this host, the oldest first.
    defaults: Vec<Arc<Rule>>,
    /// The namespaces with an entry in `spec.tls` for this host.
    certified_by: HashSet<String>,
}

#[derive(Debug, Clone)]
pub(crate) struct Rule {
    pub namespace: String,
    /// As the Ingress has it.
    pub path: String,
    pub comparison: Comparison,
    pub backend: Backend,
    pub settings: Arc<Settings>,
}

/// How a rule is compared with the normalised path of a request.
#[derive(Debug, Clone)]
pub(crate) enum Comparison {
    Exact(Vec<u8>),
    /// Ends at a slash: `/a` matches `/a/b`, but not `/ab`.
    Prefix(Vec<u8>),
    /// Ends anywhere. So does `ImplementationSpecific` in ingress-nginx, where a restriction of
    /// `/a` covers `/a.php`.
    Start(Vec<u8>),
    Pattern(Regex),
    /// The literal start of a restricted regular expression that cannot be compiled. It covers all
    /// that ingress-nginx would match, so that no such request falls through to an open rule.
    Unsupported(Vec<u8>),
}

impl Table {
    pub(crate) fn new<'a>(
        ingresses: impl IntoIterator<Item = &'a Ingress>,
        owners: &HostOwners,
    ) -> Self {
        let ingresses = by_age(ingresses);
        let with_regex = ingresses.iter().filter(|ingress| has_regex_paths(ingress));
        let regex_hosts: HashSet<_> = with_regex
            .flat_map(|ingress| paths(ingress).map(|(host, _)| (&ingress.metadata.namespace, host)))
            .collect();

        let mut table = Self::default();
        for ingress in &ingresses {
            for host in hosts(ingress) {
                table.rules(Some(host)).owner = owners.owner(host).map(str::to_owned);
            }
            table.add(ingress, owners, |host| {
                regex_hosts.contains(&(&ingress.metadata.namespace, host))
            });
        }

        // Stable, so equal rules stay in the order of age.
        table.0.values_mut().for_each(|rules| {
            rules
                .paths
                .sort_by(|one, other| other.rank().cmp(&one.rank()))
        });
        table
    }

    fn add<'a>(
        &mut self,
        ingress: &'a Ingress,
        owners: &HostOwners,
        has_regex: impl Fn(Option<&'a str>) -> bool,
    ) {
        let Some(spec) = &ingress.spec else { return };
        let namespace = ingress.namespace().unwrap_or_default();

        let settings = Arc::new(Settings::of(ingress));
        let rule = |path: &str, comparison, to: &IngressBackend| {
            let backend = backend(to, &namespace);
            let settings = settings.clone();
            Arc::new(Rule {
                namespace: namespace.clone(),
                path: path.to_owned(),
                comparison,
                backend,
                settings,
            })
        };

        for (index, (host, path)) in paths(ingress).enumerate() {
            let comparisons = comparisons(path, index, &settings, has_regex(host)).into_iter();
            let rules = &mut self.rules(host).paths;
            rules.extend(
                comparisons.map(|comparison| rule(path_text(path), comparison, &path.backend)),
            );
            // `/` is redirected even if no path of the Ingress covers it.
            if settings.redirects.app_root.is_some() {
                rules.push(rule("/", Comparison::Exact(b"/".to_vec()), &path.backend));
            }
        }

        let named = || spec.rules.iter().flatten().map(|rule| rule.host.as_deref());
        if let Some(default) = &spec.default_backend {
            // Requests that match no rule at all go to the oldest default backend, whatever their
            // host is, unless another namespace has asked for them.
            let is_for_all = is_catch_all(ingress) || owners.may_serve(&namespace, CATCH_ALL);
            for host in named()
                .chain(is_for_all.then_some(None))
                .collect::<HashSet<_>>()
            {
                self.rules(host)
                    .defaults
                    .push(rule("/", Comparison::Prefix(Vec::new()), default));
            }
        }

        let certified = || {
            spec.tls
                .iter()
                .flatten()
                .map(|tls| tls.hosts.as_deref().unwrap_or_default())
        };
        // An entry without hosts is for those of the rules.
        let implied = certified()
            .any(<[_]>::is_empty)
            .then(named)
            .into_iter()
            .flatten();
        for host in certified()
            .flatten()
            .map(|host| Some(host.as_str()))
            .chain(implied)
        {
            self.rules(host).certified_by.insert(namespace.clone());
        }
    }

    fn rules(&mut self, host: Option<&str>) -> &mut Rules {
        self.0.entry(HostPattern::new(host)).or_default()
    }

    /// The rule for a request. `path` is as the client has sent it.
    pub(crate) fn find(&self, host: &str, path: &str) -> Result<Option<&Arc<Rule>>, AmbiguousPath> {
        let path = normalise(path)?;
        let owner = self
            .0
            .matching(host)
            .next()
            .and_then(|rules| rules.owner.as_ref());
        let counts = |rule: &Rule| owner.is_none_or(|owner| *owner == rule.namespace);

        let mut rules = self.0.matching(host).flat_map(|rules| &rules.paths);
        let found = rules.find(|rule| counts(rule) && rule.comparison.matches(&path));
        Ok(found.or_else(|| {
            self.0
                .matching(host)
                .flat_map(|rules| &rules.defaults)
                .find(|rule| counts(rule))
        }))
    }

    /// Whether an Ingress of the rule's namespace asks for TLS for the host.
    pub(crate) fn has_certificate(&self, host: &str, rule: &Rule) -> bool {
        self.0
            .matching(host)
            .any(|rules| rules.certified_by.contains(&rule.namespace))
    }
}

/// `has_regex` says whether any path of the host is a regular expression.
fn comparisons(
    path: &HTTPIngressPath,
    index: usize,
    settings: &Settings,
    has_regex: bool,
) -> Vec<Comparison> {
    let text = path_text(path);
    let is_restricted = settings.access.is_restricted();
    let is_regex = settings.paths.is_regex(text);

    let mut all = Vec::new();
    if !is_regex {
        let mut literal: Vec<_> = percent_decode_str(text).collect();
        // The paths of requests have their slashes merged too.
        literal.dedup_by(|one, other| (*one, *other) == (b'/', b'/'));
        all.push(
            match (path.path_type.as_str(), literal.strip_suffix(b"/")) {
                ("Exact", _) => Comparison::Exact(literal),
                (_, Some(trimmed)) => Comparison::Prefix(trimmed.to_vec()),
                ("ImplementationSpecific", None) if is_restricted => Comparison::Start(literal),
                (_, None) => Comparison::Prefix(literal),
            },
        );
    }

    // In ingress-nginx, one regular expression makes all paths of its host so. A restriction may
    // rely on that.
    if is_regex || (is_restricted && has_regex) {
        match path_pattern(text, index) {
            Ok(pattern) => all.push(Comparison::Pattern(pattern)),
            Err(_) if is_restricted => {
                all.push(Comparison::Unsupported(literal_start(text).into()))
            }
            Err(_) => {}
        }
        // There, such a prefix also has a final slash, which counts for its length.
        if !is_regex && path.path_type == "Prefix" && !text.ends_with('/') {
            all.extend(
                path_pattern(&format!("{text}/"), index)
                    .ok()
                    .map(Comparison::Pattern),
            );
        }
    }
    all
}

impl Rule {
    /// The highest comes first. Of two paths of one length, ingress-nginx prefers `/shop` to
    /// `/(.*)` by their bytes.
    fn rank(&self) -> (bool, usize, &[u8], bool) {
        let text: &[u8] = match &self.comparison {
            Comparison::Exact(path) | Comparison::Prefix(path) | Comparison::Start(path) => path,
            // Equal to the prefix `/`.
            Comparison::Pattern(_) if self.path == "/" => &[],
            Comparison::Pattern(pattern) => pattern.as_str().trim_start_matches('^').as_bytes(),
            Comparison::Unsupported(_) => self.path.as_bytes(),
        };
        (
            matches!(self.comparison, Comparison::Exact(_)),
            text.len(),
            text,
            !self.settings.is_canary,
        )
    }
}

impl Comparison {
    fn matches(&self, path: &[u8]) -> bool {
        match self {
            Self::Exact(exact) => path == exact,
            Self::Prefix(prefix) => path
                .strip_prefix(&prefix[..])
                .is_some_and(|rest| matches!(rest, [] | [b'/', ..])),
            Self::Start(start) => path.starts_with(start),
            Self::Pattern(pattern) => pattern.is_match(path),
            Self::Unsupported(start) => path
                .get(..start.len())
                .is_some_and(|found| found.eq_ignore_ascii_case(start)),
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

    let (start, rest) = pattern.split_at(
        pattern
            .find(|c| r"\.+*?()[]{}^$".contains(c))
            .unwrap_or(pattern.len()),
    );
    // These make the character before them optional.
    if rest.starts_with(['*', '?', '{']) {
        start.strip_suffix(|_: char| true).unwrap_or_default()
    } else {
        start
    }
}

fn backend(backend: &IngressBackend, namespace: &str) -> Backend {
    let Some(service) = &backend.service else {
        return Backend::Resource;
    };
    let port = service.port.as_ref();
    let number = port
        .and_then(|port| port.number)
        .filter(|number| *number != 0);
    let port = match (number, port.and_then(|port| port.name.clone())) {
        (None, Some(name)) => Port::Name(name),
        (number, _) => Port::Number(number.unwrap_or_default()),
    };

    let name = ServiceName {
        namespace: namespace.to_owned(),
        name: service.name.clone(),
    };
    Backend::Service { name, port }
}

#[cfg(test)]
mod tests;
