//! A control plane that runs its controllers, and typed access to its objects.

use std::collections::HashSet;
use std::fmt::Debug;

use futures::StreamExt;
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::core::v1::Pod;
use kontiki_controllers::{self, ControllersConfig};
use kontiki_eventually::eventually;
use kube::api::PostParams;
use kube::runtime::watcher::{self, Event};
use kube::{Api, Client, Resource, ResourceExt};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::support::world::{TIMEOUT, World};

pub struct TestCluster {
    world: World,
    config: ControllersConfig,
}

impl TestCluster {
    pub async fn start(change: impl Fn(&mut ControllersConfig)) -> Self {
        let mut config = None;
        let world = World::configured(1, |control| {
            change(&mut control.controllers);
            config = Some(control.controllers.clone());
        })
        .await;
        let cluster = Self {
            world,
            config: config.unwrap(),
        };

        let accounts = cluster.api::<k8s_openapi::api::core::v1::ServiceAccount>();
        eventually("the controllers are running", async || {
            accounts.get_opt("default").await.is_ok_and(|a| a.is_some())
        })
        .await;
        cluster
    }

    pub fn client(&self) -> Client {
        self.world.servers[0].client()
    }

    /// The API for objects in the namespace `default`.
    pub fn api<K: Resource<DynamicType = (), Scope = NamespaceResourceScope>>(&self) -> Api<K> {
        Api::namespaced(self.client(), "default")
    }

    pub async fn create<K>(&self, object: Value) -> K
    where
        K: Resource<DynamicType = (), Scope = NamespaceResourceScope>
            + Clone
            + Debug
            + Serialize
            + DeserializeOwned,
    {
        self.api::<K>()
            .create(
                &PostParams::default(),
                &serde_json::from_value(object).unwrap(),
            )
            .await
            .unwrap()
    }

    /// Creates a cluster-scoped object.
    pub async fn create_cluster_scoped<K>(&self, object: Value) -> K
    where
        K: Resource<DynamicType = ()> + Clone + Debug + Serialize + DeserializeOwned,
    {
        let api: Api<K> = Api::all(self.client());
        api.create(
            &PostParams::default(),
            &serde_json::from_value(object).unwrap(),
        )
        .await
        .unwrap()
    }

    /// Waits for a pod in the namespace `default`. The watch is established when this returns.
    pub async fn wait_for_pod(
        &self,
        name: &str,
        holds: impl Fn(&Pod) -> bool + Send + 'static,
    ) -> JoinHandle<()> {
        let config = watcher::Config::default().fields(&format!("metadata.name={name}"));
        let mut events = Box::pin(watcher::watcher(self.api::<Pod>(), config));
        while !matches!(events.next().await, Some(Ok(Event::InitDone))) {}
        tokio::spawn(async move {
            while let Some(event) = events.next().await {
                if matches!(event, Ok(Event::Apply(pod)) if holds(&pod)) {
                    return;
                }
            }
        })
    }

    /// Starts a second set of controllers, like a deposed leader that is not yet aware of it.
    pub fn start_more_controllers(&self) -> Controllers {
        let shutdown = CancellationToken::new();
        let task = tokio::spawn(kontiki_controllers::run(
            self.world.servers[0].clients(),
            self.config.clone(),
            shutdown.clone(),
        ));
        Controllers { shutdown, task }
    }

    /// Counts all pods created from now on.
    pub fn count_created_pods(&self) -> Counter {
        let shutdown = CancellationToken::new();
        let events = watcher::watcher(self.api::<Pod>(), watcher::Config::default());
        let stop = shutdown.clone();
        let task = tokio::spawn(async move {
            let mut seen = HashSet::new();
            let mut events = std::pin::pin!(events);
            while let Some(Some(event)) = stop.run_until_cancelled(events.next()).await {
                if let Ok(Event::Apply(pod) | Event::InitApply(pod) | Event::Delete(pod)) = event {
                    seen.insert(pod.uid().unwrap());
                }
            }
            seen.len()
        });
        Counter { shutdown, task }
    }
}

pub struct Controllers {
    shutdown: CancellationToken,
    task: JoinHandle<()>,
}

impl Controllers {
    pub async fn stop(self) {
        self.shutdown.cancel();
        tokio::time::timeout(TIMEOUT, self.task)
            .await
            .expect("the controllers stop in time")
            .unwrap();
    }
}

pub struct Counter {
    shutdown: CancellationToken,
    task: JoinHandle<usize>,
}

impl Counter {
    pub async fn stop(self) -> usize {
        self.shutdown.cancel();
        self.task.await.unwrap()
    }
}
