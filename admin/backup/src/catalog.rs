//! The backups in a directory or in a bucket, as their headers describe them.
//!
//! Listing, choosing and pruning all start from these entries, so they judge both alike. A name
//! tells neither the cluster nor the revision of a backup, nor whether it is complete.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use futures::{StreamExt as _, stream};
use kontiki_data_dir::identity::ClusterIdentity;
use kontiki_rules::text::escaped;

use super::file::{self, HEADER, Manifest};
use super::limits::S3_HEADERS_AT_ONCE;
use super::name::Name;
use super::s3::Bucket;

pub(crate) enum Catalog {
    Directory(PathBuf),
    Bucket(Box<Bucket>),
}

pub(crate) struct Entry {
    /// The name of the file or the object.
    pub file: String,
    /// `None` if the user has chosen the name.
    pub name: Option<Name>,
    /// A path or a URL that `restore` accepts.
    pub location: String,
    pub bytes: u64,
    pub header: Result<Manifest, HeaderError>,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum HeaderError {
    #[error("{0:#}")]
    Damaged(anyhow::Error),
    /// The backup may be intact, and of any cluster.
    #[error("{0:#}")]
    Unreadable(anyhow::Error),
}

/// Why the latest backup may not be the one that the user wants.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Doubt {
    #[error("cannot be compared with {0}, which is unreadable")]
    Unreadable(String),
    #[error("seems to be of another cluster than {0}")]
    OtherCluster(String),
    #[error("is of a server that was left behind by the restore or recovery before {0}")]
    EarlierEpoch(String),
    #[error("has revision {revision}, but {other} has {higher}")]
    LowerRevision {
        revision: i64,
        other: String,
        higher: i64,
    },
}

impl Catalog {
    /// The backups in the files whose names are `wanted`, oldest first.
    pub(crate) async fn entries(&self, wanted: impl Fn(&str) -> bool) -> Result<Vec<Entry>> {
        match self {
            Self::Directory(directory) => in_directory(directory, wanted),
            Self::Bucket(bucket) => in_bucket(bucket, wanted).await,
        }
    }

    pub(crate) async fn delete(&self, entry: &Entry) -> Result<()> {
        match self {
            Self::Directory(directory) => delete_file(&directory.join(&entry.file)),
            Self::Bucket(bucket) => bucket.delete(&entry.file).await,
        }
    }

    /// The backup that a restore takes if the user names none.
    pub(crate) async fn newest(&self) -> Result<Option<Entry>> {
        let mut entries = self.entries(|_| true).await?;
        let Some(latest) = entries.pop() else {
            return Ok(None);
        };

        if let Some(doubt) = doubt(&latest, &entries) {
            let text = format!("the latest backup, {}, {doubt}", latest.location);
            bail!("{}: name the one to restore", escaped(&text));
        }
        Ok(Some(latest))
    }
}

impl Entry {
    /// `start` is the beginning of the file. Returns `None` if the file is no backup.
    fn new(file: String, location: String, bytes: u64, start: Result<Vec<u8>>) -> Option<Self> {
        let name = Name::parse(&file);
        let has_magic = start.as_ref().is_ok_and(|start| file::has_magic(start));
        if name.is_none() && !has_magic {
            return None;
        }

        let header = start
            .map_err(HeaderError::Unreadable)
            .and_then(|start| Manifest::parse(&start, bytes).map_err(HeaderError::Damaged));
        Some(Self {
            file,
            name,
            location,
            bytes,
            header,
        })
    }

    /// `None` unless the backup is complete, and its header intact.
    pub(crate) fn manifest(&self) -> Option<&Manifest> {
        self.header.as_ref().ok()
    }

    pub(crate) fn cluster(&self) -> Option<ClusterIdentity> {
        self.manifest()?.identity()
    }

    pub(crate) fn revision(&self) -> Option<i64> {
        Some(self.manifest()?.revision)
    }

    /// When it was taken, by the clock of its server.
    pub(crate) fn unix_s(&self) -> Option<u64> {
        let named = self.name.as_ref().map(|name| name.unix_s);
        self.manifest().map(|manifest| manifest.unix_s).or(named)
    }

    pub(crate) fn is_unreadable(&self) -> bool {
        matches!(self.header, Err(HeaderError::Unreadable(_)))
    }
}

/// Works like [`Catalog::entries`], for callers that block.
pub(crate) fn in_directory(directory: &Path, wanted: impl Fn(&str) -> bool) -> Result<Vec<Entry>> {
    let entry = |file: String| {
        let path = directory.join(&file);
        // Another server may have pruned it meanwhile.
        let bytes = path.metadata().ok()?.len();
        let mut start = vec![0; bytes.min(HEADER as u64) as usize];
        let read = File::open(&path).and_then(|file| file.read_exact_at(&mut start, 0));
        let start = read.map(|()| start).map_err(Into::into);
        Entry::new(file, path.display().to_string(), bytes, start)
    };

    let mut files = files(directory)?;
    // An unfinished backup is hidden.
    files.retain(|file| !file.starts_with('.') && wanted(file));
    Ok(oldest_first(files.into_iter().map(entry)))
}

async fn in_bucket(bucket: &Bucket, wanted: impl Fn(&str) -> bool) -> Result<Vec<Entry>> {
    let entry = async |(file, bytes): (String, u64)| {
        let start = bucket.start(&file, bytes.min(HEADER as u64)).await;
        let location = bucket.url(&file);
        Entry::new(file, location, bytes, start.transpose()?)
    };

    let mut objects = bucket.list().await?;
    objects.retain(|(file, _)| wanted(file));
    let entries = stream::iter(objects).map(entry);
    let entries: Vec<_> = entries.buffer_unordered(S3_HEADERS_AT_ONCE).collect().await;
    Ok(oldest_first(entries))
}

fn oldest_first(entries: impl IntoIterator<Item = Option<Entry>>) -> Vec<Entry> {
    let mut entries: Vec<Entry> = entries.into_iter().flatten().collect();
    entries.sort_by_cached_key(|entry| (entry.unix_s(), entry.revision(), entry.file.clone()));
    entries
}

/// The names of all files in a directory, which need not exist.
pub(crate) fn files(directory: &Path) -> Result<Vec<String>> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.and_then(|entries| entries.collect::<io::Result<Vec<_>>>()),
    };
    let entries = entries.with_context(|| format!("cannot read {}", directory.display()))?;
    let files = entries.iter().filter(|entry| entry.path().is_file());
    Ok(files
        .filter_map(|entry| entry.file_name().into_string().ok())
        .collect())
}

pub(crate) fn delete_file(file: &Path) -> Result<()> {
    fs::remove_file(file).with_context(|| format!("cannot prune {}", file.display()))
}

/// The time alone misleads: a reinstalled machine saves an empty cluster, a server that is cut off
/// saves old data, and a clock may be wrong. Revisions are no safer guide, since they may be of
/// different clusters. So the user has to decide if the two disagree.
fn doubt(latest: &Entry, earlier: &[Entry]) -> Option<Doubt> {
    let last_where = |is: &dyn Fn(&Entry) -> bool| {
        let found = earlier.iter().rev().find(|entry| is(entry));
        found.map(|entry| entry.location.clone())
    };

    // If the latest is damaged, opening it says so.
    let revision = latest.revision()?;
    if let Some(other) = last_where(&Entry::is_unreadable) {
        return Some(Doubt::Unreadable(other));
    }

    // In its first moments, a new server has not recorded its cluster.
    let uid = |entry: &Entry| entry.cluster().map(|cluster| cluster.uid);
    if let Some(other) = last_where(&|it| uid(it).is_some() && uid(it) != uid(latest)) {
        return Some(Doubt::OtherCluster(other));
    }

    // A store that is too full to record its epoch has 0.
    if let Some(own) = latest.cluster().filter(|own| own.epoch != 0)
        && let Some(other) = last_where(&|it| it.cluster().is_some_and(|it| it.succeeds(&own)))
    {
        return Some(Doubt::EarlierEpoch(other));
    }

    let highest = earlier.iter().max_by_key(|entry| entry.revision())?;
    let higher = highest.revision().filter(|higher| *higher > revision)?;
    Some(Doubt::LowerRevision {
        revision,
        other: highest.location.clone(),
        higher,
    })
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::name::Reason;

    /// A scheduled backup of 10 bytes by the server `a`, whose location is its time.
    pub(crate) fn entry(unix_s: u64, cluster: &str, revision: i64) -> Entry {
        let name = Name::new(Reason::Scheduled, "a", unix_s);
        let mut manifest = Manifest::default();
        manifest.unix_s = unix_s;
        manifest.cluster = Some(cluster.to_owned());
        manifest.revision = revision;
        Entry {
            file: name.to_string(),
            name: Some(name),
            location: unix_s.to_string(),
            bytes: 10,
            header: Ok(manifest),
        }
    }

    pub(crate) fn faulty(unix_s: u64, error: fn(anyhow::Error) -> HeaderError) -> Entry {
        Entry {
            header: Err(error(anyhow::anyhow!("a fault"))),
            ..entry(unix_s, "", 0)
        }
    }

    #[test]
    fn the_latest_backup_is_taken_only_if_no_other_speaks_against_it() {
        let other = || "1".to_owned();
        let lower = Doubt::LowerRevision {
            revision: 7,
            other: other(),
            higher: 8,
        };

        for (earlier, expected) in [
            (entry(1, "a/1", 5), None),
            (entry(1, "a/2", 7), None),
            (faulty(1, HeaderError::Damaged), None),
            (entry(1, "a/2", 8), Some(lower)),
            (entry(1, "lost/2", 5), Some(Doubt::OtherCluster(other()))),
            (entry(1, "a/3", 5), Some(Doubt::EarlierEpoch(other()))),
            (
                faulty(1, HeaderError::Unreadable),
                Some(Doubt::Unreadable(other())),
            ),
        ] {
            assert_eq!(doubt(&entry(2, "a/2", 7), &[earlier]), expected);
        }

        let of_unknown_cluster = entry(2, "", 7);
        assert_eq!(
            doubt(&of_unknown_cluster, &[entry(1, "a/2", 5)]),
            Some(Doubt::OtherCluster(other()))
        );
    }
}
