//! Serves the cluster's Gateways on this node.
//!
//! Each port of a Gateway gets a free port on the bridge, to which the rules of the Gateway's
//! Service lead.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;

use futures::StreamExt as _;
use k8s_openapi::api::core::v1::Secret;
use kontiki_rules::gateway::{Gateway, Listener, SECRET_KEY, SECRET_NAMESPACE, SECRET_TYPE};
use kube::Client;
use kube::runtime::watcher;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::mirror;
use crate::client::watch::watch_namespace;
use crate::limits::{INGRESS_LISTEN_RETRY, SERVICE_EVENTS_AT_ONCE};
use crate::network::desired::{self, Desired, Job, Port};
use crate::network::ingress::gateway::GatewayPort;
use crate::network::services::driver::Services;
use crate::network::services::routes::GatewayPorts;
use crate::network::services::{Backend, ServiceName};
use crate::supervision::contain;

/// Never returns. `address` is that of the bridge. `starting` is dropped once the data plane has
/// been given the first Gateways.
pub(crate) async fn serve(
    client: Client,
    address: IpAddr,
    services: &Services,
    desired: &Desired,
    starting: TaskTrackerToken,
) {
    services.complete().await;
    let config = watcher::Config::default().fields(&format!("type={SECRET_TYPE}"));
    let (secrets, changes) = mirror::<Secret>(watch_namespace(&client, SECRET_NAMESPACE, config));
    let mut changes = std::pin::pin!(changes.ready_chunks(SERVICE_EVENTS_AT_ONCE));

    let mut starting = Some(starting);
    let mut has_failed = false;
    loop {
        tokio::select! {
            _ = changes.next() => {}
            () = tokio::time::sleep(INGRESS_LISTEN_RETRY), if has_failed => {}
        }

        let secrets = secrets.state();
        let wanted = secrets
            .iter()
            .flat_map(|secret| contain(|| read(secret)).unwrap_or_default());
        let mut open = GatewayPorts::new();
        has_failed = false;
        for ((service, number), listeners) in wanted.collect::<BTreeMap<_, _>>() {
            match listen(address, &service, number, listeners, desired) {
                Ok(backend) => drop(open.insert((service, number), backend)),
                Err(error) => {
                    tracing::warn!(%error, %service, "cannot serve a Gateway, retrying");
                    has_failed = true;
                }
            }
        }

        let old = services.gateways.send_replace(open.clone());
        for (service, number) in old.into_keys().filter(|key| !open.contains_key(key)) {
            desired.close(&Port::Gateway(address, service, number));
        }
        drop(starting.take());
    }
}

fn read(secret: &Secret) -> Vec<((ServiceName, u16), Vec<Listener>)> {
    let json = secret
        .data
        .as_ref()
        .and_then(|data| data.get(SECRET_KEY))
        .map_or(&[][..], |json| &json.0);
    let warn = |error: &serde_json::Error| tracing::warn!(%error, secret = secret.metadata.name, "cannot read a Gateway");
    let Ok(Gateway {
        service: (namespace, name),
        ports,
    }) = serde_json::from_slice(json).inspect_err(warn)
    else {
        return Vec::new();
    };

    let service = ServiceName { namespace, name };
    ports
        .into_iter()
        .map(|(number, listeners)| {
            // A Gateway that causes a panic must never reach the data plane.
            drop(GatewayPort::new(number, listeners.clone()));
            ((service.clone(), number), listeners)
        })
        .collect()
}

/// A port that is open already gets the new listeners.
fn listen(
    address: IpAddr,
    service: &ServiceName,
    number: u16,
    listeners: Vec<Listener>,
    desired: &Desired,
) -> io::Result<Backend> {
    let port = Port::Gateway(address, service.clone(), number);
    let socket = desired.socket(&port, || desired::listen_for_tcp((address, 0).into()))?;
    let backend = Backend {
        address,
        port: desired::local_address(&socket)?.port(),
    };

    desired.serve(port, Job::Gateway { number, listeners }, Some(socket));
    Ok(backend)
}
