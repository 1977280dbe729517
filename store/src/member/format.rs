//! Moves this member to a newer data format once all members read it.

use std::sync::Arc;

use kontiki_data_dir::format;

use super::Member;
use super::shared::Shared;
use crate::io::peer::Lane;

impl Shared {
    pub(super) async fn raise_format(self: Arc<Self>) {
        let dialer = self.clients.dialer();
        while dialer.versions().format < self.config.format_max {
            if !self.pause(self.config.maintenance.version_check_time).await {
                return;
            }
            // Otherwise the member list may lack an old release that has just been added.
            if self.read_barrier().await.is_err() {
                continue;
            }
            let others = self.member_ids().into_iter().filter(|member| *member != self.config.id);
            let others = others.map(async |member| self.client(member, Lane::Control)?.versions().await.ok());
            let next = dialer.versions().next_format(&futures::future::join_all(others).await);
            if next == dialer.versions().format {
                continue;
            }
            let dir = self.config.data_dir.clone();
            match tokio::task::spawn_blocking(move || format::set(&dir, next)).await {
                Ok(Ok(())) => {
                    dialer.set_format(next);
                    tracing::info!(format = next, "all members read a newer data format, which is used from now on");
                }
                Ok(Err(error)) => tracing::warn!(%error, "cannot record the new data format, retrying"),
                // The runtime is shutting down.
                Err(_) => return,
            }
        }
    }
}

impl Member {
    /// The newest data format that this member may write or propose.
    #[must_use]
    pub fn format(&self) -> u16 {
        self.shared.clients.dialer().versions().format
    }
}
