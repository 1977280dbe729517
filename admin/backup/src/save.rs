//! Writes one backup. It gets its name only when it is complete, on the disk and verified.
//!
//! Blocks on the disk, so a server calls it on a thread of its own.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use anyhow::{Context, Result, bail};
use kontiki_admin::text::size;
use kontiki_api::etcdserverpb as pb;
use kontiki_api::etcdserverpb::kv_client::KvClient;
use kontiki_api::etcdserverpb::maintenance_client::MaintenanceClient;
use kontiki_auth::pki::StoreTransport;
use kontiki_data_dir::identity::ClusterIdentity;
use kontiki_data_dir::{durable, format};
use rustix::fs::{FlockOperation, flock};
use tempfile::NamedTempFile;
use tokio::time::timeout;

use super::file::{Backup, Keys, Manifest};
use super::limits::{
    ATTEMPTS_MAX, CATCH_UP_TIMEOUT, DISK_CHECK_BYTES, DISK_RESERVE_BYTES, LARGE_BYTES,
    SNAPSHOT_SILENCE_MAX,
};
use super::name::now_s;
use super::settings::{Destination, Exposed, Record};
use super::{Progress, catalog, share};

/// Starts the name of a backup that is being written.
pub(crate) const UNFINISHED: &str = ".unfinished-kontiki-backup-";

pub(crate) struct SaveOptions<'a> {
    pub data_dir: &'a Path,
    pub file: &'a Path,
    pub member: &'a str,
    /// It has the passphrase, or says whether a plain backup may leave the machine.
    pub destination: &'a Destination,
    pub progress: Progress,
}

impl<'a> SaveOptions<'a> {
    fn directory(&self) -> &'a Path {
        let parent = self.file.parent();
        let parent = parent.filter(|parent| !parent.as_os_str().is_empty());
        parent.unwrap_or(Path::new("."))
    }
}

/// The disk lacks room for a backup.
#[derive(Debug, thiserror::Error)]
#[error(
    "the disk has {} free, but the backup needs {}{}: free some space, or set --backup-dir",
    size(self.free),
    size(self.needed),
    left_for_store(self.reserve)
)]
struct NoRoom {
    free: u64,
    needed: u64,
    reserve: u64,
}

fn left_for_store(reserve: u64) -> String {
    match reserve {
        0 => String::new(),
        bytes => format!(", and must leave {} for the store", size(bytes)),
    }
}

pub(crate) async fn save(
    store: impl StoreTransport + Clone,
    mut options: SaveOptions<'_>,
) -> Result<Manifest> {
    let file = options.file;
    let directory = options.directory();
    let passphrase = options.destination.passphrase()?;
    if options.destination.must_stay_local() && share::is_remote(directory, options.data_dir) {
        bail!(Exposed(directory.display().to_string()));
    }

    durable::create_dir(directory)
        .with_context(|| format!("cannot create {}", directory.display()))?;
    remove_abandoned(directory);

    if !catch_up(store.clone()).await {
        options
            .progress
            .note("No quorum confirms that this server is up to date: saving what it has.");
    }

    for _ in 0..ATTEMPTS_MAX {
        let part = unfinished(directory)
            .with_context(|| format!("cannot write to {}", directory.display()))?;
        let written = write(
            store.clone(),
            part.as_file(),
            passphrase.as_deref(),
            &mut options,
        )
        .await;
        let Some(manifest) = written.with_context(|| format!("cannot save {}", file.display()))?
        else {
            continue;
        };

        // The rename is durable only once the directory is synced.
        let named = part
            .persist(file)
            .map_err(io::Error::from)
            .and_then(|_| File::open(directory)?.sync_all());
        return named
            .map(|()| manifest)
            .with_context(|| format!("cannot save {}", file.display()));
    }

    bail!(
        "the keys in {} keep changing: try again after the rotation",
        options.data_dir.join("pki").display()
    )
}

/// A snapshot is of the member's own state. After a linearizable read, that has every acknowledged
/// write.
async fn catch_up(store: impl StoreTransport) -> bool {
    let request = pb::RangeRequest {
        key: "/kontiki/revision".into(),
        ..Default::default()
    };
    matches!(
        timeout(CATCH_UP_TIMEOUT, KvClient::new(store).range(request)).await,
        Ok(Ok(_))
    )
}

/// A private file that is removed on drop. Its lock says that the writer is alive.
fn unfinished(directory: &Path) -> io::Result<NamedTempFile> {
    let part = tempfile::Builder::new()
        .prefix(UNFINISHED)
        .tempfile_in(directory)?;
    // Where there are no locks, no file is taken for abandoned either.
    let _ = flock(&part, FlockOperation::LockExclusive);
    Ok(part)
}

/// Removes what a killed process has left. An empty file may not have its lock yet.
fn remove_abandoned(directory: &Path) {
    for name in catalog::files(directory)
        .unwrap_or_default()
        .iter()
        .filter(|name| name.starts_with(UNFINISHED))
    {
        let Ok(file) = File::options().write(true).open(directory.join(name)) else {
            continue;
        };
        let is_written = file.metadata().is_ok_and(|metadata| metadata.len() > 0);
        if is_written && flock(&file, FlockOperation::NonBlockingLockExclusive).is_ok() {
            // The next backup tries again.
            let _ = fs::remove_file(directory.join(name));
        }
    }
}

/// `None` if the keys changed while the snapshot was taken, so that neither set may fit it.
async fn write(
    store: impl StoreTransport,
    file: &File,
    passphrase: Option<&[u8]>,
    options: &mut SaveOptions<'_>,
) -> Result<Option<Manifest>> {
    let data_format = format::open(options.data_dir)?;
    let mut backup = Backup::create(file.try_clone()?, options.member, data_format, passphrase)?;
    // A backup without the cluster's identity is better than none.
    backup.manifest.cluster = ClusterIdentity::read(options.data_dir)
        .ok()
        .flatten()
        .map(|identity| identity.to_string());

    let keys = read_keys(options.data_dir)?;
    let mut client = MaintenanceClient::new(store);
    let response = timeout(
        SNAPSHOT_SILENCE_MAX,
        client.snapshot(pb::SnapshotRequest {}),
    )
    .await;
    let mut stream = response
        .context("the store does not answer")?
        .context("cannot fetch a snapshot")?
        .into_inner();
    if read_keys(options.data_dir)? != keys {
        return Ok(None);
    }

    let mut writer = backup.writer();
    let mut written = 0;
    let mut next_check = 0;
    loop {
        let message = timeout(SNAPSHOT_SILENCE_MAX, stream.message())
            .await
            .context("the store does not answer")?;
        let Some(message) = message.context("the snapshot was interrupted")? else {
            break;
        };

        let missing = message.blob.len() as u64 + message.remaining_bytes;
        if written >= next_check {
            make_room(file, options, missing, written + missing)?;
            next_check = written + DISK_CHECK_BYTES;
        }
        options.progress.show("saved", written, written + missing);
        writer.write(&message.blob)?;
        written += message.blob.len() as u64;
    }

    if written > LARGE_BYTES {
        options.progress.note("verifying");
    }
    backup.finish(writer, written, &keys).map(Some)
}

fn read_keys(data_dir: &Path) -> Result<Keys> {
    let folder = data_dir.join("pki");
    let mut keys = Keys::new();
    // Files that end in `.next` are about to replace another file.
    for name in catalog::files(&folder)?
        .into_iter()
        .filter(|name| !name.ends_with(".next"))
    {
        match fs::read(folder.join(&name)) {
            Ok(key) => drop(keys.insert(name, key)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => {
                return Err(error)
                    .with_context(|| format!("cannot read {}", folder.join(name).display()));
            }
        }
    }
    Ok(keys)
}

/// Fails unless `missing` more bytes of a backup of `total` fit on its disk, if need be in place of
/// older backups. Otherwise these would fill a small disk, and be the last for good.
fn make_room(file: &File, options: &SaveOptions<'_>, missing: u64, total: u64) -> Result<()> {
    let data_dir = options.data_dir;
    let Some(lack) = lack_on_disk(file, data_dir, missing, total)? else {
        return Ok(());
    };

    let directory = options.directory();
    let owner = Record::load(data_dir).unwrap_or_default().owner(data_dir);
    let entries = catalog::in_directory(directory, |file| owner.has_named(file))?;
    for old in owner.making_room(entries, lack.needed + lack.reserve - lack.free, now_s()) {
        catalog::delete_file(&directory.join(&old.file))?;
        tracing::warn!(file = old.location, "pruned a backup early, to make room");
        options
            .progress
            .note(&format!("Deleted {}, to make room.", old.location));
    }

    lack_on_disk(file, data_dir, missing, total)?.map_or(Ok(()), |lack| Err(lack.into()))
}

fn lack_on_disk(file: &File, data_dir: &Path, missing: u64, total: u64) -> Result<Option<NoRoom>> {
    let disk = rustix::fs::fstatvfs(file)?;
    // Some network file systems report no sizes.
    if disk.f_blocks == 0 {
        return Ok(None);
    }

    let is_shared = file.metadata()?.dev() == fs::metadata(data_dir)?.dev();
    let free = disk.f_bavail.saturating_mul(disk.f_frsize);
    Ok(lack(free, missing, is_shared.then_some(total)))
}

/// `store_bytes` is the size of the store, if it is on the same disk.
fn lack(free: u64, needed: u64, store_bytes: Option<u64>) -> Option<NoRoom> {
    let reserve = store_bytes.map_or(0, |bytes| bytes + DISK_RESERVE_BYTES);
    (free < needed + reserve).then_some(NoRoom {
        free,
        needed,
        reserve,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_leaves_room_for_the_store() {
        const GB: u64 = 1 << 30;
        assert!(lack(2 * GB, GB, None).is_none() && lack(3 * GB, GB, Some(GB)).is_none());
        for (free, store_bytes) in [(2 * GB, Some(GB)), (GB - 1, None)] {
            let error = lack(free, GB, store_bytes).unwrap().to_string();
            assert!(error.contains("but the backup needs"), "{error}");
        }
    }

    #[test]
    fn only_unfinished_files_without_a_writer_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let (alive, abandoned) = (
            unfinished(dir.path()).unwrap(),
            dir.path().join(format!("{UNFINISHED}x")),
        );
        let files = [alive.path(), &abandoned, &dir.path().join("other")];
        files.iter().for_each(|file| fs::write(file, "x").unwrap());
        remove_abandoned(dir.path());
        assert_eq!(files.map(Path::exists), [true, false, true]);
    }
}
