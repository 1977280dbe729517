//! Applies the manifests in a directory, at the start and whenever a file changes.
//!
//! Objects are applied on the server side, so fields that a file does not name stay as they are.
//! Nothing is ever deleted: a file that is missing or half written must not take a database with
//! it. What fails is retried, which also settles the order of a CustomResourceDefinition and its
//! objects.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use kontiki_admin::manifest;
use kontiki_admin::manifest::Object;
use kontiki_control::polling;
use kontiki_rules::backoff::Backoff;
use tokio::sync::watch;

pub const DEFAULT_DIR: &str = "/etc/kontiki/manifests";

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(60);
/// Attempts before a refusal is reported; the first ones may only be early.
const QUIET_ATTEMPTS: u32 = 2;
const FILE_SIZE_MAX: u64 = 64 << 20;
const DEPTH_MAX: usize = 8;
/// Further ones are only logged.
const ERRORS_SHOWN_MAX: usize = 10;

/// Inode, size and time of the last change, which `cp -p` cannot set back.
type Stamp = (u64, u64, i64, i64);

struct File {
    stamp: Stamp,
    pending: Vec<Object>,
    errors: Vec<String>,
    attempts: u32,
    due: Instant,
}

/// Never returns. `errors` tells what cannot be applied.
pub async fn follow(client: kube::Client, dir: PathBuf, errors: watch::Sender<Vec<String>>) {
    let mut files: BTreeMap<PathBuf, File> = BTreeMap::new();
    loop {
        let root = dir.clone();
        let mut all_errors = Vec::new();
        let listed = tokio::task::spawn_blocking(move || list(&root, 0))
            .await
            .map_err(io::Error::other)
            .flatten();
        let listed = listed.unwrap_or_else(|error| {
            all_errors.push(format!("{}: {error}", dir.display()));
            BTreeMap::new()
        });

        // A changed file is forgotten here, and so read and applied again below.
        files.retain(|path, file| listed.get(path) == Some(&file.stamp));
        for (path, stamp) in listed {
            if !files.contains_key(&path) {
                files.insert(path.clone(), File::read(&path, stamp).await);
            }
            let Some(file) = files.get_mut(&path) else {
                continue;
            };
            file.apply(&client, &path).await;
            all_errors.extend(
                file.errors
                    .iter()
                    .map(|error| format!("{}: {error}", path.display())),
            );
        }

        all_errors.truncate(ERRORS_SHOWN_MAX);
        errors.send_if_modified(|shown| std::mem::replace(shown, all_errors.clone()) != all_errors);
        polling::tick(POLL_INTERVAL).await;
    }
}

/// The YAML and JSON files below a directory, which need not exist. Hidden ones are those of
/// editors.
fn list(dir: &Path, depth: usize) -> io::Result<BTreeMap<PathBuf, Stamp>> {
    let mut files = BTreeMap::new();
    let entries = match std::fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(files),
        entries => entries?,
    };

    for entry in entries
        .flatten()
        .filter(|entry| !entry.file_name().as_encoded_bytes().starts_with(b"."))
    {
        let path = entry.path();
        let Ok(found) = std::fs::metadata(&path) else {
            continue;
        };
        if found.is_dir() && depth < DEPTH_MAX {
            files.extend(list(&path, depth + 1)?);
        } else if found.is_file() && manifest::has_extension(&path) {
            files.insert(
                path,
                (found.ino(), found.len(), found.ctime(), found.ctime_nsec()),
            );
        }
    }
    Ok(files)
}

impl File {
    async fn read(path: &Path, stamp: Stamp) -> Self {
        let file = path.to_owned();
        let read = move || {
            if stamp.1 > FILE_SIZE_MAX {
                return Err(format!("larger than {} MiB", FILE_SIZE_MAX >> 20));
            }
            manifest::parse(&std::fs::read(file).map_err(|error| error.to_string())?)
        };
        let read = tokio::task::spawn_blocking(read)
            .await
            .unwrap_or_else(|error| Err(error.to_string()));
        let read = read.inspect_err(
            |error| tracing::error!(file = %path.display(), error, "cannot read a manifest"),
        );

        let errors = Vec::from_iter(read.as_ref().err().cloned());
        Self {
            stamp,
            pending: read.unwrap_or_default(),
            errors,
            attempts: 0,
            due: Instant::now(),
        }
    }

    async fn apply(&mut self, client: &kube::Client, path: &Path) {
        if self.pending.is_empty() || Instant::now() < self.due {
            return;
        }

        let mut errors = Vec::new();
        for object in std::mem::take(&mut self.pending) {
            if let Err(error) = object.apply(client).await {
                errors.push(format!("{object}: {error}"));
                self.pending.push(object);
            }
        }

        self.due =
            Instant::now() + Backoff::new(POLL_INTERVAL, RETRY_INTERVAL_MAX).delay(self.attempts);
        self.attempts = self.attempts.saturating_add(1);
        if errors.is_empty() {
            tracing::info!(file = %path.display(), "applied a manifest");
        // Too early to report: what the objects depend on may be in a later file.
        } else if self.attempts <= QUIET_ATTEMPTS {
            return;
        }

        for error in errors.iter().filter(|error| !self.errors.contains(error)) {
            tracing::error!(file = %path.display(), error, "cannot apply a manifest, retrying");
        }
        self.errors = errors;
    }
}
