//! Moves this member to a newer data format once it is asked for, and all members read it. Until
//! then, a cluster can go back to an older release.

use std::sync::Arc;

use kontiki_data_dir::format;

use super::Member;
use super::shared::Shared;
use crate::io::offload::blocking;
use crate::transport::Lane;

impl Shared {
    pub(super) async fn raise_format(self: Arc<Self>) {
        let dialer = self.clients.dialer();
        let (mut requested, mut is_retry) = (self.requested_format.subscribe(), false);
        while dialer.versions().format < self.config.format_max {
            if std::mem::replace(&mut is_retry, true)
                && !self.pause(self.config.maintenance.version_check_time).await
            {
                return;
            }
            let request = async {
                requested
                    .wait_for(|format| *format > dialer.versions().format)
                    .await
                    .map(|f| *f)
            };
            let Some(Ok(wanted)) = self.stop.run_until_cancelled(request).await else {
                return;
            };
            // Otherwise the member list may lack an old release that has just been added.
            if self.read_barrier().await.is_err() {
                continue;
            }
            let others = self
                .member_ids()
                .into_iter()
                .filter(|member| *member != self.config.id);
            let others = others
                .map(async |member| self.client(member, Lane::Control)?.versions().await.ok());
            let next = dialer
                .versions()
                .next_format(&futures::future::join_all(others).await)
                .min(wanted);
            if next <= dialer.versions().format {
                continue;
            }
            let dir = self.config.data_dir.clone();
            match blocking(move || format::set(&dir, next)).await {
                Ok(()) => {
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
}

impl Member {
    /// Moves to this data format as soon as all members read it.
    pub fn request_format(&self, format: u16) {
        self.shared
            .requested_format
            .send_if_modified(|present| std::mem::replace(present, format.max(*present)) < format);
    }

    /// The newest data format that this member may write or propose.
    #[must_use]
    pub fn format(&self) -> u16 {
        self.shared.clients.dialer().versions().format
    }
}
