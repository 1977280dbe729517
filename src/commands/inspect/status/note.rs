//! What a server adds to the overview of its member: release, backups, certificates, and unfinished
//! work.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use kontiki_admin::ballast;
use kontiki_auth::pki;
use kontiki_backup;
use kontiki_control::polling;
use kontiki_control::rotation;
use kontiki_control::server::Running;
use kontiki_control::storage::Storage;
use kontiki_data_dir::identity::ClusterIdentity;
use kontiki_store::member::{Member, Overview};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

const INTERVAL: Duration = Duration::from_secs(5);
const STORE_TIMEOUT: Duration = Duration::from_secs(1);
/// A minute, while something is written.
const FSYNC_INTERVALS: usize = 12;

/// JSON. Other releases read it, so new fields need defaults.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Note {
    pub release: String,
    pub started_unix_s: i64,
    pub backup: kontiki_backup::Summary,
    /// The one that expires first. Servers renew all but those of the authorities.
    pub certificate: Option<Expiry>,
    pub authority: Option<Expiry>,
    pub rotation: Option<String>,
    pub manifest_errors: Vec<String>,
    /// The identity of its cluster.
    pub cluster: Option<String>,
    pub disk_free_bytes: Option<u64>,
    /// The mean of its log's recent ones.
    pub fsync: Option<Duration>,
    /// The digest of its `--encryption-provider-config`.
    pub encryption: Option<String>,
    /// Why it cannot decrypt objects.
    pub undecryptable: Vec<String>,
    /// The damaged objects that its lists leave out.
    pub malformed: Vec<String>,
}

impl Note {
    pub fn of(overview: &Overview) -> Self {
        serde_json::from_value(overview.note.clone()).unwrap_or_default()
    }
}

/// What other parts of the server have to say.
#[derive(Clone, Debug, Default)]
pub struct Findings {
    pub encryption: String,
    pub manifest_errors: watch::Sender<Vec<String>>,
    pub undecryptable: watch::Sender<Vec<String>>,
    pub malformed: watch::Sender<Vec<String>>,
}

impl Findings {
    /// Never returns.
    pub async fn follow(&self, control: &Running) {
        // The control plane has just recorded the identity of the cluster, which the note should
        // have at once.
        self.undecryptable.send_replace(control.undecryptable());
        loop {
            for (finding, now) in [
                (&self.undecryptable, control.undecryptable()),
                (&self.malformed, control.malformed()),
            ] {
                finding.send_if_modified(|before| std::mem::replace(before, now) != *before);
            }
            polling::tick(INTERVAL).await;
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Expiry {
    pub unix_s: i64,
    pub file: String,
}

/// Keeps the member's note up to date. Never returns.
pub async fn keep(member: Member, storage: Storage, data_dir: PathBuf, findings: Findings) {
    let mut manifests = findings.manifest_errors.subscribe();
    let mut undecryptable = findings.undecryptable.subscribe();
    let mut malformed = findings.malformed.subscribe();
    let started_unix_s = Timestamp::now().as_second();
    let mut rotation = None;
    let mut fsyncs = Fsyncs::default();
    loop {
        let dir = data_dir.clone();
        let on_disk = tokio::task::spawn_blocking(move || of_directory(&dir))
            .await
            .unwrap_or_default();
        let manifest_errors = manifests.borrow_and_update().clone();
        let release = crate::version::VERSION.to_owned();
        let encryption = Some(findings.encryption.clone());
        let histogram = &member.metrics().wal.fsync;
        let fsync = fsyncs.recent_mean(histogram.get_sample_count(), histogram.get_sample_sum());

        let note = Note {
            release,
            fsync,
            started_unix_s,
            rotation,
            manifest_errors,
            encryption,
            undecryptable: undecryptable.borrow_and_update().clone(),
            malformed: malformed.borrow_and_update().clone(),
            ..on_disk
        };
        member.set_note(serde_json::to_value(note).unwrap_or_default());

        tokio::select! {
            () = polling::tick(INTERVAL) => {}
            Ok(()) = manifests.changed() => {}
            Ok(()) = undecryptable.changed() => {}
            Ok(()) = malformed.changed() => {}
        }
        // Last, so that the first note does not wait for a store without quorum.
        rotation = tokio::time::timeout(STORE_TIMEOUT, rotation::in_progress(&storage))
            .await
            .ok()
            .flatten();
    }
}

/// The count and the seconds of all fsyncs so far, after each of the last intervals that had any.
#[derive(Default)]
struct Fsyncs(VecDeque<(u64, f64)>);

impl Fsyncs {
    fn recent_mean(&mut self, count: u64, sum_s: f64) -> Option<Duration> {
        if self.0.back().is_none_or(|(before, _)| *before < count) {
            self.0.push_back((count, sum_s));
        }
        if self.0.len() > FSYNC_INTERVALS {
            self.0.pop_front();
        }

        let is_full = self.0.len() == FSYNC_INTERVALS;
        let (old_count, old_sum_s) = if is_full { self.0[0] } else { (0, 0.0) };
        // Without any fsync, the quotient is NaN, which gives `None`.
        Duration::try_from_secs_f64((sum_s - old_sum_s) / (count - old_count) as f64).ok()
    }
}

fn of_directory(data_dir: &Path) -> Note {
    let first = |files: &[&str]| {
        let expiry = |file: &&str| {
            let time = pki::expiry(&std::fs::read_to_string(data_dir.join(file)).ok()?).ok()?;
            Some(Expiry {
                unix_s: Timestamp::try_from(time).ok()?.as_second(),
                file: (*file).to_owned(),
            })
        };
        files.iter().filter_map(expiry).min()
    };
    Note {
        backup: kontiki_backup::summary(data_dir),
        certificate: first(&["pki/store-member.pem", "pki/store-client.pem"]),
        authority: first(&["pki/ca.crt", "pki/store-ca.crt"]),
        cluster: ClusterIdentity::read(data_dir)
            .ok()
            .flatten()
            .map(|identity| identity.to_string()),
        disk_free_bytes: ballast::free_bytes(data_dir),
        ..Note::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fast_past_does_not_hide_slow_fsyncs() {
        let mut fsyncs = Fsyncs::default();
        assert_eq!(fsyncs.recent_mean(0, 0.0), None);
        assert_eq!(
            fsyncs.recent_mean(1000, 1.0),
            Some(Duration::from_millis(1))
        );

        let mut mean = None;
        for slow in 1..=FSYNC_INTERVALS as u64 {
            mean = fsyncs.recent_mean(1000 + slow, 1.0 + slow as f64);
        }
        assert_eq!(mean, Some(Duration::from_secs(1)));
    }
}
