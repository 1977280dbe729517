//! Finds and opens the backup or the snapshot that a user has named, for `restore` and `verify`.

use std::fs::File;
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use kontiki_data_dir::format;
use kontiki_rules::text::escaped;
use kontiki_store::bolt::{Db, Source, trailer};

use super::Progress;
use super::catalog::Catalog;
use super::file::{Backup, Keys, Manifest, ensure_own_objects, is_backup, verify_snapshot};
use super::name::{Name, timestamp};
use super::s3::{self, Bucket};
use super::settings::{Destination, Record};

#[derive(clap::Args, Clone, Debug, Default)]
#[group(skip)]
pub(crate) struct Choice {
    /// A backup or a snapshot: its file, its name in `backup list`, or its s3:// URL. A directory
    /// or a prefix stands for the newest backup in it [default: --backup-dir].
    backup: Option<String>,
}

pub(crate) struct Opened {
    location: String,
    contents: Contents,
}

enum Contents {
    Snapshot(File),
    Backup(Box<Backup>),
}

/// What a restore reads.
pub(crate) struct Input<'a> {
    pub snapshot: Box<dyn Source + 'a>,
    /// Both `None` for a plain snapshot.
    pub keys: Option<Keys>,
    pub manifest: Option<&'a Manifest>,
    /// Where it comes from, and what it says about itself.
    pub title: String,
}

impl Input<'_> {
    /// Fails unless a server can use the snapshot. Returns its revision.
    pub(crate) fn verify(&self) -> Result<i64> {
        let unusable = || format!("cannot use {}", self.title);
        let revision = verify_snapshot(&*self.snapshot).with_context(unusable)?;
        if self.manifest.is_none() {
            ensure_own_objects(&*self.snapshot).with_context(unusable)?;
        }
        Ok(revision)
    }
}

impl Choice {
    /// Checks the header and the passphrase.
    pub(crate) async fn open(&self, given: &Destination, data_dir: &Path) -> Result<Opened> {
        // The restore may be the cure for a damaged directory.
        let destination = given.or(&Record::load(data_dir).unwrap_or_default().destination);
        let (location, file) = find(self.backup.as_deref(), &destination, data_dir).await?;

        // Whoever can write to the bucket or the directory can forge a plain file. A server's own
        // flag is about writing, so only the command's counts.
        let may_be_plain =
            destination.backup_passphrase_file.is_none() || given.backup_allow_plaintext;
        let unproven = format!(
            "{location} is not encrypted, so the passphrase does not prove where it comes from: if \
             you trust it, pass --backup-allow-plaintext"
        );

        if !is_backup(&file) {
            let is_snapshot =
                trailer::is_present(file.metadata()?.len()) && Db::open(&file).is_ok();
            ensure!(
                is_snapshot,
                "{location} is neither a backup nor a complete snapshot"
            );
            ensure!(may_be_plain, unproven);
            return Ok(Opened {
                location,
                contents: Contents::Snapshot(file),
            });
        }

        let backup = Backup::open(file, || destination.passphrase()).context(location.clone())?;
        let manifest = &backup.manifest;
        let release = escaped(&backup.manifest.release);
        ensure!(
            manifest.data_format <= format::NEWEST,
            "{location} has a newer data format: use release {release}"
        );
        ensure!(may_be_plain || manifest.encryption.is_some(), unproven);
        Ok(Opened {
            location,
            contents: Contents::Backup(Box::new(backup)),
        })
    }
}

impl Opened {
    pub(crate) fn input(&self) -> Result<Input<'_>> {
        let location = &self.location;
        match &self.contents {
            Contents::Snapshot(file) => {
                let title = format!("the snapshot {location}");
                Ok(Input {
                    snapshot: Box::new(file.try_clone()?),
                    keys: None,
                    manifest: None,
                    title,
                })
            }
            Contents::Backup(backup) => {
                let manifest = &backup.manifest;
                let contents = backup.contents();
                let keys = Some(contents.keys().context(location.clone())?);
                let member = escaped(&manifest.member);
                let time = timestamp(manifest.unix_s);
                let title = format!("{location}, taken on {member} at {time}");
                Ok(Input {
                    snapshot: Box::new(contents),
                    keys,
                    manifest: Some(manifest),
                    title,
                })
            }
        }
    }
}

/// The location and the file of a backup or a snapshot.
async fn find(
    wanted: Option<&str>,
    destination: &Destination,
    data_dir: &Path,
) -> Result<(String, File)> {
    if let Some(url) = wanted.filter(|wanted| wanted.starts_with("s3://")) {
        let remote = Destination {
            backup_s3: Some(s3::check_url(url)?),
            ..destination.clone()
        };
        return download(remote.bucket()?.expect("it has a URL"), "", data_dir).await;
    }

    let directory = destination.directory(data_dir);
    let path = match wanted {
        None => directory,
        Some(path) if Path::new(path).exists() => path.into(),
        Some(name) if directory.join(name).is_file() => directory.join(name),
        Some(name) => match Name::parse(name)
            .map(|_| destination.bucket())
            .transpose()?
            .flatten()
        {
            Some(bucket) => return download(bucket, name, data_dir).await,
            None => bail!(
                "there is no file {name}, neither here nor in {}",
                directory.display()
            ),
        },
    };

    let path = if path.is_dir() || wanted.is_none() {
        let missing = || {
            format!(
                "no backups in {}: name a file or an s3:// URL",
                path.display()
            )
        };
        let newest = Catalog::Directory(path.clone()).newest().await?;
        path.join(newest.with_context(missing)?.file)
    } else {
        path
    };

    let file = File::open(&path).with_context(|| format!("cannot read {}", path.display()))?;
    Ok((path.display().to_string(), file))
}

/// Fetches `name`. The empty name is the bucket's prefix: an object, or else the newest backup
/// below it.
async fn download(bucket: Bucket, name: &str, data_dir: &Path) -> Result<(String, File)> {
    // Some servers present a prefix as an empty object.
    let (name, size) = match bucket.size(name).await?.filter(|size| *size > 0) {
        Some(size) => (name.to_owned(), size),
        None if name.is_empty() => {
            let newest = Catalog::Bucket(bucket.clone().into()).newest().await?;
            let newest = newest.with_context(|| format!("no backup at {}", bucket.url("")))?;
            (newest.file, newest.bytes)
        }
        None => bail!("no backup at {}", bucket.url(name)),
    };

    // On the disk of the data, because /tmp may be small. The file has no name, so it never
    // outlives the process.
    let directory = data_dir
        .ancestors()
        .find(|dir| dir.is_dir())
        .unwrap_or(Path::new("."));
    let file = tempfile::tempfile_in(directory)
        .with_context(|| format!("cannot write to {}", directory.display()))?;
    bucket
        .download(&name, size, &file, Progress::shown())
        .await?;
    Ok((bucket.url(&name), file))
}
