//! A machine's data disk, which is mounted at `~/disk`: it can hang, and be copied.

use std::fs::File;
use std::io::Read as _;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use rustix::fs::{major, minor};

use crate::support::machines::Machine;
use crate::support::succeed;

/// Thaws when its input ends, and so also if the test is killed: no signal ends a process that
/// waits for a frozen disk. The timeout is for a test that waits for such a process.
const FREEZE: &str = "trap '' HUP INT TERM PIPE; exec 3<\"$0\" && fsfreeze --freeze /proc/self/fd/3 || exit; \
                      echo; timeout -s KILL 200 cat; fsfreeze --unfreeze /proc/self/fd/3";

/// Both are in memory.
#[derive(Clone, Copy)]
pub enum FileSystem {
    Tmpfs,
    /// Can be frozen, but takes a loop device for as long as the machine exists.
    Ext4,
}

pub fn create(machine: &Machine, file_system: FileSystem) {
    machine.succeed(match file_system {
        FileSystem::Tmpfs => "mkdir disk && mount -t tmpfs -o size=500m disk disk",
        FileSystem::Ext4 => {
            "mkdir disk memory && mount -t tmpfs memory memory \
             && mke2fs -q -t ext4 -m 0 memory/image 550m && mount -o loop memory/image disk"
        }
    });
}

/// Copies the disk at one instant, as a hypervisor does.
pub fn take_snapshot(machine: &Machine) {
    machine.succeed("mkdir snapshot && mount -t tmpfs snapshot snapshot");

    machine.signal_children("up", "STOP");
    machine.succeed("cp -ax disk/. snapshot");
    machine.signal_children("up", "CONT");
}

/// Moves the snapshot of `source` to the disk of `target`, which is off.
pub fn restore_snapshot(source: &Machine, target: &Machine) {
    target.succeed("rm -rf disk/*");

    // A ballast with holes would reserve nothing.
    let mut copy = Command::new("cp");
    copy.args(["-aT", "--sparse=never"]);
    succeed(copy.args([mounted(source, "snapshot"), mounted(target, "disk")]));

    source.succeed("umount snapshot && rmdir snapshot");
}

/// Every write to the disk waits until this is dropped.
pub struct Frozen(Child);

impl Frozen {
    pub fn new(machine: &Machine) -> Self {
        let disk = File::open(mounted(machine, "disk")).unwrap();
        assert_is_own(&disk, machine);

        // Outside the machine, so that it outlives it.
        let mut command = Command::new("sh");
        command.args(["-c", FREEZE]).process_group(0);
        command.arg(format!(
            "/proc/{}/fd/{}",
            std::process::id(),
            disk.as_raw_fd()
        ));
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut frozen = Self(command.spawn().unwrap());

        let output = frozen.0.stdout.as_mut().unwrap();
        output.read_exact(&mut [0]).expect("fsfreeze succeeds");
        frozen
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        // Closes its input first.
        let _ = self.0.wait();
    }
}

/// Without its mount, the directory would be on the host's file system.
fn assert_is_own(disk: &File, machine: &Machine) {
    let device = disk.metadata().unwrap().dev();
    let device = format!("/sys/dev/block/{}:{}", major(device), minor(device));
    let image = std::fs::read_to_string(format!("{device}/loop/backing_file")).unwrap_or_default();

    let own = machine.home().canonicalize().unwrap().join("memory/image");
    assert!(
        image.trim().ends_with(own.to_str().unwrap()),
        "{device} is not the drill's disk: {image}"
    );
}

fn mounted(machine: &Machine, name: &str) -> PathBuf {
    machine.path(machine.home().join(name).to_str().unwrap())
}
