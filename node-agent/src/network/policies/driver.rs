//! Follows the cluster's NetworkPolicies, and keeps the kernel's rules in step with them.
//!
//! Other pods and namespaces are watched only while a policy of a pod on this node refers to them.

use std::collections::{HashMap, HashSet};
use std::future::ready;
use std::io;
use std::sync::Arc;

use futures::stream::{BoxStream, StreamExt as _};
use k8s_openapi::api::core::v1::{Namespace, Pod};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use kontiki_rules::parts::{Disabled, Part};
use kube::runtime::watcher::{self, Event};
use kube::{Client, Resource, ResourceExt as _};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio_stream::StreamMap;
use tokio_stream::wrappers::ReceiverStream;

use super::kernel::PolicyRules;
use super::objects::{self, Policy};
use super::selector::Labels;
use super::table::{Changes, Table};
use crate::client::recorder::Recorder;
use crate::client::watch::{Kind, watch_all};
use crate::config::AgentConfig;
use crate::health::{self, Health};
use crate::limits::{POLICY_EVENTS_AT_ONCE, POLICY_RULES_RETRY};
use crate::network::host::Damage;
use crate::network::pod_rules::{OwnPod, Secured};
use crate::network::problems::Problem;
use crate::supervision::contain;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Source {
    OwnPods,
    Policies,
    OtherPods,
    Namespaces,
}

type Work = Box<dyn FnOnce() -> io::Result<()> + Send>;

enum Change {
    Own(OwnPod),
    Listed(Event<Listed>),
}

/// What remains of an object of the API.
struct Listed {
    key: String,
    value: Value,
}

enum Value {
    Policy(Policy),
    Namespace(Labels),
    /// `None` without an address.
    Pod(Option<objects::Pod>),
}

/// Never returns.
pub(crate) async fn follow(
    client: Client,
    config: &AgentConfig,
    own_pods: mpsc::Receiver<OwnPod>,
    disabled: &Disabled,
    recorder: Recorder,
    mut damage: Damage,
    health: Health,
) {
    let node_name = &config.node_name;
    let bridge = &config.bridge;
    let mut sources: StreamMap<Source, BoxStream<'static, Change>> = StreamMap::new();
    sources.insert(
        Source::OwnPods,
        ReceiverStream::new(own_pods).map(Change::Own).boxed(),
    );
    // Without policies, the rules of an earlier agent are removed, and pods do not wait for any.
    if !disabled.contains(Part::NetworkPolicy) {
        sources.insert(Source::Policies, watch_policies(&client, recorder));
    }

    let mut state = State::new(bridge);
    loop {
        let mut changes = Vec::new();
        let has_failed = state.has_failed;
        let retry = tokio::time::sleep(POLICY_RULES_RETRY);
        tokio::select! {
            _ = sources.next_many(&mut changes, POLICY_EVENTS_AT_ONCE) => {}
            Ok(()) = damage.rules.changed() => state.kernel = Kernel::Unknown,
            () = retry, if has_failed => {}
        }

        changes
            .into_iter()
            .for_each(|(source, change)| state.apply(source, change));

        let needs = state.table.needs();
        for (source, is_needed) in [
            (Source::OtherPods, needs.other_pods),
            (Source::Namespaces, needs.namespaces),
        ] {
            match (is_needed, sources.contains_key(&source)) {
                (true, false) if source == Source::OtherPods => {
                    drop(sources.insert(source, watch_other_pods(&client, node_name)));
                }
                (true, false) => drop(sources.insert(source, watch_namespaces(&client))),
                (false, true) => {
                    drop(sources.remove(&source));
                    state.forget(source);
                }
                _ => {}
            }
        }

        let is_complete = sources.keys().all(|source| state.complete.contains(source));
        // Incomplete rules would cut connections that are allowed.
        if is_complete {
            state.write(&health).await;
        }
    }
}

fn watch_policies(client: &Client, recorder: Recorder) -> BoxStream<'static, Change> {
    watch::<NetworkPolicy>(client, watcher::Config::default(), move |policy, exists| {
        let (kept, problem) = match contain(|| (Policy::new(&policy), objects::excess(&policy))) {
            Ok((kept, excess)) => (kept, excess.map(Problem::limit)),
            // Fail closed: ignoring the policy would leave its pods unprotected.
            Err(panic) => (Policy::closed(&policy), Some(panic.into())),
        };
        if exists && let Some(problem) = problem {
            problem.record(&recorder, policy.object_ref(&()));
        }

        let key = format!(
            "{}/{}",
            policy.namespace().unwrap_or_default(),
            policy.name_any()
        );
        Listed {
            key,
            value: Value::Policy(kept),
        }
    })
}

fn watch_other_pods(client: &Client, node_name: &str) -> BoxStream<'static, Change> {
    let config =
        watcher::Config::default().fields(&format!("spec.nodeName!=,spec.nodeName!={node_name}"));
    watch::<Pod>(client, config, |pod, _| Listed {
        key: pod.uid().unwrap_or_default(),
        value: Value::Pod(objects::Pod::elsewhere(&pod)),
    })
}

fn watch_namespaces(client: &Client) -> BoxStream<'static, Change> {
    watch::<Namespace>(client, watcher::Config::default(), |namespace, _| Listed {
        key: namespace.name_any(),
        value: Value::Namespace(namespace.metadata.labels.unwrap_or_default()),
    })
}

/// `keep` also learns whether the object still exists.
fn watch<K: Kind>(
    client: &Client,
    config: watcher::Config,
    keep: impl Fn(K, bool) -> Listed + Send + 'static,
) -> BoxStream<'static, Change> {
    let kept = watch_all(client, config).filter_map(move |event| {
        ready(Some(Change::Listed(match event {
            Ok(Event::Init) => Event::Init,
            Ok(Event::InitApply(object)) => Event::InitApply(keep(object, true)),
            Ok(Event::InitDone) => Event::InitDone,
            Ok(Event::Apply(object)) => Event::Apply(keep(object, true)),
            Ok(Event::Delete(object)) => Event::Delete(keep(object, false)),
            Err(error) => {
                tracing::debug!(%error, "restarting a watch for network policies");
                return ready(None);
            }
        })))
    });
    kept.boxed()
}

/// Whether the kernel has the rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kernel {
    /// The kernel may have the rules of an earlier agent, or another program has changed the rules.
    Unknown,
    Absent,
    Current,
}

struct State {
    table: Table,
    rules: Arc<Mutex<PolicyRules>>,
    kernel: Kernel,
    has_failed: bool,
    /// What lists that are still arriving have contained so far.
    listed: HashMap<Source, HashSet<String>>,
    complete: HashSet<Source>,
    /// New pods, by uid.
    waiting: Vec<(String, Secured)>,
}

impl State {
    fn new(bridge: &str) -> Self {
        Self {
            table: Table::default(),
            rules: Arc::new(Mutex::new(PolicyRules::new(bridge))),
            kernel: Kernel::Unknown,
            has_failed: false,
            listed: HashMap::new(),
            complete: HashSet::new(),
            waiting: Vec::new(),
        }
    }

    fn apply(&mut self, source: Source, change: Change) {
        match change {
            Change::Own(change) => self.apply_own(change),
            Change::Listed(Event::Init) => drop(self.listed.insert(source, HashSet::new())),
            Change::Listed(Event::InitApply(object)) => {
                self.listed
                    .entry(source)
                    .or_default()
                    .insert(object.key.clone());
                self.set(object);
            }
            Change::Listed(Event::Apply(object)) => self.set(object),
            Change::Listed(Event::Delete(object)) => self.remove(source, &object.key),
            Change::Listed(Event::InitDone) => {
                let listed = self.listed.remove(&source).unwrap_or_default();
                self.retain(source, &listed);
                self.complete.insert(source);
            }
        }
    }

    fn apply_own(&mut self, change: OwnPod) {
        match change {
            OwnPod::Connected {
                pod,
                addresses,
                secured,
            } => {
                let uid = pod.uid().unwrap_or_default();
                self.table
                    .set_pod(&uid, objects::Pod::with_addresses(&pod, addresses), true);
                self.waiting.extend(secured.map(|secured| (uid, secured)));
            }
            OwnPod::Updated(pod) => {
                let uid = pod.uid().unwrap_or_default();
                if let Some(addresses) = self.table.own_addresses(&uid) {
                    self.table
                        .set_pod(&uid, objects::Pod::with_addresses(&pod, addresses), true);
                }
            }
            OwnPod::Disconnected(uid) => self.table.remove_pod(&uid),
            OwnPod::Recovered => drop(self.complete.insert(Source::OwnPods)),
        }
    }

    fn set(&mut self, Listed { key, value }: Listed) {
        match value {
            Value::Policy(policy) => self.table.set_policy(&key, Some(policy)),
            Value::Namespace(labels) => self.table.set_namespace(&key, Some(labels)),
            Value::Pod(Some(pod)) => self.table.set_pod(&key, pod, false),
            Value::Pod(None) => self.table.remove_pod(&key),
        }
    }

    fn remove(&mut self, source: Source, key: &str) {
        match source {
            Source::Policies => self.table.set_policy(key, None),
            Source::Namespaces => self.table.set_namespace(key, None),
            Source::OtherPods | Source::OwnPods => self.table.remove_pod(key),
        }
    }

    /// Removes what is not in a complete list.
    fn retain(&mut self, source: Source, listed: &HashSet<String>) {
        let is_gone = |key: &&String| !listed.contains(*key);
        let gone: Vec<String> = match source {
            Source::Policies => self.table.policies().filter(is_gone).cloned().collect(),
            Source::Namespaces => self.table.namespaces().filter(is_gone).cloned().collect(),
            Source::OtherPods => self.table.other_pods().filter(is_gone).cloned().collect(),
            Source::OwnPods => Vec::new(),
        };
        gone.iter().for_each(|key| self.remove(source, key));
    }

    fn forget(&mut self, source: Source) {
        self.retain(source, &HashSet::new());
        self.listed.remove(&source);
        self.complete.remove(&source);
    }

    /// Changes the kernel's rules, and answers the pods that wait for them.
    async fn write(&mut self, health: &Health) {
        let changes = self.table.update();
        let writing = self.write_changes(changes);
        let result = health.track(health::Part::PolicyRules, writing).await;
        if let Err(error) = &result {
            tracing::warn!(%error, "cannot change the rules of network policies, retrying");
            self.kernel = Kernel::Unknown;
        }
        self.has_failed = result.is_err();

        for (uid, secured) in self.waiting.drain(..) {
            // A pod that no policy selects needs no rules, so it may start despite a failure.
            let answer = match &result {
                Err(error) if self.table.is_isolated(&uid) => {
                    Err(format!("cannot enforce network policies: {error}"))
                }
                _ => Ok(()),
            };
            // Fails only if the pod's worker has ended.
            let _ = secured.send(answer);
        }
    }

    async fn write_changes(&mut self, changes: Changes) -> io::Result<()> {
        let rules = self.rules.clone();
        let (next, work): (Kernel, Work) = match (self.table.is_empty(), self.kernel) {
            (true, Kernel::Absent) => return Ok(()),
            (true, _) => (Kernel::Absent, Box::new(move || rules.lock().remove())),
            (false, Kernel::Current) if changes.is_empty() => return Ok(()),
            (false, Kernel::Current) => (
                Kernel::Current,
                Box::new(move || rules.lock().change(&changes)),
            ),
            (false, _) => {
                let contents = self.table.contents();
                (
                    Kernel::Current,
                    Box::new(move || rules.lock().replace(&contents)),
                )
            }
        };

        crate::io::spawn_blocking(work)
            .await
            .unwrap_or_else(|error| Err(io::Error::other(error)))?;
        self.kernel = next;
        Ok(())
    }
}
