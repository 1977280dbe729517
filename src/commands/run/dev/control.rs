//! The socket through which commands talk to the supervisor of a cluster, and its lock.
//!
//! A connection carries one request and one answer, as JSON. The socket is in the cluster's private
//! directory, which is all the access control.

use std::fs::{File, TryLockError};
use std::io::{self, BufRead as _, BufReader, ErrorKind, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use super::caller;
use super::faults::Fault;
use super::ready::Ready;
use super::shape::ImageFile;

const SOCKET: &str = "control.socket";
const LOCK: &str = "supervisor.lock";
pub const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Commands hold the lock for an instant, to see whether it is free.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(2);

/// All but `Stop` wait until the cluster is ready.
#[derive(Debug, Serialize, Deserialize)]
pub enum Request {
    Describe,
    Stop,
    Load(ImageFile),
    Fault(String, Fault),
    Heal(Option<String>),
}

pub type Call = (Request, oneshot::Sender<Result<Value>>);

/// Makes this process the cluster's supervisor, until it ends.
pub fn lock(root: &Path) -> Result<()> {
    let path = root.join(LOCK);
    let file = File::create(&path).with_context(|| format!("cannot create {}", path.display()))?;
    caller::give(&path)?;

    let deadline = Instant::now() + LOCK_TIMEOUT;
    while file.try_lock().is_err() {
        if Instant::now() > deadline {
            bail!("the cluster in {} is running already", root.display());
        }
        std::thread::sleep(POLL_INTERVAL);
    }

    // The lock lasts as long as the descriptor stays open.
    std::mem::forget(file);
    Ok(())
}

pub fn is_running(root: &Path) -> bool {
    File::open(root.join(LOCK))
        .is_ok_and(|file| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

/// Answers on threads of its own, so that a stop is heard during the start too.
pub fn serve(root: &Path, shutdown: CancellationToken) -> Result<mpsc::Receiver<Call>> {
    let _ = std::fs::remove_file(root.join(SOCKET));
    let listener = at_socket(root, UnixListener::bind).context("cannot open the control socket")?;
    caller::give(&root.join(SOCKET))?;

    let (calls, called) = mpsc::channel(1);
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let calls = calls.clone();
            let shutdown = shutdown.clone();
            // A failure means that the client or the cluster has gone.
            std::thread::spawn(move || answer(&client, &calls, &shutdown));
        }
    });
    Ok(called)
}

fn answer(
    client: &UnixStream,
    calls: &mpsc::Sender<Call>,
    shutdown: &CancellationToken,
) -> Result<()> {
    let result = match receive(client)? {
        Request::Stop => {
            shutdown.cancel();
            Ok(Value::Null)
        }
        request => {
            let (sender, result) = oneshot::channel();
            calls.blocking_send((request, sender))?;
            result.blocking_recv()?
        }
    };
    send(client, &result.map_err(|error| format!("{error:#}")))
}

pub fn ask<T: DeserializeOwned>(root: &Path, request: &Request) -> Result<T> {
    ask_within(root, request, None)
}

pub fn describe_if_ready(root: &Path) -> Option<Ready> {
    ask_within(root, &Request::Describe, Some(DESCRIBE_TIMEOUT)).ok()
}

fn ask_within<T: DeserializeOwned>(
    root: &Path,
    request: &Request,
    timeout: Option<Duration>,
) -> Result<T> {
    let supervisor = loop {
        match at_socket(root, UnixStream::connect) {
            Ok(stream) => break stream,
            Err(_) if !is_running(root) => {
                bail!("the cluster in {} is not running", root.display())
            }
            // It has only just taken the lock.
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::NotFound | ErrorKind::ConnectionRefused
                ) =>
            {
                std::thread::sleep(POLL_INTERVAL)
            }
            Err(error) => return Err(error).context("cannot reach the cluster's supervisor"),
        }
    };

    supervisor.set_read_timeout(timeout)?;
    let answer: Result<Result<T, String>> =
        send(&supervisor, request).and_then(|()| receive(&supervisor));
    answer
        .context("the cluster has stopped meanwhile")?
        .map_err(|error| anyhow!(error))
}

pub fn tell(root: &Path, request: &Request) -> Result<()> {
    ask(root, request)
}

/// Returns when the supervisor has ended, also if it had before.
pub fn stop(root: &Path) {
    while is_running(root) {
        // It may be stopping already.
        let _ = tell(root, &Request::Stop);
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// The path leads through a descriptor, because `sun_path` holds only 107 bytes.
fn at_socket<T>(root: &Path, open: impl FnOnce(PathBuf) -> io::Result<T>) -> io::Result<T> {
    let dir = File::open(root)?;
    open(format!("/proc/self/fd/{}/{SOCKET}", dir.as_raw_fd()).into())
}

fn send(mut stream: &UnixStream, message: &impl Serialize) -> Result<()> {
    Ok(stream.write_all((serde_json::to_string(message)? + "\n").as_bytes())?)
}

fn receive<T: DeserializeOwned>(stream: &UnixStream) -> Result<T> {
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line)?;
    Ok(serde_json::from_str(&line)?)
}
