//! Which watchers a change may concern.
//!
//! Each node watches its own pods, and single Secrets and ConfigMaps. Waking all watchers for every
//! change would cost nodes times changes. So a watcher subscribes to the narrowest [`Topic`] that
//! its selectors imply, and a change wakes the subscribers of its own topics only.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Notify;

use super::{Change, Filter, NODE_NAME};

/// A set of objects that contains all that a watcher selects.
#[derive(Clone, Copy, Debug)]
pub(super) enum Topic {
    /// By its key relative to the prefix.
    Object,
    Node,
    Namespace,
    All,
}

impl Topic {
    /// The topic of a filter, and its value.
    pub(super) fn of(filter: &Filter<'_>, is_namespaced: bool) -> (Self, Box<str>) {
        match (
            filter.key(is_namespaced),
            filter.fields.pinned(NODE_NAME),
            filter.namespace,
        ) {
            (Some(key), ..) => (Self::Object, key.into()),
            (None, Some(node), _) => (Self::Node, node.into()),
            (None, None, Some(namespace)) => (Self::Namespace, namespace.into()),
            (None, None, None) => (Self::All, "".into()),
        }
    }
}

/// A watcher's place in the window. It moves only under the lock of the cache.
#[derive(Debug)]
pub(super) struct Cursor {
    unread: AtomicU64,
    pub(super) wake: Notify,
}

const ALL_READ: u64 = u64::MAX;

impl Cursor {
    pub(super) fn new(unread: Option<u64>) -> Self {
        Self {
            unread: AtomicU64::new(unread.unwrap_or(ALL_READ)),
            wake: Notify::new(),
        }
    }

    /// The position of the first change that the watcher has yet to look at.
    pub(super) fn unread(&self) -> Option<u64> {
        Some(self.unread.load(Ordering::Relaxed)).filter(|position| *position != ALL_READ)
    }

    pub(super) fn set_unread(&self, position: Option<u64>) {
        self.unread
            .store(position.unwrap_or(ALL_READ), Ordering::Relaxed);
    }
}

/// The cursors of one value of a topic, by their addresses.
type Cursors = HashMap<usize, Arc<Cursor>>;

#[derive(Debug, Default)]
pub(super) struct Subscribers([HashMap<Box<str>, Cursors>; 4]);

impl Subscribers {
    pub(super) fn add(&mut self, (topic, value): &(Topic, Box<str>), cursor: &Arc<Cursor>) {
        let cursors = self.0[*topic as usize].entry(value.clone()).or_default();
        cursors.insert(Arc::as_ptr(cursor).addr(), cursor.clone());
    }

    pub(super) fn remove(&mut self, (topic, value): &(Topic, Box<str>), cursor: &Arc<Cursor>) {
        let values = &mut self.0[*topic as usize];
        let Some(cursors) = values.get_mut(value) else {
            return;
        };
        cursors.remove(&Arc::as_ptr(cursor).addr());
        if cursors.is_empty() {
            values.remove(value);
        }
    }

    /// Tells of the change of the object `key` at this position of the window.
    pub(super) fn announce(&self, key: &str, change: &Change, position: u64) {
        let states = [&change.previous, &change.current].into_iter().flatten();
        let topics = states.flat_map(|entry| {
            [
                (Topic::Node, entry.field(NODE_NAME).unwrap_or_default()),
                (Topic::Namespace, &*entry.namespace),
            ]
        });

        for (topic, value) in topics.chain([(Topic::Object, key), (Topic::All, "")]) {
            let cursors = self.0[topic as usize]
                .get(value)
                .into_iter()
                .flat_map(HashMap::values);
            for cursor in cursors.filter(|cursor| cursor.unread().is_none()) {
                cursor.set_unread(Some(position));
                cursor.wake.notify_one();
            }
        }
    }

    /// Lets all watchers find that their window has ended.
    pub(super) fn wake_all(&self) {
        self.0
            .iter()
            .flat_map(HashMap::values)
            .flat_map(HashMap::values)
            .for_each(|cursor| cursor.wake.notify_one());
    }
}
