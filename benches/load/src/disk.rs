//! A disk that can stall: a filesystem in a file, which the kernel freezes.
//!
//! The mount is visible only in the mount namespace of its member, and disappears with it.

use std::ffi::OsStr;
use std::fs::File;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio::io::AsyncReadExt as _;

use crate::namespace::{self, Kind};

/// More than a member writes during all trials; the file is sparse.
const DISK_BYTES: u64 = 4 << 30;
const MKFS: &str = "mkfs.ext4";

/// # Errors
/// When the program that makes the filesystems is missing.
pub(crate) fn ensure_possible() -> Result<()> {
    run(Command::new(MKFS).arg("-V"))
}

/// A mounted filesystem.
pub(crate) struct Disk {
    namespace: OwnedFd,
    mounted_on: PathBuf,
}

impl Disk {
    pub(crate) fn mount(image: &Path, mounted_on: &Path) -> Result<Self> {
        let made = File::create_new(image).and_then(|file| file.set_len(DISK_BYTES));
        made.with_context(|| format!("cannot create {}", image.display()))?;
        run(Command::new(MKFS).arg("-q").arg(image))?;
        std::fs::create_dir(mounted_on)
            .with_context(|| format!("cannot create {}", mounted_on.display()))?;

        let namespace = namespace::new(Kind::Mount).context("cannot create a mount namespace")?;
        let disk = Self {
            namespace,
            mounted_on: mounted_on.to_owned(),
        };
        // The kernel releases the loop device with the mount.
        run(disk
            .command("mount")
            .args(["-t", "ext4", "-o", "loop"])
            .arg(image)
            .arg(mounted_on))?;
        Ok(disk)
    }

    /// A command that sees the mounted disk.
    pub(crate) fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new("nsenter");
        command
            .arg(format!("--mount={}", namespace::path(&self.namespace)))
            .args(["--wd=.", "--"])
            .arg(program);
        command
    }

    /// Blocks all writes to the disk for `length`.
    pub(crate) fn stall(&self, length: Duration) -> impl Future<Output = Result<()>> + use<> {
        let mut freezer = tokio::process::Command::from(self.command("sh"));
        // In its own process group, so that Ctrl-C does not end it before the disk is thawed.
        freezer
            .args(["-c", FREEZE])
            .arg(&self.mounted_on)
            .process_group(0);
        freezer.stdin(Stdio::piped()).stdout(Stdio::piped());

        async move {
            let mut freezer = freezer.spawn().context("cannot freeze a disk")?;
            // The script prints a newline once the disk is frozen.
            let frozen = freezer
                .stdout
                .as_mut()
                .expect("stdout is a pipe")
                .read_u8()
                .await;
            frozen.context("cannot freeze a disk")?;

            tokio::time::sleep(length).await;
            // Closes its standard input first.
            let status = freezer.wait().await.context("cannot thaw a disk")?;
            ensure!(status.success(), "cannot thaw a disk: {status}");
            Ok(())
        }
    }
}

/// Thaws at the end of its input, which also comes when this process is killed. Without that,
/// members blocked on the disk could not be killed either. By its working directory, because the
/// kernel detaches the mount when its directory is removed outside the namespace.
const FREEZE: &str = r#"trap "" PIPE; cd "$0" && fsfreeze --freeze . || exit; echo; read -r _; exec fsfreeze --unfreeze ."#;

pub(crate) fn run(command: &mut Command) -> Result<()> {
    let program = command.get_program().to_string_lossy().into_owned();
    let output = command
        .output()
        .with_context(|| format!("cannot run {program}"))?;
    ensure!(
        output.status.success(),
        "{program}: {}",
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(())
}
