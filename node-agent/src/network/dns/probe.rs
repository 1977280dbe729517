//! Asks the node's DNS server a question, as a pod would.

use std::io;
use std::net::SocketAddr;

use tokio::net::UdpSocket;
use tokio::time::timeout;

use crate::limits::{DNS_MESSAGE_BYTES_MAX, SELF_TEST_DNS_TIMEOUT};

/// The id 1, no flags, and one question (RFC 1035, section 4.1.1).
const HEADER: [u8; 12] = [0, 1, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0];
/// The root's empty label, the type A and the class IN.
const QUESTION_END: [u8; 5] = [0, 0, 1, 0, 1];
const RESPONSE_CODE_OFFSET: usize = 3;
const RESPONSE_CODE_MASK: u8 = 0x0f;

/// Fails unless the server knows the Service of the API, which every cluster has.
pub(crate) async fn resolve_api(server: SocketAddr, cluster_domain: &str) -> io::Result<()> {
    let name = format!("kubernetes.default.svc.{cluster_domain}");
    let mut query = HEADER.to_vec();
    for label in name.split_terminator('.') {
        query.push(u8::try_from(label.len()).map_err(io::Error::other)?);
        query.extend(label.as_bytes());
    }
    query.extend(QUESTION_END);

    let socket = UdpSocket::bind((server.ip(), 0)).await?;
    socket.connect(server).await?;
    socket.send(&query).await?;
    let mut answer = vec![0; DNS_MESSAGE_BYTES_MAX];
    timeout(SELF_TEST_DNS_TIMEOUT, socket.recv(&mut answer)).await??;

    match answer[RESPONSE_CODE_OFFSET] & RESPONSE_CODE_MASK {
        0 => Ok(()),
        code => Err(io::Error::other(format!(
            "{name} gets the response code {code}"
        ))),
    }
}
