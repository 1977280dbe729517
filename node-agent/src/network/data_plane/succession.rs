//! How a data plane passes its sockets on to the next agent, which may be of another release.
//!
//! The data plane in charge listens on [`SOCKET`] in the run directory. To whoever connects, it
//! sends a frame with a [`Port`] for each of its sockets, and then `null`. The successor takes over
//! by putting its own socket in that place, and the agent closes the connection.

#![allow(clippy::disallowed_methods)]

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use serde_json::Value;
use tokio::net::{UnixListener, UnixStream};
use tokio::time::timeout;

use super::channel::Channel;
use crate::limits::DATA_PLANE_HANDOVER_TIMEOUT;
use crate::network::desired::{Port, Socket};
use crate::network::services::router::PORTS_FILE;
use crate::runtime;

const SOCKET: &str = "data-plane.sock";
const NEW_SOCKET: &str = "data-plane.new";

/// The run directory. Its path may be too long for the address of a socket, so the address leads
/// through `/proc`.
struct RunDir(File);

impl RunDir {
    fn open(path: &Path) -> io::Result<Self> {
        File::open(path).map(Self)
    }

    fn join(&self, name: &str) -> PathBuf {
        format!("/proc/self/fd/{}/{name}", self.0.as_raw_fd()).into()
    }
}

/// The side of the data plane that is in charge.
pub(super) struct Handover {
    listener: UnixListener,
    run_dir: PathBuf,
    /// The inode of [`SOCKET`]. The listener keeps it from being reused.
    inode: u64,
    /// The time of [`PORTS_FILE`] when the last agent went. See [`Self::is_replaced`].
    ports_written_at: Option<SystemTime>,
}

impl Handover {
    /// Takes charge, by replacing [`SOCKET`] in one step.
    pub(super) fn offer(run_dir: &Path) -> io::Result<Self> {
        let dir = RunDir::open(run_dir)?;
        // A process that was killed may have left the file.
        let _ = std::fs::remove_file(dir.join(NEW_SOCKET));
        let listener = UnixListener::bind(dir.join(NEW_SOCKET))?;
        let inode = std::fs::metadata(dir.join(NEW_SOCKET))?.ino();
        std::fs::rename(dir.join(NEW_SOCKET), dir.join(SOCKET))?;

        Ok(Self {
            listener,
            run_dir: run_dir.to_owned(),
            inode,
            ports_written_at: None,
        })
    }

    pub(super) async fn accept(&self) -> Option<Channel> {
        let (stream, _) = self.listener.accept().await.ok()?;
        Some(Channel::new(stream))
    }

    /// Sends copies of the sockets to an agent that has connected.
    pub(super) async fn lend(
        agent: &mut Channel,
        sockets: impl Iterator<Item = (&Port, &OwnedFd)>,
    ) -> io::Result<()> {
        for (port, socket) in sockets {
            agent.send(port, Some(socket)).await?;
        }
        agent.send(&Value::Null, None).await
    }

    pub(super) fn note_agent_has_gone(&mut self) {
        self.ports_written_at = self.ports_written_at();
    }

    /// Whether another data plane or agent has taken charge.
    ///
    /// An agent of release 0.4.0 serves everything itself, and never connects. It shows only by
    /// writing the record of the node's ports.
    pub(super) fn is_replaced(&self) -> bool {
        let socket = std::fs::metadata(self.run_dir.join(SOCKET));
        let is_in_charge = socket.is_ok_and(|socket| socket.ino() == self.inode);
        !is_in_charge || self.ports_written_at() != self.ports_written_at
    }

    fn ports_written_at(&self) -> Option<SystemTime> {
        let record = std::fs::metadata(self.run_dir.join(PORTS_FILE));
        record.and_then(|record| record.modified()).ok()
    }
}

/// The data plane of the previous agent. It serves at least until this value is dropped.
#[derive(Default)]
pub(crate) struct Predecessor {
    pub(super) sockets: Vec<(Port, Socket)>,
    _connection: Option<Channel>,
}

impl Predecessor {
    /// Borrows the sockets of the data plane in charge, if any. A data plane that does not answer is
    /// killed, to free its ports.
    pub(crate) async fn find(run_dir: &Path) -> Self {
        let Some(stream) = connect(run_dir).await else {
            return Self::default();
        };

        let borrowed = timeout(DATA_PLANE_HANDOVER_TIMEOUT, Self::borrow(stream)).await;
        match borrowed.map_err(io::Error::from).flatten() {
            Ok(predecessor) => predecessor,
            Err(error) => {
                tracing::warn!(%error, "the previous data plane does not hand its sockets over: stopping it");
                stop(run_dir).await;
                Self::default()
            }
        }
    }

    async fn borrow(stream: UnixStream) -> io::Result<Self> {
        let mut connection = Channel::new(stream);
        let mut sockets = Vec::new();
        loop {
            let frame = connection.receive::<Value>().await?;
            let Some(socket) = frame.descriptor else {
                break;
            };
            // A later release may serve a kind of port that this release does not know.
            if let Ok(port) = serde_json::from_value(frame.message) {
                sockets.push((port, Arc::new(socket)));
            }
        }

        Ok(Self {
            sockets,
            _connection: Some(connection),
        })
    }
}

/// Makes the data plane in charge drain, once no agent is connected to it.
pub(super) fn dismiss(run_dir: &Path) {
    // There may be none.
    let _ = std::fs::remove_file(run_dir.join(SOCKET));
}

/// Kills the data plane in charge, and waits until its ports are free.
pub(crate) async fn stop(run_dir: &Path) {
    let stream = connect(run_dir).await;
    let listener = stream
        .as_ref()
        .and_then(|stream| stream.peer_cred().ok()?.pid());
    dismiss(run_dir);

    let pid = listener.and_then(|pid| u32::try_from(pid).ok());
    if let Some(pid) = pid.filter(|pid| *pid != std::process::id()) {
        runtime::kill_peer(pid, DATA_PLANE_HANDOVER_TIMEOUT).await;
    }
}

async fn connect(run_dir: &Path) -> Option<UnixStream> {
    let dir = RunDir::open(run_dir).ok()?;
    UnixStream::connect(dir.join(SOCKET)).await.ok()
}
