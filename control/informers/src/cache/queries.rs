//! Finds cached objects. Results are ordered by key, unless a method says otherwise.
//!
//! All but [`ObjectCache::iter`] and [`ObjectCache::in_namespace`] take time in proportion to what
//! they find.

use std::collections::BTreeMap;
use std::sync::Arc;

use kontiki_schema::selector::LabelSelector;

use super::{Index, ObjectCache};
use crate::index::Slot;
use crate::object::{Object, selects};
use crate::resource::Key;
use crate::visited;

impl<K: Object> ObjectCache<K> {
    pub fn iter(&self) -> impl Iterator<Item = &Arc<K>> {
        self.objects.slots().values().map(|slot| self.visit(*slot))
    }

    pub fn in_namespace<'a>(&'a self, namespace: &'a str) -> impl Iterator<Item = &'a Arc<K>> {
        self.named(namespace, "")
    }

    /// The objects of a namespace whose names have a prefix.
    pub fn named<'a>(
        &'a self,
        namespace: &'a str,
        prefix: &'a str,
    ) -> impl Iterator<Item = &'a Arc<K>> {
        self.objects
            .slots()
            .range::<Key, _>(Key::new(namespace, prefix)..)
            .take_while(move |(key, _)| key.namespace == namespace && key.name.starts_with(prefix))
            .map(|(_, slot)| self.visit(*slot))
    }

    /// The names of [`Self::named`], and then those of such objects that have just been removed.
    pub fn recent_names<'a>(
        &'a self,
        namespace: &'a str,
        prefix: &'a str,
    ) -> impl Iterator<Item = &'a str> {
        let departed = self
            .departed
            .iter()
            .filter(move |key| key.name.starts_with(prefix) && key.namespace == namespace);
        self.named(namespace, prefix)
            .map(|object| object.name())
            .chain(departed.map(|key| key.name.as_str()))
    }

    pub fn by<'a>(&'a self, index: &Index) -> impl Iterator<Item = &'a Arc<K>> + use<'a, K> {
        self.indexes
            .get(index)
            .into_iter()
            .flat_map(BTreeMap::values)
            .map(|slot| self.visit(*slot))
    }

    /// The number of objects that [`Self::by`] finds.
    pub fn count(&self, index: &Index) -> usize {
        self.indexes.get(index).map_or(0, BTreeMap::len)
    }

    /// The objects that `owner` controls. A reference from another namespace does not count. Needs
    /// [`Index::owner`].
    pub fn owned_by<'a, O: Object>(
        &'a self,
        owner: &O,
    ) -> impl Iterator<Item = &'a Arc<K>> + use<'a, K, O> {
        let namespace = owner.namespace().to_owned();
        self.by(&Index::Controller(owner.uid().to_owned()))
            .filter(move |object| object.namespace() == namespace)
    }

    /// The objects that `owner` controls, and the orphans that it selects. Needs [`Index::owner`]
    /// and [`Index::labels`].
    pub fn claimable(&self, owner: &impl Object, selector: Option<&LabelSelector>) -> Vec<&Arc<K>> {
        let mut found: Vec<_> = self.owned_by(owner).collect();
        let Some(selector) = selector else {
            return found;
        };

        let orphans = vec![Index::Orphan(owner.namespace().to_owned())];
        let candidates = self
            .fewest(pinned(owner.namespace(), selector).chain([orphans]))
            .unwrap_or_default();
        let is_wanted = |object: &&Arc<K>| {
            object.controller().is_none() && selector.matches(|key| object.label(key))
        };

        found.extend(candidates.into_iter().filter(is_wanted));
        sort_by_name(&mut found);
        found
    }

    /// The objects that a selector matches. One that names no value has to read the namespace.
    /// Needs [`Index::labels`].
    pub fn selected<'a>(&'a self, namespace: &'a str, selector: &LabelSelector) -> Vec<&'a Arc<K>> {
        let candidates = self.fewest(pinned(namespace, selector));
        let mut found = candidates.unwrap_or_else(|| self.in_namespace(namespace).collect());
        found.retain(|object| selector.matches(|key| object.label(key)));
        found
    }

    /// The objects with all these labels; nothing for no labels. Needs [`Index::labels`].
    pub fn labelled(&self, namespace: &str, labels: &BTreeMap<String, String>) -> Vec<&Arc<K>> {
        let choices = labels
            .iter()
            .map(|(key, value)| vec![Index::label(namespace, key, value)]);
        let mut found = self.fewest(choices).unwrap_or_default();
        found.retain(|object| selects(labels, object.metadata().labels.as_ref()));
        found
    }

    /// In no particular order, the objects whose selector requires only labels that `object` has.
    /// The caller checks the selector's other terms. Needs [`Index::Selector`].
    pub fn selecting<'a, O: Object>(
        &'a self,
        object: &O,
    ) -> impl Iterator<Item = &'a Arc<K>> + use<'a, K, O> {
        self.indexes
            .matched_by(object)
            .into_iter()
            .flat_map(|index| self.by(&index))
    }

    /// The objects of the choice that has the fewest. The indexes of one choice have no object in
    /// common.
    fn fewest(&self, choices: impl Iterator<Item = Vec<Index>>) -> Option<Vec<&Arc<K>>> {
        let choice = choices
            .min_by_key(|indexes| indexes.iter().map(|index| self.count(index)).sum::<usize>())?;
        let mut found: Vec<&Arc<K>> = choice.iter().flat_map(|index| self.by(index)).collect();
        if choice.len() > 1 {
            sort_by_name(&mut found);
        }
        Some(found)
    }

    fn visit(&self, slot: Slot) -> &Arc<K> {
        visited(self.objects.at(slot))
    }
}

fn sort_by_name<K: Object>(objects: &mut [&Arc<K>]) {
    objects.sort_by(|a, b| a.name().cmp(b.name()));
}

/// Returns the indexes of the possible values of each label that a selector requires.
fn pinned<'a>(
    namespace: &'a str,
    selector: &'a LabelSelector,
) -> impl Iterator<Item = Vec<Index>> + 'a {
    selector.all_pinned().map(move |(key, values)| {
        values
            .iter()
            .map(|value| Index::label(namespace, key, value))
            .collect()
    })
}
