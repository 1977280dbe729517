//! The broken applications in `kontiki status`. They do not change its exit code, which tells a
//! monitor about the cluster itself.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use k8s_openapi::jiff::Timestamp;
use kontiki_admin::diagnosis::{Finding, diagnose};
use kontiki_rules::text::escaped;

use super::report::Report;
use super::text::{self, NO_PROBLEMS};

const TIMEOUT: Duration = Duration::from_secs(5);
/// `kontiki why -A` has the rest.
const SHOWN_MAX: usize = 10;

pub async fn find(api: Result<kube::Config>, report: &Report) -> Result<Vec<Finding>> {
    ensure!(report.quorum.has_quorum, "there is no quorum");

    let client = super::survey::client(api?)?;
    let diagnosis = tokio::time::timeout(TIMEOUT, diagnose(&client, "")).await;
    let diagnosis = diagnosis
        .ok()
        .with_context(|| format!("it takes more than {TIMEOUT:?}; run `kontiki why -A`"))??;
    Ok(diagnosis.findings().cloned().collect())
}

/// The whole report, with the applications at its end.
pub fn text(report: &Report, found: &Result<Vec<Finding>>, now: Timestamp) -> String {
    let cluster = text::report(report, now);
    let findings = match found {
        Ok(findings) if findings.is_empty() => return cluster,
        Ok(findings) => findings,
        Err(why) => {
            return format!(
                "{cluster}\nApplications were not checked: {}.\n",
                escaped(&why.to_string())
            );
        }
    };

    let mut text = match cluster.strip_suffix(NO_PROBLEMS) {
        Some(start) => format!("{start}No problems with servers and nodes.\n"),
        None => cluster,
    };
    for finding in findings.iter().take(SHOWN_MAX) {
        text += &format!("\nAPPLICATION: {}", finding.text(now));
    }
    if findings.len() > SHOWN_MAX {
        text += &format!(
            "\n`kontiki why -A` shows {} more.\n",
            findings.len() - SHOWN_MAX
        );
    }
    text
}
