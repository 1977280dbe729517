//! Extends a cache's window back before its first list.
//!
//! Most caches start at their first use, but clients may hold older resource versions, from a write
//! or from another server. A second cache replays the store from there, and hands over its changes.

#![allow(clippy::disallowed_methods)]

use std::time::Instant;

use super::{State, WatchCache, change_size};
use crate::limits;

/// Free positions before the first change. They hold a full window, and a full replay before that.
pub(super) const ROOM: u64 = 2 * limits::WATCH_WINDOW_CHANGES_MAX as u64;

impl WatchCache {
    /// The revision of the last list.
    pub(crate) fn listed_revision(&self) -> i64 {
        self.state.read().listed_revision
    }

    /// Tries to make the window complete after `revision`. If that fails, a watch gets 410.
    pub(crate) async fn backfill(&self, revision: i64) {
        if self.listed_revision() - revision > limits::BACKFILL_REVISIONS_MAX {
            return;
        }

        // Single-flight: after a failover, many watchers arrive with about the same revision.
        let _running = self.backfilling.lock().await;
        let Some((until, cluster_id)) = self.gap_after(revision) else {
            return;
        };

        let past = Self::new(
            self.kind.clone(),
            self.storage.clone(),
            self.converter.clone(),
        );
        let replay = past.replay(cluster_id, revision, until);
        match tokio::time::timeout(limits::CACHE_WAIT, replay).await {
            Ok(Ok(())) => self.state.write().prepend(&mut past.state.write()),
            // Usually the revision has been compacted. A later one may still work.
            Ok(Err(_)) => {}
            // Listing again costs the other watchers less than waiting in turn.
            Err(_) => self.state.write().may_backfill = false,
        }
    }

    /// Where the window starts, and in which of the store's clusters, if it can and must grow.
    fn gap_after(&self, revision: i64) -> Option<(i64, u64)> {
        let state = self.state.read();
        let (_, cluster_id) = state.listed?;
        (state.may_backfill && revision < state.complete_after)
            .then_some((state.complete_after, cluster_id))
    }
}

impl State {
    /// `past` has reached the start of this window.
    fn prepend(&mut self, past: &mut Self) {
        // The window has moved on during the replay.
        if !self.may_backfill {
            return;
        }

        while let Some((arrived, change)) = past.window.pop_back() {
            if change.revision <= self.complete_after {
                self.first_position -= 1;
                self.window_bytes += change_size(&change);
                self.window.push_front((arrived, change));
            }
        }

        self.complete_after = self.complete_after.min(past.complete_after);
        self.may_backfill = past.may_backfill;
        self.trim_window(Instant::now());
    }
}
