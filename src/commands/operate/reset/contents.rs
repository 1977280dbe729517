//! Tells what Kontiki has made in a data directory from everything else, which a reset leaves.
//!
//! People mount disks and shares at any directory that Kontiki names, and keep their own files
//! beside its files. So it deletes by a list of its own names, and never inside a mount point.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use kontiki_admin::layout::{ADDRESS_FILE, CREDENTIALS, LOST_ADDRESS_FILE, WAL_LINK};
use kontiki_admin::{ballast, local};
use kontiki_backup::{self, Disposal};
use kontiki_data_dir::identity;

use super::entries;
use crate::commands::run::node_agent::footprint;
use crate::commands::run::server::founding;

const OF_BOTH: &[&str] = &[
    "format",
    identity::FILE,
    local::BEING_RESET,
    LOST_ADDRESS_FILE,
    "upgrade",
];
const OF_SERVER: &[&str] = &[
    ADDRESS_FILE,
    WAL_LINK,
    kontiki_backup::RECORD,
    kontiki_control::apiserver::identity::SEEN_FILE,
    ballast::FILE,
    founding::TOKEN_FILE,
    local::ETCDCTL_ENV,
    local::KUBECONFIG,
    "control",
    "fixtures",
    "force-new-cluster.pending",
    "force-new-cluster.used",
    "initial-cluster",
    "join-authority",
    "member",
    "member.restoring",
    "pki",
    "restore.building",
    "restore.ready",
];
const OF_MEMBER: &[&str] = &[
    "duplicate-cluster",
    "known-peers",
    "log",
    "members",
    "peer-key",
    "quota",
    "snapshots",
    "state",
    "unconfirmed",
];
const OF_AGENT: &[&str] = &[
    CREDENTIALS,
    kontiki_backup::FORMER_CREDENTIALS,
    footprint::FILE,
    "cni",
    "csi-volumes.json",
    "devices.json",
    "disk-probe",
    "images",
    "join-url",
    "kubelet",
    "logs",
    "pods",
    "resource-claims.json",
    "scratch",
    "volume-disk",
    "volumes",
];

#[derive(Debug, Default)]
pub struct Contents {
    /// The paths to delete, in this order. They include the volumes and the backups.
    pub own: Vec<PathBuf>,
    /// The folders to remove afterwards, if they are empty.
    pub folders: Vec<PathBuf>,
    pub volumes: Vec<PathBuf>,
    pub backups: usize,
    pub kept: Vec<PathBuf>,
}

impl Contents {
    pub fn of(dir: &Path, role: &str, disposal: Disposal) -> Self {
        let mut contents = Self::default();
        for entry in entries(dir) {
            if role == kontiki_admin::layout::SERVER {
                contents.add_of_server(dir, entry, disposal)
            } else {
                contents.add_of_agent(entry)
            }
        }

        // An interrupted reset needs these to resume.
        let last = [
            identity::FILE,
            footprint::FILE,
            kontiki_backup::RECORD,
            local::BEING_RESET,
        ];
        contents
            .own
            .sort_by_key(|path| last.iter().position(|name| *path == dir.join(name)));
        contents
    }

    fn add_of_server(&mut self, dir: &Path, entry: PathBuf, disposal: Disposal) {
        match name(&entry) {
            // Also on a disk of their own: a server cannot join again while it has its old store or
            // keys.
            "member" if is_directory(&entry) => {
                self.descend(entry, |path| is_among(path, OF_MEMBER))
            }
            "pki" => self.own.push(entry),
            "backups" if is_directory(&entry) && !may_be_mount_point(&entry) => {
                let disposable = kontiki_backup::disposable(dir, disposal);
                self.backups = disposable.len();
                self.descend(entry, |path| disposable.iter().any(|file| file == path));
            }
            name => {
                let is_own = is_among(&entry, OF_SERVER)
                    || is_among(&entry, OF_BOTH)
                    || name.starts_with("before-restore-");
                self.add(entry, is_own);
            }
        }
    }

    fn add_of_agent(&mut self, entry: PathBuf) {
        if name(&entry) == "volumes" && is_directory(&entry) && !may_be_mount_point(&entry) {
            let is_volume =
                |path: &Path| name(path).starts_with("pvc-") && !may_be_mount_point(path);
            self.volumes = entries(&entry)
                .into_iter()
                .filter(|path| is_volume(path))
                .collect();
            return self.descend(entry, |path| {
                is_volume(path) || is_among(path, &["disk-id"])
            });
        }

        let is_own = is_among(&entry, OF_AGENT) || is_among(&entry, OF_BOTH);
        self.add(entry, is_own);
    }

    fn add(&mut self, entry: PathBuf, is_own: bool) {
        if is_own && !may_be_mount_point(&entry) {
            self.own.push(entry);
        } else {
            self.kept.push(entry);
        }
    }

    fn descend(&mut self, folder: PathBuf, is_own: impl Fn(&Path) -> bool) {
        let (own, kept): (Vec<PathBuf>, Vec<PathBuf>) =
            entries(&folder).into_iter().partition(|path| is_own(path));
        self.own.extend(own);
        self.kept.extend(kept);
        self.folders.push(folder);
    }
}

fn name(path: &Path) -> &str {
    path.file_name().and_then(OsStr::to_str).unwrap_or_default()
}

/// A crash during a durable write leaves `NAME.ID.next`.
fn is_among(path: &Path, names: &[&str]) -> bool {
    let unfinished = name(path)
        .strip_suffix(".next")
        .and_then(|rest| rest.rsplit_once('.'));
    names.contains(&unfinished.map_or(name(path), |(name, _)| name))
}

fn is_directory(path: &Path) -> bool {
    path.symlink_metadata().is_ok_and(|about| about.is_dir())
}

/// A share that does not answer is one too.
fn may_be_mount_point(path: &Path) -> bool {
    local::is_mount_point(path).unwrap_or(true)
}
