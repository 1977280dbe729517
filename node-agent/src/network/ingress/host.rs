//! Host names of Ingresses, with and without a wildcard.

use std::collections::HashMap;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum HostPattern {
    Exactly(String),
    /// `*.example.com`, without the `*`. Stands for exactly one label.
    Below(String),
    Any,
}

impl HostPattern {
    pub(crate) fn new(host: Option<&str>) -> Self {
        match host.unwrap_or_default() {
            "" => Self::Any,
            host => match host.strip_prefix('*') {
                Some(parent) => Self::Below(parent.to_ascii_lowercase()),
                None => Self::Exactly(host.to_ascii_lowercase()),
            },
        }
    }
}

/// Values by host.
#[derive(Debug, Clone)]
pub(crate) struct ByHost<T>(HashMap<HostPattern, T>);

impl<T> Default for ByHost<T> {
    fn default() -> Self {
        Self(HashMap::new())
    }
}

impl<T> ByHost<T> {
    pub(crate) fn entry(
        &mut self,
        host: HostPattern,
    ) -> std::collections::hash_map::Entry<'_, HostPattern, T> {
        self.0.entry(host)
    }

    pub(crate) fn values_mut(&mut self) -> impl Iterator<Item = &mut T> {
        self.0.values_mut()
    }

    /// The values whose pattern matches, the most specific one first.
    pub(crate) fn matching(&self, host: &str) -> impl Iterator<Item = &T> {
        let host = host.trim_end_matches('.').to_ascii_lowercase();
        let parent = host
            .find('.')
            .filter(|at| *at > 0)
            .map(|at| HostPattern::Below(host[at..].to_owned()));
        let patterns = [
            Some(HostPattern::Exactly(host)),
            parent,
            Some(HostPattern::Any),
        ];
        patterns
            .into_iter()
            .flatten()
            .filter_map(|pattern| self.0.get(&pattern))
    }
}
