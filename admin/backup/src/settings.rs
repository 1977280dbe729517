//! Where backups go: the flags, and the record of them that a server leaves for the commands. It
//! has no secrets.

use std::path::{Path, PathBuf};
use std::{fs, io};

use anyhow::{Context, Result, ensure};
use kontiki_data_dir::durable;
use kontiki_data_dir::identity::ClusterIdentity;
use serde::{Deserialize, Serialize};

use super::credentials;
use super::retention::Owner;
use super::s3::{self, Bucket};
use super::share;
use crate::credentials::variable;

pub const RECORD: &str = "backup.json";

#[derive(clap::Args, Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[group(skip)]
pub struct Destination {
    /// Directory of the backups [default: backups in --data-dir].
    #[arg(long, value_name = "DIR")]
    pub backup_dir: Option<PathBuf>,
    /// File with the passphrase that encrypts backups. Keep a copy away from the servers.
    #[arg(long, value_name = "FILE")]
    pub backup_passphrase_file: Option<PathBuf>,
    /// Let backups without a passphrase go to S3 or a network share, and read a plain backup
    /// despite a passphrase. Whoever can read one controls the cluster.
    #[arg(long)]
    #[serde(default)]
    pub backup_allow_plaintext: bool,
    /// Also keep backups in S3, at s3://BUCKET/PREFIX.
    #[arg(long, value_name = "URL", value_parser = s3::check_url)]
    pub backup_s3: Option<String>,
    /// URL of the S3 server [default: AWS_ENDPOINT_URL, or Amazon's].
    #[arg(long, value_name = "URL", value_parser = s3::check_endpoint)]
    pub backup_s3_endpoint: Option<String>,
    /// Region of the bucket [default: AWS_REGION, or us-east-1].
    #[arg(long, value_name = "REGION")]
    pub backup_s3_region: Option<String>,
    /// File with aws_access_key_id and aws_secret_access_key, like ~/.aws/credentials [default: the
    /// variables AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY].
    #[arg(long, value_name = "FILE")]
    pub backup_s3_credentials_file: Option<PathBuf>,
}

/// A backup without a passphrase would go to this bucket or network share.
#[derive(Debug, thiserror::Error)]
#[error(
    "backups would leave this machine unencrypted, with the cluster's keys, for {0}: set \
     --backup-passphrase-file, or --backup-allow-plaintext"
)]
pub struct Exposed(pub String);

impl Destination {
    /// Takes what is not given from `other`.
    pub(super) fn or(&self, other: &Self) -> Self {
        let given = self.clone();
        let other = other.clone();
        Self {
            backup_dir: given.backup_dir.or(other.backup_dir),
            backup_passphrase_file: given
                .backup_passphrase_file
                .or(other.backup_passphrase_file),
            backup_allow_plaintext: given.backup_allow_plaintext || other.backup_allow_plaintext,
            backup_s3: given.backup_s3.or(other.backup_s3),
            backup_s3_endpoint: given.backup_s3_endpoint.or(other.backup_s3_endpoint),
            backup_s3_region: given.backup_s3_region.or(other.backup_s3_region),
            backup_s3_credentials_file: given
                .backup_s3_credentials_file
                .or(other.backup_s3_credentials_file),
        }
    }

    /// The same for a process with another working directory and environment.
    pub(super) fn resolved(&self) -> Result<Self> {
        let mut resolved = self.clone();
        let Self {
            backup_dir,
            backup_passphrase_file,
            backup_s3_credentials_file,
            ..
        } = &mut resolved;
        for path in [
            backup_dir,
            backup_passphrase_file,
            backup_s3_credentials_file,
        ]
        .into_iter()
        .flatten()
        {
            *path = std::path::absolute(&path).with_context(|| format!("invalid path {path:?}"))?;
        }

        if resolved.backup_s3.is_none() {
            return Ok(resolved);
        }
        let first = |names: [&str; 2]| names.into_iter().find_map(variable);
        let endpoint = resolved
            .backup_s3_endpoint
            .or_else(|| first(["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"]));
        resolved.backup_s3_endpoint = endpoint.as_deref().map(s3::check_endpoint).transpose()?;
        resolved.backup_s3_region = resolved
            .backup_s3_region
            .or_else(|| first(["AWS_REGION", "AWS_DEFAULT_REGION"]));
        Ok(resolved)
    }

    pub(super) fn directory(&self, data_dir: &Path) -> PathBuf {
        self.backup_dir
            .clone()
            .unwrap_or_else(|| data_dir.join("backups"))
    }

    /// Reads the passphrase without what an editor adds, so that the passphrase can be typed into a
    /// new file.
    pub(super) fn passphrase(&self) -> Result<Option<Vec<u8>>> {
        let Some(file) = &self.backup_passphrase_file else {
            return Ok(None);
        };

        let bytes = fs::read(file)
            .with_context(|| format!("cannot read the passphrase in {}", file.display()))?;
        let mut passphrase = kontiki_encodings::text::unmarked(bytes);
        while passphrase.pop_if(|last| b"\r\n".contains(last)).is_some() {}
        ensure!(
            !passphrase.is_empty(),
            "{} has no passphrase",
            file.display()
        );
        Ok(Some(passphrase))
    }

    /// Whether backups are plain, and nobody has asked that they leave the machine so.
    pub(super) fn must_stay_local(&self) -> bool {
        self.backup_passphrase_file.is_none() && !self.backup_allow_plaintext
    }

    /// Fails if the backups of the server in `data_dir` would leave its machine against that rule.
    pub(super) fn ensure_private(&self, data_dir: &Path) -> Result<(), Exposed> {
        self.ensure_may_upload()?;

        let directory = self.directory(data_dir);
        if self.must_stay_local() && share::is_known_to_be_remote(&directory, data_dir) {
            return Err(Exposed(directory.display().to_string()));
        }
        Ok(())
    }

    pub(super) fn ensure_may_upload(&self) -> Result<(), Exposed> {
        match &self.backup_s3 {
            Some(url) if self.must_stay_local() => Err(Exposed(url.clone())),
            _ => Ok(()),
        }
    }

    /// Sends no request yet.
    pub(super) fn bucket(&self) -> Result<Option<Bucket>> {
        let Self {
            backup_s3: Some(url),
            backup_s3_endpoint,
            backup_s3_region,
            ..
        } = self.resolved()?
        else {
            return Ok(None);
        };
        let credentials = credentials::find(self.backup_s3_credentials_file.as_deref(), variable)?;
        Bucket::new(&url, backup_s3_endpoint, backup_s3_region, credentials).map(Some)
    }
}

/// What the server ran with last.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    #[serde(flatten)]
    pub destination: Destination,
    pub member: Option<String>,
    pub interval_s: Option<u64>,
    pub last_error: Option<String>,
    /// The URL of the last scheduled backup that has reached S3. Without it, a restart between a
    /// backup and its upload would lose the upload.
    pub last_upload: Option<String>,
    /// When a server first ran in this directory; 0 if that was a release without this field.
    /// Earlier backups with its name are a predecessor's, and may be all that is left of a lost
    /// cluster.
    #[serde(default)]
    pub first_start_unix_s: u64,
}

impl Record {
    /// The default if no server has left one.
    pub(crate) fn load(data_dir: &Path) -> Result<Self> {
        let file = data_dir.join(RECORD);
        match fs::read(&file) {
            Ok(bytes) => serde_json::from_slice(&bytes)
                .with_context(|| format!("{} is invalid", file.display())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self::default()),
            Err(error) => Err(error)
                .with_context(|| format!("cannot read {}: run this as root", file.display())),
        }
    }

    pub(super) fn owner(&self, data_dir: &Path) -> Owner {
        let cluster = ClusterIdentity::read(data_dir).ok().flatten();
        Owner {
            member: self.member.clone(),
            cluster: cluster.map(|cluster| cluster.uid),
            first_start_unix_s: self.first_start_unix_s,
        }
    }

    pub(crate) fn store(&self, data_dir: &Path) -> Result<()> {
        let file = data_dir.join(RECORD);
        let json = serde_json::to_vec_pretty(self)?;
        durable::write(&file, &json).with_context(|| format!("cannot write {}", file.display()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn s3_needs_a_passphrase_or_the_word_that_plain_text_is_meant() {
        let dir = tempfile::tempdir().unwrap();
        let check = |url: Option<&str>, passphrase: Option<&str>, backup_allow_plaintext| {
            let destination = Destination {
                backup_s3: url.map(Into::into),
                backup_passphrase_file: passphrase.map(Into::into),
                backup_allow_plaintext,
                ..Destination::default()
            };
            let checked = destination.ensure_private(dir.path());
            checked.map_err(|Exposed(url)| url)
        };

        assert_eq!(check(Some("s3://b"), None, false), Err("s3://b".to_owned()));
        assert_eq!(check(Some("s3://b"), Some("file"), false), Ok(()));
        assert_eq!(check(Some("s3://b"), None, true), Ok(()));
        assert_eq!(check(None, None, false), Ok(()));
    }

    #[test]
    fn a_passphrase_is_the_same_from_any_editor() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let destination = Destination {
            backup_passphrase_file: Some(file.path().into()),
            ..Destination::default()
        };
        let read = |text: &str| {
            fs::write(&file, text).unwrap();
            destination.passphrase().ok().flatten()
        };
        for text in ["two words", "two words\n", "\u{feff}two words\r\n"] {
            assert_eq!(read(text).unwrap(), b"two words");
        }

        assert_eq!(read("\n"), None);
    }
}
