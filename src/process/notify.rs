//! Tells systemd, or `kontiki up`, how far this process has come: the protocol of `Type=notify`.

use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

pub const SOCKET_VARIABLE: &str = "NOTIFY_SOCKET";

/// systemd ignores variables that start with `X_`.
const FOUNDED_AT: &str = "X_KONTIKI_FOUNDED_AT=";

/// In the order in which they can happen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum State {
    Starting,
    /// A server that runs without quorum. It counts as started, or it would hold up the machine's
    /// boot.
    Waiting,
    Ready,
    /// A server that is no longer a member of its cluster.
    Removed,
}

impl State {
    fn message(self) -> &'static str {
        match self {
            Self::Starting => "STATUS=starting",
            Self::Waiting => "READY=1\nSTATUS=waiting for a quorum: see `kontiki status`",
            Self::Ready => "READY=1",
            Self::Removed => "STATUS=removed from its cluster: see `kontiki reset`",
        }
    }

    pub fn parse(message: &[u8]) -> Option<Self> {
        let all = [Self::Starting, Self::Waiting, Self::Ready, Self::Removed];
        all.into_iter()
            .find(|state| state.message().as_bytes() == message)
    }

    /// Does nothing unless somebody listens.
    pub fn send(self) {
        // The status of an earlier state would stay.
        let status = (self == Self::Ready).then_some("STATUS=running");
        if let Err(error) = [self.message()]
            .into_iter()
            .chain(status)
            .try_for_each(send)
        {
            tracing::warn!(%error, "cannot notify the service manager");
        }
    }
}

/// Tells `kontiki up` that this server has founded a cluster, which others can join at `url`.
pub fn send_founding(url: &str) -> io::Result<()> {
    send(&format!("{FOUNDED_AT}{url}"))
}

/// The URL in a message of [`send_founding`].
pub fn parse_founding(message: &[u8]) -> Option<&str> {
    std::str::from_utf8(message).ok()?.strip_prefix(FOUNDED_AT)
}

fn send(message: &str) -> io::Result<()> {
    let Some(path) = std::env::var_os(SOCKET_VARIABLE).filter(|path| !path.is_empty()) else {
        return Ok(());
    };
    let address = match path.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name)?,
        None => SocketAddr::from_pathname(&path)?,
    };
    UnixDatagram::unbound()?
        .send_to_addr(message.as_bytes(), &address)
        .map(drop)
}
