//! Lists what the source has, and what the target has of the same kinds. It only sends GETs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use futures::{StreamExt as _, stream};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{APIGroupList, APIResourceList, ListMeta};
use kube::Client;
use kube::api::ListParams;
use kube::core::Request;
use serde::Deserialize;
use serde_json::Value;

use super::{get, send};
use crate::clusters::{Source, Target};
use crate::discovery;
use crate::limits::{PAGE_SIZE, REQUESTS_AT_ONCE};
use crate::object::{Key, Kind, Object, Resource};

pub(crate) async fn read(
    source: Client,
    target: Client,
    chosen: BTreeSet<String>,
) -> anyhow::Result<(Source, Target)> {
    let cluster = identify(&source).await.context("cannot read the source")?;
    let other = identify(&target).await.context("cannot read the target")?;
    ensure!(
        cluster != other,
        "the source and the target are the same cluster"
    );

    let served = discover(&target)
        .await
        .context("cannot read the target")?
        .served;
    let mut found = Source {
        cluster,
        chosen,
        ..Source::default()
    };
    let reading = read_source(&source, &served, &mut found);
    reading.await.context("cannot read the source")?;

    let reading = read_target(&target, served, &found);
    let present = reading.await.context("cannot read the target")?;
    Ok((found, present))
}

async fn identify(client: &Client) -> anyhow::Result<String> {
    let namespace: Value = get(client, "/api/v1/namespaces/kube-system").await?;
    let uid = namespace["metadata"]["uid"].as_str();
    Ok(uid.context("kube-system has no uid")?.to_owned())
}

async fn read_source(
    client: &Client,
    target: &[Resource],
    source: &mut Source,
) -> anyhow::Result<()> {
    let found = discover(client).await?;
    source.unread = found.failed;
    source.aggregated = found.aggregated;

    let mut definitions = Vec::new();
    for resource in found.served.iter().filter(|it| is(it, Kind::Definition)) {
        definitions.extend(list(client, Arc::new(resource.clone()), None).await?);
    }

    let mut lists = Vec::new();
    for resource in discovery::choose(&found.served, target, &definitions) {
        let resource = Arc::new(resource);
        if resource.is_namespaced && !source.chosen.is_empty() {
            let namespaces = source.chosen.iter().cloned();
            lists.extend(namespaces.map(|it| (Arc::clone(&resource), Some(it))));
        } else {
            lists.push((resource, None));
        }
    }

    for (resource, listed) in list_all(client, lists).await {
        match listed {
            Ok(objects) => source
                .objects
                .extend(objects.into_iter().map(|it| (it.key(), it))),
            // Without these, a StatefulSet would get empty volumes, or a volume two writers.
            Err(error) if is(&resource, Kind::Claim) || is(&resource, Kind::Pod) => {
                return Err(error);
            }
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
    Ok(())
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
    for resource in &served {
        if is(resource, Kind::ServiceCidr) || is(resource, Kind::Service) {
            kinds
                .entry(resource.name())
                .or_insert_with(|| Arc::new(resource.clone()));
        }
    }

    let mut target = Target {
        served,
        ..Target::default()
    };
    let lists = kinds.into_values().map(|it| (it, None)).collect();
    for (resource, listed) in list_all(client, lists).await {
        let objects = listed.with_context(|| resource.name())?;
        target
            .objects
            .extend(objects.into_iter().map(|it| (it.key(), it)));
    }
    Ok(target)
}

fn is(resource: &Resource, kind: Kind) -> bool {
    Kind::of(&resource.group, &resource.kind) == kind
}

#[derive(Default)]
struct Discovered {
    /// A group's preferred version comes first.
    served: Vec<Resource>,
    aggregated: BTreeSet<String>,
    /// The error of each group and version that did not answer.
    failed: BTreeMap<String, String>,
}

/// Asks no aggregated API, so one that is unavailable neither fails nor delays the copy.
async fn discover(client: &Client) -> anyhow::Result<Discovered> {
    let mut found = Discovered {
        served: discovery::resources(&get(client, "/api/v1").await?),
        ..Discovered::default()
    };

    let services: Page = get(client, "/apis/apiregistration.k8s.io/v1/apiservices").await?;
    let specs = services.items.iter().flatten().map(|it| &it["spec"]);
    let aggregated = specs.filter(|spec| spec["service"].is_object());
    let groups = aggregated.filter_map(|spec| spec["group"].as_str());
    found.aggregated = groups.map(str::to_owned).collect();

    let groups: APIGroupList = get(client, "/apis").await?;
    let groups = groups.groups.into_iter();
    let stored = groups.filter(|group| !found.aggregated.contains(&group.name));
    let versions: Vec<_> = stored.flat_map(|group| group.versions).collect();

    let mut answers = stream::iter(versions)
        .map(|version| async move {
            let path = format!("/apis/{}", version.group_version);
            (
                version.group_version,
                get::<APIResourceList>(client, &path).await,
            )
        })
        .buffered(REQUESTS_AT_ONCE);
    while let Some((version, answer)) = answers.next().await {
        match answer {
            Ok(list) => found.served.extend(discovery::resources(&list)),
            Err(error) => {
                found.failed.insert(version, format!("{error:#}"));
            }
        }
    }
    Ok(found)
}

#[derive(Deserialize)]
struct Page {
    #[serde(default)]
    metadata: ListMeta,
    items: Option<Vec<Value>>,
}

/// Each list is of one namespace, or of all.
async fn list_all(
    client: &Client,
    lists: Vec<(Arc<Resource>, Option<String>)>,
) -> Vec<(Arc<Resource>, anyhow::Result<Vec<Object>>)> {
    stream::iter(lists)
        .map(|(resource, namespace)| async move {
            let listed = list(client, Arc::clone(&resource), namespace.as_deref()).await;
            (resource, listed)
        })
        .buffer_unordered(REQUESTS_AT_ONCE)
        .collect()
        .await
}

async fn list(
    client: &Client,
    resource: Arc<Resource>,
    namespace: Option<&str>,
) -> anyhow::Result<Vec<Object>> {
    let requests = Request::new(resource.path(namespace));
    let mut parameters = ListParams::default().limit(PAGE_SIZE);
    let mut objects = Vec::new();

    loop {
        let page: Page = send(client, requests.list(&parameters)?).await?;
        for item in page.items.into_iter().flatten() {
            objects.push(Object::parse(Arc::clone(&resource), item)?);
        }

        match page.metadata.continue_ {
            Some(token) if !token.is_empty() => parameters.continue_token = Some(token),
            _ => return Ok(objects),
        }
    }
}
