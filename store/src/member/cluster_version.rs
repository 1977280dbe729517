//! Cluster version: the leader polls its members' versions and proposes the lowest. Also handles
//! downgrades.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kontiki_api::etcdserverpb as pb;

use super::propose::Proposer;
use super::read_index::Reads;
use super::replica::Replica;
use crate::command::{ClusterVersion, Command};
use crate::error::StoreError;
use crate::ids::MemberId;
use crate::io::time::timeout_at;
use crate::limits::VERSION_CALL_TIMEOUT;
use crate::maintenance::version::{self, DowngradeError, Version};
use crate::transport::{Kind, Lane};
use crate::version::ETCD_VERSION;

/// Poll interval until the first version is agreed on.
const UNDECIDED_PAUSE: Duration = Duration::from_millis(200);

pub(super) struct ClusterVersions {
    replica: Arc<Replica>,
    reads: Arc<Reads>,
    proposer: Arc<Proposer>,
}

impl ClusterVersions {
    pub(super) fn new(
        replica: &Arc<Replica>,
        reads: &Arc<Reads>,
        proposer: &Arc<Proposer>,
    ) -> Self {
        Self {
            replica: replica.clone(),
            reads: reads.clone(),
            proposer: proposer.clone(),
        }
    }

    pub(super) async fn run(&self) {
        loop {
            let undecided = self.replica.reader.agreed().cluster_version.is_none();
            let length = if undecided {
                UNDECIDED_PAUSE
            } else {
                self.replica.config.maintenance.version_check_time
            };
            if !self.replica.pause(length).await {
                return;
            }

            if self.replica.leader().is_some_and(|leader| leader.is_self) {
                self.update_version().await;
            }
        }
    }

    async fn update_version(&self) {
        let members = self.member_versions().await;
        let agreed = self.replica.reader.agreed();

        if let Some(target) = agreed.downgrade
            && members.iter().all(|member| *member == Some(target))
        {
            tracing::info!(cluster_version = %target, "the cluster has been downgraded");
            self.propose_version(Command::SetDowngrade(pb::DowngradeInfo::default()))
                .await;
            return;
        }

        let decided = version::decide(&members, agreed.downgrade, agreed.cluster_version);
        if decided != agreed.cluster_version
            && let Some(decided) = decided
        {
            self.propose_version(Command::SetClusterVersion(ClusterVersion {
                version: decided.to_string(),
            }))
            .await;
        }
    }

    async fn propose_version(&self, command: Command) {
        if let Err(error) = self.proposer.propose(&command).await {
            tracing::debug!(%error, "cannot update the cluster version, retrying");
        }
    }

    async fn member_versions(&self) -> Vec<Option<Version>> {
        let fetch = |member: MemberId| async move {
            if member == self.replica.config.id {
                return Version::parse(ETCD_VERSION);
            }

            let client = self.replica.client(member, Lane::Control)?;
            let answer = client
                .call(
                    Kind::Version,
                    Bytes::new(),
                    self.replica.links.stretch(VERSION_CALL_TIMEOUT),
                )
                .await
                .ok()?;
            Version::parse(std::str::from_utf8(&answer).ok()?)
        };
        futures::future::join_all(self.replica.member_ids().into_iter().map(fetch)).await
    }

    pub(super) async fn validate_downgrade(
        &self,
        target: &str,
    ) -> Result<(Version, Version), DowngradeRefusal> {
        self.reads.barrier().await?;
        let now = self
            .decided_version()
            .await
            .ok_or(DowngradeRefusal::Rule(DowngradeError::VersionUnknown))?;

        let target = version::validate(
            target,
            Some(now),
            self.replica.reader.agreed().downgrade.is_some(),
        );
        Ok((target.map_err(DowngradeRefusal::Rule)?, now))
    }

    /// The cluster version. Right after the first start, waits until it is decided.
    async fn decided_version(&self) -> Option<Version> {
        let mut changes = self.replica.reader.agreed_version();
        let deadline = self.replica.deadline();
        loop {
            changes.mark_unchanged();
            if let Some(version) = self.replica.reader.agreed().cluster_version {
                return Some(version);
            }
            timeout_at(deadline, changes.changed()).await.ok()?.ok()?;
        }
    }

    pub(super) async fn enable_downgrade(&self, target: &str) -> Result<Version, DowngradeRefusal> {
        let (target, now) = self.validate_downgrade(target).await?;
        let info = pb::DowngradeInfo {
            enabled: true,
            target_version: target.to_string(),
        };
        self.proposer.propose(&Command::SetDowngrade(info)).await?;
        tracing::info!(%target, "downgrade enabled");
        Ok(now)
    }

    pub(super) async fn cancel_downgrade(&self) -> Result<Version, DowngradeRefusal> {
        self.reads.barrier().await?;
        let agreed = self.replica.reader.agreed();
        if agreed.downgrade.is_none() {
            return Err(DowngradeRefusal::Rule(DowngradeError::NoneInFlight));
        }

        self.proposer
            .propose(&Command::SetDowngrade(pb::DowngradeInfo::default()))
            .await?;
        tracing::info!("downgrade cancelled");
        agreed
            .cluster_version
            .ok_or(DowngradeRefusal::Rule(DowngradeError::VersionUnknown))
    }
}

/// A rejected downgrade request.
#[derive(Debug)]
pub enum DowngradeRefusal {
    Rule(DowngradeError),
    Store(StoreError),
}

impl From<StoreError> for DowngradeRefusal {
    fn from(error: StoreError) -> Self {
        Self::Store(error)
    }
}
