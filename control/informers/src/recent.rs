//! A set of uids that forgets the oldest when it is full.

use std::collections::{HashSet, VecDeque};
use std::sync::Arc;

#[derive(Clone, Debug, Default)]
pub(super) struct RecentUids<const MAX: usize> {
    uids: HashSet<Arc<str>>,
    order: VecDeque<Arc<str>>,
}

impl<const MAX: usize> RecentUids<MAX> {
    pub(super) fn contains(&self, uid: &str) -> bool {
        self.uids.contains(uid)
    }

    pub(super) fn insert(&mut self, uid: Arc<str>) {
        if self.uids.insert(Arc::clone(&uid)) {
            self.order.push_back(uid);
        }

        if self.order.len() > MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.uids.remove(&oldest);
        }
    }
}
