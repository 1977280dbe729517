//! The directory of a development cluster: a new one, or that of an earlier run of any release.

use std::fs::{self, DirBuilder, Metadata, Permissions};
use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use kontiki_auth::pki::adopt_keys;
use kontiki_data_dir::{durable, format};
use kontiki_store::member::member_file;

use super::caller;

/// The start of the names of temporary directories.
pub const TEMPORARY_PREFIX: &str = "kontiki-dev-";
/// A file that marks the directory of a development cluster. Format 1 had none.
const MARKER: &str = "kontiki-dev";
/// Where format 1 cached the cluster's keys.
const FORMAT_1_KEYS: &str = "pki/pki";

/// Creates a private directory for the cluster, or reuses one of this user that is empty or holds a
/// development cluster. Rejects any other, since another user may have planted links and files
/// there.
pub fn claim(root: &Path) -> Result<()> {
    let parent = root.parent().unwrap_or(root);
    fs::create_dir_all(parent).with_context(|| format!("cannot create {}", parent.display()))?;
    match DirBuilder::new().mode(0o700).create(root) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => reuse(root)?,
        created => created.with_context(|| format!("cannot create {}", root.display()))?,
    }

    durable::write(&root.join(MARKER), b"").context("cannot write to the cluster's directory")?;
    format::open(root)?;
    caller::give(root)?;
    caller::create_dir(&root.join("logs"))?;
    Ok(adopt_keys(&root.join(FORMAT_1_KEYS), &root.join("pki"))?)
}

/// Where the cluster of this process is, unless it is kept.
pub fn temporary() -> PathBuf {
    std::env::temp_dir().join(format!("{TEMPORARY_PREFIX}{}", std::process::id()))
}

/// Stops at mount points: a CSI driver may have left a volume mounted.
pub fn remove(dir: &Path) -> Result<()> {
    kontiki_node_agent::io::removal::remove_tree(dir)
        .with_context(|| format!("cannot remove {}", dir.display()))
}

fn reuse(root: &Path) -> Result<()> {
    let unreadable = || format!("cannot read {}", root.display());
    if !is_reusable(root, &fs::symlink_metadata(root).with_context(unreadable)?) {
        bail!(
            "{} exists, but is not a development cluster of this user: choose a new directory with --data-dir",
            root.display()
        );
    }

    format::check(root)?;
    // Keys are written to the servers' directories before the servers check them.
    for entry in fs::read_dir(root).with_context(unreadable)? {
        format::check(&entry.with_context(unreadable)?.path())?;
    }
    fs::set_permissions(root, Permissions::from_mode(0o700))
        .context("cannot restrict access to the cluster's directory")
}

fn is_reusable(root: &Path, found: &Metadata) -> bool {
    let others_may_write = found.mode() & 0o022 != 0;
    let is_empty = || fs::read_dir(root).is_ok_and(|mut entries| entries.next().is_none());
    is_ours(root) && (is_cluster(root) || (!others_may_write && (is_format_1(root) || is_empty())))
}

/// Whether it is a directory of this user, or of the one who ran sudo. A link is none.
pub fn is_ours(root: &Path) -> bool {
    let owners = [
        Some(rustix::process::geteuid().as_raw()),
        caller::behind_sudo().map(|(uid, _)| uid),
    ];
    fs::symlink_metadata(root)
        .is_ok_and(|found| found.is_dir() && owners.contains(&Some(found.uid())))
}

pub fn is_cluster(root: &Path) -> bool {
    root.join(MARKER).is_file()
}

fn is_format_1(root: &Path) -> bool {
    root.join(FORMAT_1_KEYS).is_dir()
}

/// The peer URL of a server: the one that the others know it by, or else a new one with `port`.
pub fn peer_url(root: &Path, name: &str, port: u16) -> String {
    let stored = member_file::load(&root.join(name).join("member"))
        .ok()
        .flatten();
    let own = stored.and_then(|list| list.members.into_iter().find(|member| member.name == name));
    let scheme = if is_format_1(root) { "http" } else { "https" };
    own.and_then(|member| member.peer_urls.into_iter().next())
        .unwrap_or_else(|| format!("{scheme}://127.0.0.1:{port}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clusters_directory_is_private() {
        let parent = tempfile::tempdir().unwrap();
        let (new, empty) = (parent.path().join("a/b"), parent.path().join("empty"));
        DirBuilder::new().mode(0o755).create(&empty).unwrap();
        for root in [new, empty] {
            claim(&root).unwrap();
            assert_eq!(
                fs::metadata(&root).unwrap().permissions().mode() & 0o777,
                0o700
            );
            claim(&root).expect("its own directory can be reused");
        }
    }

    #[test]
    fn a_foreign_directory_is_rejected() {
        let parent = tempfile::tempdir().unwrap();
        let [used, open, link] = ["used", "open", "link"].map(|name| parent.path().join(name));
        fs::create_dir_all(used.join("documents")).unwrap();
        fs::create_dir_all(open.join(FORMAT_1_KEYS)).unwrap();
        fs::set_permissions(&open, Permissions::from_mode(0o777)).unwrap();
        for root in [&used, &open] {
            assert!(
                claim(root)
                    .unwrap_err()
                    .to_string()
                    .contains("is not a development cluster of this user")
            );
        }
        fs::write(open.join(MARKER), "").unwrap();
        std::os::unix::fs::symlink(&open, &link).unwrap();
        let error = claim(&link).unwrap_err().to_string();

        assert!(error.contains("is not a development cluster"), "{error}");
    }
}
