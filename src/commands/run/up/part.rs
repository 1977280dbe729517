//! A child process of `kontiki up`: the server or the node agent. It shares this process's output,
//! and reports its state as it would to systemd.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use kontiki_admin::layout::socket_path;
use kontiki_rules::backoff::Backoff;
use rustix::process::{Pid, Signal, kill_process};
use tokio::net::UnixDatagram;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::commands::run::joining;
use crate::process::notify::{self, SOCKET_VARIABLE, State};
use crate::process::signals;

const RESTART_DELAY_FIRST: Duration = Duration::from_millis(200);
const RESTART_DELAY_MAX: Duration = Duration::from_secs(30);
/// Has room for a URL with the longest DNS name.
const MESSAGE_BYTES_MAX: usize = 512;

pub struct Part {
    name: &'static str,
    program: PathBuf,
    socket: UnixDatagram,
    /// A path through `/proc`, since that of the data directory may be too long for a socket.
    socket_path: PathBuf,
    _dir: File,
    /// The furthest that any of its processes has come.
    state: watch::Sender<State>,
    /// Where other machines join, if this part has founded the cluster.
    founded_at: OnceLock<String>,
    failures: AtomicU32,
}

impl Part {
    /// The caller holds the lock of `dir`.
    pub fn new(dir: &Path, name: &'static str) -> Result<Self> {
        let opened = File::open(dir).with_context(|| format!("cannot open {}", dir.display()))?;
        let short = format!("/proc/{}/fd/{}", std::process::id(), opened.as_raw_fd());
        let path = socket_path(Path::new(&short), name);
        // Left by a process that was killed.
        let _ = std::fs::remove_file(&path);
        let socket = UnixDatagram::bind(&path)
            .with_context(|| format!("cannot create a socket in {}", dir.display()))?;

        let program = std::env::current_exe().context("cannot locate this program's executable")?;
        let state = watch::Sender::new(State::Starting);
        Ok(Self {
            name,
            program,
            socket,
            socket_path: path,
            _dir: opened,
            state,
            founded_at: OnceLock::new(),
            failures: AtomicU32::new(0),
        })
    }

    pub fn state(&self) -> State {
        *self.state.borrow()
    }

    pub fn founded_at(&self) -> Option<&str> {
        self.founded_at.get().map(String::as_str)
    }

    /// Waits for this state or a later one, and returns it.
    pub async fn reached(&self, wanted: State) -> State {
        let mut state = self.state.subscribe();
        *state
            .wait_for(|state| *state >= wanted)
            .await
            .expect("`self` holds the sender")
    }

    /// Runs the process until it exits. `None` if it has ended because of `stop`.
    pub async fn run(
        &self,
        flags: &[OsString],
        token: Option<&OsStr>,
        stop: &CancellationToken,
    ) -> Result<Option<ExitStatus>> {
        if stop.is_cancelled() {
            return Ok(None);
        }

        let program = crate::upgrade::program::for_children(&self.program);
        let mut command = tokio::process::Command::new(program);
        command
            .args([self.name, "--end-with-parent"])
            .args(flags)
            .stdin(Stdio::null());
        command
            .env(SOCKET_VARIABLE, &self.socket_path)
            .env(signals::PARENT_VARIABLE, std::process::id().to_string());
        command
            .env_remove(joining::TOKEN_VARIABLE)
            .envs(token.map(|token| (joining::TOKEN_VARIABLE, token)));

        // Its own process group, so that Ctrl-C does not reach it: the parts are stopped in order.
        let mut child = command
            .process_group(0)
            .spawn()
            .with_context(|| format!("cannot start the {}", self.name))?;
        let begun = Instant::now();
        let mut message = [0; MESSAGE_BYTES_MAX];
        let status = loop {
            tokio::select! {
                // A last notification is read before the exit.
                biased;
                Ok(size) = self.socket.recv(&mut message) => self.hear(&message[..size]),
                status = child.wait() => break status?,
                () = stop.cancelled() => {
                    if let Some(pid) = child.id().and_then(|pid| Pid::from_raw(pid.try_into().ok()?)) {
                        // Fails if it has just exited by itself.
                        let _ = kill_process(pid, Signal::TERM);
                    }
                    child.wait().await?;
                    return Ok(None);
                }
            }
        };

        if begun.elapsed() > RESTART_DELAY_MAX {
            self.failures.store(0, Ordering::Relaxed);
        }
        Ok(Some(status))
    }

    fn hear(&self, message: &[u8]) {
        if let Some(state) = State::parse(message) {
            self.state
                .send_modify(|furthest| *furthest = state.max(*furthest));
        } else if let Some(url) = notify::parse_founding(message) {
            self.founded_at.get_or_init(|| url.to_owned());
        }
    }

    /// Backs off before a restart.
    pub async fn pause_after(&self, status: ExitStatus, stop: &CancellationToken) {
        let failures = self.failures.fetch_add(1, Ordering::Relaxed);
        let delay = Backoff::new(RESTART_DELAY_FIRST, RESTART_DELAY_MAX).delay(failures);
        tracing::error!(
            "the {} has ended ({status}): restarting it in {delay:?}",
            self.name
        );
        stop.run_until_cancelled(tokio::time::sleep(delay)).await;
    }
}

impl Drop for Part {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.socket_path);
    }
}
