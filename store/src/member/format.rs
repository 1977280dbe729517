//! Moves this member to a newer data format once it is asked for, and all members read it. Until
//! then, a cluster can go back to an older release.

use std::sync::Arc;

use kontiki_data_dir::format;
use tokio::sync::watch;

use super::read_index::Reads;
use super::replica::Replica;
use crate::io::offload::blocking;
use crate::transport::Lane;

pub(super) struct DataFormat {
    replica: Arc<Replica>,
    reads: Arc<Reads>,
    requested: watch::Sender<u16>,
}

impl DataFormat {
    pub(super) fn new(replica: &Arc<Replica>, reads: &Arc<Reads>) -> Self {
        Self {
            replica: replica.clone(),
            reads: reads.clone(),
            requested: watch::Sender::new(0),
        }
    }

    pub(super) async fn run(&self) {
        let dialer = self.replica.clients.dialer();
        let mut requested = self.requested.subscribe();
        let mut is_retry = false;
        while dialer.versions().format < self.replica.config.format_max {
            if std::mem::replace(&mut is_retry, true)
                && !self
                    .replica
                    .pause(self.replica.config.maintenance.version_check_time)
                    .await
            {
                return;
            }

            let request = async {
                requested
                    .wait_for(|format| *format > dialer.versions().format)
                    .await
                    .map(|f| *f)
            };
            let Some(Ok(wanted)) = self.replica.stop.run_until_cancelled(request).await else {
                return;
            };

            // Otherwise the member list may lack an old release that has just been added.
            if self.reads.barrier().await.is_err() {
                continue;
            }

            let others = self
                .replica
                .member_ids()
                .into_iter()
                .filter(|member| *member != self.replica.config.id);
            let others = others.map(async |member| {
                self.replica
                    .client(member, Lane::Control)?
                    .versions()
                    .await
                    .ok()
            });

            let next = dialer
                .versions()
                .next_format(&futures::future::join_all(others).await)
                .min(wanted);
            if next <= dialer.versions().format {
                continue;
            }

            let dir = self.replica.config.data_dir.clone();
            match blocking(move || format::set(&dir, next)).await {
                Ok(()) => {
                    // Only once it is on disk: an older release must not start on data in the new
                    // format.
                    dialer.set_format(next);
                    tracing::info!(
                        format = next,
                        "all members read a newer data format, which is used from now on"
                    );
                }
                Err(error) => tracing::warn!(%error, "cannot record the new data format, retrying"),
            }
        }
    }

    pub(super) fn request(&self, format: u16) {
        self.requested
            .send_if_modified(|present| std::mem::replace(present, format.max(*present)) < format);
    }
}
