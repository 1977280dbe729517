//! Lists what the source has, and what the target has of the same kinds. It only sends GETs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use futures::{StreamExt as _, stream};
use k8s_openapi::api::core::v1::Namespace;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{APIGroupList, APIResourceList, ListMeta};
use kube::Client;
use kube::api::ListParams;
use kube::core::Request;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;

use super::{get, send};
use crate::clusters::{Clusters, Source, Target};
use crate::discovery;
use crate::limits::{PAGE_SIZE, REQUESTS_AT_ONCE};
use crate::object::{Key, Kind, Object, Objects, Resource};

const OF_SOURCE: &str = "cannot read the source";
const OF_TARGET: &str = "cannot read the target";

/// What a cluster serves.
struct Discovered {
    /// A group's preferred version comes first.
    served: Vec<Resource>,
    /// The groups of aggregated APIs.
    aggregated: BTreeSet<String>,
    /// The error of each group and version that did not answer.
    failed: BTreeMap<String, String>,
}

/// The objects of one kind, in one namespace or else in all.
struct Collection {
    resource: Arc<Resource>,
    namespace: Option<String>,
}

struct Listed {
    resource: Arc<Resource>,
    objects: anyhow::Result<Vec<Object>>,
}

#[derive(Deserialize)]
struct Page<T> {
    #[serde(default)]
    metadata: ListMeta,
    items: Option<Vec<T>>,
}

#[derive(Deserialize)]
struct ApiService {
    #[serde(default)]
    spec: ApiServiceSpec,
}

#[derive(Default, Deserialize)]
struct ApiServiceSpec {
    group: Option<String>,
    /// Only an aggregated API has a Service.
    service: Option<IgnoredAny>,
}

/// `chosen` has the namespaces that the user has named.
pub(crate) async fn read(
    source: Client,
    target: Client,
    chosen: BTreeSet<String>,
) -> anyhow::Result<Clusters> {
    let source_id = identify(&source).await.context(OF_SOURCE)?;
    let target_id = identify(&target).await.context(OF_TARGET)?;
    ensure!(
        source_id != target_id,
        "the source and the target are the same cluster"
    );

    let served = discover(&target).await.context(OF_TARGET)?.served;
    let originals = read_source(&source, source_id, chosen, &served)
        .await
        .context(OF_SOURCE)?;
    let present = read_target(&target, served, &originals)
        .await
        .context(OF_TARGET)?;

    Ok(Clusters {
        source: originals,
        target: present,
    })
}

/// Returns the uid of `kube-system`, which identifies a cluster.
async fn identify(client: &Client) -> anyhow::Result<String> {
    let namespace: Namespace = get(client, "/api/v1/namespaces/kube-system").await?;
    namespace.metadata.uid.context("kube-system has no uid")
}

async fn read_source(
    client: &Client,
    cluster: String,
    chosen: BTreeSet<String>,
    served_by_target: &[Resource],
) -> anyhow::Result<Source> {
    let discovered = discover(client).await?;
    let definitions = read_definitions(client, &discovered.served).await?;
    let resources = discovery::choose(&discovered.served, served_by_target, &definitions);
    let collections = resources
        .into_iter()
        .flat_map(|resource| Collection::in_namespaces(resource, &chosen))
        .collect();

    let mut source = Source {
        cluster,
        chosen,
        objects: Objects::new(),
        unread: discovered.failed,
        aggregated: discovered.aggregated,
    };
    for Listed { resource, objects } in list_all(client, collections).await {
        match objects {
            Ok(objects) => add(&mut source.objects, objects),
            // Without claims a StatefulSet would get empty volumes, and without pods a volume might
            // get two writers.
            Err(error) if matches!(resource.kind(), Kind::Claim | Kind::Pod) => return Err(error),
            Err(error) => {
                source.unread.insert(resource.name(), format!("{error:#}"));
            }
        }
    }

    for name in &source.chosen {
        let key = Key::core("Namespace", None, name);
        ensure!(
            source.objects.contains_key(&key),
            "it has no namespace {name:?}"
        );
    }
    Ok(source)
}

async fn read_definitions(client: &Client, served: &[Resource]) -> anyhow::Result<Vec<Object>> {
    let mut definitions = Vec::new();
    for resource in served.iter().filter(|it| it.kind() == Kind::Definition) {
        let collection = Collection::whole(Arc::new(resource.clone()));
        definitions.extend(list(client, &collection).await?);
    }
    Ok(definitions)
}

async fn read_target(
    client: &Client,
    served: Vec<Resource>,
    source: &Source,
) -> anyhow::Result<Target> {
    let used = source.objects.values().map(|it| &it.resource);
    let mut kinds: BTreeMap<String, Arc<Resource>> =
        used.map(|it| (it.name(), Arc::clone(it))).collect();
    kinds.retain(|_, resource| discovery::serves(&served, resource));

    // These two kinds tell which addresses and ports are free.
    for resource in &served {
        if matches!(resource.kind(), Kind::Service | Kind::ServiceCidr) {
            kinds
                .entry(resource.name())
                .or_insert_with(|| Arc::new(resource.clone()));
        }
    }

    let mut target = Target {
        served,
        objects: Objects::new(),
    };
    let collections = kinds.into_values().map(Collection::whole).collect();
    for Listed { resource, objects } in list_all(client, collections).await {
        add(
            &mut target.objects,
            objects.with_context(|| resource.name())?,
        );
    }
    Ok(target)
}

fn add(objects: &mut Objects, listed: Vec<Object>) {
    objects.extend(listed.into_iter().map(|object| (object.key(), object)));
}

/// Asks no aggregated API, so an unavailable one neither fails nor delays the copy.
async fn discover(client: &Client) -> anyhow::Result<Discovered> {
    let mut found = Discovered {
        served: discovery::resources(&get(client, "/api/v1").await?),
        aggregated: aggregated_groups(client).await?,
        failed: BTreeMap::new(),
    };

    let list: APIGroupList = get(client, "/apis").await?;
    let versions: Vec<String> = list
        .groups
        .into_iter()
        .filter(|group| !found.aggregated.contains(&group.name))
        .flat_map(|group| group.versions)
        .map(|version| version.group_version)
        .collect();

    let mut answers = stream::iter(versions)
        .map(|version| async move {
            let answer = get::<APIResourceList>(client, &format!("/apis/{version}")).await;
            (version, answer)
        })
        .buffered(REQUESTS_AT_ONCE);
    while let Some((version, answer)) = answers.next().await {
        match answer {
            Ok(resources) => found.served.extend(discovery::resources(&resources)),
            Err(error) => {
                found.failed.insert(version, format!("{error:#}"));
            }
        }
    }
    Ok(found)
}

async fn aggregated_groups(client: &Client) -> anyhow::Result<BTreeSet<String>> {
    let page: Page<ApiService> = get(client, "/apis/apiregistration.k8s.io/v1/apiservices").await?;

    let specs = page.items.into_iter().flatten().map(|api| api.spec);
    let aggregated = specs.filter(|spec| spec.service.is_some());
    Ok(aggregated.filter_map(|spec| spec.group).collect())
}

impl Collection {
    fn whole(resource: Arc<Resource>) -> Self {
        Self {
            resource,
            namespace: None,
        }
    }

    /// Returns a collection for each of the namespaces. If there are none, or the kind is
    /// cluster-wide, one collection has all objects.
    fn in_namespaces(resource: Resource, namespaces: &BTreeSet<String>) -> Vec<Self> {
        let resource = Arc::new(resource);
        if namespaces.is_empty() || !resource.is_namespaced {
            return vec![Self::whole(resource)];
        }

        let in_namespace = |namespace: &String| Self {
            resource: Arc::clone(&resource),
            namespace: Some(namespace.clone()),
        };
        namespaces.iter().map(in_namespace).collect()
    }
}

async fn list_all(client: &Client, collections: Vec<Collection>) -> Vec<Listed> {
    stream::iter(collections)
        .map(|collection| async move {
            Listed {
                objects: list(client, &collection).await,
                resource: collection.resource,
            }
        })
        .buffer_unordered(REQUESTS_AT_ONCE)
        .collect()
        .await
}

async fn list(client: &Client, collection: &Collection) -> anyhow::Result<Vec<Object>> {
    let resource = &collection.resource;
    let requests = Request::new(resource.path(collection.namespace.as_deref()));
    let mut parameters = ListParams::default().limit(PAGE_SIZE);
    let mut objects = Vec::new();

    loop {
        let page: Page<Value> = send(client, requests.list(&parameters)?).await?;
        for item in page.items.into_iter().flatten() {
            objects.push(Object::parse(Arc::clone(resource), item)?);
        }

        match page.metadata.continue_ {
            Some(token) if !token.is_empty() => parameters.continue_token = Some(token),
            _ => return Ok(objects),
        }
    }
}
