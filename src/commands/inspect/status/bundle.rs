//! `kontiki status --bundle`: what a bug report needs from this machine, in one archive.
//!
//! It reads no key and no object's contents. Logs and the configuration may quote credentials, so
//! everything passes [`redacted`]. A part that cannot be collected holds the reason instead.

use std::fs::{self, File, Permissions};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;
use std::process::Stdio;
use std::sync::LazyLock;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use flate2::Compression;
use flate2::write::GzEncoder;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::Timestamp;
use kontiki_admin::local;
use kontiki_data_dir::identity::ClusterIdentity;
use kube::api::{Api, ListParams};
use regex::Regex;
use tokio::time::timeout;

use super::report::Report;
use super::text;
use crate::process::config_file;

const FOLDER: &str = "kontiki-bundle";
const PART_TIMEOUT: Duration = Duration::from_secs(10);
const LOG_BYTES_MAX: u64 = 8 << 20;
const PODS_MAX: u32 = 2000;

/// Files of the archive, and the commands that print them.
const COMMANDS: [(&str, &str); 7] = [
    (
        "journal.log",
        "journalctl --no-pager --output=short-iso --lines=50000 --unit=kontiki*",
    ),
    (
        "kernel.log",
        "journalctl --no-pager --output=short-iso --lines=2000 --dmesg",
    ),
    ("kernel.txt", "uname --all"),
    ("os-release.txt", "cat /etc/os-release"),
    ("disks.txt", "df --local --human-readable --print-type"),
    ("addresses.txt", "ip address"),
    ("routes.txt", "ip route"),
];

/// Guesses that would garble other output, for a file that goes to strangers. Their groups stay,
/// before and after the credential.
static CREDENTIALS: LazyLock<Vec<Regex>> = LazyLock::new(|| {
    let patterns = [
        // The user in a URL may be a token.
        r"(://)[^/@ \n]+(@)",
        r#"((?i:token|password|passphrase|secret)"?[:=] *"?)[^ \n"]+"#,
    ];
    patterns
        .map(|pattern| Regex::new(pattern).expect("the patterns are valid"))
        .into()
});

pub async fn write(
    file: &Path,
    server: &local::Server,
    report: Result<&Report, &anyhow::Error>,
) -> Result<()> {
    let report = || report.map_err(|error| anyhow::anyhow!("{error:#}"));
    let mut parts: Vec<(String, Result<String>)> = Vec::new();
    let mut add = |name: &str, text| parts.push((name.to_owned(), text));

    add(
        "version.txt",
        Ok(format!("kontiki {}\n", crate::version::VERSION)),
    );
    add(
        "status.txt",
        report().map(|report| text::report(report, Timestamp::now())),
    );
    add(
        "status.json",
        report().and_then(|report| Ok(serde_json::to_string_pretty(report)?)),
    );
    add(
        "config.yaml",
        fs::read_to_string(config_file::DEFAULT_FILE).context(config_file::DEFAULT_FILE),
    );
    add("pods.txt", in_time(pods(server)).await);
    for (name, line) in COMMANDS {
        add(name, in_time(output(line)).await);
    }

    let agent_dir = local::agent_beside(&server.data_dir);
    for (role, dir) in [
        ("server", Some(&server.data_dir)),
        ("node-agent", agent_dir.as_ref()),
    ] {
        let Some(dir) = dir else { continue };
        add(&format!("{role}.txt"), describe(dir));
        add(&format!("{role}.log"), redirected_log(dir));
    }

    pack(file, parts).with_context(|| format!("cannot write {}", file.display()))
}

fn pack(file: &Path, parts: Vec<(String, Result<String>)>) -> io::Result<()> {
    let file = File::options()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(file)?;
    // `mode` applies only to a new file. A pipe or a terminal keeps its own.
    if file.metadata()?.is_file() {
        file.set_permissions(Permissions::from_mode(0o600))?;
    }

    let mut archive = tar::Builder::new(GzEncoder::new(file, Compression::default()));

    for (name, text) in parts {
        let text = redacted(text.unwrap_or_else(|error| format!("not collected: {error:#}\n")));
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o600);
        header.set_mtime(Timestamp::now().as_second().unsigned_abs());
        archive.append_data(&mut header, format!("{FOLDER}/{name}"), text.as_bytes())?;
    }
    archive.into_inner()?.finish().map(drop)
}

fn redacted(text: String) -> String {
    let text = text.replace("\r\n", "\n").replace('\t', " ");
    CREDENTIALS
        .iter()
        .fold(kontiki_output::guarded(text), |text, pattern| {
            pattern.replace_all(&text, "${1}REDACTED${2}").into_owned()
        })
}

async fn in_time(part: impl Future<Output = Result<String>>) -> Result<String> {
    timeout(PART_TIMEOUT, part)
        .await
        .context("no answer in time")?
}

async fn output(line: &str) -> Result<String> {
    let mut words = line.split(' ');
    let mut command = tokio::process::Command::new(words.next().unwrap_or_default());
    let output = command
        .args(words)
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .output()
        .await
        .context(line.to_owned())?;
    Ok(String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

/// Lists only names and states: a pod's arguments and variables may be secret.
async fn pods(server: &local::Server) -> Result<String> {
    let pods = Api::<Pod>::all(server.api().await?)
        .list(&ListParams::default().limit(PODS_MAX))
        .await?;

    let line = |pod: Pod| {
        let namespace = pod.metadata.namespace.unwrap_or_default();
        let name = pod.metadata.name.unwrap_or_default();
        let node = pod.spec.and_then(|spec| spec.node_name);
        let status = pod.status.unwrap_or_default();
        let restarts: i64 = status
            .container_statuses
            .iter()
            .flatten()
            .map(|it| i64::from(it.restart_count))
            .sum();
        let node = node.unwrap_or_default();
        let phase = status.phase.unwrap_or_default();
        format!("{namespace}/{name} node={node} phase={phase} restarts={restarts}\n")
    };
    Ok(pods.into_iter().map(line).collect())
}

/// The identity that a data directory records, and the names and sizes of its files.
fn describe(dir: &Path) -> Result<String> {
    let mut files = Vec::new();
    for folder in
        ["", "member", "member/log", "pki", "backups", "volumes"].map(|name| dir.join(name))
    {
        for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
            files.push((
                entry.path(),
                entry.metadata().map_or(0, |about| about.len()),
            ));
        }
    }
    files.sort();

    let identity = match ClusterIdentity::read(dir) {
        Ok(identity) => identity.map_or("none".to_owned(), |identity| identity.to_string()),
        Err(error) => error.to_string(),
    };
    let format = fs::read_to_string(dir.join("format"))
        .with_context(|| format!("no data in {}", dir.display()))?;
    let lines: String = files
        .iter()
        .map(|(path, size)| format!("{size:12} {path:?}\n"))
        .collect();
    Ok(format!("cluster {identity}\nformat {format}{lines}"))
}

/// The end of the file to which the process in `dir` logs, on a machine without systemd.
fn redirected_log(dir: &Path) -> Result<String> {
    let pid = local::holder(dir).context("it is not running")?;
    let log = format!("/proc/{}/fd/2", pid.as_raw_pid());
    let about = fs::metadata(&log)?;
    // Reading a pipe or a terminal would take lines away, or block.
    ensure!(
        about.is_file(),
        "it does not log to a file: see journal.log"
    );

    let mut file = File::open(log)?;
    let mut tail = Vec::new();
    file.seek(SeekFrom::Start(about.len().saturating_sub(LOG_BYTES_MAX)))?;
    file.take(LOG_BYTES_MAX).read_to_end(&mut tail)?;
    Ok(String::from_utf8_lossy(&tail).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bundle_is_private_and_guarded_also_in_a_file_that_exists() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::set_permissions(&file, Permissions::from_mode(0o644)).unwrap();
        let text = "# abcdef.0123456789abcdef\x1b[2J\n".to_owned();
        pack(file.path(), vec![("config.yaml".to_owned(), Ok(text))]).unwrap();

        let mut archive = tar::Archive::new(flate2::read::GzDecoder::new(file.as_file()));
        let entry = archive.entries().unwrap().next().unwrap().unwrap();
        assert_eq!(io::read_to_string(entry).unwrap(), "# REDACTED\\u001b[2J\n");
        assert_eq!(
            fs::metadata(&file).unwrap().permissions().mode() & 0o777,
            0o600
        );
    }

    #[test]
    fn credentials_are_redacted_and_the_rest_stays() {
        let join = format!(
            "kontiki up --token K1{:064}.abcdef.0123456789abcdef --name a",
            0
        );
        for (text, expected) in [
            (join.as_str(), "kontiki up --token REDACTED --name a"),
            ("Bearer eyJhbGci.eyJzdWIi.c2ln ok", "Bearer REDACTED ok"),
            (
                "a\n-----BEGIN EC PRIVATE KEY-----\nMHc\n-----END EC PRIVATE KEY-----\nb",
                "a\nREDACTED\nb",
            ),
            (
                "proxy https://ann:horse@proxy:3128/a",
                "proxy https://REDACTED@proxy:3128/a",
            ),
            (
                "password: horse\ntoken-file: /etc/token\n",
                "password: REDACTED\ntoken-file: /etc/token\n",
            ),
            (
                r#"{"Secret":"horse","a":1}"#,
                r#"{"Secret":"REDACTED","a":1}"#,
            ),
        ] {
            assert_eq!(redacted(text.to_owned()), expected);
        }
    }
}
