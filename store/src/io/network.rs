//! Byte streams between members: TCP or unix sockets, with TLS from [`crate::tls`], or a test's own
//! transport.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use rustix::net::sockopt;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UnixListener, UnixStream};

use crate::limits::PEER_KEEP_ALIVE;
use crate::url::Address;

/// A connected, ordered byte stream.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin + 'static {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Stream for T {}

/// Connects members to each other.
#[async_trait]
pub trait Network: Send + Sync + 'static {
    /// Connects to a peer URL: `http://host:port`, `unix://path`, or `https` if TLS is configured.
    async fn connect(&self, url: &str) -> io::Result<Box<dyn Stream>>;
    /// Opens and closes a connection, without a handshake that needs the peer's process.
    async fn ping(&self, url: &str) -> io::Result<()> {
        self.connect(url).await.map(drop)
    }
    /// Listens on `address`; port 0 selects a free port.
    async fn listen(&self, address: &Address) -> io::Result<Box<dyn Listener>>;
    /// Whether a verified certificate identifies the member at `url`.
    fn is_certified(&self, _url: &str) -> bool {
        false
    }
}

/// Accepts connections made by [`Network::connect`].
#[async_trait]
pub trait Listener: Send + Sync + 'static {
    async fn accept(&self) -> io::Result<(Box<dyn Stream>, String)>;
    fn address(&self) -> io::Result<Address>;
    /// Whether callers are identified by a verified certificate.
    fn is_certified(&self) -> bool {
        false
    }
}

/// Unix sockets, and plain TCP with TCP_NODELAY.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tcp;

impl Tcp {
    pub fn shared() -> Arc<dyn Network> {
        Arc::new(Self)
    }
}

#[async_trait]
impl Network for Tcp {
    async fn connect(&self, url: &str) -> io::Result<Box<dyn Stream>> {
        TcpFrom(None).connect(url).await
    }

    async fn listen(&self, address: &Address) -> io::Result<Box<dyn Listener>> {
        match address {
            Address::Tcp(address) => Ok(Box::new(TcpListener::bind(address).await?)),
            Address::Unix(path) => Ok(Box::new(Socket::unix(path)?)),
        }
    }
}

/// Works like [`Tcp`], but calls from this source address, if there is one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TcpFrom(pub(crate) Option<IpAddr>);

impl TcpFrom {
    /// Takes the first address in these URLs that peers can reach, as etcd's gate
    /// `SetMemberLocalAddr` does.
    pub(crate) fn advertised(peer_urls: &[String]) -> Self {
        let addresses = peer_urls
            .iter()
            .filter_map(|url| host_port(url).parse::<SocketAddr>().ok());
        Self(
            addresses
                .map(|address| address.ip())
                .find(|ip| !ip.is_loopback() && !ip.is_unspecified()),
        )
    }

    pub(crate) async fn dial(self, host_port: &str) -> io::Result<TcpStream> {
        let mut failure = io::Error::other("the name has no address");
        for peer in tokio::net::lookup_host(host_port).await? {
            match self.dial_address(peer).await {
                Ok(stream) => return Ok(stream),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    async fn dial_address(self, peer: SocketAddr) -> io::Result<TcpStream> {
        let socket = socket_for(peer)?;
        if let Some(source) = self.0.filter(|source| source.is_ipv4() == peer.is_ipv4()) {
            socket.bind(SocketAddr::new(source, 0))?;
        }
        socket.set_nodelay(true)?;
        socket.connect(peer).await
    }
}

#[async_trait]
impl Network for TcpFrom {
    async fn connect(&self, url: &str) -> io::Result<Box<dyn Stream>> {
        if url.starts_with("https://") {
            return Err(io::Error::other(
                "TLS is not configured for peers, so https members cannot be reached",
            ));
        }
        if let Some(path) = url.strip_prefix("unix://") {
            return Ok(Box::new(UnixStream::connect(path).await?));
        }

        Ok(Box::new(self.dial(host_port(url)).await?))
    }

    async fn listen(&self, address: &Address) -> io::Result<Box<dyn Listener>> {
        Tcp.listen(address).await
    }
}

fn socket_for(address: SocketAddr) -> io::Result<TcpSocket> {
    match address {
        SocketAddr::V4(_) => TcpSocket::new_v4(),
        SocketAddr::V6(_) => TcpSocket::new_v6(),
    }
}

#[async_trait]
impl Listener for TcpListener {
    async fn accept(&self) -> io::Result<(Box<dyn Stream>, String)> {
        let (stream, from) = accept_peer(self).await?;
        Ok((Box::new(stream), from.to_string()))
    }

    fn address(&self) -> io::Result<Address> {
        self.local_addr().map(Address::Tcp)
    }
}

#[async_trait]
impl Listener for Socket {
    async fn accept(&self) -> io::Result<(Box<dyn Stream>, String)> {
        match self {
            Self::Tcp(listener) => Listener::accept(listener).await,
            Self::Unix(listener) => Ok((Box::new(listener.accept().await?.0), "unix".to_owned())),
        }
    }

    fn address(&self) -> io::Result<Address> {
        match self {
            Self::Tcp(listener) => listener.address(),
            Self::Unix(listener) => {
                let address = listener.local_addr()?;
                let path = address
                    .as_pathname()
                    .ok_or_else(|| io::Error::other("the socket has no path"))?;
                Ok(Address::Unix(path.to_owned()))
            }
        }
    }
}

/// A caller abandons a silent connection without a packet that arrives here, so only keep-alive
/// ends it.
pub(crate) async fn accept_peer(listener: &TcpListener) -> io::Result<(TcpStream, SocketAddr)> {
    let (stream, from) = listener.accept().await?;
    stream.set_nodelay(true)?;
    sockopt::set_tcp_keepidle(&stream, PEER_KEEP_ALIVE)?;
    sockopt::set_tcp_keepintvl(&stream, PEER_KEEP_ALIVE)?;
    sockopt::set_socket_keepalive(&stream, true)?;
    Ok((stream, from))
}

/// Resolves a host name.
///
/// # Errors
/// The name does not resolve.
pub async fn resolve(name: &str) -> io::Result<BTreeSet<IpAddr>> {
    Ok(tokio::net::lookup_host((name, 0))
        .await?
        .map(|address| address.ip())
        .collect())
}

/// The `host:port` part of a peer URL.
pub(crate) fn host_port(url: &str) -> &str {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    rest.trim_end_matches('/')
}

/// Limit on connections waiting to be accepted; the kernel refuses further ones.
const BACKLOG: u32 = 1024;

/// A listening socket for clients or peers.
#[derive(Debug)]
pub enum Socket {
    Tcp(TcpListener),
    Unix(UnixListener),
}

impl Socket {
    /// # Errors
    /// The address is in use or does not belong to this machine.
    pub fn tcp(address: SocketAddr, reuse_port: bool) -> io::Result<Self> {
        let socket = socket_for(address)?;
        socket.set_reuseaddr(true)?;
        socket.set_reuseport(reuse_port)?;
        socket.bind(address)?;
        socket.listen(BACKLOG).map(Self::Tcp)
    }

    /// Replaces a stale socket file, but not one that a process listens on.
    ///
    /// # Errors
    /// The path is in use or cannot be created.
    pub fn unix(path: &Path) -> io::Result<Self> {
        use std::os::unix::fs::FileTypeExt;

        let is_socket =
            std::fs::symlink_metadata(path).is_ok_and(|file| file.file_type().is_socket());
        if is_socket {
            match std::os::unix::net::UnixStream::connect(path) {
                Ok(_) => return Err(io::ErrorKind::AddrInUse.into()),
                Err(_) => std::fs::remove_file(path)?,
            }
        }

        UnixListener::bind(path).map(Self::Unix)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_source_is_the_first_advertised_address_that_peers_can_reach() {
        let urls = [
            "http://name:1",
            "http://127.0.0.1:1",
            "http://0.0.0.0:1",
            "https://[2001:db8::1]:1",
            "http://192.0.2.1:1",
        ]
        .map(str::to_owned);

        assert_eq!(TcpFrom::advertised(&urls).0, "2001:db8::1".parse().ok());
        assert_eq!(TcpFrom::advertised(&urls[..3]).0, None);
    }

    #[tokio::test]
    async fn a_peer_sees_the_source_address() {
        let source = IpAddr::from([127, 0, 0, 2]);
        let peer = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", peer.local_addr().unwrap());

        let _stream = TcpFrom(Some(source)).connect(&url).await.unwrap();
        assert_eq!(peer.accept().await.unwrap().1.ip(), source);
    }
}
