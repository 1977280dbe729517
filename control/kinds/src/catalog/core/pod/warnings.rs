//! What authors of pods should know: parts of a pod spec that are allowed, but have no effect or a
//! surprising one.

use kontiki_schema::typed::{Items, core_v1, meta_v1};
use std::collections::{HashMap, HashSet};

use super::{overlaps, unserved};
use crate::limits;

/// Labels of nodes, each with the release that has deprecated it and what to use instead.
const DEPRECATED_LABELS: [(&str, &str, &str); 8] = [
    ("beta.kubernetes.io/arch", "1.14", r#""kubernetes.io/arch""#),
    ("beta.kubernetes.io/os", "1.14", r#""kubernetes.io/os""#),
    (
        "failure-domain.beta.kubernetes.io/region",
        "1.17",
        r#""topology.kubernetes.io/region""#,
    ),
    (
        "failure-domain.beta.kubernetes.io/zone",
        "1.17",
        r#""topology.kubernetes.io/zone""#,
    ),
    (
        "beta.kubernetes.io/instance-type",
        "1.17",
        r#""node.kubernetes.io/instance-type""#,
    ),
    ("app.kubernetes.io/created-by", "1.9", ""),
    (
        "scheduler.alpha.kubernetes.io/preferAvoidPods",
        "1.22",
        "Taints and Tolerations",
    ),
    (
        "node-role.kubernetes.io/master",
        "1.20",
        r#""node-role.kubernetes.io/control-plane""#,
    ),
];

/// Returns the warnings about the pod spec at `path`, in upstream's words.
pub(crate) fn pod_spec(spec: core_v1::PodSpec<'_>, path: &str) -> Vec<String> {
    let mut warnings = Vec::new();
    node_labels(spec, path, &mut warnings);
    selectors(spec, path, &mut warnings);
    overlaps::warn(spec, &mut warnings);

    let aliases = spec.host_aliases();
    let mut seen = HashSet::new();
    for (index, alias) in aliases.iter().enumerate() {
        if !seen.insert(alias.ip()) {
            warnings.push(format!(
                "{path}.hostAliases[{index}].ip: duplicate ip {:?}",
                alias.ip()
            ));
        }
    }

    let secrets = spec.image_pull_secrets();
    let mut seen = HashSet::new();
    for (index, secret) in secrets.iter().enumerate() {
        let field = format!("{path}.imagePullSecrets[{index}].name");
        let name = secret.name();
        if name.is_empty() {
            warnings.push(format!("{field}: invalid empty name \"\""));
        } else if !seen.insert(name) {
            warnings.push(format!("{field}: duplicate name {name:?}"));
        }
    }

    let mut ports = HashMap::new();
    for (list, containers) in [
        ("initContainers", spec.init_containers()),
        ("containers", spec.containers()),
    ] {
        for (index, container) in containers.iter().enumerate() {
            let path = format!("{path}.{list}[{index}]");
            variables(container.env(), &path, &mut warnings);
            self::ports(container.ports(), &path, &mut ports, &mut warnings);
        }
    }

    unserved::warn(spec.json(), path, &mut warnings);
    if spec
        .termination_grace_period_seconds()
        .is_some_and(|seconds| seconds < 0)
    {
        let why = "must be >= 0; negative values are invalid and will be treated as 1";
        warnings.push(format!("{path}.terminationGracePeriodSeconds: {why}"));
    }
    warnings
}

fn node_labels(spec: core_v1::PodSpec<'_>, path: &str, warnings: &mut Vec<String>) {
    for key in spec.node_selector().keys() {
        if let Some(why) = deprecation(key) {
            warnings.push(format!("{path}.nodeSelector[{key}]: {why}"));
        }
    }

    let affinity = spec.affinity().node_affinity();
    let required = affinity.required_during_scheduling_ignored_during_execution();
    for (index, term) in required.node_selector_terms().iter().enumerate() {
        let field = "requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms";
        let path = format!("{path}.affinity.nodeAffinity.{field}[{index}]");
        labels_of_term(term, &path, warnings);
    }

    let preferred = affinity.preferred_during_scheduling_ignored_during_execution();
    for (index, rule) in preferred.iter().enumerate() {
        let field = "preferredDuringSchedulingIgnoredDuringExecution";
        let path = format!("{path}.affinity.nodeAffinity.{field}[{index}].preference");
        labels_of_term(rule.preference(), &path, warnings);
    }

    for (index, rule) in spec.topology_spread_constraints().iter().enumerate() {
        let key = rule.topology_key();
        if let Some(why) = deprecation(key) {
            let path = format!("{path}.topologySpreadConstraints[{index}].topologyKey");
            warnings.push(format!("{path}: {key} is {why}"));
        }
    }
}

fn labels_of_term(term: core_v1::NodeSelectorTerm<'_>, path: &str, warnings: &mut Vec<String>) {
    for (index, expression) in term.match_expressions().iter().enumerate() {
        let key = expression.key();
        if let Some(why) = deprecation(key) {
            warnings.push(format!(
                "{path}.matchExpressions[{index}].key: {key} is {why}"
            ));
        }
    }
}

fn deprecation(label: &str) -> Option<String> {
    let (_, release, successor) = DEPRECATED_LABELS.iter().find(|(key, ..)| *key == label)?;
    Some(if successor.is_empty() {
        format!("deprecated since v{release}")
    } else {
        format!("deprecated since v{release}; use {successor} instead")
    })
}

/// Rules without a selector are about no pod.
fn selectors(spec: core_v1::PodSpec<'_>, path: &str, warnings: &mut Vec<String>) {
    let mut check = |selector: meta_v1::LabelSelector<'_>, path: String| {
        if !selector.is_present() {
            warnings.push(format!(
                "{path}.labelSelector: a null labelSelector results in matching no pod"
            ));
        }
    };

    for (index, rule) in spec.topology_spread_constraints().iter().enumerate() {
        check(
            rule.label_selector(),
            format!("{path}.topologySpreadConstraints[{index}]"),
        );
    }
    for (kind, affinity) in spec.affinity().to_pods() {
        let field = "requiredDuringSchedulingIgnoredDuringExecution";
        let required = affinity.required_during_scheduling_ignored_during_execution();
        for (index, rule) in required.iter().enumerate() {
            check(
                rule.label_selector(),
                format!("{path}.affinity.{kind}.{field}[{index}]"),
            );
        }

        let field = "preferredDuringSchedulingIgnoredDuringExecution";
        let preferred = affinity.preferred_during_scheduling_ignored_during_execution();
        for (index, rule) in preferred.iter().enumerate() {
            check(
                rule.pod_affinity_term().label_selector(),
                format!("{path}.affinity.{kind}.{field}[{index}].podAffinityTerm"),
            );
        }
    }
}

/// A variable may extend an earlier one of the same name, but not just replace it.
fn variables(variables: Items<'_, core_v1::EnvVar<'_>>, path: &str, warnings: &mut Vec<String>) {
    let mut seen = HashSet::new();
    for (index, variable) in variables.iter().enumerate() {
        let name = variable.name();
        let extends = variable.value().contains(&format!("$({name})"));
        let is_new = seen.insert(name);
        if !extends && !is_new {
            let why = format!(
                "hides previous definition of {name:?}, which may be dropped when using apply"
            );
            warnings.push(format!("{path}.env[{index}]: {why}"));
        }
    }
}

/// `known` has the ports of the containers before, by number and protocol, with their paths.
fn ports<'a>(
    ports: Items<'a, core_v1::ContainerPort<'a>>,
    path: &str,
    known: &mut HashMap<(i64, &'a str), Vec<(core_v1::ContainerPort<'a>, String)>>,
    warnings: &mut Vec<String>,
) {
    for (index, port) in ports.iter().enumerate() {
        // A hostile pod has thousands of ports, all alike.
        if warnings.len() >= limits::WARNINGS_MAX {
            return;
        }

        let path = format!("{path}.ports[{index}]");
        let number = port.container_port();
        let others = known.entry((number, port.protocol())).or_default();
        for (other, other_path) in others.iter() {
            let mine = (port.host_port(), port.host_ip());
            let theirs = (other.host_port(), other.host_ip());
            let what = if mine == theirs {
                "duplicate"
            } else if mine.0 == 0 || theirs.0 == 0 {
                "overlapping"
            } else if mine.0 == theirs.0 && (mine.1.is_empty() || theirs.1.is_empty()) {
                "dangerously ambiguous"
            } else {
                continue;
            };
            warnings.push(format!("{path}: {what} port definition with {other_path}"));
        }
        if others.len() < limits::WARNINGS_MAX {
            others.push((port, path));
        }
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use crate::catalog::kind;
    use crate::catalog::testing::object;

    #[test]
    fn thousands_of_equal_ports_take_no_time() {
        let port = |number: i32| serde_json::json!({"containerPort": 80, "hostPort": number, "hostIP": "10.0.0.1"});
        for ports in [vec![port(0); 100_000], (1..60_000).map(port).collect()] {
            let pod = serde_json::json!({"spec": {"containers": [{"ports": ports}]}});
            assert!(
                kind("", "pods").strategy.warnings(&pod).len() <= 2 * crate::limits::WARNINGS_MAX
            );
        }
    }

    #[test]
    fn parts_without_effect_are_reported() {
        let pod = object(
            "{spec: {hostAliases: [{ip: 1.1.1.1}, {ip: 1.1.1.1}], imagePullSecrets: [{name: a}, {name: a}, {}],
              topologySpreadConstraints: [{topologyKey: zone}], volumes: [{name: a, flocker: {datasetName: a}}, {name: b, emptyDir: {}}], containers: [
              {env: [{name: A, value: a}, {name: A, value: $(A)b}, {name: A, value: c}], ports: [{containerPort: 1}, {containerPort: 2}]},
              {ports: [{containerPort: 1}, {containerPort: 2, hostPort: 3}]}]}}",
        );
        expect![[r#"
            spec.topologySpreadConstraints[0].labelSelector: a null labelSelector results in matching no pod
            spec.hostAliases[1].ip: duplicate ip "1.1.1.1"
            spec.imagePullSecrets[1].name: duplicate name "a"
            spec.imagePullSecrets[2].name: invalid empty name ""
            spec.containers[0].env[2]: hides previous definition of "A", which may be dropped when using apply
            spec.containers[1].ports[0]: duplicate port definition with spec.containers[0].ports[0]
            spec.containers[1].ports[1]: overlapping port definition with spec.containers[0].ports[1]
            spec.volumes[0].flocker has no effect yet: Kubernetes has retired the driver of this type, and the pod does not start"#]]
        .assert_eq(&kind("", "pods").strategy.warnings(&pod).join("\n"));
    }

    #[test]
    fn an_update_warns_of_the_deprecated_node_labels_in_the_new_template() {
        let old = object("{spec: {template: {spec: {}}}}");
        let new = object(
            "{spec: {template: {spec: {nodeSelector: {beta.kubernetes.io/os: linux, kubernetes.io/os: linux},
              affinity: {nodeAffinity: {preferredDuringSchedulingIgnoredDuringExecution: [
                {preference: {matchExpressions: [{key: app.kubernetes.io/created-by}]}}]}},
              topologySpreadConstraints: [{topologyKey: beta.kubernetes.io/arch, labelSelector: {}}]}}}}",
        );
        let controllers = &kind("", "replicationcontrollers").strategy;

        expect![[r#"
            spec.template.spec.nodeSelector[beta.kubernetes.io/os]: deprecated since v1.14; use "kubernetes.io/os" instead
            spec.template.spec.affinity.nodeAffinity.preferredDuringSchedulingIgnoredDuringExecution[0].preference.matchExpressions[0].key: app.kubernetes.io/created-by is deprecated since v1.9
            spec.template.spec.topologySpreadConstraints[0].topologyKey: beta.kubernetes.io/arch is deprecated since v1.14; use "kubernetes.io/arch" instead"#]]
        .assert_eq(&controllers.update_warnings(&new, &old).join("\n"));
        assert!(controllers.update_warnings(&old, &new).is_empty());
    }
}
