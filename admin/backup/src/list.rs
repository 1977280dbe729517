//! `kontiki backup list`. It reads only the headers of local files, and only the names of those in
//! S3.

use std::fs::File;
use std::path::Path;

use anyhow::{Result, bail};
use kontiki_admin::text::{size, titled_table};
use kontiki_rules::text::escaped;
use serde::Serialize;

use super::catalog::{self, Name};
use super::file::{Manifest, is_backup};
use super::s3::Bucket;
use super::settings::{Destination, Record};

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub(crate) struct Arguments {
    /// Output format.
    #[arg(short, long, default_value = "table")]
    output: Format,
    #[command(flatten)]
    destination: Destination,
}

#[derive(clap::ValueEnum, Clone, Copy, Debug)]
enum Format {
    Table,
    Json,
}

#[derive(Default, Serialize)]
pub(crate) struct Entry {
    pub name: String,
    /// A path or a URL that `restore` accepts.
    location: String,
    /// RFC 3339.
    time: String,
    bytes: u64,
    member: String,
    /// The UID of the cluster.
    cluster: Option<String>,
    revision: Option<i64>,
    release: Option<String>,
    encrypted: Option<bool>,
    /// Why the header cannot be read.
    error: Option<String>,
}

impl Arguments {
    pub(crate) async fn run(&self, data_dir: &Path) -> Result<()> {
        let destination = self.destination.or(&Record::load(data_dir)?.destination);
        let directory = destination.directory(data_dir);
        let mut entries = local(&directory)?;
        let remote = async { remote(destination.bucket()?).await }.await;
        // The local ones are shown even if S3 fails.
        let outcome = remote.map(|remote| entries.extend(remote));
        entries.sort_by(|a, b| a.time.cmp(&b.time));

        match self.output {
            Format::Json => println!("{}", serde_json::to_string_pretty(&entries)?),
            Format::Table if entries.is_empty() => {
                eprintln!("No backups in {}.", directory.display())
            }
            Format::Table => print!("{}", table(&entries)),
        }
        outcome
    }
}

/// The backups in a directory under any name, oldest first.
pub(crate) fn local(directory: &Path) -> Result<Vec<Entry>> {
    let mut entries = Vec::new();
    for file in catalog::files(directory)? {
        let path = directory.join(&file);
        let name = Name::parse(&file);
        if name.is_none()
            && (file.starts_with('.') || !File::open(&path).is_ok_and(|file| is_backup(&file)))
        {
            continue;
        }

        let mut entry = name.as_ref().map(named).unwrap_or_default();
        entry.bytes = path.metadata().map_or(0, |metadata| metadata.len());
        let manifest = Manifest::of_file(&path);
        entry.cluster = manifest.as_ref().ok().and_then(Manifest::cluster_uid);
        match manifest {
            Ok(Manifest {
                unix_s,
                member,
                revision,
                release,
                encryption,
                ..
            }) => {
                entry.time = catalog::timestamp(unix_s).to_string();
                entry.member = member;
                entry.revision = Some(revision);
                entry.release = Some(release);
                entry.encrypted = Some(encryption.is_some());
            }
            Err(error) => entry.error = Some(format!("{error:#}")),
        }

        entries.push(Entry {
            name: file,
            location: path.display().to_string(),
            ..entry
        });
    }

    entries.sort_by(|a, b| (&a.time, a.revision, &a.name).cmp(&(&b.time, b.revision, &b.name)));
    Ok(entries)
}

/// The backup that a restore takes from `entries` of [`local`], if there is any.
///
/// Servers may share a directory, and one that was cut off saves old data under a new time.
/// Revisions are no safer guide, since they may be of different clusters, so the user has to decide
/// if the two disagree.
pub(crate) fn newest(entries: &[Entry]) -> Result<Option<&Entry>> {
    let (Some(latest), Some(highest)) = (
        entries.last(),
        entries.iter().max_by_key(|entry| entry.revision),
    ) else {
        return Ok(None);
    };

    let is_of_other_cluster =
        |entry: &&Entry| entry.cluster.is_some() && entry.cluster != latest.cluster;
    if latest.cluster.is_some()
        && let Some(other) = entries.iter().rev().find(is_of_other_cluster)
    {
        let latest = escaped(&latest.location);
        let other = escaped(&other.location);
        bail!(
            "the latest backup, {latest}, is of another cluster than {other}: name the one to restore"
        );
    }

    if let (Some(low), Some(high)) = (latest.revision, highest.revision)
        && low < high
    {
        let latest = escaped(&latest.location);
        let highest = escaped(&highest.location);
        bail!(
            "the latest backup, {latest}, has revision {low}, but {highest} has {high}: name the one to restore"
        );
    }
    Ok(Some(latest))
}

async fn remote(bucket: Option<Bucket>) -> Result<Vec<Entry>> {
    let Some(bucket) = bucket else {
        return Ok(Vec::new());
    };
    let entry = |(name, bytes): (Name, u64)| Entry {
        location: bucket.url(&name.to_string()),
        bytes,
        ..named(&name)
    };
    Ok(bucket.list().await?.into_iter().map(entry).collect())
}

fn named(name: &Name) -> Entry {
    let time = catalog::timestamp(name.unix_s).to_string();
    Entry {
        name: name.to_string(),
        time,
        member: name.member.clone(),
        ..Entry::default()
    }
}

fn table(entries: &[Entry]) -> String {
    let row = |entry: &Entry| {
        let revision = entry
            .revision
            .map_or("-".to_owned(), |revision| revision.to_string());
        let encrypted = entry
            .encrypted
            .map_or("-", |encrypted| if encrypted { "yes" } else { "no" });
        let error = entry
            .error
            .as_ref()
            .map(|error| format!(" ({error})"))
            .unwrap_or_default();
        [
            entry.time.clone(),
            size(entry.bytes),
            revision,
            encrypted.to_owned(),
            format!("{}{error}", entry.location),
        ]
    };
    titled_table(
        ["TIME", "SIZE", "REVISION", "ENCRYPTED", "BACKUP"],
        entries.iter().map(row),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(revisions: &[Option<i64>]) -> Result<Option<String>, String> {
        let entry = |(at, revision)| Entry {
            location: format!("backup-{at}"),
            revision,
            ..Entry::default()
        };
        let entries = Vec::from_iter(revisions.iter().copied().enumerate().map(entry));
        newest(&entries)
            .map(|entry| Some(entry?.location.clone()))
            .map_err(|error| error.to_string())
    }

    #[test]
    fn none_is_taken_unasked_from_the_backups_of_several_clusters() {
        let of = |cluster: Option<&str>| Entry {
            cluster: cluster.map(str::to_owned),
            ..Entry::default()
        };
        assert!(newest(&[None, Some("a"), Some("a")].map(of)).is_ok());
        let refusal = newest(&[Some("lost"), Some("empty")].map(of))
            .err()
            .unwrap();
        assert!(refusal.to_string().contains("is of another cluster"));
    }

    #[test]
    fn the_latest_backup_is_not_taken_unasked_if_another_has_newer_data() {
        assert_eq!(chosen(&[]), Ok(None));
        assert_eq!(
            chosen(&[Some(5), None, Some(7), Some(7)]),
            Ok(Some("backup-3".to_owned()))
        );

        let refusal = "the latest backup, backup-2, has revision 6, but backup-1 has 7: name the one to restore";
        assert_eq!(
            chosen(&[Some(5), Some(7), Some(6)]),
            Err(refusal.to_owned())
        );
    }
}
