//! `healthCheckNodePort`: tells an external load balancer whether this node has pods of a Service.

#![allow(clippy::disallowed_methods, reason = "spawns tasks")]

use std::collections::BTreeMap;
use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;

use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio_util::task::AbortOnDropHandle;

use super::ServiceName;
use crate::limits::{HEALTH_CHECK_TIMEOUT, HEALTH_CHECKS_AT_ONCE, SERVICE_RULES_RETRY};
use crate::supervision::essential;

#[derive(Debug, Default)]
pub(crate) struct HealthPorts(BTreeMap<ServiceName, Open>);

#[derive(Debug)]
struct Open {
    port: u16,
    response: watch::Sender<String>,
    _serving: AbortOnDropHandle<()>,
}

impl HealthPorts {
    /// `health` is the port and the number of local endpoints.
    pub(crate) fn set(&mut self, name: &ServiceName, health: Option<(u16, usize)>) {
        let old = self.0.remove(name);
        let Some((port, endpoints)) = health else {
            return;
        };

        let open = old.filter(|open| open.port == port).unwrap_or_else(|| {
            let (response, current) = watch::channel(response(name, endpoints));
            let serving = tokio::spawn(essential("health checks", keep_serving(port, current)));
            Open {
                port,
                response,
                _serving: AbortOnDropHandle::new(serving),
            }
        });
        open.response.send_replace(response(name, endpoints));
        self.0.insert(name.clone(), open);
    }
}

/// The same as kube-proxy's.
fn response(ServiceName { namespace, name }: &ServiceName, endpoints: usize) -> String {
    let status = if endpoints > 0 {
        "200 OK"
    } else {
        "503 Service Unavailable"
    };
    let service = json!({"namespace": namespace, "name": name});
    let body =
        json!({"service": service, "localEndpoints": endpoints, "serviceProxyHealthy": true})
            .to_string();
    let headers = format!(
        "Content-Type: application/json\r\nContent-Length: {}\r\nConnection: close",
        body.len()
    );
    format!("HTTP/1.1 {status}\r\n{headers}\r\n\r\n{body}")
}

async fn keep_serving(port: u16, response: watch::Receiver<String>) {
    loop {
        let Err(error) = serve(port, &response).await;
        tracing::warn!(%error, port, "cannot answer the health checks of a load balancer, retrying");
        tokio::time::sleep(SERVICE_RULES_RETRY).await;
    }
}

async fn serve(
    port: u16,
    response: &watch::Receiver<String>,
) -> io::Result<std::convert::Infallible> {
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await?;
    let permits = Arc::new(Semaphore::new(HEALTH_CHECKS_AT_ONCE));
    loop {
        let permit = permits.clone().acquire_owned().await;
        let (stream, _) = listener.accept().await?;
        let answering = tokio::time::timeout(
            HEALTH_CHECK_TIMEOUT,
            answer(stream, response.borrow().clone()),
        );
        tokio::spawn(async move { drop((answering.await, permit)) });
    }
}

async fn answer(mut stream: TcpStream, response: String) -> io::Result<()> {
    // Every request gets the same response, so its first byte is enough.
    stream.read_u8().await?;
    stream.write_all(response.as_bytes()).await?;
    stream.shutdown().await?;
    // Closing with unread data would reset the connection.
    tokio::io::copy(&mut stream, &mut tokio::io::sink())
        .await
        .map(drop)
}
