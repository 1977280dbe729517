//! Stops the processes that use the data directories, whether systemd or a user has started them.

use std::fs::File;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use kontiki_admin::text::print;
use kontiki_admin::{layout, local};
use rustix::process::{Signal, kill_process};

use super::Found;

/// Time between SIGTERM and SIGKILL.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the locks of the directories. Units would start their processes again, so they are
/// stopped first. They are also disabled, unless the machine is going to join again:
/// `is_server_only`.
pub async fn all(found: &Found, is_server_only: bool) -> Result<Vec<File>> {
    print("Stopping Kontiki\n");
    let mut locks = Vec::new();
    // The parent's holder is `kontiki up`, which would restart the others.
    let dirs = [
        (&found.root, "kontiki", layout::UP_DIR),
        (&found.agent, "kontiki-node-agent", layout::AGENT_DIR),
        (&found.server, "kontiki-server", layout::SERVER_DIR),
    ];
    for (dir, unit, default_dir) in dirs {
        let Some(dir) = dir else { continue };
        if dir == Path::new(default_dir) || runs_in(unit, dir) {
            stop_unit(unit, is_server_only).await?;
        }
        stop_holder(dir).await;
        locks.push(local::lock(dir)?);
    }
    Ok(locks)
}

fn runs_in(unit: &str, dir: &Path) -> bool {
    let cgroups = local::holder(dir)
        .and_then(|pid| std::fs::read_to_string(format!("/proc/{}/cgroup", pid.as_raw_pid())).ok());
    cgroups.is_some_and(|cgroups| cgroups.contains(&format!("/{unit}.service")))
}

async fn stop_unit(unit: &str, stays_enabled: bool) -> Result<()> {
    let systemctl = async |words: &[&str]| {
        tokio::process::Command::new("systemctl")
            .args(words)
            .arg(unit)
            .output()
            .await
    };
    // Nothing to stop without systemd (the test of `sd_booted`), or without this unit.
    if !Path::new("/run/systemd/system").is_dir()
        || !systemctl(&["cat"])
            .await
            .is_ok_and(|it| it.status.success())
    {
        return Ok(());
    }

    let words: &[&str] = if stays_enabled {
        &["stop"]
    } else {
        &["disable", "--now"]
    };
    let output = systemctl(words).await.context("cannot run systemctl")?;
    anyhow::ensure!(
        output.status.success(),
        "cannot stop {unit}: {}",
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(())
}

async fn stop_holder(dir: &Path) {
    for signal in [Signal::TERM, Signal::KILL] {
        let Some(pid) = local::holder(dir) else {
            return;
        };
        // If this fails, so does the lock.
        if kill_process(pid, signal).is_err() {
            return;
        }

        let begun = Instant::now();
        while begun.elapsed() < STOP_TIMEOUT && local::holder(dir).is_some() {
            tokio::time::sleep(local::LOCK_POLL_INTERVAL).await;
        }
    }
}
