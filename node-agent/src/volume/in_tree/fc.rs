//! Finds the LUNs of Fibre Channel by udev's links. The adapter has already logged in to them.

use std::path::PathBuf;

use k8s_openapi::api::core::v1::FCVolumeSource;
use serde::{Deserialize, Serialize};

use super::InTreeError;
use super::scsi::{self, Disks, ScsiLun};
use crate::io::spawn_blocking;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Lun {
    ByPath { wwns: Vec<String>, number: i32 },
    ById(Vec<String>),
}

impl Lun {
    pub(super) fn new(source: &FCVolumeSource) -> Result<Self, InTreeError> {
        let wwns = source.target_wwns.clone().unwrap_or_default();
        let wwids = source.wwids.clone().unwrap_or_default();

        match source.lun {
            Some(number) if !wwns.is_empty() => Ok(Self::ByPath { wwns, number }),
            _ if !wwids.is_empty() => Ok(Self::ById(wwids)),
            _ => Err(InTreeError::Invalid(
                "fc without wwids, or targetWWNs and lun,",
            )),
        }
    }

    pub(super) async fn connect(&self) -> Result<PathBuf, InTreeError> {
        let (pattern, name) = match self {
            Self::ByPath { wwns, number } => {
                (format!("- - {number}"), format!("LUN {number} of {wwns:?}"))
            }
            Self::ById(wwids) => ("- - -".to_owned(), format!("the WWIDs {wwids:?}")),
        };

        for host in spawn_blocking(hosts_to_scan).await? {
            if let Err(error) = scsi::scan(&host, pattern.clone()).await {
                tracing::debug!(%error, "cannot scan a SCSI host");
            }
        }

        // Only the fabric knows how many paths there are.
        let device = scsi::await_device(self, true).await?;
        device.ok_or(InTreeError::NoDisk(name))
    }

    fn matches(&self, link: &str) -> bool {
        match self {
            Self::ByPath { wwns, number } => wwns.iter().any(|wwn| {
                let adapter =
                    link.strip_suffix(&format!("fc-0x{}-lun-{number}", wwn.to_lowercase()));
                adapter.is_some_and(|name| {
                    name.is_empty() || name.starts_with("pci-") && !name.contains("-iscsi-")
                })
            }),
            // udev replaces blanks.
            Self::ById(wwids) => wwids
                .iter()
                .any(|wwid| link == format!("scsi-{}", wwid.replace(' ', "_"))),
        }
    }
}

impl ScsiLun for Lun {
    fn disks(&self) -> Disks {
        let directory = match self {
            Self::ByPath { .. } => "/dev/disk/by-path",
            Self::ById(_) => "/dev/disk/by-id",
        };

        let links = scsi::names(directory)
            .into_iter()
            .filter(|link| self.matches(link));
        links
            .filter_map(|link| scsi::resolve(format!("{directory}/{link}")))
            .collect()
    }
}

/// Lists the SCSI hosts, except for those of iSCSI: a session would gain LUNs that no pod has asked
/// for, and then never end. Blocks.
fn hosts_to_scan() -> Vec<String> {
    let iscsi_hosts = scsi::names("/sys/class/iscsi_host");
    let mut hosts = scsi::names("/sys/class/scsi_host");
    hosts.retain(|host| !iscsi_hosts.contains(host));
    hosts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_whole_disk_of_the_lun_matches() {
        let by_path = Lun::ByPath {
            wwns: vec!["50A1".into(), "50a2".into()],
            number: 1,
        };
        let by_id = Lun::ById(vec!["1 disk".into()]);

        for (lun, link, is_match) in [
            (&by_path, "pci-0000:41:00.0-fc-0x50a1-lun-1", true),
            (&by_path, "fc-0x50a2-lun-1", true),
            (&by_path, "fc-0x50a2-lun-11", false),
            (&by_path, "fc-0x50a2-lun-1-part1", false),
            (&by_path, "fc-0x50a3-lun-1", false),
            (&by_path, "ip-a:3260-iscsi-iqn.b-fc-0x50a1-lun-1", false),
            (&by_id, "scsi-1_disk", true),
            (&by_id, "scsi-1_disk-part1", false),
        ] {
            assert_eq!(lun.matches(link), is_match, "{link}");
        }
    }
}
