//! Runs one of the user's commands, out of reach of what ends the benchmark.
//!
//! A command gets a process group of its own, so that no signal to the benchmark's group hits it.
//! On a terminal it has to stay in the foreground group, or ssh and sudo could not ask for a
//! password. There, the command that heals ignores the terminal's signals instead.
//!
//! The output goes to a file, and from there to the console. A pipe would kill the command once its
//! reader is gone, and later any server that the command has started.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::process::ExitStatus;
use std::time::Duration;

use rustix::fs::{MemfdFlags, memfd_create};
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::process::{Child, Command};
use tokio::time::timeout;

use super::Action;
use super::console::Console;

const RELAY_INTERVAL: Duration = Duration::from_millis(100);
/// The most output that is relayed in one interval.
const RELAY_BYTES_MAX: usize = 64 * 1024;

/// A command that runs. Dropping it leaves the command running.
pub(super) struct Shell {
    child: Child,
    has_own_group: bool,
    output: File,
    relayed_bytes: u64,
}

impl Shell {
    pub(super) fn start(action: Action, line: &str, leader: &str) -> io::Result<Self> {
        let has_terminal = File::open("/dev/tty").is_ok();
        let shield = match action {
            Action::Heal if has_terminal => "trap '' INT QUIT HUP; ",
            Action::Heal | Action::Fault => "",
        };
        // In memory, because the fault may be a disk that is full or frozen.
        let output = File::from(memfd_create("output", MemfdFlags::CLOEXEC)?);

        let mut command = Command::new("sh");
        command
            .args(["-c", &format!("{shield}{line}")])
            .env("KONTIKI_LEADER", leader)
            .stdout(output.try_clone()?)
            .stderr(output.try_clone()?);
        if !has_terminal {
            command.process_group(0);
        }

        Ok(Self {
            child: command.spawn()?,
            has_own_group: !has_terminal,
            output,
            relayed_bytes: 0,
        })
    }

    /// Cancel-safe.
    pub(super) async fn wait(&mut self, console: &Console) -> io::Result<ExitStatus> {
        loop {
            let waited = timeout(RELAY_INTERVAL, self.child.wait()).await;
            self.relay(console);
            if let Ok(status) = waited {
                return status;
            }
        }
    }

    /// It fails only for a command that has ended.
    pub(super) fn kill(&mut self) {
        let pid = self
            .child
            .id()
            .and_then(|id| Pid::from_raw(id.cast_signed()));
        if let Some(group) = pid.filter(|_| self.has_own_group) {
            let _ = kill_process_group(group, Signal::KILL);
        }
        let _ = self.child.start_kill();
    }

    fn relay(&mut self, console: &Console) {
        let mut buffer = vec![0; RELAY_BYTES_MAX];
        if let Ok(size @ 1..) = self.output.read_at(&mut buffer, self.relayed_bytes) {
            self.relayed_bytes += size as u64;
            console.relay(&buffer[..size]);
        }
    }
}
