//! Watches every kind once, and forwards the events to all subscribers.

use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt};
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use kontiki_auth::join_token;
use kontiki_informers::cache::WatchEvent;
use kontiki_informers::codec::Codec;
use kontiki_informers::compact::compact;
use kontiki_informers::resource::Resource;
use kontiki_informers::untyped::Untyped;
use kontiki_informers::watched::Watched;
use kontiki_informers::with_kinds;
use kontiki_rules::backoff::Backoff;
use kontiki_rules::gateway::{SECRET_NAMESPACE, SECRET_TYPE};
use kube::core::PartialObjectMeta;
use kube::runtime::WatchStreamExt;
use kube::runtime::watcher::{self, Event};
use kube::{Api, Client};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::cluster::{ROOT_CA, TOKEN_SECRET};
use crate::limits;

/// Receivers of the watch events.
#[derive(Clone, Debug)]
pub(crate) struct Subscribers {
    /// Receives all events.
    pub controllers: mpsc::Sender<Watched>,
    /// Receives events of pods, nodes, namespaces, the owners of pods, storage and devices.
    pub scheduler: mpsc::Sender<Watched>,
    /// This channel is for [`super::measure`].
    pub autoscalers: mpsc::Sender<WatchEvent<HorizontalPodAutoscaler>>,
}

impl Subscribers {
    /// Returns false once a receiver is closed.
    pub(super) async fn send(&self, watched: Watched) -> bool {
        let is_for_scheduler = matches!(
            watched,
            Watched::Pod(_)
                | Watched::Namespace(_)
                | Watched::Node(_)
                | Watched::PodDisruptionBudget(_)
                | Watched::Service(_)
                | Watched::ReplicationController(_)
                | Watched::ReplicaSet(_)
                | Watched::StatefulSet(_)
                | Watched::PersistentVolumeClaim(_)
                | Watched::PersistentVolume(_)
                | Watched::StorageClass(_)
                | Watched::CSINode(_)
                | Watched::CSIDriver(_)
                | Watched::CSIStorageCapacity(_)
                | Watched::DeviceClass(_)
                | Watched::DeviceTaintRule(_)
                | Watched::ResourceClaim(_)
                | Watched::ResourceSlice(_)
        );

        if is_for_scheduler && self.scheduler.send(watched.clone()).await.is_err() {
            return false;
        }
        if let Watched::HorizontalPodAutoscaler(event) = &watched
            && self.autoscalers.send(event.clone()).await.is_err()
        {
            return false;
        }
        self.controllers.send(watched).await.is_ok()
    }
}

/// Watches all kinds that are cached in full.
pub(crate) fn start(client: &Client, subscribers: &Subscribers, tasks: &mut JoinSet<()>) {
    let mut watch = |resource: &Resource, config: watcher::Config, read: Read| {
        let api = Api::<Untyped>::all_with(client.clone(), resource);
        tasks.spawn(pump(
            watcher::watcher(api, config),
            read,
            subscribers.clone(),
        ));
    };
    macro_rules! watch_all {
        ($($variant:ident, $field:ident, $type:ty, $resource:expr;)*) => {
            $(watch(&$resource, watcher::Config::default(), |event| Ok(Watched::$variant(read(event)?)));)*
        };
    }
    with_kinds!(watch_all);

    let root_ca = watcher::Config::default().fields(&format!("metadata.name={ROOT_CA}"));
    watch(&Resource::CONFIG_MAP, root_ca, |event| {
        Ok(Watched::RootCa(read(event)?))
    });

    let secrets: [(String, Read); 4] = [
        (TOKEN_SECRET.to_owned(), |event| {
            Ok(Watched::TokenSecret(read(event)?))
        }),
        ("kubernetes.io/tls".to_owned(), |event| {
            Ok(Watched::TlsSecret(read(event)?))
        }),
        (
            format!(
                "{},metadata.namespace={}",
                join_token::SECRET_TYPE,
                join_token::NAMESPACE
            ),
            |event| Ok(Watched::JoinToken(read(event)?)),
        ),
        (
            format!("{SECRET_TYPE},metadata.namespace={SECRET_NAMESPACE}"),
            |event| Ok(Watched::GatewaySecret(read(event)?)),
        ),
    ];
    for (selector, read) in secrets {
        watch(
            &Resource::SECRET,
            watcher::Config::default().fields(&format!("type={selector}")),
            read,
        );
    }
}

/// Watches the metadata of a kind that discovery has found, and its whole objects if a controller
/// reads them.
pub(crate) async fn watch_discovered(client: Client, resource: Resource, subscribers: Subscribers) {
    let whole = async {
        if crate::cluster::gateways::reads(&resource) {
            let api = Api::<Untyped>::all_with(client.clone(), &resource);
            let read = |event| {
                Ok(Watched::Custom(
                    resource.clone(),
                    map(event, |object: Untyped| object.into_custom().map(Arc::new))?,
                ))
            };
            Box::pin(pump(
                watcher::watcher(api, watcher::Config::default()),
                read,
                subscribers.clone(),
            ))
            .await;
        }
    };

    let api = Api::<PartialObjectMeta<Untyped>>::all_with(client.clone(), &resource);
    let metadata = |object: PartialObjectMeta<Untyped>| Ok(Arc::new(object.metadata));
    let read = |event| Ok(Watched::Other(resource.clone(), map(event, metadata)?));
    tokio::join!(
        whole,
        pump(
            watcher::watcher(api, watcher::Config::default()),
            read,
            subscribers.clone()
        )
    );
}

type Read = fn(Event<Untyped>) -> serde_json::Result<Watched>;

fn read<K: kube::Resource + Codec + Clone + 'static>(
    event: Event<Untyped>,
) -> serde_json::Result<WatchEvent<K>> {
    match event {
        Event::Delete(object) => Ok(WatchEvent::Delete(compact(object.decode_deleted()?))),
        event => map(event, |object| object.decode().map(compact)),
    }
}

fn map<T, K>(
    event: Event<T>,
    convert: impl Fn(T) -> serde_json::Result<Arc<K>>,
) -> serde_json::Result<WatchEvent<K>> {
    Ok(match event {
        Event::Apply(object) => WatchEvent::Apply(convert(object)?),
        Event::Delete(object) => WatchEvent::Delete(convert(object)?),
        Event::Init => WatchEvent::Init,
        Event::InitApply(object) => WatchEvent::InitApply(convert(object)?),
        Event::InitDone => WatchEvent::InitDone,
    })
}

async fn pump<T>(
    events: impl Stream<Item = watcher::Result<Event<T>>> + Send,
    read: impl Fn(Event<T>) -> serde_json::Result<Watched> + Send,
    subscribers: Subscribers,
) {
    let events = events.backoff(WatchBackoff::default());
    let mut events = std::pin::pin!(events);
    while let Some(event) = events.next().await {
        let watched = match event.map(&read) {
            Ok(Ok(watched)) => watched,
            Ok(Err(error)) => {
                // The error's text may repeat a value.
                tracing::error!(category = ?error.classify(), "cannot read a watched object");
                continue;
            }
            Err(error) => {
                tracing::debug!(%error, "watch failed, restarting");
                continue;
            }
        };
        if !subscribers.send(watched).await {
            return;
        }
    }
}

/// Starts at 50 ms, because most interruptions are short leader changes, and doubles up to 5 s.
#[derive(Debug)]
pub(super) struct WatchBackoff(Backoff);

impl Default for WatchBackoff {
    fn default() -> Self {
        Self(Backoff::new(
            limits::WATCH_RETRY_FIRST,
            limits::WATCH_RETRY_MAX,
        ))
    }
}

impl Iterator for WatchBackoff {
    type Item = Duration;

    fn next(&mut self) -> Option<Duration> {
        Some(self.0.next_delay())
    }
}

impl kube::runtime::utils::Backoff for WatchBackoff {
    fn reset(&mut self) {
        self.0.reset();
    }
}
