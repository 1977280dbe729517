//! Serves the cluster's Ingresses on this node.
//!
//! The proxy listens only while there is an Ingress for it. So a cluster with another Ingress controller keeps its ports.

mod certificates;
pub(crate) mod gateways;
mod sockets;

use std::sync::Arc;

use futures::FutureExt as _;
use futures::stream::{self, Stream, StreamExt as _};
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use kontiki_rules::ingress::{CLASS_ANNOTATION, Class, DEFAULT_ANNOTATION, OwnClasses};
use kube::runtime::WatchStreamExt as _;
use kube::runtime::reflector::{self, Store, reflector};
use kube::runtime::watcher::{self, watcher};
use kube::{Api, Client, Resource, ResourceExt as _};
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::certificates::Certificates;
use super::server::{Proxy, Rules, fallback_certificate, tls};
use super::table::Table;
use crate::agent::AgentConfig;
use crate::client::api_backoff::ApiBackoff;
use crate::limits::{SERVICE_EVENTS_AT_ONCE, WATCH_TIMEOUT_S};
use crate::network::services::driver::Services;
use certificates::Keeper;
use sockets::Sockets;

/// The Ingresses that belong to the proxy. Changes for the first time when they are known.
type Served = Arc<Vec<Arc<Ingress>>>;

/// Returns only if the proxy is switched off or cannot work.
pub(crate) async fn serve(client: Client, config: &AgentConfig, services: Arc<Services>) {
    if config.ingress_http.is_none() && config.ingress_https.is_none() {
        return;
    }
    let fallback = match fallback_certificate() {
        Ok(fallback) => fallback,
        Err(error) => return tracing::error!(%error, "cannot serve Ingresses"),
    };
    let served = watch::Sender::<Served>::default();
    let table = watch::Sender::<Arc<Table>>::default();
    let certificates = watch::Sender::new(Arc::new(Certificates::new([], &Default::default(), fallback.clone())));
    let shutdown = CancellationToken::new();
    let _ends_connections = shutdown.clone().drop_guard();
    let proxy = Proxy::new(Rules::Ingresses(table.subscribe()), services.clone(), shutdown);
    let sockets = Sockets::new(client.clone(), config, proxy, tls(certificates.subscribe()));
    let keeper = Keeper::new(client.clone(), fallback, certificates);
    // Requests that arrive earlier would get an error.
    services.complete().await;
    tokio::join!(
        follow(client, &served, &table),
        keeper.keep(served.subscribe()),
        sockets.keep_open(served.subscribe()),
    );
}

async fn follow(client: Client, served: &watch::Sender<Served>, table: &watch::Sender<Arc<Table>>) {
    let (ingresses, ingress_changes) = mirror(Api::<Ingress>::all(client.clone()), "");
    let (classes, class_changes) = mirror(Api::<IngressClass>::all(client), "");
    let changes = stream::select(ingress_changes, class_changes).ready_chunks(SERVICE_EVENTS_AT_ONCE);
    let mut changes = std::pin::pin!(changes);
    while changes.next().await.is_some() {
        // After a restart, half of the lists would look as if the Ingresses were gone.
        if !is_complete(&ingresses) || !is_complete(&classes) {
            continue;
        }
        let classes = classes.state();
        let classes = OwnClasses::new(classes.iter().map(|class| Class {
            name: class.metadata.name.as_deref().unwrap_or_default(),
            controller: class.spec.as_ref().and_then(|spec| spec.controller.as_deref()).unwrap_or_default(),
            is_default: class.annotations().get(DEFAULT_ANNOTATION).is_some_and(|value| value == "true"),
        }));
        let is_own = |ingress: &Arc<Ingress>| {
            let class_name = ingress.spec.as_ref().and_then(|spec| spec.ingress_class_name.as_deref());
            classes.include(class_name, ingress.annotations().get(CLASS_ANNOTATION).map(String::as_str))
        };
        let own: Vec<Arc<Ingress>> = ingresses.state().into_iter().filter(is_own).collect();
        table.send_replace(Arc::new(Table::new(own.iter().map(|ingress| &**ingress))));
        served.send_replace(Arc::new(own));
    }
}

fn is_complete<K>(store: &Store<K>) -> bool
where
    K: Resource<DynamicType = ()> + Clone + 'static,
{
    store.wait_until_ready().now_or_never().is_some_and(|ready| ready.is_ok())
}

/// The objects that a field selector matches, and a stream that yields when they have changed.
fn mirror<K>(api: Api<K>, fields: &str) -> (Store<K>, impl Stream<Item = ()> + use<K>)
where
    K: Resource<DynamicType = ()> + Clone + std::fmt::Debug + DeserializeOwned + Send + Sync + 'static,
{
    let (store, writer) = reflector::store();
    let config = watcher::Config::default().fields(fields).timeout(WATCH_TIMEOUT_S);
    let events = watcher(api, config).backoff(ApiBackoff::default());
    let changes = reflector(writer, events).filter_map(async |event| match event {
        // Until a list is complete, the store has the objects of the previous one.
        Ok(watcher::Event::Init | watcher::Event::InitApply(_)) => None,
        Ok(_) => Some(()),
        Err(error) => {
            tracing::debug!(%error, "restarting a watch for Ingresses");
            None
        }
    });
    (store, changes)
}
