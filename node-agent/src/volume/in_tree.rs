//! The volumes that a kubelet mounts without a CSI driver: `iscsi`, `fc`, `flexVolume`, and a
//! `local` one whose path is a disk.
//!
//! [`super::csi`] records and attaches them like any other, and calls this module in place of a
//! driver. A disk is staged once for the node, and bind-mounted for each pod. Every step is
//! idempotent, and mount points are removed only by `rmdir`.

#![allow(clippy::disallowed_methods)]

mod fc;
mod file_system;
mod flex;
mod iscsi;
mod scsi;
mod volume;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Pod;
use serde::{Deserialize, Serialize};

use self::file_system::is_mounted;
pub(crate) use self::volume::InTreeVolume;
use self::volume::Kind;
use super::program::ProgramError;
use crate::io::blocking_at;

#[derive(Debug, thiserror::Error)]
pub(crate) enum InTreeError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
    #[error(transparent)]
    Program(#[from] ProgramError),
    #[error("{0} is not valid")]
    Invalid(&'static str),
    #[error("the node has no iscsiadm. Install the package open-iscsi or iscsi-initiator-utils")]
    NoInitiator,
    #[error("another pod of the node uses this LUN with other portals or as another initiator")]
    OtherSession,
    #[error("the node finds no disk for {0}")]
    NoDisk(String),
    #[error("{0} is in use on the node")]
    Busy(PathBuf),
    #[error("{0} has no file system, and a read-only volume is not formatted")]
    Unformatted(PathBuf),
    #[error("{0} contains {1}, but the volume's fsType is {2}")]
    Occupied(PathBuf, String, String),
    #[error("fsck cannot repair {0}: {1}")]
    Damaged(PathBuf, ProgramError),
    #[error("the FlexVolume driver {0} is not installed")]
    NoDriver(PathBuf),
    #[error("a Secret for this FlexVolume driver must have the type {0:?}")]
    SecretType(String),
    #[error("FlexVolume call {0} failed: {1}")]
    Driver(&'static str, String),
}

/// What it takes to release a volume without the API. It is stored, and so has no secrets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Plugin {
    Iscsi(iscsi::Lun),
    Fc(fc::Lun),
    Flex(flex::Driver),
    Local(PathBuf),
}

/// One pod's use of a volume.
pub(super) struct Request<'a> {
    pub pod: &'a Pod,
    pub volume: &'a InTreeVolume,
    pub secrets: BTreeMap<String, ByteString>,
    /// The pod's `fsGroup`.
    pub group: Option<u32>,
    /// The mount point that the node's pods share, alone in its directory.
    pub staging: &'a Path,
    pub target: &'a Path,
}

impl Plugin {
    pub(super) async fn find(
        volume: &InTreeVolume,
        kubelet_dir: &Path,
        node: &str,
    ) -> Result<Self, InTreeError> {
        Ok(match &volume.kind {
            Kind::Iscsi(source) => Self::Iscsi(iscsi::Lun::new(source)?),
            Kind::Fc(source) => Self::Fc(fc::Lun::new(source)?),
            Kind::Local(device) => Self::Local(device.clone()),
            Kind::Flex(driver) => {
                Self::Flex(flex::Driver::init(driver, &volume.name, kubelet_dir, node).await?)
            }
        })
    }

    /// The name of its directories. A kubelet has the same.
    pub(super) fn directory(&self) -> &str {
        match self {
            Self::Iscsi(_) => "kubernetes.io~iscsi",
            Self::Fc(_) => "kubernetes.io~fc",
            Self::Flex(driver) => driver.directory(),
            Self::Local(_) => "kubernetes.io~local-volume",
        }
    }

    /// The LUNs of an iSCSI target share sessions, and so must be handled one at a time.
    pub(super) fn shared_target(&self) -> Option<&str> {
        match self {
            Self::Iscsi(lun) => Some(lun.iqn()),
            Self::Fc(_) | Self::Flex(_) | Self::Local(_) => None,
        }
    }

    pub(super) fn follows_fs_group(&self) -> bool {
        match self {
            Self::Iscsi(_) | Self::Fc(_) | Self::Local(_) => true,
            Self::Flex(driver) => driver.follows_fs_group(),
        }
    }

    /// Whether the two are staged apart, although they lead to the same disk.
    pub(super) fn collides_with(&self, other: &Self) -> bool {
        matches!((self, other), (Self::Iscsi(one), Self::Iscsi(other)) if one != other && one.overlaps(other))
    }

    /// Pods share the disk of volumes with the same identity. One iSCSI LUN can have several
    /// handles, which differ in the spelling or the order of its portals.
    pub(super) fn identity(&self, volume: &InTreeVolume) -> String {
        match self {
            Self::Iscsi(lun) => lun.identity(),
            Self::Fc(_) | Self::Flex(_) | Self::Local(_) => volume.handle.clone(),
        }
    }

    /// Returns the block device of a volume without a file system.
    pub(super) async fn map(&self, request: &Request<'_>) -> Result<PathBuf, InTreeError> {
        let device = self.connect(request).await?;
        if !blocking_at(request.staging, Path::exists).await? {
            scsi::check_unused(&device).await?;
            file_system::make_mount_point(request.staging).await?;
        }
        Ok(device)
    }

    async fn connect(&self, request: &Request<'_>) -> Result<PathBuf, InTreeError> {
        match self {
            Self::Iscsi(lun) => lun.connect(&request.secrets).await,
            Self::Fc(lun) => lun.connect().await,
            Self::Flex(_) => Err(InTreeError::Invalid("volumeMode Block")),
            Self::Local(device) => Ok(device.clone()),
        }
    }

    pub(super) async fn publish(&self, request: &Request<'_>) -> Result<(), InTreeError> {
        if is_mounted(request.target).await? {
            return Ok(());
        }
        if let Self::Flex(driver) = self {
            return driver.publish(request).await;
        }

        if !is_mounted(request.staging).await? {
            let device = self.connect(request).await?;
            file_system::stage(&device, request).await?;
        }
        file_system::bind(request).await
    }

    pub(super) async fn unpublish(&self, target: &Path) -> Result<(), InTreeError> {
        match self {
            Self::Iscsi(_) | Self::Fc(_) | Self::Local(_) => file_system::unmount(target).await?,
            Self::Flex(driver) => driver.unpublish(target).await?,
        }

        // Up to the pod's directory, unless it has other volumes.
        let remove_parents = |target: &Path| {
            let mut parents = target.ancestors().skip(1).take(3);
            parents.try_for_each(std::fs::remove_dir)
        };
        let _ = blocking_at(target, remove_parents).await?;
        Ok(())
    }

    /// Releases a volume that no pod of this node uses.
    pub(super) async fn unstage(&self, staging: &Path) -> Result<(), InTreeError> {
        let directory = staging.with_file_name("");
        // Unlike the mount point, it stays until the volume is released.
        let was_staged = blocking_at(&directory, Path::exists).await?;

        match self {
            Self::Iscsi(lun) => {
                file_system::unmount(staging).await?;
                scsi::remove(lun, was_staged).await?;
                lun.log_out().await?;
            }
            // A disk that was refused may be one of the node's own.
            Self::Fc(_) if !was_staged => {}
            Self::Fc(lun) => {
                file_system::unmount(staging).await?;
                scsi::remove(lun, was_staged).await?;
            }
            Self::Flex(driver) => driver.unstage(staging, was_staged).await?,
            Self::Local(_) => file_system::unmount(staging).await?,
        }

        let _ = file_system::remove_dir(&directory).await;
        Ok(())
    }
}
