//! Lists and watches objects, and retries until the stream is dropped.
//!
//! kube-runtime's watcher is compiled anew for each type, with a second JSON parser for that type.
//! So it runs on [`Unparsed`] for all kinds, and its objects are parsed afterwards.

use std::borrow::Cow;
use std::future::ready;

use futures::stream::{BoxStream, StreamExt as _};
use k8s_openapi::api::core::v1::Node;
use kontiki_rules::objects;
use kube::core::{ApiResource, DynamicResourceScope, ObjectMeta};
use kube::runtime::watcher::{Config, Error, Event, watcher};
use kube::{Api, Client, Resource};
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;
use serde_json::{Value, json};
use tokio::sync::watch::Receiver;

use crate::client::api_backoff::ApiBackoff;
use crate::client::outage;
use crate::client::resumption::for_watcher;
use crate::limits::WATCH_TIMEOUT_S;

pub(crate) type Events<K> = BoxStream<'static, Result<Event<K>, Error>>;

pub(crate) trait Kind:
    Resource<DynamicType = ()> + DeserializeOwned + Send + 'static
{
}

impl<K: Resource<DynamicType = ()> + DeserializeOwned + Send + 'static> Kind for K {}

pub(crate) fn watch_all<K: Kind>(client: &Client, config: Config) -> Events<K> {
    events(client, None, config, outage::recoveries())
}

pub(crate) fn watch_namespace<K: Kind>(
    client: &Client,
    namespace: &str,
    config: Config,
) -> Events<K> {
    events(
        client,
        Some(namespace.to_owned()),
        config,
        outage::recoveries(),
    )
}

/// Each version of a Node, while it exists.
pub(crate) fn watch_node(client: &Client, name: &str) -> BoxStream<'static, Node> {
    watch_node_or_absence(client, name)
        .filter_map(ready)
        .boxed()
}

/// Works like [`watch_node`], with `None` for each list that lacks the Node, as after a restore.
pub(crate) fn watch_node_or_absence(
    client: &Client,
    name: &str,
) -> BoxStream<'static, Option<Node>> {
    let config = Config::default().fields(&format!("metadata.name={name}"));
    let mut listed = None;

    let version = move |event| {
        ready(match event {
            Ok(Event::Init) => {
                listed = None;
                None
            }
            Ok(Event::InitApply(node)) => {
                listed = Some(node);
                None
            }
            Ok(Event::InitDone) => Some(listed.take()),
            Ok(Event::Apply(node)) => Some(Some(node)),
            Ok(Event::Delete(_)) | Err(_) => None,
        })
    };
    watch_all::<Node>(client, config)
        .filter_map(version)
        .boxed()
}

fn events<K: Kind>(
    client: &Client,
    namespace: Option<String>,
    config: Config,
    recoveries: Receiver<()>,
) -> Events<K> {
    let client = client.clone();
    let resource = ApiResource::erase::<K>(&());

    // The first starts over at each event, also at `Init`, so it does not slow down lists that fail.
    let mut watch_backoff = ApiBackoff::new(recoveries.clone());
    let mut list_backoff = ApiBackoff::new(recoveries);

    Box::pin(async_stream::stream! {
        loop {
            let mut events = unparsed(&client, &resource, namespace.as_deref(), config.clone());
            while let Some(event) = events.next().await {
                let has_failed = event.is_err();
                let event = event.and_then(parse);
                if matches!(event, Ok(Event::InitDone)) {
                    list_backoff.reset();
                }

                // A list must not complete without an object: that would count as deleted.
                let list_failed = matches!(event, Err(Error::InitialListFailed(_)));
                yield event;
                if list_failed {
                    break;
                }

                if has_failed {
                    watch_backoff.pause().await;
                } else {
                    watch_backoff.reset();
                }
            }

            list_backoff.pause().await;
        }
    })
}

fn unparsed(
    client: &Client,
    resource: &ApiResource,
    namespace: Option<&str>,
    config: Config,
) -> Events<Unparsed> {
    let client = for_watcher(client);
    let api = match namespace {
        Some(namespace) => Api::namespaced_with(client, namespace, resource),
        None => Api::all_with(client, resource),
    };

    watcher(api, config.timeout(WATCH_TIMEOUT_S)).boxed()
}

fn parse<K: Kind>(event: Event<Unparsed>) -> Result<Event<K>, Error> {
    Ok(match event {
        Event::Init => Event::Init,
        Event::InitApply(object) => {
            Event::InitApply(object.parse().map_err(Error::InitialListFailed)?)
        }
        Event::InitDone => Event::InitDone,
        Event::Apply(object) => Event::Apply(object.parse().map_err(Error::WatchFailed)?),
        Event::Delete(object) => Event::Delete(object.parse_deleted().map_err(Error::WatchFailed)?),
    })
}

/// An object of any kind. In a watch event it must follow `type`, as API servers write it: serde
/// would otherwise buffer it, and lose its text.
#[derive(Clone, Debug)]
struct Unparsed {
    /// The metadata has only the resource version, at which the watcher resumes.
    metadata: ObjectMeta,
    json: Box<RawValue>,
}

impl Unparsed {
    fn parse<K: Kind>(&self) -> kube::Result<K> {
        objects::parse(self.json.get()).map_err(kube::Error::SerdeError)
    }

    /// If a deletion got lost, the node would keep an earlier version of the object for ever. So
    /// the metadata suffices.
    fn parse_deleted<K: Kind>(&self) -> kube::Result<K> {
        self.parse().or_else(|_| {
            let object: Value =
                serde_json::from_str(self.json.get()).map_err(kube::Error::SerdeError)?;
            let head = json!({"metadata": object["metadata"]}).to_string();
            objects::parse(&head).map_err(kube::Error::SerdeError)
        })
    }
}

impl<'de> Deserialize<'de> for Unparsed {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        struct Object {
            metadata: Metadata,
        }

        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Metadata {
            resource_version: Option<String>,
        }

        let json = Box::<RawValue>::deserialize(deserializer)?;
        let object: Object = serde_json::from_str(json.get()).map_err(D::Error::custom)?;

        let metadata = ObjectMeta {
            resource_version: object.metadata.resource_version,
            ..ObjectMeta::default()
        };
        Ok(Self { metadata, json })
    }
}

impl Resource for Unparsed {
    type DynamicType = ApiResource;
    type Scope = DynamicResourceScope;

    fn kind(resource: &ApiResource) -> Cow<'_, str> {
        Cow::Borrowed(&resource.kind)
    }

    fn group(resource: &ApiResource) -> Cow<'_, str> {
        Cow::Borrowed(&resource.group)
    }

    fn version(resource: &ApiResource) -> Cow<'_, str> {
        Cow::Borrowed(&resource.version)
    }

    fn plural(resource: &ApiResource) -> Cow<'_, str> {
        Cow::Borrowed(&resource.plural)
    }

    fn meta(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods)]
mod tests {
    use std::convert::Infallible;
    use std::time::Instant;

    use http::{Request, Response};
    use k8s_openapi::api::core::v1::Pod;
    use kube::ResourceExt as _;
    use kube::client::Body;

    use super::*;
    use crate::limits::API_RETRY_FIRST;

    fn pod(name: &str, version: &str) -> Value {
        json!({"metadata": {"name": name, "resourceVersion": version}})
    }

    fn malformed(version: &str) -> Value {
        json!({"metadata": {"resourceVersion": version}, "spec": {"containers": 1}})
    }

    fn list(items: &[Value]) -> Value {
        json!({"metadata": {"resourceVersion": "5"}, "items": items})
    }

    /// The first events from a server that answers a query with JSON.
    async fn seen(answer: fn(&str) -> Value, count: usize) -> Vec<String> {
        let server = tower::service_fn(move |request: Request<Body>| async move {
            assert_eq!(request.uri().path(), "/api/v1/namespaces/team/pods");
            let body = answer(request.uri().query().unwrap()).to_string();
            Ok::<_, Infallible>(Response::new(Body::from(body.into_bytes())))
        });
        let client = Client::new(server, "default");

        let describe = |event: Result<Event<Pod>, Error>| match event {
            Ok(Event::Init) => "list".to_owned(),
            Ok(Event::InitDone) => "listed".to_owned(),
            Ok(Event::InitApply(pod) | Event::Apply(pod)) => format!("+{}", pod.name_any()),
            Ok(Event::Delete(pod)) => format!("-{}", pod.name_any()),
            Err(_) => "error".to_owned(),
        };
        let (_, no_recoveries) = tokio::sync::watch::channel(());
        events(
            &client,
            Some("team".into()),
            Config::default(),
            no_recoveries,
        )
        .take(count)
        .map(describe)
        .collect()
        .await
    }

    #[tokio::test]
    async fn a_watch_resumes_after_each_event_even_a_malformed_one() {
        let answer = |query: &str| match query.split_once("resourceVersion=") {
            None => list(&[pod("a", "4")]),
            Some((_, "5")) => json!({"type": "ADDED", "object": pod("b", "6")}),
            Some((_, "6")) => json!({"type": "ADDED", "object": malformed("7")}),
            Some(_) => json!({"type": "DELETED", "object": pod("a", "8")}),
        };

        assert_eq!(
            seen(answer, 6).await,
            ["list", "+a", "listed", "+b", "error", "-a"]
        );
    }

    #[tokio::test]
    async fn the_deletion_of_a_malformed_object_arrives() {
        let answer = |query: &str| {
            let mut last = malformed("6");
            last["metadata"]["name"] = "a".into();
            if query.contains("resourceVersion=") {
                json!({"type": "DELETED", "object": last})
            } else {
                list(&[pod("a", "4")])
            }
        };

        assert_eq!(seen(answer, 4).await, ["list", "+a", "listed", "-a"]);
    }

    #[tokio::test]
    async fn a_list_with_a_malformed_object_never_completes() {
        let answer = |_: &str| list(&[pod("a", "3"), malformed("4"), pod("b", "5")]);

        assert_eq!(
            seen(answer, 6).await,
            ["list", "+a", "error", "list", "+a", "error"]
        );
    }

    #[tokio::test]
    async fn lists_that_fail_back_off() {
        let started = Instant::now();
        let seen = seen(|_| json!("no list"), 10).await;

        assert_eq!(seen, ["list", "error"].repeat(5));
        assert!(started.elapsed() >= API_RETRY_FIRST * (1 + 2 + 4 + 8));
    }
}
