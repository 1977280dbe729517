//! A small language for scheduling tests: nodes and pods in, placements and reasons out.
//!
//! ```text
//! namespace b team=red
//! node n1 zone=a cpu=4
//! service web app=web                               selects pods of its namespace
//! pod b/db app=db on=n1                             a pod that has a node already
//! pod web app=web cpu=1; apart app=web per host     a pod to schedule, with rules
//! relabel n1 zone=b                                 replaces the labels of a node, a pod or a namespace
//! delete b/db
//! budget web app=web allows=1                       protects pods of its namespace from preemption
//! pod urgent priority=9 cpu=4                       may preempt pods of a lower priority
//! profile pack percentageOfNodesToScore: 50         a profile in YAML, for pods with scheduler=pack
//! node n2 image=nginx                               has a large image, which pods with image=nginx use
//! retry urgent                                      schedules a pod again
//! why web cpu=1                                     explains which nodes can run such a pod
//! ```
//!
//! Rules are `near`, `apart` and `spread`, or with `rather-` if they are preferences, followed by
//! the labels of the pods that they are about (`*` for all), `per` with the topology, and options.
//! Each scheduled pod keeps its node.

use std::collections::BTreeMap;
use std::sync::Arc;

use expect_test::Expect;
use k8s_openapi::api::core::v1::{Node, Pod};
use kontiki_informers::cache::WatchEvent;
use kontiki_informers::object::Object;
use kontiki_informers::resource::Key;
use serde_json::{Map, Value, json};

use super::{Decision, schedule};
use crate::explain::explain;
use crate::preempt::{Preemption, preempt};
use crate::profile::Profiles;
use crate::view::ClusterView;

/// Runs the script, and compares its lines.
pub(crate) fn check(script: &str, expected: Expect) {
    expected.assert_eq(&run(script));
}

/// Runs the script, and returns one line for each pod to schedule.
pub(crate) fn run(script: &str) -> String {
    let mut cluster = Cluster::default();
    let lines = script
        .lines()
        .map(str::trim)
        .filter(|line| !line.is_empty());
    lines
        .filter_map(|line| cluster.execute(line))
        .map(|line| line + "\n")
        .collect()
}

#[derive(Default)]
struct Cluster {
    view: ClusterView,
    pods: BTreeMap<Key, Arc<Pod>>,
    /// Resource version of the last namespace.
    version: u64,
}

impl Cluster {
    fn execute(&mut self, line: &str) -> Option<String> {
        let (verb, rest) = line.split_once(' ').unwrap();
        let (name, settings) = rest.split_at(rest.find([' ', ';']).unwrap_or(rest.len()));
        match verb {
            "namespace" => {
                self.version += 1;
                let version = self.version.to_string();
                let metadata = json!({"name": name, "uid": name, "resourceVersion": version, "labels": words(settings)});
                let namespace = json!({"metadata": metadata});
                self.view.namespaces.feed(WatchEvent::Apply(Arc::new(
                    serde_json::from_value(namespace).unwrap(),
                )));
            }
            "service" => {
                let Key { namespace, name } = key(name);
                let metadata = json!({"name": name, "namespace": namespace, "uid": name, "resourceVersion": "1"});
                let service = json!({"metadata": metadata, "spec": {"selector": words(settings)}});
                self.view.owners.services.feed(WatchEvent::Apply(Arc::new(
                    serde_json::from_value(service).unwrap(),
                )));
            }
            "profile" => self.view.profiles = profiles(name, settings).unwrap(),
            "node" => self.view.set_node(Arc::new(node(name, settings))),
            "pod" => return self.pod(&key(name), settings),
            "why" => return Some(explain(&mut self.view, &pod(&key(name), settings)).to_string()),
            "retry" => return Some(self.schedule(&self.pods[&key(name)].clone())),
            "budget" => {
                let mut labels = words(settings);
                let allowed: i32 = take(&mut labels, "allows").unwrap().parse().unwrap();
                let Key { namespace, name } = key(name);
                let metadata = json!({"name": name, "namespace": namespace, "uid": name, "resourceVersion": "1"});
                let spec = json!({"selector": {"matchLabels": labels}});
                let status = json!({"disruptionsAllowed": allowed});
                let budget = json!({"metadata": metadata, "spec": spec, "status": status});
                self.view.budgets.feed(WatchEvent::Apply(Arc::new(
                    serde_json::from_value(budget).unwrap(),
                )));
            }
            "delete" => {
                let pod = self.pods.remove(&key(name)).unwrap();
                self.view.update(&pod, true);
            }
            "relabel" => self.relabel(name, settings),
            _ => panic!("unknown verb in {line}"),
        }
        None
    }

    fn pod(&mut self, key: &Key, settings: &str) -> Option<String> {
        let pod = Arc::new(pod(key, settings));
        self.pods.insert(key.clone(), Arc::clone(&pod));
        if pod.spec.as_ref().unwrap().node_name.is_some() {
            self.view.update(&pod, false);
            return None;
        }
        Some(self.schedule(&pod))
    }

    fn schedule(&mut self, pod: &Arc<Pod>) -> String {
        let name = pod.name();
        let message = match schedule(&self.view, pod, &mut |_| 0) {
            Decision::Bind { node } => {
                self.view.place(pod, &node);
                return format!("{name}: {node}");
            }
            Decision::Unschedulable { message } => message,
        };

        if pod.spec.as_ref().unwrap().priority.is_none() {
            return format!("{name}: {message}");
        }

        let preemption = preempt(&self.view, pod, &mut |_| 0);
        if let Preemption::Victims { node, victims } = &preemption {
            self.view.nominate(pod, node);
            let victims: Vec<&str> = victims.iter().map(|victim| victim.name()).collect();
            return format!(
                "{name}: {node}, once it is without {}",
                victims.join(" and ")
            );
        }
        format!("{name}: {message} {}", preemption.message())
    }

    fn relabel(&mut self, name: &str, labels: &str) {
        let labels: BTreeMap<String, String> = serde_json::from_value(words(labels)).unwrap();
        if let Some(found) = self.view.node(name) {
            let mut node = Node::clone(found);
            node.metadata.labels = Some(labels);
            return self.view.set_node(Arc::new(node));
        }

        let mut pod = Pod::clone(&self.pods[&key(name)]);
        pod.metadata.labels = Some(labels);
        let node = self
            .view
            .nodes()
            .find(|node| node.view.pod(&pod.key()).is_some())
            .unwrap()
            .view
            .name
            .clone();
        self.view.place(&Arc::new(pod), &node);
    }
}

pub(crate) fn profiles(name: &str, settings: &str) -> Result<Profiles, String> {
    let head = "apiVersion: kubescheduler.config.k8s.io/v1, kind: KubeSchedulerConfiguration";
    Profiles::parse(&format!(
        "{{{head}, profiles: [{{schedulerName: {name}, {settings}}}]}}"
    ))
}

fn key(name: &str) -> Key {
    let (namespace, name) = name.split_once('/').unwrap_or(("default", name));
    Key::new(namespace, name)
}

/// `a=b c=d` as an object. Well-known labels have short names.
fn words(text: &str) -> Value {
    let pair = |word: &str| {
        let (key, value) = word
            .split_once('=')
            .unwrap_or_else(|| panic!("{word} lacks a value"));
        (label(key), json!(value))
    };
    text.split_whitespace()
        .map(pair)
        .collect::<Map<_, _>>()
        .into()
}

fn label(name: &str) -> String {
    match name {
        "host" => "kubernetes.io/hostname".into(),
        "zone" => "topology.kubernetes.io/zone".into(),
        other => other.into(),
    }
}

fn take(words: &mut Value, key: &str) -> Option<String> {
    words
        .as_object_mut()
        .unwrap()
        .remove(key)
        .map(|value| value.as_str().unwrap().to_owned())
}

fn node(name: &str, settings: &str) -> Node {
    let mut labels = words(settings);
    let cpu = take(&mut labels, "cpu").unwrap_or("8".into());
    let taints =
        take(&mut labels, "taint").map(|key| json!([{"key": key, "effect": "NoSchedule"}]));
    let images =
        take(&mut labels, "image").map(|name| json!([{"names": [name], "sizeBytes": 500 << 20}]));
    labels["kubernetes.io/hostname"] = name.into();

    serde_json::from_value(json!({
        "metadata": {"name": name, "labels": labels},
        "spec": {"taints": taints},
        "status": {"allocatable": {"cpu": cpu, "memory": "8Gi", "pods": "110"}, "images": images},
    }))
    .unwrap()
}

fn pod(key: &Key, settings: &str) -> Pod {
    let mut parts = settings.split(';');
    let mut labels = words(parts.next().unwrap());
    let cpu = take(&mut labels, "cpu").unwrap_or("0".into());
    let mut spec = json!({
        "containers": [{"name": "c", "image": take(&mut labels, "image"), "resources": {"requests": {"cpu": cpu}}}],
        "schedulerName": take(&mut labels, "scheduler"),
        "nodeName": take(&mut labels, "on"),
        "priority": take(&mut labels, "priority").map(|priority| priority.parse::<i32>().unwrap()),
        "preemptionPolicy": take(&mut labels, "preempts"),
        "nodeSelector": take(&mut labels, "select").map(|selector| words(&selector.replace(':', "="))),
    });
    let started = take(&mut labels, "started").map(|hour| format!("2026-01-01T{hour}:00:00Z"));
    parts.for_each(|rule| add_rule(&mut spec, rule));

    let metadata = json!({"name": key.name, "namespace": key.namespace, "uid": key.to_string(), "labels": labels});
    serde_json::from_value(
        json!({"metadata": metadata, "spec": spec, "status": {"startTime": started}}),
    )
    .unwrap()
}

/// One rule of a pod, such as `rather-apart app=web per host weight=5`.
struct Rule {
    topology_key: String,
    selector: Value,
    strength: Strength,
    /// The options that have not been read yet.
    options: Value,
}

#[derive(Clone, Copy)]
enum Strength {
    Required,
    Preferred,
}

impl Strength {
    /// The list of an affinity that has terms of this strength.
    fn list(self) -> &'static str {
        match self {
            Self::Required => "requiredDuringSchedulingIgnoredDuringExecution",
            Self::Preferred => "preferredDuringSchedulingIgnoredDuringExecution",
        }
    }
}

impl Rule {
    fn option(&mut self, name: &str) -> Option<String> {
        take(&mut self.options, name)
    }

    fn number(&mut self, name: &str) -> Option<i32> {
        self.option(name).map(|number| number.parse().unwrap())
    }

    fn spread(&mut self) -> Value {
        let when_unsatisfiable = match self.strength {
            Strength::Required => "DoNotSchedule",
            Strength::Preferred => "ScheduleAnyway",
        };
        json!({
            "topologyKey": self.topology_key,
            "labelSelector": self.selector,
            "whenUnsatisfiable": when_unsatisfiable,
            "maxSkew": self.number("skew").unwrap_or(1),
            "minDomains": self.number("domains"),
            "nodeTaintsPolicy": self.option("taints"),
            "nodeAffinityPolicy": self.option("affinity"),
            "matchLabelKeys": self.option("same").map(|key| [key]),
        })
    }

    fn affinity(&mut self) -> Value {
        let names = self.option("in");
        let namespaces: Option<Vec<&str>> = names.as_ref().map(|names| names.split(',').collect());
        let among = self
            .option("among")
            .map(|labels| selector(&labels.replace(':', "=")));
        let term = json!({
            "topologyKey": self.topology_key,
            "labelSelector": self.selector,
            "namespaces": namespaces,
            "namespaceSelector": among,
        });

        let weight = self.number("weight").unwrap_or(1);
        match self.strength {
            Strength::Required => term,
            Strength::Preferred => json!({"weight": weight, "podAffinityTerm": term}),
        }
    }
}

fn selector(labels: &str) -> Value {
    if labels == "*" {
        json!({})
    } else {
        json!({"matchLabels": words(labels)})
    }
}

fn add_rule(spec: &mut Value, rule: &str) {
    let (about, how) = rule.trim().split_once(" per ").unwrap();
    let (verb, labels) = about.split_once(' ').unwrap();
    let (topology, options) = how.split_once(' ').unwrap_or((how, ""));

    let (kind, strength) = match verb.strip_prefix("rather-") {
        Some(kind) => (kind, Strength::Preferred),
        None => (verb, Strength::Required),
    };
    let mut rule = Rule {
        topology_key: label(topology),
        selector: selector(labels),
        strength,
        options: words(options),
    };

    let (pointer, entry) = match kind {
        "spread" => ("topologySpreadConstraints".to_owned(), rule.spread()),
        "near" => (
            format!("affinity/podAffinity/{}", strength.list()),
            rule.affinity(),
        ),
        _ => (
            format!("affinity/podAntiAffinity/{}", strength.list()),
            rule.affinity(),
        ),
    };
    assert_eq!(rule.options, json!({}), "unknown options");

    let list = pointer
        .split('/')
        .fold(spec, |object, field| &mut object[field]);
    match list.as_array_mut() {
        Some(list) => list.push(entry),
        None => *list = json!([entry]),
    }
}
