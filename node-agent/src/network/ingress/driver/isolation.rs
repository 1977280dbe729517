//! Tells the data plane what it needs to apply NetworkPolicies to the proxy's connections.
//!
//! Policies are watched only while the proxy serves something, and pods, namespaces and nodes only
//! while there is also a policy.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::future::ready;
use std::sync::Arc;

use futures::stream::{BoxStream, StreamExt as _};
use k8s_openapi::api::core::v1 as core;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use kube::runtime::watcher::{Config, Event};
use kube::{Client, ResourceExt as _};
use tokio::sync::watch;
use tokio_stream::StreamMap;
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::client::watch::{Kind, watch_all};
use crate::limits::{NODES_PER_PAGE, POLICY_EVENTS_AT_ONCE};
use crate::network::desired::{Desired, Group, Name};
use crate::network::ingress::isolation::{Fact, Pod, Subject};
use crate::network::routes::objects::Node;
use crate::network::services::routes::GatewayPorts;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Source {
    Policies,
    Pods,
    Namespaces,
    Nodes,
}

/// An object of the API, and what matters of it, if anything.
type Object = (Subject, Option<Fact>);
type Events = BoxStream<'static, Event<Object>>;

/// The objects of one source that the data plane has.
#[derive(Default)]
struct List {
    sent: BTreeMap<Subject, Arc<Fact>>,
    /// What a list that is still arriving has not contained so far.
    unlisted: BTreeSet<Subject>,
    is_complete: bool,
}

/// For a cluster whose NetworkPolicies are switched off.
pub(crate) fn allow_all(desired: &Desired) {
    send(desired, Subject::Lists, Some(Arc::new(Fact::Complete)));
}

/// Never returns. `has_ingresses` is `None` until they are listed. `starting` is dropped once the
/// data plane has been given all that it needs.
pub(crate) async fn follow(
    client: Client,
    node_name: &str,
    mut has_ingresses: watch::Receiver<Option<bool>>,
    mut gateways: watch::Receiver<GatewayPorts>,
    desired: &Desired,
    starting: TaskTrackerToken,
) {
    let mut starting = Some(starting);
    let mut streams = StreamMap::<Source, Events>::new();
    let mut lists = HashMap::<Source, List>::new();
    let complete = Arc::new(Fact::Complete);

    loop {
        let ingresses = *has_ingresses.borrow_and_update();
        let is_serving = ingresses == Some(true) || !gateways.borrow_and_update().is_empty();
        let policies = lists.get(&Source::Policies);
        let needs_peers = is_serving && policies.is_some_and(|list| !list.sent.is_empty());
        let needs = [
            (Source::Policies, is_serving),
            (Source::Pods, needs_peers),
            (Source::Namespaces, needs_peers),
            (Source::Nodes, needs_peers),
        ];

        for (source, is_needed) in needs {
            if is_needed && !lists.contains_key(&source) {
                streams.insert(source, source.watch(&client, node_name));
                lists.insert(source, List::default());
            } else if !is_needed && let Some(list) = lists.remove(&source) {
                streams.remove(&source);
                for subject in list.sent.into_keys() {
                    send(desired, subject, None);
                }
            }
        }

        let is_listed = lists.values().all(|list| list.is_complete);
        let is_complete = is_serving && is_listed;
        send(
            desired,
            Subject::Lists,
            is_complete.then(|| complete.clone()),
        );
        if is_listed && ingresses.is_some() {
            drop(starting.take());
        }

        let mut events = Vec::new();
        tokio::select! {
            _ = streams.next_many(&mut events, POLICY_EVENTS_AT_ONCE), if !streams.is_empty() => {}
            Ok(()) = has_ingresses.changed() => {}
            _ = gateways.changed() => {}
        }
        for (source, event) in events {
            lists.entry(source).or_default().apply(event, desired);
        }
    }
}

impl List {
    fn apply(&mut self, event: Event<Object>, desired: &Desired) {
        match event {
            Event::Init => self.unlisted = self.sent.keys().cloned().collect(),
            Event::InitApply((subject, fact)) | Event::Apply((subject, fact)) => {
                self.unlisted.remove(&subject);
                self.set(subject, fact, desired);
            }
            Event::Delete((subject, _)) => self.set(subject, None, desired),
            Event::InitDone => {
                for subject in std::mem::take(&mut self.unlisted) {
                    self.set(subject, None, desired);
                }
                self.is_complete = true;
            }
        }
    }

    fn set(&mut self, subject: Subject, fact: Option<Fact>, desired: &Desired) {
        // Most updates of pods and nodes change nothing that matters here.
        if self.sent.get(&subject).map(Arc::as_ref) == fact.as_ref() {
            return;
        }

        let fact = fact.map(Arc::new);
        match &fact {
            Some(fact) => self.sent.insert(subject.clone(), fact.clone()),
            None => self.sent.remove(&subject),
        };
        send(desired, subject, fact);
    }
}

fn send(desired: &Desired, subject: Subject, fact: Option<Arc<Fact>>) {
    let object = fact.map(|fact| (Name::default(), fact));
    desired.set(Group::Isolation(subject), object);
}

impl Source {
    fn watch(self, client: &Client, node_name: &str) -> Events {
        let config = Config::default();
        match self {
            Self::Policies => events(client, config, |mut policy: NetworkPolicy| {
                policy.metadata.managed_fields = None;
                let subject = Subject::Policy {
                    namespace: policy.namespace().unwrap_or_default(),
                    name: policy.name_any(),
                };
                (subject, Some(Fact::Policy(Box::new(policy))))
            }),
            Self::Pods => events(
                client,
                config.fields("spec.nodeName!="),
                |pod: core::Pod| {
                    let uid = pod.uid().unwrap_or_default();
                    (Subject::Pod { uid }, Pod::of(&pod).map(Fact::Pod))
                },
            ),
            Self::Namespaces => events(client, config, |namespace: core::Namespace| {
                let fact = Fact::Namespace(namespace.labels().clone());
                (Subject::Namespace(namespace.name_any()), Some(fact))
            }),
            Self::Nodes => {
                let own = node_name.to_owned();
                events(
                    client,
                    config.page_size(NODES_PER_PAGE),
                    move |node: Node| {
                        let name = node.name_any();
                        let fact = node.location().map(|location| Fact::Node {
                            address: location.node.address,
                            ranges: location.node.pods.iter().map(|it| it.to_string()).collect(),
                            is_own: name == own,
                        });
                        (Subject::Node(name), fact)
                    },
                )
            }
        }
    }
}

fn events<K: Kind>(
    client: &Client,
    config: Config,
    keep: impl Fn(K) -> Object + Send + 'static,
) -> Events {
    let kept = watch_all(client, config).filter_map(move |event| {
        ready(Some(match event {
            Ok(Event::Init) => Event::Init,
            Ok(Event::InitApply(object)) => Event::InitApply(keep(object)),
            Ok(Event::InitDone) => Event::InitDone,
            Ok(Event::Apply(object)) => Event::Apply(keep(object)),
            Ok(Event::Delete(object)) => Event::Delete(keep(object)),
            Err(error) => {
                tracing::debug!(%error, "restarting a watch for the proxy's isolation");
                return ready(None);
            }
        }))
    });
    kept.boxed()
}
