//! The kinds that are served at one moment.

use std::collections::HashMap;
use std::sync::Arc;

use super::{Kind, builtin, metrics};

/// An immutable snapshot. A request uses one from start to end, so it never sees a kind that is
/// half registered.
#[derive(Debug)]
pub struct Catalog {
    kinds: Vec<Arc<Kind>>,
    /// Positions in `kinds`, by resource.
    index: HashMap<String, Vec<usize>>,
}

impl Catalog {
    /// The kinds of this server and these custom ones, which never replace or overlap them.
    pub fn new(custom: impl IntoIterator<Item = Arc<Kind>>) -> Self {
        let custom = custom.into_iter().filter(|kind| !Self::overlaps(kind));
        Self::of(own().cloned().chain(custom).collect())
    }

    #[must_use]
    pub fn without(mut self, group: &str) -> Self {
        self.kinds.retain(|kind| kind.group != group);
        Self::of(self.kinds)
    }

    fn of(kinds: Vec<Arc<Kind>>) -> Self {
        let mut index = HashMap::<String, Vec<usize>>::new();
        for (at, kind) in kinds.iter().enumerate() {
            index.entry(kind.resource.clone()).or_default().push(at);
        }
        Self { kinds, index }
    }

    /// Whether a custom kind's group-version is built in, or its objects would lie among those of a
    /// built-in kind.
    pub fn overlaps(custom: &Kind) -> bool {
        own().any(|kind| {
            (&kind.group, &kind.version) == (&custom.group, &custom.version)
                || kind.storage_prefix == custom.storage_prefix
        })
    }

    /// All kinds, in discovery order.
    pub fn kinds(&self) -> &[Arc<Kind>] {
        &self.kinds
    }

    /// The kinds with this name of a resource, in all groups and versions, in discovery order.
    pub fn with_resource(&self, resource: &str) -> impl Iterator<Item = &Arc<Kind>> {
        self.index
            .get(resource)
            .into_iter()
            .flatten()
            .map(|at| &self.kinds[*at])
    }

    /// The kind of a resource, such as `pods`.
    pub fn find(&self, group: &str, version: &str, resource: &str) -> Option<&Arc<Kind>> {
        let named = self.index.get(resource)?.iter().map(|at| &self.kinds[*at]);
        named
            .rev()
            .find(|kind| kind.group == group && kind.version == version)
    }
}

/// The kinds that this server provides by itself.
fn own() -> impl Iterator<Item = &'static Arc<Kind>> {
    builtin::kinds().iter().chain(metrics::kinds())
}
