//! The backups that each server takes by itself.
//!
//! The next one is due an interval after the newest on the disk, so restarts neither skip nor
//! repeat one. Old backups expire only where a new one has arrived.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, bail};
use kontiki_admin::{machine, net};
use kontiki_control::backup_metrics;
use kontiki_store::edge::{self, EdgeConfig};
use kontiki_store::member::Member;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::Progress;
use super::catalog::{self, Catalog};
use super::limits::{FIRST_DELAY, METRIC_INTERVAL, RETRY_INTERVAL};
use super::name::{Name, Reason, now_s};
use super::save::{SaveOptions, save};
use super::settings::{Destination, Record};

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub struct Schedule {
    /// Time between the backups of this server; 0 turns them off.
    #[arg(long, value_name = "DURATION", default_value = "12h", value_parser = interval)]
    backup_interval: Duration,
    /// How many scheduled backups of this server to keep, in the directory and in S3.
    #[arg(long, value_name = "COUNT", default_value_t = 6, value_parser = clap::value_parser!(u32).range(1..))]
    backup_retention: u32,
    #[command(flatten)]
    destination: Destination,
}

fn interval(text: &str) -> Result<Duration, String> {
    let interval = kontiki_encodings::duration::parse(text)?;
    let is_too_short = !interval.is_zero() && interval < Duration::from_secs(1);
    if is_too_short {
        Err("must be 0, or at least 1s".to_owned())
    } else {
        Ok(interval)
    }
}

impl Schedule {
    /// Refuses settings with which no backup could succeed. Sends no request.
    pub fn check(&self, data_dir: &Path) -> Result<()> {
        let Destination {
            backup_s3,
            backup_s3_endpoint,
            backup_s3_region,
            backup_s3_credentials_file,
            ..
        } = &self.destination;
        self.destination.resolved()?;
        self.destination.passphrase()?;
        self.destination.bucket()?;
        self.destination.ensure_private(data_dir)?;

        let has_details = backup_s3_endpoint.is_some() || backup_s3_region.is_some();
        if backup_s3.is_none() && (has_details || backup_s3_credentials_file.is_some()) {
            tracing::warn!("no backup goes to S3 without --backup-s3");
        }
        Ok(())
    }

    /// Records the settings for the commands, and takes backups until the handle is dropped.
    pub fn start(&self, member: &Member, data_dir: &Path) -> AbortOnDropHandle<()> {
        let name = member.name().to_owned();
        let interval = self.backup_interval;
        let before = Record::load(data_dir).unwrap_or_default();
        let record = Record {
            destination: self
                .destination
                .resolved()
                .unwrap_or_else(|_| self.destination.clone()),
            member: Some(name.clone()),
            interval_s: (!interval.is_zero()).then_some(interval.as_secs()),
            last_error: if interval.is_zero() {
                None
            } else {
                before.last_error.clone()
            },
            last_upload: before.last_upload.clone(),
            first_start_unix_s: if before.member.is_some() {
                before.first_start_unix_s
            } else {
                now_s()
            },
        };
        if record != before {
            store(&record, data_dir);
        }

        let metric = keep_metric(data_dir.to_owned());
        let member = member.clone();
        let data_dir = data_dir.to_owned();
        let retention = self.backup_retention;
        let runner = Runner {
            member,
            name,
            data_dir,
            interval,
            retention,
            record,
        };
        AbortOnDropHandle::new(tokio::spawn(
            async move { tokio::join!(runner.run(), metric).0 },
        ))
    }
}

async fn keep_metric(data_dir: PathBuf) {
    loop {
        let data_dir = data_dir.clone();
        let summary = tokio::task::spawn_blocking(move || super::summary(&data_dir)).await;
        backup_metrics::set_newest(summary.unwrap_or_default().newest_unix_s);
        tokio::time::sleep(METRIC_INTERVAL).await;
    }
}

#[derive(Clone)]
struct Runner {
    member: Member,
    name: String,
    data_dir: PathBuf,
    interval: Duration,
    retention: u32,
    record: Record,
}

impl Runner {
    async fn run(mut self) {
        if self.interval.is_zero() {
            return;
        }

        let stop = CancellationToken::new();
        // Aborting this task does not stop a blocking thread. The token does.
        let _stops_on_abort = stop.clone().drop_guard();
        let mut pause = FIRST_DELAY;
        loop {
            // The directory may be on a network file system that hangs.
            let runner = self.clone();
            let due = tokio::task::spawn_blocking(move || runner.due()).await;
            let due = due.ok().flatten();
            let has_failed = self.record.last_error.is_some();

            let now = SystemTime::now();
            let next = next_run(due, now, pause.min(self.interval), has_failed);
            machine::wait_during(now..next).await;

            let runner = self.clone();
            let stop = stop.clone();
            let outcome = tokio::task::spawn_blocking(move || {
                net::current_thread()?
                    .block_on(stop.run_until_cancelled(runner.catch_up()))
                    .context("the server is stopping")?
            });
            self.report(outcome.await.context("the backup has panicked").flatten());
            pause = RETRY_INTERVAL;
        }
    }

    fn directory(&self) -> PathBuf {
        self.record.destination.directory(&self.data_dir)
    }

    /// The backup from which the schedule counts.
    fn last(&self) -> Option<Name> {
        let owner = self.record.owner(&self.data_dir);
        let entries = catalog::in_directory(&self.directory(), |file| owner.has_named(file));
        let last = owner.last_scheduled(entries.ok()?, now_s())?;

        // One from before the passphrase was set must not be uploaded.
        let is_plain = last.manifest()?.encryption.is_none();
        let has_passphrase = self.record.destination.backup_passphrase_file.is_some();
        last.name.filter(|_| !(is_plain && has_passphrase))
    }

    /// When there is work to do; `None` without a scheduled backup.
    fn due(&self) -> Option<SystemTime> {
        let last = self.last()?;
        // After a failure, the retry comes with a pause.
        if self.awaits_upload(&last) && self.record.last_error.is_none() {
            return Some(SystemTime::now());
        }
        Some(self.due_after(&last))
    }

    fn url(&self, name: &Name) -> Option<String> {
        let prefix = self.record.destination.backup_s3.as_ref()?;
        Some(format!("{}/{name}", prefix.trim_end_matches('/')))
    }

    fn awaits_upload(&self, name: &Name) -> bool {
        let url = self.url(name);
        url.is_some() && url != self.record.last_upload
    }

    fn due_after(&self, last: &Name) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(last.unix_s) + self.interval
    }

    /// Takes a backup if one is due, and does what follows it. So a failed upload is repeated
    /// alone. Returns the latest backup.
    async fn catch_up(&self) -> Result<Name> {
        let directory = self.directory();
        let latest = match self
            .last()
            .filter(|last| SystemTime::now() < self.due_after(last))
        {
            Some(last) => last,
            None => self.take(&directory).await?,
        };

        self.prune(&Catalog::Directory(directory.clone()), &latest)
            .await?;

        if let Some(bucket) = self.record.destination.bucket()? {
            let name = latest.to_string();
            bucket
                .upload(&directory.join(&name), &name, Progress::default())
                .await?;
            tracing::info!(url = bucket.url(&name), "uploaded a backup");
            self.prune(&Catalog::Bucket(bucket.into()), &latest).await?;
        }
        Ok(latest)
    }

    async fn prune(&self, catalog: &Catalog, latest: &Name) -> Result<()> {
        let owner = self.record.owner(&self.data_dir);
        let is_candidate = |file: &str| {
            owner.has_named(file) && Name::parse(file).is_some_and(|name| name.is_scheduled())
        };
        let entries = catalog.entries(is_candidate).await?;

        // This also tells of a bucket without the right to get, where nothing would ever expire.
        let arrived = entries.iter().find(|it| it.name.as_ref() == Some(latest));
        if let Some(entry) = arrived
            && let Err(error) = &entry.header
        {
            bail!("cannot read {} back: {error}", entry.location);
        }

        for old in owner.expired(entries, latest, self.retention) {
            catalog.delete(&old).await?;
        }
        Ok(())
    }

    async fn take(&self, directory: &Path) -> Result<Name> {
        let name = Name::unused(Reason::Scheduled, &self.name, directory);
        let file = &directory.join(name.to_string());
        let data_dir = &self.data_dir;
        let progress = Progress::default();
        let options = SaveOptions {
            data_dir,
            file,
            member: &self.name,
            destination: &self.record.destination,
            progress,
        };

        let manifest = save(
            edge::embedded(self.member.clone(), EdgeConfig::default()),
            options,
        )
        .await?;
        backup_metrics::set_newest(Some(name.unix_s));
        tracing::info!(file = %file.display(), revision = manifest.revision, "saved a backup");
        Ok(name)
    }

    fn report(&mut self, outcome: Result<Name>) {
        let before = self.record.clone();
        match outcome {
            Ok(latest) => {
                self.record.last_error = None;
                self.record.last_upload = self.url(&latest);
            }
            Err(error) => {
                backup_metrics::count_failure();
                tracing::error!("the scheduled backup has failed: {error:#}");
                self.record.last_error = Some(format!("{error:#}"));
            }
        }

        if self.record != before {
            store(&self.record, &self.data_dir);
        }
    }
}

/// A failure is only logged, because the server does not need the record.
fn store(record: &Record, data_dir: &Path) {
    if let Err(error) = record.store(data_dir) {
        tracing::warn!("{error:#}");
    }
}

/// `due` is `None` without a scheduled backup.
fn next_run(
    due: Option<SystemTime>,
    now: SystemTime,
    pause: Duration,
    has_failed: bool,
) -> SystemTime {
    match due {
        Some(due) if !has_failed => due,
        // What has failed came after the backup, such as its upload.
        Some(due) if due > now => due.min(now + pause),
        _ => now + pause,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_backup_is_taken_when_due_and_only_then_are_old_ones_pruned() {
        let dir = tempfile::tempdir().unwrap();
        let (member, backups) = (
            crate::tests::member(dir.path()).await,
            dir.path().join("backups"),
        );
        let old = [
            "manual-a-20200101",
            "scheduled-a-20200102",
            "scheduled-a-20200103",
        ];
        let old = old.map(|name| backups.join(format!("{name}T000000Z.backup")));
        std::fs::create_dir(&backups).unwrap();
        old.iter()
            .for_each(|file| std::fs::write(file, "").unwrap());
        let passphrase = dir.path().join("passphrase");
        let destination = Destination {
            backup_passphrase_file: Some(passphrase.clone()),
            ..Destination::default()
        };
        let mut runner = Runner {
            member: member.clone(),
            name: "a".into(),
            data_dir: dir.path().into(),
            interval: Duration::from_secs(3600),
            retention: 2,
            record: Record {
                destination,
                member: Some("a".into()),
                ..Record::default()
            },
        };

        let outcome = runner.catch_up().await;
        runner.report(outcome);
        assert!(
            crate::summary(dir.path())
                .last_error
                .unwrap()
                .contains("cannot read the passphrase")
        );
        assert_eq!(catalog::files(&backups).unwrap().len(), 3);

        std::fs::write(passphrase, "secret").unwrap();
        let started = now_s();
        for _ in 0..2 {
            let outcome = runner.catch_up().await;
            runner.report(outcome);
            assert_eq!(
                old.each_ref().map(|file| file.exists()),
                [true, false, true]
            );
        }
        let summary = crate::summary(dir.path());
        assert!(
            summary.last_error.is_none() && summary.newest_unix_s >= Some(started),
            "{summary:?}"
        );
        member.shutdown().await;
    }

    #[tokio::test]
    async fn backups_from_before_the_first_start_are_pruned_only_after_an_upgrade() {
        for (record, is_kept) in [(None, true), (Some(r#"{"member": "a"}"#), false)] {
            let dir = tempfile::tempdir().unwrap();
            let (member, backups) = (
                crate::tests::member(dir.path()).await,
                dir.path().join("backups"),
            );
            let old = backups.join("scheduled-a-20200101T000000Z.backup");
            std::fs::create_dir(&backups).unwrap();
            std::fs::write(&old, "").unwrap();
            if let Some(record) = record {
                std::fs::write(dir.path().join(crate::RECORD), record).unwrap();
            }

            // The second start must not move the time. Neither takes a backup by itself.
            let schedule = Schedule {
                backup_interval: Duration::ZERO,
                backup_retention: 1,
                destination: Destination::default(),
            };
            for _ in 0..2 {
                drop(schedule.start(&member, dir.path()));
            }
            let runner = Runner {
                member: member.clone(),
                name: "a".into(),
                data_dir: dir.path().into(),
                interval: Duration::from_secs(3600),
                retention: 1,
                record: Record::load(dir.path()).unwrap(),
            };
            runner.catch_up().await.unwrap();

            assert_eq!(
                (old.exists(), catalog::files(&backups).unwrap().len()),
                (is_kept, 1 + usize::from(is_kept))
            );
            member.shutdown().await;
        }
    }

    /// Returns a runner that has just taken a plain backup, and that backup.
    async fn after_a_backup(data_dir: &Path) -> (Runner, Name) {
        let runner = Runner {
            member: crate::tests::member(data_dir).await,
            name: "a".into(),
            data_dir: data_dir.into(),
            interval: Duration::from_secs(3600),
            retention: 1,
            record: Record {
                member: Some("a".into()),
                ..Record::default()
            },
        };
        let latest = runner.catch_up().await.unwrap();
        (runner, latest)
    }

    #[tokio::test]
    async fn an_upload_that_a_restart_has_interrupted_is_due_at_once() {
        let dir = tempfile::tempdir().unwrap();
        let (mut runner, latest) = after_a_backup(dir.path()).await;
        runner.record.destination.backup_s3 = Some("s3://bucket".into());
        assert!(runner.due().unwrap() <= SystemTime::now());

        runner.report(Ok(latest.clone()));
        runner.record = Record::load(dir.path()).unwrap();
        assert_eq!(runner.due(), Some(runner.due_after(&latest)));
        runner.member.shutdown().await;
    }

    #[tokio::test]
    async fn a_plain_backup_from_before_the_passphrase_is_not_the_one_to_upload() {
        let dir = tempfile::tempdir().unwrap();
        let (mut runner, plain) = after_a_backup(dir.path()).await;

        runner.record.destination = crate::tests::encrypting(dir.path(), "secret");

        assert_ne!(runner.catch_up().await.unwrap(), plain);
        runner.member.shutdown().await;
    }

    #[test]
    fn the_next_run_follows_the_last_backup_and_failures_are_retried_after_a_pause() {
        let at = |seconds| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
        let next = |due: Option<u64>, has_failed| {
            next_run(due.map(at), at(100), Duration::from_secs(10), has_failed)
        };
        assert_eq!(
            [None, Some(50), Some(900)].map(|due| next(due, false)),
            [110, 50, 900].map(at)
        );
        assert_eq!(
            [None, Some(50), Some(105), Some(900)].map(|due| next(due, true)),
            [110, 110, 105, 110].map(at)
        );
    }
}
