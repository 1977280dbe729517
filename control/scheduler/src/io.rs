//! Reads the scheduler's view of a cluster once, for explanations.

use std::sync::Arc;

use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::{Node, Pod};
use kontiki_informers::cache::{ObjectCache, WatchEvent};
use kontiki_informers::codec::Codec;
use kontiki_informers::object::Object;
use kontiki_informers::resource::Resource;
use kontiki_informers::untyped::Untyped;
use kube::Client;
use kube::api::{Api, ListParams};

use super::devices::Inventory;
use super::view::ClusterView;

/// # Errors
/// If the client may not list one of the kinds that matter.
#[inline(never)]
pub fn read_cluster(client: &Client) -> BoxFuture<'_, kube::Result<ClusterView>> {
    // An `async fn` is compiled in the crate that awaits it: this one would be optimised for speed
    // with the program.
    Box::pin(async move {
        let mut view = ClusterView::default();
        for node in list::<Node>(client, &Resource::NODE).await? {
            view.set_node(node);
        }

        fill(
            &mut view.namespaces,
            list(client, &Resource::NAMESPACE).await?,
        );
        fill(
            &mut view.owners.services,
            list(client, &Resource::SERVICE).await?,
        );
        fill(
            &mut view.owners.replication_controllers,
            list(client, &Resource::REPLICATION_CONTROLLER).await?,
        );
        fill(
            &mut view.owners.replica_sets,
            list(client, &Resource::REPLICA_SET).await?,
        );
        fill(
            &mut view.owners.stateful_sets,
            list(client, &Resource::STATEFUL_SET).await?,
        );
        fill(
            &mut view.budgets,
            list(client, &Resource::POD_DISRUPTION_BUDGET).await?,
        );
        fill(
            &mut view.storage.claims,
            list(client, &Resource::PERSISTENT_VOLUME_CLAIM).await?,
        );
        fill(
            &mut view.storage.volumes,
            list(client, &Resource::PERSISTENT_VOLUME).await?,
        );
        fill(
            &mut view.storage.classes,
            list(client, &Resource::STORAGE_CLASS).await?,
        );
        fill(
            &mut view.storage.csi_nodes,
            list(client, &Resource::CSI_NODE).await?,
        );

        let drivers = list(client, &Resource::CSI_DRIVER).await;
        let capacities = list(client, &Resource::CSI_STORAGE_CAPACITY).await;
        // Only few explanations depend on these, so a user without the rights gets all others.
        if let (Ok(drivers), Ok(capacities)) = (drivers, capacities) {
            fill(&mut view.storage.csi_drivers, drivers);
            fill(&mut view.storage.capacities, capacities);
        }

        view.devices = read_devices(client).await.unwrap_or_default();

        for pod in list::<Pod>(client, &Resource::POD).await? {
            view.update(&pod, false);
        }
        Ok(view)
    })
}

/// # Errors
/// If there is no such pod, or the client may not read it.
#[inline(never)]
pub fn read_pod<'a>(
    client: &'a Client,
    namespace: &'a str,
    name: &'a str,
) -> BoxFuture<'a, kube::Result<Pod>> {
    // Boxed, or the program would compile this request again.
    Box::pin(async move {
        let pod = Api::<Untyped>::namespaced_with(client.clone(), namespace, &Resource::POD)
            .get(name)
            .await?;
        pod.decode().map_err(kube::Error::SerdeError)
    })
}

async fn read_devices(client: &Client) -> kube::Result<Inventory> {
    let mut devices = Inventory::default();
    fill(
        &mut devices.classes,
        list(client, &Resource::DEVICE_CLASS).await?,
    );
    fill(
        &mut devices.taint_rules,
        list(client, &Resource::DEVICE_TAINT_RULE).await?,
    );
    for event in listing(list(client, &Resource::RESOURCE_SLICE).await?) {
        devices.feed_slice(event);
    }
    for event in listing(list(client, &Resource::RESOURCE_CLAIM).await?) {
        devices.feed_claim(event);
    }
    Ok(devices)
}

async fn list<K: kube::Resource + Codec>(
    client: &Client,
    kind: &Resource,
) -> kube::Result<Vec<Arc<K>>> {
    let objects = Api::<Untyped>::all_with(client.clone(), kind)
        .list(&ListParams::default())
        .await?;
    let read = |object: Untyped| {
        object
            .decode()
            .map(Arc::new)
            .map_err(kube::Error::SerdeError)
    };
    objects.items.into_iter().map(read).collect()
}

fn fill<K: Object>(cache: &mut ObjectCache<K>, objects: Vec<Arc<K>>) {
    for event in listing(objects) {
        cache.feed(event);
    }
}

fn listing<K>(objects: Vec<Arc<K>>) -> impl Iterator<Item = WatchEvent<K>> {
    let objects = objects.into_iter().map(WatchEvent::InitApply);
    [WatchEvent::Init]
        .into_iter()
        .chain(objects)
        .chain([WatchEvent::InitDone])
}
