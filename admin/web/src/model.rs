//! The nodes, workloads and pods of the cluster, kept up to date by watches from the first page on.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::StreamExt as _;
use kontiki_admin::api::Failure;
use kube::api::{Api, ApiResource, DynamicObject, GroupVersionKind};
use kube::runtime::watcher::{self, Event};
use parking_lot::{RwLock, RwLockReadGuard};

use super::App;
use super::item::{Item, Kind};

const RETRY_INTERVAL: Duration = Duration::from_millis(500);
const REFUSED_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Model {
    started: OnceLock<()>,
    caches: RwLock<Caches>,
}

#[derive(Default)]
pub(super) struct Caches([KindCache; Kind::ALL.len()]);

/// The objects of one kind. They stay through a failure, as last seen.
#[derive(Default)]
pub(super) struct KindCache {
    /// The items, by namespace and name.
    pub items: BTreeMap<(String, String), Item>,
    /// `None` until the first list has ended.
    pub state: Option<Result<(), Failure>>,
    /// The user may not list all namespaces, so only the kubeconfig's is shown.
    pub is_narrowed: bool,
}

impl Caches {
    pub(super) fn nodes(&self) -> &KindCache {
        &self.0[Kind::Node as usize]
    }

    pub(super) fn pods(&self) -> &KindCache {
        &self.0[Kind::Pod as usize]
    }

    /// Returns the items of all kinds but nodes and pods.
    pub(super) fn workloads(&self) -> impl Iterator<Item = &Item> {
        let kinds = Kind::ALL
            .into_iter()
            .filter(|kind| !matches!(kind, Kind::Node | Kind::Pod));
        kinds.flat_map(|kind| self.0[kind as usize].items.values())
    }

    pub(super) fn with_uid(&self, namespace: &str, name: &str, uid: &str) -> Option<&Item> {
        let key = (namespace.to_owned(), name.to_owned());
        self.0
            .iter()
            .filter_map(|cache| cache.items.get(&key))
            .find(|item| item.uid == uid)
    }

    pub(super) fn is_loading(&self) -> bool {
        self.0.iter().any(|cache| cache.state.is_none())
    }
}

impl App {
    pub(super) fn caches<'a>(self: &'a Arc<Self>) -> RwLockReadGuard<'a, Caches> {
        self.model.started.get_or_init(|| {
            for kind in Kind::ALL {
                tokio::spawn(self.clone().follow(kind));
            }
        });
        self.model.caches.read()
    }

    async fn follow(self: Arc<Self>, kind: Kind) {
        let resource =
            ApiResource::from_gvk(&GroupVersionKind::gvk(kind.group(), "v1", kind.name()));
        loop {
            let mut failure = self
                .watch(kind, Api::all_with(self.client.clone(), &resource), false)
                .await;
            // The user may have rights in one namespace only.
            if failure.code == Some(403) && kind != Kind::Node {
                failure = self
                    .watch(
                        kind,
                        Api::namespaced_with(self.client.clone(), &self.namespace, &resource),
                        true,
                    )
                    .await;
            }

            let pause = if failure.is_passing() {
                RETRY_INTERVAL
            } else {
                REFUSED_INTERVAL
            };
            self.edit(kind, |cache| {
                if !failure.is_passing() {
                    cache.items.clear();
                }
                cache.state = Some(Err(failure));
            });
            tokio::time::sleep(pause).await;
        }
    }

    /// Lists and watches until something fails.
    async fn watch(&self, kind: Kind, api: Api<DynamicObject>, is_narrowed: bool) -> Failure {
        let mut events = watcher::watcher(api, watcher::Config::default()).boxed();
        let entry = |object: &DynamicObject| {
            let item = Item::of(kind, object);
            ((item.namespace.clone(), item.name.clone()), item)
        };

        // Collect a relist on the side, so that pages never show half of it.
        let mut listed = BTreeMap::new();
        while let Some(event) = events.next().await {
            match event {
                Ok(Event::Init) => listed.clear(),
                Ok(Event::InitApply(object)) => listed.extend([entry(&object)]),
                Ok(Event::InitDone) => {
                    let items = std::mem::take(&mut listed);
                    self.edit(kind, |cache| {
                        *cache = KindCache {
                            items,
                            state: Some(Ok(())),
                            is_narrowed,
                        }
                    });
                }
                Ok(Event::Apply(object)) => {
                    self.edit(kind, |cache| cache.items.extend([entry(&object)]))
                }
                Ok(Event::Delete(object)) => {
                    self.edit(kind, |cache| drop(cache.items.remove(&entry(&object).0)))
                }
                Err(
                    watcher::Error::InitialListFailed(error)
                    | watcher::Error::WatchStartFailed(error),
                ) => {
                    return error.into();
                }
                // The watcher opens the next one itself, which fails if no server is left.
                Err(_) => tokio::time::sleep(RETRY_INTERVAL / 10).await,
            }
        }
        Failure::unanswered("the watch has ended")
    }

    fn edit(&self, kind: Kind, edit: impl FnOnce(&mut KindCache)) {
        edit(&mut self.model.caches.write().0[kind as usize]);
        self.changed.send_replace(());
    }
}
