//! Keeps the [`Gap`]s of the history in the store.
//!
//! One key lists them. A full store takes deletions but no writes, so a second key says that the
//! list is complete: whoever cannot write a record or a gap deletes that key instead. Its absence is
//! a gap everywhere, which ends when a server can add it to the list.

use tokio::time::sleep;

use super::journal::Journal;
use crate::history::gap::{Gap, merged};
use crate::history::record::{GAP_LIST, GAP_LIST_IS_COMPLETE, GAPS};
use crate::storage::{Precondition, StoreFailure, Written};
use crate::{clock, limits};

struct GapList {
    gaps: Vec<Gap>,
    /// 0 if no server has stored a list yet.
    mod_revision: i64,
    is_complete: bool,
}

impl Journal {
    /// Read them after the records: a gap is stored before its records go.
    pub(crate) async fn gaps(&self) -> Result<Vec<Gap>, StoreFailure> {
        Ok(self.gap_list().await?.gaps)
    }

    pub(super) async fn add_gaps(&self, new: &[Gap]) -> Result<(), StoreFailure> {
        loop {
            let list = self.gap_list().await?;
            if new.is_empty() && list.is_complete {
                return Ok(());
            }

            let gaps = merged(list.gaps.into_iter().chain(new.iter().cloned()));
            let value = serde_json::to_vec(&gaps).expect("gaps serialize");
            // Not if it was there: somebody may have deleted it since.
            let completion = (!list.is_complete).then(|| Precondition::Put {
                key: GAP_LIST_IS_COMPLETE.into(),
                value: "true".into(),
            });
            let written =
                self.storage
                    .update(GAP_LIST, value, list.mod_revision, completion.as_slice(), 0);
            if let Written::Done(_) = written.await? {
                return Ok(());
            }
        }
    }

    /// Completes the list as soon as the store takes writes, so that later mistakes are behind the
    /// gap. Never returns.
    pub(super) async fn keep_gap_list_complete(&self) {
        loop {
            while let Err(failure) = self.add_gaps(&[]).await {
                tracing::debug!(%failure, "cannot store the gaps of the history");
                sleep(limits::RECORDS_WRITE_RETRY).await;
            }

            // The server that has opened a gap may be gone.
            let opened = self.recorder.has_opened_gap.notified();
            let _ = tokio::time::timeout(limits::RECORDS_TRIM_INTERVAL, opened).await;
        }
    }

    async fn gap_list(&self) -> Result<GapList, StoreFailure> {
        let page = self.storage.range(GAPS, GAPS, 0, 0).await?;
        let find = |key: &str| page.items.iter().find(|item| item.key == key.as_bytes());
        let Some(stored) = find(GAP_LIST) else {
            return Ok(GapList {
                gaps: Vec::new(),
                mod_revision: 0,
                is_complete: false,
            });
        };

        let listed: Option<Vec<Gap>> = serde_json::from_slice(&stored.value).ok();
        let is_complete = listed.is_some() && find(GAP_LIST_IS_COMPLETE).is_some();
        let mut gaps = listed.unwrap_or_default();
        let start = self.retention_start();
        gaps.retain(|gap| gap.time >= start);
        gaps.extend((!is_complete).then(|| Gap::everywhere(page.revision, clock::timestamp())));

        Ok(GapList {
            gaps: merged(gaps),
            mod_revision: stored.mod_revision,
            is_complete,
        })
    }
}
