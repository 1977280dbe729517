//! Shared by the suites: child processes that are killed on drop, free ports, polling with a
//! deadline.

pub mod dev;
pub mod footprint;
pub mod images;
pub mod kubectls;
pub mod load;
pub mod machines;
pub mod memory;
pub mod pki;
pub mod store;
pub mod writer;

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

/// The program under test.
pub const KONTIKI: &str = env!("CARGO_BIN_EXE_kontiki");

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

    pub fn signal(&self, signal: rustix::process::Signal) {
        let pid = rustix::process::Pid::from_raw(i32::try_from(self.pid()).unwrap()).unwrap();
        rustix::process::kill_process(pid, signal).unwrap();
    }

    /// Sends SIGTERM, and waits for the exit status.
    pub fn terminate(&mut self, limit: Duration) -> std::process::ExitStatus {
        self.signal(rustix::process::Signal::TERM);
        wait_for(
            &format!("{} to exit after SIGTERM", self.name),
            limit,
            || self.child.try_wait().unwrap(),
        )
    }

    /// Waits for the process to exit by itself.
    pub fn exited(&mut self, limit: Duration) -> std::process::ExitStatus {
        wait_for(&format!("{} to exit by itself", self.name), limit, || {
            self.child.try_wait().unwrap()
        })
    }

    pub fn exit_status(&mut self) -> Option<std::process::ExitStatus> {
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

/// Where xtask has installed third-party programs for this test.
pub fn variable(name: &str) -> PathBuf {
    std::env::var_os(name)
        .unwrap_or_else(|| panic!("{name} is not set; run this test with `cargo xtask test NAME`"))
        .into()
}

/// Polls until `answer` returns a value. Fails the test after `limit`.
#[track_caller]
pub fn wait_for<T>(what: &str, limit: Duration, answer: impl FnMut() -> Option<T>) -> T {
    let Some(answer) = poll(limit, answer) else {
        panic!("waited {limit:?} for {what}")
    };
    answer
}

/// Polls until the text is as expected. Fails the test with the last one.
#[track_caller]
pub fn await_eq(mut actual: impl FnMut() -> String, expected: &str) {
    if poll(dev::TIMEOUT, || (actual() == expected).then_some(())).is_none() {
        assert_eq!(actual(), expected);
    }
}

/// Like [`wait_for`], but returns `None` after `limit`.
pub fn poll<T>(limit: Duration, mut answer: impl FnMut() -> Option<T>) -> Option<T> {
    let (first, deadline) = (Instant::now(), Instant::now() + limit);
    loop {
        let start = Instant::now();
        let answer = answer();
        if answer.is_some() || Instant::now() >= deadline {
            return answer;
        }
        // Running kubectl back to back would take a core away from the cluster under test.
        let pause =
            (2 * start.elapsed()).clamp(Duration::from_millis(5), Duration::from_millis(200));
        std::thread::sleep(if first.elapsed().as_secs() < 6 {
            pause
        } else {
            8 * pause
        });
    }
}

pub fn free_ports(count: usize) -> Vec<u16> {
    std::iter::repeat_with(kontiki_eventually::free_port)
        .take(count)
        .collect()
}

/// The path of a client program. Fails the test if it is missing; `cargo xtask test` installs it.
#[track_caller]
pub fn client(name: &str) -> PathBuf {
    if ["kubectl", "etcd", "etcdctl"].contains(&name) {
        return kubectls::pinned(name);
    }
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path)
        .map(|dir| dir.join(name))
        .find(|file| file.is_file())
        .unwrap_or_else(|| panic!("{name} is not on PATH; `cargo xtask setup` installs it"))
}

/// Runs a command to the end. Fails the test with the output if the command fails.
#[track_caller]
pub fn succeed(command: &mut Command) -> Output {
    let output = command
        .stdin(Stdio::null())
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
