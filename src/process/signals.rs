//! Graceful shutdown on SIGINT and SIGTERM, and restarts.

use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, OnceLock, PoisonError};

use anyhow::{Context, Result};
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

use super::logging;

/// The first signal, by which the process ends.
static FIRST: OnceLock<SignalKind> = OnceLock::new();

/// Set when the program ends only to start again.
static MUST_RESTART: AtomicBool = AtomicBool::new(false);

/// The program that an upgrade has chosen for the restart.
static NEXT_PROGRAM: Mutex<Option<PathBuf>> = Mutex::new(None);

/// The kernel sends the parent death signal once for each thread of the parent.
static ENDS_WITH_PARENT: AtomicBool = AtomicBool::new(false);

/// The id of the parent, where that may be process 1.
pub const PARENT_VARIABLE: &str = "KONTIKI_PARENT_PID";

/// A token that the first SIGINT or SIGTERM cancels. A second signal exits at once, unless it may
/// be the parent death signal.
pub fn shutdown() -> Result<CancellationToken> {
    let mut interrupt = signal(SignalKind::interrupt()).context("cannot listen for SIGINT")?;
    let mut terminate = signal(SignalKind::terminate()).context("cannot listen for SIGTERM")?;
    let token = CancellationToken::new();
    let cancelled = token.clone();

    tokio::spawn(async move {
        for times in 1.. {
            let kind = tokio::select! {
                _ = interrupt.recv() => SignalKind::interrupt(),
                _ = terminate.recv() => SignalKind::terminate(),
            };
            if times == 1 {
                let name = if kind == SignalKind::interrupt() {
                    "interrupt"
                } else {
                    "terminated"
                };
                tracing::info!(signal = name, "received signal; shutting down");
                // Cannot fail: only the first signal sets it.
                let _ = FIRST.set(kind);
                cancelled.cancel();
            } else if kind == SignalKind::interrupt() || !ENDS_WITH_PARENT.load(Ordering::Relaxed) {
                logging::flush();
                std::process::exit(130);
            }
        }
    });
    Ok(token)
}

/// Returns at SIGHUP, which a terminal sends when it closes. Never under `nohup`, which ignores it.
pub fn hangup() -> Result<impl Future<Output = ()>> {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status
        .lines()
        .find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    let is_ignored =
        ignored.is_some_and(|mask| mask >> (SignalKind::hangup().as_raw_value() - 1) & 1 == 1);

    let hangups = (!is_ignored)
        .then(|| signal(SignalKind::hangup()))
        .transpose()
        .context("cannot listen for SIGHUP")?;
    Ok(async move {
        match hangups {
            Some(mut hangups) => drop(hangups.recv().await),
            None => std::future::pending().await,
        }
    })
}

/// Ends the process with the signal that stopped it, as etcd does, so that its parent sees a
/// service that was stopped, not one that failed. Returns when there was no signal, and as process
/// 1, which default signal handlers cannot end.
pub fn exit_by_signal() -> ExitCode {
    logging::flush();
    if let Some(kind) = FIRST.get()
        && std::process::id() != 1
        && let Err(error) = signal_hook::low_level::emulate_default_handler(kind.as_raw_value())
    {
        tracing::warn!(%error, "cannot re-raise the signal");
    }
    ExitCode::SUCCESS
}

/// Makes the kernel send SIGTERM to this process when its parent exits, for whatever reason.
pub fn end_with_parent() -> Result<()> {
    ENDS_WITH_PARENT.store(true, Ordering::Relaxed);
    rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::TERM))
        .context("cannot set the parent death signal")?;

    let parent = rustix::process::Pid::as_raw(rustix::process::getppid());
    if std::env::var(PARENT_VARIABLE).map_or(parent <= 1, |expected| expected != parent.to_string())
    {
        // The parent exited first.
        std::process::exit(0);
    }
    Ok(())
}

/// Shuts down, and has the program start again in the same process. That needs no service manager.
pub fn restart(shutdown: &CancellationToken) {
    MUST_RESTART.store(true, Ordering::Relaxed);
    shutdown.cancel();
}

/// Like [`restart`], but starts another program, with the same arguments.
pub fn restart_with(program: PathBuf, shutdown: &CancellationToken) {
    *NEXT_PROGRAM.lock().unwrap_or_else(PoisonError::into_inner) = Some(program);
    restart(shutdown);
}

/// Whether the shutdown is one of [`restart`], and no signal has come since.
pub fn is_restarting() -> bool {
    MUST_RESTART.load(Ordering::Relaxed) && FIRST.get().is_none()
}

/// Returns only if the program cannot be executed.
pub fn execute_again() -> anyhow::Error {
    let next = NEXT_PROGRAM
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
        .take();
    if let Some(next) = next {
        tracing::error!("{:#}: starting this program again", execute(next));
    }

    // After an upgrade, the running file has no name.
    let program = std::env::current_exe()
        .ok()
        .filter(|program| program.exists());
    execute(program.unwrap_or_else(|| "/proc/self/exe".into()))
}

fn execute(program: PathBuf) -> anyhow::Error {
    logging::flush();
    let mut words = std::env::args_os();
    let error = std::process::Command::new(program)
        .arg0(words.next().unwrap_or_default())
        .args(words)
        .exec();
    anyhow::Error::new(error).context("cannot restart")
}
