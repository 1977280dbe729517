//! The flags and the file of the audit log. The flags are kube-apiserver's.

use std::fs::OpenOptions;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::{Context as _, Result};
use kontiki_control::apiserver::audit::{AuditLog, Policy, Sink};
use kontiki_store::config::logs::LogRotation;

use crate::process::logging::LogFile;

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub struct Settings {
    /// Audit policy that selects the requests to record, as for kube-apiserver.
    #[arg(long, value_name = "FILE", value_parser = super::file(Policy::parse), requires = "audit_log_path")]
    audit_policy_file: Option<Policy>,
    /// Write audit events to this file, or to standard output for `-`.
    #[arg(long, value_name = "FILE", requires = "audit_policy_file")]
    audit_log_path: Option<PathBuf>,
    /// Rotate the audit log at this size; 0 never rotates it.
    #[arg(long, value_name = "MEGABYTES", default_value_t = 100)]
    audit_log_maxsize: u32,
    /// Number of rotated audit logs to keep; 0 keeps all.
    #[arg(long, value_name = "FILES", default_value_t = 0)]
    audit_log_maxbackup: usize,
    /// Remove rotated audit logs after this many days; 0 keeps them.
    #[arg(long, value_name = "DAYS", default_value_t = 0)]
    audit_log_maxage: u64,
    /// Compress rotated audit logs with gzip.
    #[arg(long)]
    audit_log_compress: bool,
}

impl Settings {
    /// `None` if auditing is off.
    pub fn open(&self) -> Result<Option<AuditLog>> {
        let (Some(policy), Some(path)) = (self.audit_policy_file.clone(), &self.audit_log_path)
        else {
            return Ok(None);
        };
        if path.as_os_str() == "-" {
            return Ok(Some(AuditLog {
                policy,
                sink: Arc::new(Output::Stdout),
            }));
        }

        let size_max_mb = match self.audit_log_maxsize {
            // No disk is that large.
            0 => u32::MAX,
            size => size,
        };
        let rotation = LogRotation {
            size_max_mb: size_max_mb.into(),
            age_max_days: self.audit_log_maxage,
            backups_max: self.audit_log_maxbackup,
            local_time: false,
            compress: self.audit_log_compress,
        };

        // Events may contain Secrets.
        let created = OpenOptions::new()
            .create(true)
            .append(true)
            .mode(0o600)
            .open(path);
        let file = created.and_then(|_| LogFile::open(path, Some(rotation)));
        let file =
            file.with_context(|| format!("--audit-log-path: cannot write to {}", path.display()))?;
        Ok(Some(AuditLog {
            policy,
            sink: Arc::new(Output::File(Mutex::new(file))),
        }))
    }
}

#[derive(Debug)]
enum Output {
    Stdout,
    File(Mutex<LogFile>),
}

impl Sink for Output {
    fn write(&self, line: &[u8]) {
        let written = match self {
            Self::Stdout => std::io::stdout().write_all(line),
            Self::File(file) => file
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .write_line(line),
        };
        if let Err(error) = written {
            tracing::error!(%error, "cannot write to the audit log");
        }
    }
}
