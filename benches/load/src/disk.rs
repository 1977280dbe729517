//! A disk that can stall or lose power: a filesystem in a file, which the kernel freezes or aborts.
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
/// The kernel releases the loop device with the mount. An error aborts the journal, whatever the
/// machine's default is.
const MOUNT_OPTIONS: &str = "loop,errors=remount-ro";

/// # Errors
/// When loop devices or the program that makes the filesystems are missing.
pub(crate) fn ensure_possible() -> Result<()> {
    ensure!(
        Path::new("/dev/loop-control").exists(),
        "this machine has no loop devices (/dev/loop-control)"
    );
    run(Command::new(MKFS).arg("-V"))
}

/// # Errors
/// When [`Disk::lose_power`] cannot work here.
pub(crate) fn ensure_power_loss_possible() -> Result<()> {
    ensure_possible()?;
    rustix::fs::access("/sys/fs", rustix::fs::Access::WRITE_OK)
        .context("aborting a filesystem needs a writable /sys")
}

/// A mounted filesystem.
pub(crate) struct Disk {
    namespace: OwnedFd,
    image: PathBuf,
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
            image: image.to_owned(),
            mounted_on: mounted_on.to_owned(),
        };
        run(&mut disk.mount_command())?;
        Ok(disk)
    }

    fn mount_command(&self) -> Command {
        let mut mount = self.command("mount");
        mount
            .args(["-t", "ext4", "-o", MOUNT_OPTIONS])
            .arg(&self.image)
            .arg(&self.mounted_on);
        mount
    }

    /// Drops all that has not reached the disk, and mounts what is left. No process may use it.
    pub(crate) async fn lose_power(&self) -> Result<()> {
        let mut abort = self.command("sh");
        abort.args(["-ec", ABORT]).arg(&self.mounted_on);
        let mut mount = self.mount_command();

        // The clients of the other members share the caller's thread.
        let cycle = move || run(&mut abort).and_then(|()| run(&mut mount));
        let cycled = tokio::task::spawn_blocking(cycle).await?;
        cycled.context("cannot cut the power of a disk")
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

/// After an error, ext4 writes neither its journal nor dirty pages, so the unmount discards them.
const ABORT: &str = r#"device=$(readlink "/sys/dev/block/$(mountpoint --fs-devno "$0")")
echo "power loss, simulated by kontiki bench" > "/sys/fs/ext4/${device##*/}/trigger_fs_error"
exec umount "$0""#;

pub(crate) fn run(command: &mut Command) -> Result<()> {
    output(command).map(drop)
}

/// Like [`run`], but returns what the command has printed.
pub(crate) fn output(command: &mut Command) -> Result<Vec<u8>> {
    let program = command.get_program().to_string_lossy().into_owned();
    let output = command
        .output()
        .with_context(|| format!("cannot run {program}"))?;
    ensure!(
        output.status.success(),
        "{program}: {}",
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(output.stdout)
}

// xtask: needs e2fsprogs
#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_power_loss_keeps_only_what_was_synced() {
        if !rustix::process::geteuid().is_root() {
            return eprintln!("skipped: needs root");
        }
        let dir = tempfile::tempdir().unwrap();
        let mounted_on = dir.path().join("disk");
        let disk = Disk::mount(&dir.path().join("image"), &mounted_on).unwrap();
        let shell = |script: &str| {
            let mut shell = disk.command("sh");
            let output = shell.args(["-ec", script]).arg(&mounted_on).output();
            String::from_utf8(output.unwrap().stdout).unwrap()
        };

        for _ in 0..2 {
            let written = shell("cd $0; echo synced > log; sync log; echo cached >> log; cat log");
            assert_eq!(written, "synced\ncached\n");

            disk.lose_power().await.unwrap();
            assert_eq!(shell("cat $0/log"), "synced\n");
        }
    }
}
