use expect_test::expect;
use kontiki_informers::resource::Target;
use kontiki_informers::watched::Watched;
use serde_json::Value;

use super::measurement::Query;
use super::*;
use crate::cluster::fixture::{at, stamp};
use crate::simulation::Simulation;

const KINDS: [Resource; 3] = [Resource::DEPLOYMENT, Resource::INGRESS, Resource::NODE];

fn key() -> Key {
    Key::new("a", "web")
}

/// What is measured if the workload has this `scale`, and the metrics APIs give these answers.
pub(crate) fn measured(
    autoscaler: &Arc<HorizontalPodAutoscaler>,
    scale: &Value,
    answers: &[Value],
) -> Watched {
    let scale = measurement::target(autoscaler, &KINDS)
        .map(|target| Scale::read(target, scale))
        .map_err(|why| why.to_string());
    let metrics = autoscaler
        .spec
        .metrics
        .iter()
        .flatten()
        .zip(answers.iter().cycle());
    let metrics = metrics
        .map(|(metric, answer)| measurement::samples(metric, answer).map_err(|why| why.to_string()))
        .collect();
    Watched::Measured(
        autoscaler.key(),
        Some(Arc::new(Measurement {
            autoscaler: autoscaler.clone(),
            scale,
            metrics,
        })),
    )
}

/// An answer of all metrics APIs at once, with a value for each of the first pods.
pub(crate) fn answer(values: &[&str]) -> Value {
    let item = |(number, value): (usize, &&str)| {
        let name = json!({"name": format!("web-{number}")});
        let containers = json!([{"name": "c", "usage": {"cpu": value}}, {"name": "idle", "usage": {"cpu": "0"}}]);
        json!({
            "metadata": name, "timestamp": stamp(0), "window": "15s", "containers": containers,
            "describedObject": name, "value": value,
        })
    };
    json!({"items": values.iter().enumerate().map(item).collect::<Vec<_>>()})
}

struct Case {
    simulation: Simulation,
    controller: Autoscalers,
    scale: Value,
}

impl Case {
    /// A workload with running pods that request half a CPU each. Unless `spec` says otherwise, it
    /// may shrink at once.
    fn new(metrics: &[Value], spec: &Value, replicas: usize) -> Self {
        let mut hpa = json!({"kind": "HorizontalPodAutoscaler", "metadata": {"name": "web", "namespace": "a"}});
        hpa["spec"] = json!({
            "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"},
            "maxReplicas": 10, "metrics": metrics, "behavior": {"scaleDown": {"stabilizationWindowSeconds": 0}},
        });
        json_patch::merge(&mut hpa["spec"], spec);
        let half = json!({"requests": {"cpu": "250m"}});
        let pods = (0..replicas).map(|number| {
            json!({
                "kind": "Pod",
                "metadata": {"name": format!("web-{number}"), "namespace": "a", "labels": {"app": "web"}},
                "spec": {
                    "containers": [{"name": "c", "resources": half}],
                    "initContainers": [{"name": "idle", "restartPolicy": "Always", "resources": half}],
                },
                "status": {"phase": "Running", "startTime": stamp(-3600), "conditions":
                    [{"type": "Ready", "status": "True", "lastTransitionTime": stamp(-3600)}]},
            })
        });
        let scale = json!({"spec": {"replicas": replicas}, "status": {"replicas": replicas, "selector": "app=web"}});
        Self {
            simulation: Simulation::new(pods.chain([hpa])),
            controller: Autoscalers::default(),
            scale,
        }
    }

    /// Measures the values of each metric, and decides.
    fn decided(&mut self, values: &[&[&str]]) -> String {
        let Simulation { cluster, now, .. } = &mut self.simulation;
        let answers: Vec<Value> = values.iter().map(|values| answer(values)).collect();
        cluster.feed(
            measured(
                cluster.autoscalers.get(&key()).unwrap(),
                &self.scale,
                &answers,
            ),
            *now,
        );
        self.reconciled(None)
    }

    /// The new count, if it changes, and the reasons of the conditions that are not as usual. With
    /// a `failure`, it precedes this reconcile, and the writes of the plan before were not made.
    fn reconciled(&mut self, failure: Option<Failure>) -> String {
        let attempt = Attempt {
            failures: 0,
            last: failure,
        };
        let plan = self.controller.reconcile(
            &self.simulation.cluster,
            &key(),
            &attempt,
            self.simulation.now,
        );
        let mut words = Vec::new();
        for action in plan.actions() {
            match action {
                Action::Patch {
                    subresource: Some("scale"),
                    patch,
                    ..
                } => {
                    words.push(patch["spec"]["replicas"].to_string());
                    self.scale["spec"] = patch["spec"].clone();
                }
                Action::Patch { patch, .. } => {
                    self.simulation.apply(action);
                    let usual = "SucceededGetScale ReadyForNewScale SucceededRescale ValidMetricFound \
                        DesiredWithinRange NotScaledToZero";
                    let conditions = patch["status"]["conditions"].as_array().unwrap().iter();
                    let reasons = conditions
                        .map(|condition| condition["reason"].as_str().unwrap().to_owned());
                    words.extend(
                        reasons.filter(|reason| !usual.split(' ').any(|usual| usual == reason)),
                    );
                }
                _ => {}
            }
        }
        words.join(" ")
    }

    fn status(&self) -> Value {
        self.simulation.get(&KIND, &key()).unwrap()["status"].take()
    }
}

fn cpu() -> Value {
    json!({"type": "Resource", "resource": {"name": "cpu", "target": {"type": "Utilization", "averageUtilization": 50}}})
}

fn container(name: &str) -> Value {
    let mut source = cpu()["resource"].take();
    source["container"] = name.into();
    json!({"type": "ContainerResource", "containerResource": source})
}

/// A metric of this type with a `Value` or an `AverageValue` of 10.
fn custom(kind: &str, target: &str) -> Value {
    let field = if target == "Value" {
        "value"
    } else {
        "averageValue"
    };
    let metric = json!({"name": "a|b", "selector": {"matchLabels": {"verb": "GET"}}});
    let mut source = json!({"metric": metric, "target": {"type": target, field: "10"}});
    if kind == "Object" {
        source["describedObject"] =
            json!({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "name": "main"});
    }
    json!({"type": kind, kind.to_lowercase(): source})
}

#[test]
fn the_count_follows_the_usage() {
    let tolerant = json!({"behavior": {"scaleUp": {"tolerance": "1.5"}}});
    for (spec, used, expected) in [
        (json!({}), vec!["250m"; 2], ""),
        (json!({}), vec!["270m", "260m"], ""),
        (json!({}), vec!["500m"; 2], "4"),
        (tolerant, vec!["500m"; 2], ""),
        (json!({}), vec!["2500m"; 2], "6 ScaleUpLimit"),
        (
            json!({"behavior": null}),
            vec!["2500m"; 2],
            "4 ScaleUpLimit",
        ),
        (json!({}), vec!["50m"; 4], "1"),
        (
            json!({"minReplicas": 3}),
            vec!["50m"; 4],
            "3 TooFewReplicas",
        ),
        (json!({"minReplicas": 3}), vec!["250m"], "3"),
        (
            json!({"maxReplicas": 3}),
            vec!["900m"; 2],
            "3 TooManyReplicas",
        ),
        (json!({"maxReplicas": 3}), vec!["1m"; 5], "3"),
        (json!({}), vec![], "ScalingDisabled"),
    ] {
        assert_eq!(
            Case::new(&[cpu()], &spec, used.len()).decided(&[&used]),
            expected,
            "{spec} {used:?}"
        );
    }
}

#[test]
fn a_pod_that_has_succeeded_does_not_dampen_the_scaling() {
    let mut case = Case::new(&[custom("Pods", "AverageValue")], &json!({}), 2);
    let done = json!({"status": {"phase": "Succeeded"}});
    case.simulation
        .edit(&Resource::POD, &Key::new("a", "web-1"), &done);

    // As a pod without a sample, it would count as busy.
    assert_eq!(case.decided(&[&["2"]]), "1");
}

#[test]
fn each_type_of_metric_and_target_proposes_its_count() {
    let pods = || custom("Pods", "AverageValue");
    for (metric, values, expected, current) in [
        (
            cpu(),
            vec!["500m"; 4],
            "8",
            json!({"averageValue": "500m", "averageUtilization": 100}),
        ),
        (
            container("c"),
            vec!["200m"; 4],
            "7",
            json!({"averageValue": "200m", "averageUtilization": 80}),
        ),
        (
            container("other"),
            vec!["200m"; 4],
            "FailedGetContainerResourceMetric",
            Value::Null,
        ),
        (
            pods(),
            vec!["10", "20", "10", "20"],
            "6",
            json!({"averageValue": "15"}),
        ),
        // Pods without metrics do not change the direction.
        (pods(), vec!["20"], "", json!({"averageValue": "20"})),
        (pods(), vec!["70"], "7", json!({"averageValue": "70"})),
        (pods(), vec!["0", "0"], "2", json!({"averageValue": "0"})),
        (
            cpu(),
            vec!["50m"],
            "",
            json!({"averageValue": "50m", "averageUtilization": 10}),
        ),
        (
            custom("Object", "Value"),
            vec!["15"],
            "6",
            json!({"value": "15"}),
        ),
        (
            custom("Object", "AverageValue"),
            vec!["15"],
            "2",
            json!({"averageValue": "3750m"}),
        ),
        (
            custom("Object", "Value"),
            vec!["15", "15"],
            "FailedGetObjectMetric",
            Value::Null,
        ),
        (
            custom("External", "Value"),
            vec!["2", "3"],
            "2",
            json!({"value": "5"}),
        ),
        (
            custom("External", "AverageValue"),
            vec!["21", "22"],
            "",
            json!({"averageValue": "10750m"}),
        ),
        (
            custom("External", "Value"),
            vec!["9E"; 2],
            "8 ScaleUpLimit",
            json!({"value": "9223372036854775807m"}),
        ),
        (
            custom("External", "Value"),
            vec!["NaN"],
            "FailedGetExternalMetric",
            Value::Null,
        ),
    ] {
        let mut case = Case::new(std::slice::from_ref(&metric), &json!({}), 4);
        assert_eq!(case.decided(&[&values]), expected, "{metric} {values:?}");
        let field = metric
            .as_object()
            .unwrap()
            .keys()
            .find(|key| *key != "type")
            .unwrap();
        assert_eq!(
            case.status()["currentMetrics"][0][field]["current"],
            current,
            "{metric} {values:?}"
        );
    }
}

#[test]
fn pods_that_are_not_ready_dampen_growth() {
    for (metric, values, expected) in [
        (custom("Pods", "AverageValue"), vec!["20"; 4], "6"),
        (custom("External", "Value"), vec!["20"], "6"),
    ] {
        let mut case = Case::new(&[metric], &json!({}), 4);
        case.simulation.edit(
            &Resource::POD,
            &Key::new("a", "web-0"),
            &json!({"status": {"phase": "Pending"}}),
        );
        assert_eq!(case.decided(&[&values]), expected);
    }
}

#[test]
fn a_workload_only_grows_while_one_of_its_metrics_fails() {
    let mut case = Case::new(&[custom("External", "Value"), cpu()], &json!({}), 4);
    assert_eq!(case.decided(&[&[], &["50m"; 4]]), "FailedGetExternalMetric");
    assert_eq!(case.status()["currentMetrics"][1]["type"], "Resource");
    assert_eq!(case.decided(&[&[], &["500m"; 4]]), "8");
}

#[test]
fn a_workload_shrinks_only_after_five_quiet_minutes_under_one_leader() {
    let mut case = Case::new(&[cpu()], &json!({"behavior": null}), 4);
    assert_eq!(case.decided(&[&["50m"; 4]]), "ScaleDownStabilized");
    case.simulation.now = at(290);
    assert_eq!(case.decided(&[&["50m"; 4]]), "");
    case.simulation.now = at(301);
    assert_eq!(case.decided(&[&["50m"; 4]]), "1");
}

#[test]
fn only_a_workload_that_the_autoscaler_has_scaled_to_zero_wakes_up() {
    let case = |replicas| {
        Case::new(
            &[custom("External", "Value")],
            &json!({"minReplicas": 0}),
            replicas,
        )
    };
    assert_eq!(case(0).decided(&[&["30"]]), "ScalingDisabled");

    let mut case = case(1);
    assert_eq!(case.decided(&[&["0"]]), "ScaledToZero");
    assert_eq!(case.reconciled(None), "0 ScaledToZero");

    case.controller = Autoscalers::default();
    assert_eq!(case.decided(&[&["30"]]), "3");
    case.scale["spec"]["replicas"] = 0.into();
    assert_eq!(case.decided(&[&["30"]]), "ScalingDisabled");
}

#[test]
fn a_measurement_is_used_once_and_a_refused_scale_is_reported() {
    let mut case = Case::new(&[cpu()], &json!({}), 2);
    assert_eq!(case.decided(&[&["500m"; 2]]), "4");
    assert_eq!(case.reconciled(None), "");
    assert_eq!(case.reconciled(Some(Failure::Conflict(String::new()))), "4");
    let denied = Failure::Rejected {
        code: 403,
        reason: String::new(),
        message: String::new(),
    };
    assert_eq!(case.reconciled(Some(denied)), "FailedUpdateScale");
}

#[test]
fn what_cannot_be_scaled_is_reported() {
    for target in [
        json!({"kind": "Shop"}),
        json!({"apiVersion": "v1", "kind": "Node"}),
    ] {
        let mut case = Case::new(&[cpu()], &json!({"scaleTargetRef": target}), 1);
        assert_eq!(case.decided(&[&["1"]]), "FailedGetScale");
    }
    for selector in ["", "app in web"] {
        let mut case = Case::new(&[cpu()], &json!({}), 1);
        case.scale["status"]["selector"] = selector.into();
        assert_eq!(case.decided(&[&["1"]]), "InvalidSelector");
    }
    let mut case = Case::new(&[cpu()], &json!({}), 1);
    let mut rival =
        HorizontalPodAutoscaler::clone(case.simulation.cluster.autoscalers.get(&key()).unwrap());
    rival.metadata.name = Some("rival".to_owned());
    case.simulation
        .cluster
        .feed(measured(&Arc::new(rival), &case.scale, &[]), at(0));

    assert_eq!(case.decided(&[&["1"]]), "AmbiguousSelector");
}

#[test]
fn metrics_are_requested_at_the_paths_of_their_apis() {
    let scale = Scale::read(
        Target::new(Resource::DEPLOYMENT, "a", "web"),
        &json!({"status": {"selector": "app=web"}}),
    );
    let mut namespace = custom("Object", "Value");
    namespace["object"]["describedObject"] = json!({"kind": "Namespace", "name": "other"});
    let metrics = [
        cpu(),
        custom("Pods", "Value"),
        custom("Object", "Value"),
        namespace,
        custom("External", "Value"),
    ];
    let paths = metrics.map(|metric| {
        let Query { group, path } =
            Query::of(&serde_json::from_value(metric).unwrap(), &scale, &KINDS).unwrap();
        format!("{group} {path}")
    });

    expect![[r#"
        metrics.k8s.io namespaces/a/pods?labelSelector=app%3Dweb
        custom.metrics.k8s.io namespaces/a/pods/*/a%7Cb?labelSelector=app%3Dweb&metricLabelSelector=verb%3DGET
        custom.metrics.k8s.io namespaces/a/ingresses.networking.k8s.io/main/a%7Cb?metricLabelSelector=verb%3DGET
        custom.metrics.k8s.io namespaces/a/metrics/a%7Cb?metricLabelSelector=verb%3DGET
        external.metrics.k8s.io namespaces/a/a%7Cb?labelSelector=verb%3DGET"#]]
    .assert_eq(&paths.join("\n"));
}

#[test]
fn surge_pods_add_no_replicas_below_the_target() {
    for (metric, values) in [
        (cpu(), &["210m"; 5][..]),
        (custom("External", "Value"), &["8"]),
    ] {
        let mut case = Case::new(&[metric], &json!({}), 5);
        case.scale["spec"]["replicas"] = 3.into();
        assert_eq!(case.decided(&[values]), "", "{values:?}");
    }
}
