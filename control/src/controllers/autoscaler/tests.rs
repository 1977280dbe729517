use std::time::Duration;

use super::*;
use crate::controllers::cluster::fixture::{at, now, stamp};
use crate::controllers::cluster::{PodUsage, Watched};
use crate::controllers::simulation::Simulation;

/// A Deployment with running pods that request half a CPU each, and use this many thousandths.
fn cluster(spec: Value, replicas: usize, used: &[i64]) -> Simulation {
    let mut hpa =
        json!({"kind": "HorizontalPodAutoscaler", "metadata": {"name": "web", "namespace": "a", "generation": 1}});
    hpa["spec"] = spec;
    hpa["spec"]["scaleTargetRef"] = json!({"kind": "Deployment", "name": "web"});
    let selector = json!({"matchLabels": {"app": "web"}});
    let spec = json!({"replicas": replicas, "selector": selector, "template": {}});
    let mut objects = vec![hpa];
    objects.push(json!({"kind": "Deployment", "metadata": {"name": "web", "namespace": "a"}, "spec": spec}));
    objects.extend((0..replicas).map(|number| {
        json!({
            "kind": "Pod",
            "metadata": {"name": format!("web-{number}"), "namespace": "a", "labels": {"app": "web"}},
            "spec": {"containers": [{"name": "c", "resources": {"requests": {"cpu": "500m"}}}]},
            "status": {"phase": "Running", "startTime": stamp(-3600), "conditions":
                [{"type": "Ready", "status": "True", "lastTransitionTime": stamp(-3600)}]},
        })
    }));
    let mut simulation = Simulation::new(objects);
    use_cpu(&mut simulation, used);
    simulation
}

fn use_cpu(simulation: &mut Simulation, used: &[i64]) {
    let usage = used.iter().enumerate().map(|(number, cpu)| {
        let containers = [("c".to_owned(), [("cpu".to_owned(), *cpu)].into())].into();
        let usage = PodUsage { at: simulation.now, window: Duration::from_secs(15), containers };
        (Key::new("a", format!("web-{number}")), usage)
    });
    let usage = usage.collect();
    simulation.cluster.feed(Watched::Usage(usage), now());
}

fn cpu(percent: i32) -> Value {
    json!([{"type": "Resource", "resource": {"name": "cpu", "target": {"type": "Utilization", "averageUtilization": percent}}}])
}

/// The new count, if it changes, and the reasons of the conditions that are not as usual.
fn decided(simulation: &mut Simulation, controller: &Autoscalers) -> String {
    let key = Key::new("a", "web");
    let plan = controller.reconcile(&simulation.cluster, &key, &Attempt::default(), simulation.now);
    let mut text = String::new();
    for action in plan.actions() {
        match action {
            Action::Patch { subresource: Some("scale"), patch, .. } => text += &patch["spec"]["replicas"].to_string(),
            Action::Patch { patch, .. } => {
                for condition in patch["status"]["conditions"].as_array().unwrap() {
                    let reason = condition["reason"].as_str().unwrap();
                    let usual = [
                        "SucceededGetScale",
                        "ReadyForNewScale",
                        "SucceededRescale",
                        "ValidMetricFound",
                        "DesiredWithinRange",
                    ];
                    if !usual.contains(&reason) {
                        text += &format!(" {reason}");
                    }
                }
            }
            _ => {}
        }
    }
    text.trim().to_owned()
}

#[test]
fn the_count_follows_the_usage() {
    let spec = |least: i32| json!({"minReplicas": least, "maxReplicas": 10, "metrics": cpu(50)});
    for (spec, used, expected) in [
        (spec(1), vec![250, 250], ""),
        (spec(1), vec![270, 260], ""),
        (spec(1), vec![500, 500], "4"),
        (spec(1), vec![2500, 2500], "6 ScaleUpLimit"),
        (spec(1), vec![50, 50, 50, 50], "1"),
        (spec(3), vec![50, 50, 50, 50], "3 TooFewReplicas"),
        (spec(3), vec![250], "3"),
        (json!({"maxReplicas": 3, "metrics": cpu(50)}), vec![900, 900], "3 TooManyReplicas"),
        (json!({"maxReplicas": 3, "metrics": cpu(50)}), vec![1, 1, 1, 1, 1], "3"),
        (spec(1), vec![], "ScalingDisabled"),
    ] {
        let mut simulation = cluster(spec.clone(), used.len(), &used);
        assert_eq!(decided(&mut simulation, &Autoscalers::default()), expected, "{spec} {used:?}");
    }
}

#[test]
fn pods_without_metrics_do_not_change_the_direction() {
    let spec = json!({"maxReplicas": 10, "metrics": cpu(50)});
    // One of four pods is measured.
    for (used, expected) in [(500, ""), (2500, "8 ScaleUpLimit"), (50, "")] {
        let mut simulation = cluster(spec.clone(), 4, &[used]);
        assert_eq!(decided(&mut simulation, &Autoscalers::default()), expected, "{used}");
    }
    assert_eq!(decided(&mut cluster(spec, 4, &[]), &Autoscalers::default()), "FailedGetResourceMetric");
}

#[test]
fn a_workload_shrinks_only_after_five_quiet_minutes() {
    let mut simulation = cluster(json!({"maxReplicas": 10, "metrics": cpu(50)}), 4, &[250; 4]);
    let controller = Autoscalers::default();
    assert_eq!(decided(&mut simulation, &controller), "");
    use_cpu(&mut simulation, &[50; 4]);
    simulation.now = at(290);
    assert_eq!(decided(&mut simulation, &controller), "ScaleDownStabilized");
    simulation.now = at(301);
    assert_eq!(decided(&mut simulation, &controller), "1");
}

#[test]
fn what_cannot_be_scaled_is_reported() {
    let mut simulation = cluster(json!({"maxReplicas": 10, "metrics": cpu(50)}), 1, &[250]);
    simulation.edit(&KIND, &Key::new("a", "web"), &json!({"spec": {"scaleTargetRef": {"name": "other"}}}));
    assert_eq!(decided(&mut simulation, &Autoscalers::default()), "FailedGetScale");
}
