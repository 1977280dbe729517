//! `metrics.k8s.io`: the resource usage of nodes and pods, which `kubectl top` shows.
//!
//! Upstream, an extra server provides this group. Its kinds are not stored: the API server asks the
//! node agents.

use std::sync::{Arc, LazyLock};

use kontiki_schema::status::ApiError;
use kontiki_schema::typed;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{Kind, builtin};

pub const GROUP: &str = "metrics.k8s.io";

/// The kinds, in the format of `kinds.txt`.
const TEXT: &str = "\
metrics.k8s.io/v1beta1 nodes NodeMetrics cluster singular= verbs=get,list
metrics.k8s.io/v1beta1 pods PodMetrics namespaced singular= verbs=get,list
";

/// A kubelet does not state over which time it has measured. This is the interval of its cAdvisor.
const KUBELET_WINDOW: &str = "10s";

static KINDS: LazyLock<Vec<Arc<Kind>>> = LazyLock::new(|| builtin::parse(TEXT));

pub(super) fn kinds() -> &'static [Arc<Kind>] {
    &KINDS
}

/// What a summary says of a node, a pod or a container. A kubelet leaves out what it has not
/// measured yet.
#[derive(Deserialize)]
struct Stats<'a> {
    name: Option<&'a str>,
    #[serde(borrow)]
    cpu: Cpu<'a>,
    memory: Option<Memory>,
    window: Option<&'a str>,
    containers: Option<Vec<Stats<'a>>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Cpu<'a> {
    time: Option<&'a str>,
    usage_nano_cores: Option<u64>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Memory {
    working_set_bytes: Option<u64>,
}

/// A NodeMetrics or a PodMetrics.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Metrics<'a> {
    kind: &'static str,
    api_version: &'static str,
    metadata: Value,
    timestamp: String,
    window: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    usage: Option<Usage>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    containers: Vec<ContainerMetrics<'a>>,
}

#[derive(Serialize)]
struct ContainerMetrics<'a> {
    name: Option<&'a str>,
    usage: Usage,
}

/// Canonical quantities.
#[derive(Serialize)]
struct Usage {
    cpu: String,
    memory: String,
}

/// The NodeMetrics of a Node, from its agent's `/stats/summary`. `None` if its usage is not known
/// yet.
pub fn of_node(node: &Value, summary: &Value) -> Option<Value> {
    let stats = Stats::deserialize(&summary["node"]).ok()?;

    let metrics = Metrics {
        usage: Some(usage(&stats)?),
        ..metrics("NodeMetrics", node, &stats)?
    };
    Some(json!(metrics))
}

/// The PodMetrics of a Pod, from the summary of its node's agent. `None` if its usage is not known
/// yet.
pub fn of_pod(pod: &Value, summary: &Value) -> Option<Value> {
    // Only this pod is decoded, since a list asks once for each pod of the summary.
    let uid = typed::metadata(pod).uid();
    let mut pods = summary["pods"].as_array()?.iter();
    let stats = Stats::deserialize(pods.find(|stats| stats["podRef"]["uid"] == uid)?).ok()?;

    let containers = stats.containers.as_ref().filter(|all| !all.is_empty())?;
    let containers = containers.iter().map(|stats| {
        Some(ContainerMetrics {
            name: stats.name,
            usage: usage(stats)?,
        })
    });

    let metrics = Metrics {
        containers: containers.collect::<Option<_>>()?,
        ..metrics("PodMetrics", pod, &stats)?
    };
    Some(json!(metrics))
}

/// # Errors
/// Always: the 404 for an object without metrics, in metrics-server's words.
pub fn not_found(kind: &Kind, namespace: Option<&str>, name: &str) -> ApiError {
    let name = namespace.map_or_else(
        || name.to_owned(),
        |namespace| format!("{namespace}/{name}"),
    );
    ApiError::not_found(GROUP, &kind.kind.to_lowercase(), &name)
}

/// Metrics without any usage yet.
fn metrics<'a>(kind: &'static str, object: &Value, stats: &Stats<'a>) -> Option<Metrics<'a>> {
    let at = stats.cpu.time?;
    // Timestamps of the API have whole seconds.
    let at = at
        .split_once('.')
        .map_or_else(|| at.to_owned(), |(seconds, _)| format!("{seconds}Z"));

    let given = typed::metadata(object);
    let mut metadata = json!({"name": given.name(), "creationTimestamp": at});
    for field in ["namespace", "labels"] {
        if let Some(value) = given.json().get(field) {
            metadata[field] = value.clone();
        }
    }

    Some(Metrics {
        kind,
        api_version: "metrics.k8s.io/v1beta1",
        metadata,
        timestamp: at,
        window: stats.window.unwrap_or(KUBELET_WINDOW),
        usage: None,
        containers: Vec::new(),
    })
}

fn usage(stats: &Stats<'_>) -> Option<Usage> {
    let cpu = stats.cpu.usage_nano_cores?;
    let memory = stats.memory.as_ref()?.working_set_bytes?;
    Some(Usage {
        cpu: nano_quantity(cpu),
        memory: binary_quantity(memory),
    })
}

/// Billionths as a canonical quantity.
fn nano_quantity(nano: u64) -> String {
    let units = [(1_000_000_000, ""), (1_000_000, "m"), (1000, "u"), (1, "n")];
    let (size, unit) = units
        .into_iter()
        .find(|(size, _)| nano.is_multiple_of(*size))
        .unwrap_or((1, "n"));
    format!("{}{unit}", nano / size)
}

/// Bytes as a canonical quantity.
fn binary_quantity(bytes: u64) -> String {
    let units = [(1 << 30, "Gi"), (1 << 20, "Mi"), (1 << 10, "Ki")];
    match units
        .into_iter()
        .find(|(size, _)| bytes > 0 && bytes.is_multiple_of(*size))
    {
        Some((size, unit)) => format!("{}{unit}", bytes / size),
        None => bytes.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stats(cpu: u64) -> Value {
        json!({
            "cpu": {"time": "2026-01-31T12:00:00.5Z", "usageNanoCores": cpu}, "memory": {"workingSetBytes": 4096},
            "window": "15.000s",
        })
    }

    #[test]
    fn metrics_have_the_labels_of_their_object() {
        let node = json!({"metadata": {"name": "n", "labels": {"a": "b"}, "uid": "u"}});
        let expected = json!({
            "kind": "NodeMetrics", "apiVersion": "metrics.k8s.io/v1beta1",
            "metadata": {"name": "n", "labels": {"a": "b"}, "creationTimestamp": "2026-01-31T12:00:00Z"},
            "timestamp": "2026-01-31T12:00:00Z", "window": "15.000s", "usage": {"cpu": "250m", "memory": "4Ki"},
        });

        assert_eq!(
            of_node(&node, &json!({"node": stats(250_000_000)})),
            Some(expected)
        );
        assert_eq!(
            of_node(
                &node,
                &json!({"node": {"cpu": {"time": "2026-01-31T12:00:00Z"}}})
            ),
            None
        );
    }

    #[test]
    fn pods_are_found_by_uid() {
        let mut container = stats(1001);
        container["name"] = "c".into();
        let mut pod = stats(5);
        pod["podRef"] = json!({"uid": "u", "name": "p"});
        pod["containers"] = json!([container]);
        let summary = json!({"pods": [pod]});
        let find = |uid: &str| {
            of_pod(
                &json!({"metadata": {"name": "p", "namespace": "x", "uid": uid}}),
                &summary,
            )
        };
        let found = find("u").unwrap();

        assert_eq!(found["metadata"]["namespace"], "x");
        assert_eq!(
            found["containers"],
            json!([{"name": "c", "usage": {"cpu": "1001n", "memory": "4Ki"}}])
        );
        assert_eq!(find("other"), None);
    }

    #[test]
    fn quantities_are_canonical() {
        for (nano, expected) in [
            (0, "0"),
            (2_000_000_000, "2"),
            (1_500_000_000, "1500m"),
            (1500, "1500n"),
            (2000, "2u"),
        ] {
            assert_eq!(nano_quantity(nano), expected);
        }
        for (bytes, expected) in [
            (0, "0"),
            (1000, "1000"),
            (3 << 20, "3Mi"),
            (1025 << 10, "1025Ki"),
        ] {
            assert_eq!(binary_quantity(bytes), expected);
        }
    }
}
