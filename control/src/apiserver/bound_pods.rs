//! The pods of each node, for authorization. A cursor into the watch cache catches up on every read, so the view is as
//! recent as the cache, and costs nothing until a node agent sends a request.

use std::sync::Arc;

use kontiki_kinds::verbs::selector::{FieldSelector, LabelSelector};
use parking_lot::Mutex;

use super::watch_cache::{Entry, WatchCache, WatchEvent, Watcher};
use crate::auth::authorization::node::BoundPods;

pub(crate) struct BoundPodsView {
    cache: Arc<WatchCache>,
    state: Mutex<Option<State>>,
}

struct State {
    watcher: Watcher,
    pods: BoundPods,
}

impl BoundPodsView {
    /// `cache` is the watch cache of pods.
    #[must_use]
    pub(crate) fn new(cache: Arc<WatchCache>) -> Self {
        Self { cache, state: Mutex::new(None) }
    }

    /// Catches up with the cache, then calls `read`.
    pub(crate) fn read<T>(&self, read: impl FnOnce(&BoundPods) -> T) -> T {
        let mut state = self.state.lock();
        let current = match state.take() {
            Some(state) => state.catch_up().unwrap_or_else(|| State::start(&self.cache)),
            None => State::start(&self.cache),
        };
        read(&state.insert(current).pods)
    }
}

impl State {
    fn start(cache: &Arc<WatchCache>) -> Self {
        let bound = FieldSelector::parse("spec.nodeName!=").expect("a valid selector");
        let (watcher, pods) = Watcher::from_now(cache.clone(), None, LabelSelector::default(), bound);
        let mut state = Self { watcher, pods: BoundPods::default() };
        pods.iter().for_each(|pod| state.insert(pod));
        state
    }

    /// Applies pending changes. `None` if they are no longer in the cache's history.
    fn catch_up(mut self) -> Option<Self> {
        for event in self.watcher.pending().ok()? {
            match event {
                WatchEvent::Added(pod) | WatchEvent::Modified(pod) => self.insert(&pod),
                WatchEvent::Deleted(pod, _) => self.pods.remove(node_of(&pod), &pod.namespace, &pod.name),
            }
        }
        Some(self)
    }

    fn insert(&mut self, pod: &Entry) {
        self.pods.insert(node_of(pod), &pod.namespace, &pod.name, pod.json.clone());
    }
}

fn node_of(pod: &Entry) -> &str {
    pod.field("spec.nodeName").unwrap_or_default()
}
