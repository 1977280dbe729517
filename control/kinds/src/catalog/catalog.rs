//! The kinds that are served at one moment.

use std::collections::HashMap;
use std::sync::Arc;

use super::{Kind, builtin, metrics};

/// An immutable snapshot. A request uses one from start to end, so it never sees a kind that is half registered.
#[derive(Debug)]
pub struct Catalog {
    kinds: Vec<Arc<Kind>>,
    /// Positions in `kinds`, by group, version and resource.
    index: HashMap<(String, String, String), usize>,
}

impl Catalog {
    /// The kinds of this server and these custom ones, which never replace or overlap them.
    #[must_use]
    pub fn new(custom: impl IntoIterator<Item = Arc<Kind>>) -> Self {
        let custom = custom.into_iter().filter(|kind| !Self::overlaps(kind));
        let kinds: Vec<Arc<Kind>> = own().cloned().chain(custom).collect();
        let index = kinds.iter().enumerate().map(|(at, kind)| (path(kind), at)).collect();
        Self { kinds, index }
    }

    /// Whether a custom kind's group-version is built in, or its objects would lie among those of a built-in kind.
    #[must_use]
    pub fn overlaps(custom: &Kind) -> bool {
        own().any(|kind| {
            (&kind.group, &kind.version) == (&custom.group, &custom.version)
                || kind.storage_prefix == custom.storage_prefix
        })
    }

    /// All kinds, in discovery order.
    #[must_use]
    pub fn kinds(&self) -> &[Arc<Kind>] {
        &self.kinds
    }

    /// The kind of a resource, such as `pods`.
    #[must_use]
    pub fn find(&self, group: &str, version: &str, resource: &str) -> Option<&Arc<Kind>> {
        let path = (group.to_owned(), version.to_owned(), resource.to_owned());
        self.index.get(&path).map(|at| &self.kinds[*at])
    }
}

/// The kinds that this server provides by itself.
fn own() -> impl Iterator<Item = &'static Arc<Kind>> {
    builtin::kinds().iter().chain(metrics::kinds())
}

fn path(kind: &Kind) -> (String, String, String) {
    (kind.group.clone(), kind.version.clone(), kind.resource.clone())
}
