//! What all HTTP servers share: the accept loop, and the limits on headers.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::{TokioExecutor, TokioTimer};
use hyper_util::server::conn::auto;
use tokio::net::{TcpListener, TcpStream};

use crate::limits::{CONCURRENT_STREAMS_MAX, HEADER_BYTES_MAX, HEADERS_MAX};
use crate::{Gate, Permit};

const RETRY_INTERVAL: Duration = Duration::from_millis(50);

impl Gate {
    /// The next connection that has room. Others are closed at once, rather than left in the
    /// kernel's queue. The limit for one address does not apply to a proxy. Cancel safe.
    pub async fn accept(
        self: &Arc<Self>,
        listener: &TcpListener,
        is_proxy: impl Fn(IpAddr) -> bool,
    ) -> (TcpStream, SocketAddr, Arc<Permit>) {
        loop {
            match listener.accept().await {
                Ok((stream, peer)) => {
                    let client = Some(peer.ip().to_canonical()).filter(|ip| !is_proxy(*ip));
                    if let Some(permit) = self.enter(client) {
                        // It fails only on a connection that is already dead.
                        let _ = stream.set_nodelay(true);
                        return (stream, peer, permit);
                    }
                }
                // Usually out of file descriptors, so retrying at once would fail again.
                Err(error) => {
                    let address = listener.local_addr().ok().map(tracing::field::display);
                    tracing::warn!(address, %error, "cannot accept a connection");
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
            }
        }
    }
}

/// A server for HTTP/1.1 and HTTP/2 that takes headers as large as Go's does.
pub fn http_server() -> auto::Builder<TokioExecutor> {
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder
        .http1()
        .timer(TokioTimer::new())
        .max_headers(HEADERS_MAX)
        .max_buf_size(HEADER_BYTES_MAX as usize)
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(CONCURRENT_STREAMS_MAX)
        .max_header_list_size(HEADER_BYTES_MAX);
    builder
}
