//! Child processes that end with their test, and commands that must succeed or fail.

use std::io::{Read as _, Seek as _, Write as _};
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use crate::dev::TIMEOUT;
use crate::wait_for;

const LOG_TAIL_LINES: usize = 25;

/// A child process that is killed on drop.
pub struct Process {
    pub name: String,
    child: Child,
}

impl Process {
    /// Starts a program; its output goes to `log`.
    pub fn spawn(name: &str, command: &mut Command, log: &Path) -> Self {
        let file = std::fs::OpenOptions::new()
            .create(true)
            .append(true)
            .open(log)
            .unwrap();
        let child = command
            .stdin(Stdio::null())
            .stdout(file.try_clone().unwrap())
            .stderr(file)
            .spawn()
            .unwrap_or_else(|error| panic!("cannot start {name}: {error}"));
        Self {
            name: name.to_owned(),
            child,
        }
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    pub fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
    }

    /// Sends SIGTERM, and waits for the exit status.
    pub fn terminate(&mut self, limit: Duration) -> ExitStatus {
        self.signal(Signal::TERM);
        wait_for(
            &format!("{} to exit after SIGTERM", self.name),
            limit,
            || self.child.try_wait().unwrap(),
        )
    }

    /// Waits for the process to exit by itself.
    pub fn exited(&mut self, limit: Duration) -> ExitStatus {
        wait_for(&format!("{} to exit by itself", self.name), limit, || {
            self.child.try_wait().unwrap()
        })
    }

    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().unwrap()
    }

    pub fn is_running(&mut self) -> bool {
        self.exit_status().is_none()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}

/// A client that keeps running, such as a watch, and what it prints.
pub struct Background {
    pub process: Process,
    chunks: Receiver<String>,
    unread: String,
}

impl Background {
    pub(crate) fn start(mut command: Command) -> Self {
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        let mut output = child.stdout.take().unwrap();

        let (sender, chunks) = mpsc::channel();
        std::thread::spawn(move || {
            let mut buffer = [0; 4096];
            while let Ok(size @ 1..) = output.read(&mut buffer) {
                // Without a receiver, the process has been killed, and its output ends.
                let _ = sender.send(text(&buffer[..size]));
            }
        });

        let name = format!("{command:?}");
        Self {
            process: Process { name, child },
            chunks,
            unread: String::new(),
        }
    }

    /// Reads on to the end of `part`, and returns what came before it.
    #[track_caller]
    pub fn until(&mut self, part: &str) -> String {
        let start = Instant::now();
        loop {
            if let Some((before, rest)) = self.unread.split_once(part) {
                let before = before.to_owned();
                self.unread = rest.to_owned();
                return before;
            }

            match self
                .chunks
                .recv_timeout(TIMEOUT.saturating_sub(start.elapsed()))
            {
                Ok(chunk) => self.unread += &chunk,
                Err(error) => panic!("{error}: no {part:?} in {:?}", self.unread),
            }
        }
    }

    #[track_caller]
    pub fn line(&mut self) -> String {
        self.until("\n")
    }

    /// Whether there is nothing to read, even after a moment.
    pub fn is_silent(&mut self) -> bool {
        self.unread
            .extend(self.chunks.recv_timeout(Duration::from_millis(300)));
        self.unread.is_empty()
    }

    /// Stops it as Ctrl-C does.
    pub fn interrupt(mut self) {
        self.process.signal(Signal::INT);
        self.process.exited(TIMEOUT);
    }
}

pub fn signal(pid: i32, signal: Signal) {
    kill_process(Pid::from_raw(pid).unwrap(), signal).unwrap();
}

/// Standard input with this content. Unlike a pipe, a file needs nobody to keep writing.
pub(crate) fn stdin(content: &str) -> Stdio {
    if content.is_empty() {
        return Stdio::null();
    }

    let mut file = tempfile::tempfile().unwrap();
    file.write_all(content.as_bytes()).unwrap();
    file.rewind().unwrap();
    file.into()
}

/// Runs a command to the end. Fails the test with the output if the command fails.
#[track_caller]
pub fn succeed(command: &mut Command) -> Output {
    let output = command
        .output()
        .unwrap_or_else(|error| panic!("{command:?}: {error}"));
    assert!(
        output.status.success(),
        "{command:?}: {}\n--- stderr\n{}\n--- stdout\n{}",
        output.status,
        text(&output.stderr),
        text(&output.stdout)
    );
    output
}

pub fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Standard error of a command that must fail.
#[track_caller]
#[must_use = "a test names the error that it expects"]
pub fn refusal(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(
        !output.status.success(),
        "{command:?} succeeded: {}",
        text(&output.stdout)
    );
    text(&output.stderr)
}

/// Prints the last lines of each `*.log` and `*.err` in a directory.
pub fn print_logs(dir: &Path) {
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = entry.path();
        if path
            .extension()
            .is_some_and(|kind| kind == "log" || kind == "err")
        {
            let log = std::fs::read_to_string(&path).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            let tail = &lines[lines.len().saturating_sub(LOG_TAIL_LINES)..];
            eprintln!("--- {}\n{}", path.display(), tail.join("\n"));
        }
    }
}
