//! Serves the cluster's Gateways on this node.
//!
//! Each port of a Gateway gets a free port on the bridge, to which the rules of the Gateway's
//! Service lead.

#![allow(clippy::disallowed_methods, reason = "spawns tasks")]

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use futures::StreamExt as _;
use k8s_openapi::api::core::v1::Secret;
use kontiki_rules::gateway::{Gateway, SECRET_KEY, SECRET_NAMESPACE, SECRET_TYPE};
use kube::Client;
use kube::runtime::watcher;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::mirror;
use crate::client::watch::watch_namespace;
use crate::limits::{INGRESS_LISTEN_RETRY, SERVICE_EVENTS_AT_ONCE};
use crate::network::ingress::gateway::GatewayPort;
use crate::network::ingress::server::{self, Proxy, Rules, gateway_tls};
use crate::network::services::driver::Services;
use crate::network::services::{Backend, ServiceName};
use crate::supervision::{contain, essential};

struct Open {
    backend: Backend,
    rules: watch::Sender<GatewayPort>,
    _ends_connections: DropGuard,
}

/// Never returns. `address` is that of the bridge.
pub(crate) async fn serve(client: Client, address: IpAddr, services: Arc<Services>) {
    services.complete().await;
    let config = watcher::Config::default().fields(&format!("type={SECRET_TYPE}"));
    let (secrets, changes) = mirror::<Secret>(watch_namespace(&client, SECRET_NAMESPACE, config));
    let mut changes = std::pin::pin!(changes.ready_chunks(SERVICE_EVENTS_AT_ONCE));

    let mut ports = BTreeMap::<(ServiceName, u16), Open>::new();
    let mut has_failed = false;
    loop {
        tokio::select! {
            _ = changes.next() => {}
            () = tokio::time::sleep(INGRESS_LISTEN_RETRY), if has_failed => {}
        }

        let mut old = std::mem::take(&mut ports);
        has_failed = false;
        for (key, rules) in secrets
            .state()
            .iter()
            .flat_map(|secret| contain(|| read(secret)).unwrap_or_default())
            .collect::<Vec<_>>()
        {
            // A listener cannot switch between HTTP and HTTPS.
            let kept = old
                .remove(&key)
                .filter(|open| open.rules.borrow().is_encrypted() == rules.is_encrypted());
            match listen(kept, address, rules, &services).await {
                Ok(open) => drop(ports.insert(key, open)),
                Err(error) => {
                    tracing::warn!(%error, service = %key.0, "cannot serve a Gateway, retrying");
                    has_failed = true;
                }
            }
        }

        services.gateways.send_replace(
            ports
                .iter()
                .map(|(key, open)| (key.clone(), open.backend))
                .collect(),
        );
    }
}

fn read(secret: &Secret) -> Vec<((ServiceName, u16), GatewayPort)> {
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
            (
                (service.clone(), number),
                GatewayPort::new(number, listeners),
            )
        })
        .collect()
}

/// A port that is `kept` gets the new rules, and its connections go on.
async fn listen(
    kept: Option<Open>,
    address: IpAddr,
    rules: GatewayPort,
    services: &Arc<Services>,
) -> io::Result<Open> {
    if let Some(open) = kept {
        open.rules.send_replace(rules);
        return Ok(open);
    }

    let listener = TcpListener::bind((address, 0)).await?;
    let backend = Backend {
        address,
        port: listener.local_addr()?.port(),
    };

    let is_encrypted = rules.is_encrypted();
    let shutdown = CancellationToken::new();
    let rules = watch::Sender::new(rules);
    let tls = is_encrypted.then(|| gateway_tls(rules.subscribe()));
    let proxy = Proxy::new(
        Rules::Gateway(rules.subscribe()),
        services.clone(),
        shutdown.clone(),
    );

    let serving = essential("Gateway port", server::serve(listener, tls, proxy));
    tokio::spawn(shutdown.clone().run_until_cancelled_owned(serving));
    Ok(Open {
        backend,
        rules,
        _ends_connections: shutdown.drop_guard(),
    })
}
