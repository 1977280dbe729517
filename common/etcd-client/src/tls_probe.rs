//! Tells whether a port speaks TLS. To a client without TLS, such a port only looks broken.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use rustls::ClientConnection;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

const TIMEOUT: Duration = Duration::from_secs(2);
/// The first bytes of TLS records (RFC 8446, 5.1).
const ALERT: u8 = 21;
const HANDSHAKE: u8 = 22;

/// `address` is `host:port`. The probe sends a ClientHello, and nothing after it.
pub(crate) async fn speaks_tls(address: &str) -> bool {
    let answer = tokio::time::timeout(TIMEOUT, first_byte(address)).await;
    matches!(answer, Ok(Ok(ALERT | HANDSHAKE)))
}

pub(crate) async fn is_listening(address: &str) -> bool {
    let connected = tokio::time::timeout(TIMEOUT, TcpStream::connect(address)).await;
    matches!(connected, Ok(Ok(_)))
}

async fn first_byte(address: &str) -> Result<u8> {
    let mut stream = TcpStream::connect(address).await?;
    let name = ServerName::from(stream.peer_addr()?.ip());

    let config = Arc::new(kontiki_tls::unverified::client_config());
    let mut hello = Vec::new();
    ClientConnection::new(config, name)?.write_tls(&mut hello)?;

    stream.write_all(&hello).await?;
    Ok(stream.read_u8().await?)
}
