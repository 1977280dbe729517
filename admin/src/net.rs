//! Helpers that several subcommands share: program and host names, listen errors, the async
//! runtime.

use std::ffi::OsString;
use std::io::{self, BufRead as _};
use std::net::SocketAddr;
use std::path::Path;

use anyhow::{Context, Result};

/// Whether the program was started under the name `etcd`.
pub fn is_named_etcd(arguments: &[OsString]) -> bool {
    arguments
        .first()
        .is_some_and(|program| Path::new(program).file_name() == Some("etcd".as_ref()))
}

/// The error of a failed bind; names the process that uses the port, if this user may see it.
pub fn cannot_listen(address: SocketAddr, error: io::Error) -> anyhow::Error {
    let holder = (error.kind() == io::ErrorKind::AddrInUse)
        .then(|| holder(address.port()))
        .flatten();
    match holder {
        Some(pid) => anyhow::anyhow!("cannot listen on {address}: address in use (pid {pid})"),
        None => anyhow::Error::new(error).context(format!("cannot listen on {address}")),
    }
}

/// The process that listens on a TCP port.
pub fn holder(port: u16) -> Option<u32> {
    let inode = listening_inode("/proc/net/tcp", port)
        .or_else(|| listening_inode("/proc/net/tcp6", port))?;
    let wanted = format!("socket:[{inode}]");

    std::fs::read_dir("/proc")
        .ok()?
        .filter_map(Result::ok)
        .find_map(|entry| {
            let pid: u32 = entry.file_name().to_str()?.parse().ok()?;
            let descriptors = std::fs::read_dir(entry.path().join("fd")).ok()?;
            let holds = |fd: std::fs::DirEntry| {
                std::fs::read_link(fd.path()).is_ok_and(|link| link.as_os_str() == &*wanted)
            };
            descriptors.filter_map(Result::ok).any(holds).then_some(pid)
        })
}

/// The inode of the socket that listens on `port`, from a `/proc/net/tcp` table.
fn listening_inode(table: &str, port: u16) -> Option<String> {
    const LISTEN: &str = "0A";
    let local_port = format!(":{port:04X}");
    std::fs::read_to_string(table)
        .ok()?
        .lines()
        .skip(1)
        .find_map(|line| {
            let fields: Vec<&str> = line.split_whitespace().collect();
            (fields.get(1)?.ends_with(&local_port) && *fields.get(3)? == LISTEN)
                .then(|| fields.get(9).map(|i| (*i).to_owned()))?
        })
}

/// The uid of the process that has connected from `client` to `server` on this machine.
pub fn owner_of_connection(client: SocketAddr, server: SocketAddr) -> Option<u32> {
    Connections::open().owner(client, server)
}

/// The TCP connections of the network namespace in which it was opened, with the uids of that time's
/// user namespace.
pub struct Connections(Vec<std::fs::File>);

impl Connections {
    pub fn open() -> Self {
        let tables = ["/proc/net/tcp", "/proc/net/tcp6"].map(std::fs::File::open);
        Self(tables.into_iter().flatten().collect())
    }

    /// The uid of the process that has connected from `client` to `server`.
    pub fn owner(&mut self, client: SocketAddr, server: SocketAddr) -> Option<u32> {
        const ESTABLISHED: &str = "01";
        // The table of IPv6 ends its mapped addresses with the same digits.
        let spelled = |address: SocketAddr| match address {
            SocketAddr::V4(address) => Some(format!(
                "{:08X}:{:04X}",
                u32::from_ne_bytes(address.ip().octets()),
                address.port()
            )),
            SocketAddr::V6(_) => None,
        };
        let client = spelled(client)?;
        let server = spelled(server)?;

        self.0.iter_mut().find_map(|table| {
            io::Seek::rewind(table).ok()?;
            io::BufReader::new(table)
                .lines()
                .map_while(Result::ok)
                .find_map(|line| {
                    let fields: Vec<&str> = line.split_whitespace().collect();
                    let is_it =
                        fields.get(1)?.ends_with(&client) && fields.get(2)?.ends_with(&server);
                    (is_it && *fields.get(3)? == ESTABLISHED)
                        .then(|| fields.get(7)?.parse().ok())?
                })
        })
    }
}

/// This machine's host name in lower case, as the name of a Node must be.
pub fn host_name() -> Result<String> {
    let name = rustix::system::uname()
        .nodename()
        .to_str()
        .context("the host name is not UTF-8")?
        .to_lowercase();
    Ok(name)
}

/// A current-thread runtime: on small machines, waking another thread costs more than it gains.
pub fn current_thread() -> Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("cannot start the async runtime")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_named_etcd_is_recognised() {
        let named = |program: &str| is_named_etcd(&[program.into(), "kontiki".into()]);
        assert!(
            named("/usr/bin/etcd") && named("etcd") && !named("kontiki") && !named("etcd/kontiki")
        );
    }
}
