//! `healthCheckNodePort`: tells an external load balancer whether this node has pods of a Service.

#![allow(clippy::disallowed_methods)]

use std::collections::BTreeMap;
use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;

use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;

use super::ServiceName;
use crate::limits::{HEALTH_CHECK_TIMEOUT, HEALTH_CHECKS_AT_ONCE, SERVICE_RULES_RETRY};
use crate::network::desired::{Desired, Job, Port, listen_for_tcp};

/// The port, and the number of local endpoints.
type Health = (u16, usize);

#[derive(Debug, Default)]
pub(super) struct HealthPorts {
    open: BTreeMap<ServiceName, Health>,
    /// Another program has their port.
    failed: BTreeMap<ServiceName, Health>,
}

impl HealthPorts {
    pub(super) fn set(&mut self, name: &ServiceName, health: Option<Health>, desired: &Desired) {
        if health.is_some() && self.open.get(name) == health.as_ref() {
            return;
        }

        let had_failed = self.failed.remove(name).is_some();
        if let Some((port, _)) = self.open.remove(name) {
            // If the port stays the same, it gets its socket back.
            desired.close(&Port::HealthCheck(name.clone(), port));
        }
        let Some(health @ (port, _)) = health else {
            return;
        };

        match open(name, health, desired) {
            Ok(()) => self.open.insert(name.clone(), health),
            Err(error) => {
                if !had_failed {
                    tracing::warn!(%error, port, "cannot answer the health checks of a load balancer, retrying");
                }
                self.failed.insert(name.clone(), health)
            }
        };
    }

    pub(super) fn have_failed(&self) -> bool {
        !self.failed.is_empty()
    }

    pub(super) fn retry(&mut self, desired: &Desired) {
        for (name, health) in self.failed.clone() {
            self.set(&name, Some(health), desired);
        }
    }
}

fn open(name: &ServiceName, (number, endpoints): Health, desired: &Desired) -> io::Result<()> {
    let port = Port::HealthCheck(name.clone(), number);
    let socket = desired.socket(&port, || {
        listen_for_tcp((Ipv4Addr::UNSPECIFIED, number).into())
    })?;

    let response = response(name, endpoints);
    desired.serve(port, Job::HealthCheck { response }, Some(socket));
    Ok(())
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

/// Never returns.
pub(crate) async fn serve(listener: TcpListener, response: String) {
    let permits = Arc::new(Semaphore::new(HEALTH_CHECKS_AT_ONCE));
    loop {
        let permit = permits.clone().acquire_owned().await;
        match listener.accept().await {
            Ok((stream, _)) => {
                let answering = answer(stream, response.clone());
                let answering = tokio::time::timeout(HEALTH_CHECK_TIMEOUT, answering);
                tokio::spawn(async move { drop((answering.await, permit)) });
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept the health check of a load balancer");
                tokio::time::sleep(SERVICE_RULES_RETRY).await;
            }
        }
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
