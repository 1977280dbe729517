use expect_test::expect;

use super::{PodSecurity, Settings};
use crate::admission::test_cluster::{Cluster, admitted, updated, warnings};
use crate::catalog::testing::object;

fn namespace(labels: &str) -> String {
    format!("{{metadata: {{name: team, labels: {{{labels}}}}}}}")
}

fn enforced(level: &str, pod: &str) -> String {
    let cluster = Cluster::with(
        "namespaces",
        &namespace(&format!("pod-security.kubernetes.io/enforce: {level}")),
    );
    let result = admitted(&PodSecurity, &cluster, "pods", pod);
    if result.starts_with("metadata:") {
        String::new()
    } else {
        result
    }
}

const HARDENED: &str =
    "{metadata: {name: p}, spec: {securityContext: {runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}},
  containers: [{name: a, securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}}]}}";

#[test]
fn a_plain_pod_meets_the_baseline_but_is_not_restricted() {
    let plain = "{metadata: {name: p}, spec: {containers: [{name: a, image: i}, {name: b}]}}";
    assert_eq!(enforced("baseline", plain), "");
    assert_eq!(enforced("restricted", HARDENED), "");
    expect![[r#"403 pods "p" is forbidden: violates PodSecurity "restricted:latest": allowPrivilegeEscalation != false (containers "a", "b" must set securityContext.allowPrivilegeEscalation=false), unrestricted capabilities (containers "a", "b" must set securityContext.capabilities.drop=["ALL"]), runAsNonRoot != true (pod or containers "a", "b" must set securityContext.runAsNonRoot=true), seccompProfile (pod or containers "a", "b" must set securityContext.seccompProfile.type to "RuntimeDefault" or "Localhost")"#]]
    .assert_eq(&enforced("restricted", plain));
}

/// Each pod breaks one rule of the baseline.
#[test]
fn the_baseline_forbids_ways_to_take_over_the_node() {
    let pod = |spec: &str| {
        enforced(
            "baseline",
            &format!("{{metadata: {{name: p}}, spec: {{{spec}}}}}"),
        )
    };
    let container = |fields: &str| pod(&format!("containers: [{{name: a, {fields}}}]"));
    let context = |fields: &str| container(&format!("securityContext: {{{fields}}}"));
    let all = [
        pod("hostNetwork: true, hostPID: true"),
        pod("volumes: [{name: v, hostPath: {path: /}}]"),
        pod("securityContext: {sysctls: [{name: kernel.msgmax}]}"),
        pod("securityContext: {seLinuxOptions: {type: t, user: u}}"),
        pod("securityContext: {windowsOptions: {hostProcess: true}}"),
        container("ports: [{hostPort: 80}, {hostPort: 443}]"),
        container("livenessProbe: {httpGet: {host: 10.0.0.1}}"),
        context("privileged: true"),
        context("procMount: Unmasked"),
        context("capabilities: {add: [SYS_ADMIN, CHOWN]}"),
        context("seccompProfile: {type: Unconfined}"),
        context("appArmorProfile: {type: Unconfined}"),
    ];
    let prefix = "403 pods \"p\" is forbidden: violates PodSecurity \"baseline:latest\": ";
    let all: Vec<&str> = all
        .iter()
        .map(|why| why.strip_prefix(prefix).unwrap_or(why))
        .collect();

    expect![[r#"
        host namespaces (hostNetwork=true, hostPID=true)
        hostPath volumes (volume "v")
        forbidden sysctls (kernel.msgmax)
        seLinuxOptions (pod set forbidden securityContext.seLinuxOptions: type "t"; user may not be set)
        hostProcess (pod must not set securityContext.windowsOptions.hostProcess=true)
        hostPort (container "a" uses hostPorts 443, 80)
        probe or lifecycle host (container "a" uses probe or lifecycle host "10.0.0.1")
        privileged (container "a" must not set securityContext.privileged=true)
        procMount (container "a" must not set securityContext.procMount to "Unmasked")
        non-default capabilities (container "a" must not include "SYS_ADMIN" in securityContext.capabilities.add)
        seccompProfile (container "a" must not set securityContext.seccompProfile.type to "Unconfined")
        forbidden AppArmor profile (container "a" must not set AppArmor profile type to "Unconfined")"#]]
    .assert_eq(&all.join("\n"));
}

#[test]
fn the_restricted_standard_replaces_rules_of_the_baseline() {
    let pod = HARDENED.replace(
        "containers:",
        "volumes: [{name: v, hostPath: {path: /}}, {name: w, nfs: {}}], containers:",
    );
    expect![[r#"403 pods "p" is forbidden: violates PodSecurity "restricted:latest": restricted volume types (volumes "v", "w" use restricted volume types "hostPath", "nfs")"#]].assert_eq(&enforced("restricted", &pod));
}

#[test]
fn older_versions_of_a_standard_can_be_chosen() {
    let cluster = |version: &str| {
        let labels = format!(
            "pod-security.kubernetes.io/enforce: restricted, pod-security.kubernetes.io/enforce-version: {version}"
        );
        Cluster::with("namespaces", &namespace(&labels))
    };
    let pod = HARDENED.replace("runAsNonRoot: true", "runAsNonRoot: true, runAsUser: 0");
    assert!(admitted(&PodSecurity, &cluster("v1.22"), "pods", &pod).starts_with("metadata:"));
    assert!(
        admitted(&PodSecurity, &cluster("v1.23"), "pods", &pod)
            .contains("\"restricted:v1.23\": runAsUser=0")
    );
}

#[test]
fn workloads_only_cause_warnings() {
    let cluster = Cluster::with(
        "namespaces",
        &namespace("pod-security.kubernetes.io/enforce: baseline"),
    );
    let deployment = "{metadata: {name: d}, spec: {template: {spec: {hostPID: true}}}}";
    expect![[r#"would violate PodSecurity "baseline:latest": host namespaces (hostPID=true)"#]]
        .assert_eq(&warnings(&PodSecurity, &cluster, "deployments", deployment));
    assert_eq!(
        warnings(&PodSecurity, &Cluster::default(), "deployments", deployment),
        ""
    );
}

#[test]
fn labels_of_namespaces_are_validated() {
    expect![[r#"422 Namespace "team" is invalid: [metadata.labels[pod-security.kubernetes.io/enforce]: Invalid value: "strict": must be one of privileged, baseline, restricted, metadata.labels[pod-security.kubernetes.io/warn-version]: Invalid value: "1.2": must be "latest" or "v1.x"]"#]].assert_eq(&admitted(
        &PodSecurity,
        &Cluster::default(),
        "namespaces",
        &namespace("pod-security.kubernetes.io/enforce: strict, pod-security.kubernetes.io/warn-version: '1.2'"),
    ));
}

#[test]
fn a_stricter_namespace_reports_its_pods() {
    let pod = |name: &str| {
        format!("{{metadata: {{name: {name}, namespace: team}}, spec: {{hostPID: true}}}}")
    };
    let cluster = Cluster::with("pods", &pod("b")).and("pods", &pod("a"));
    let strict = namespace("pod-security.kubernetes.io/enforce: baseline");

    expect![[r#"
        existing pods in namespace "team" violate the new PodSecurity enforce level "baseline:latest"
        a (and 1 other pod): host namespaces
        metadata:
          name: team
          labels:
            pod-security.kubernetes.io/enforce: baseline
    "#]]
    .assert_eq(&updated(&PodSecurity, &cluster, "namespaces", &namespace(""), &strict));
}

#[test]
fn pods_that_run_may_be_updated() {
    let cluster = Cluster::with(
        "namespaces",
        &namespace("pod-security.kubernetes.io/enforce: baseline"),
    );
    let pod = "{metadata: {name: p}, spec: {hostPID: true, containers: [{name: a, image: i}]}}";

    assert!(updated(&PodSecurity, &cluster, "pods", pod, pod).starts_with("metadata:"));
    assert!(
        updated(
            &PodSecurity,
            &cluster,
            "pods",
            pod,
            &pod.replace(": i", ": j")
        )
        .starts_with("403")
    );
}

/// A cluster that enforces the baseline by default.
fn configured(labels: &str, exemptions: &str) -> Cluster {
    let file = format!(
        "{{apiVersion: pod-security.admission.config.k8s.io/v1, kind: PodSecurityConfiguration,
          defaults: {{enforce: baseline, enforce-version: v1.30}}, exemptions: {{{exemptions}}}}}"
    );
    Cluster::with("namespaces", &namespace(labels))
        .securing(Settings::read(&object(&file)).unwrap())
}

const SANDBOXED: &str =
    "{metadata: {name: p, namespace: team}, spec: {hostPID: true, runtimeClassName: kata}}";

#[test]
fn defaults_hold_unless_a_label_or_an_exemption_says_otherwise() {
    let restricted = "pod-security.kubernetes.io/enforce: restricted";
    for (labels, exemptions, expected) in [
        ("", "", "baseline:v1.30"),
        (
            "",
            "namespaces: [other], runtimeClasses: [other], usernames: [other]",
            "baseline:v1.30",
        ),
        (restricted, "", "restricted:v1.30"),
        (
            "pod-security.kubernetes.io/enforce: privileged",
            "",
            "metadata:",
        ),
        (restricted, "namespaces: [team]", "metadata:"),
        (restricted, "runtimeClasses: [kata]", "metadata:"),
    ] {
        let result = admitted(
            &PodSecurity,
            &configured(labels, exemptions),
            "pods",
            SANDBOXED,
        );
        assert!(result.contains(expected), "{labels} {exemptions}: {result}");
    }
}

#[test]
fn labelling_a_namespace_respects_exemptions() {
    let strict = namespace("pod-security.kubernetes.io/enforce: restricted");
    expect![[
        r#"namespace "team" is exempt from Pod Security, and the policy (enforce=restricted:v1.30) will be ignored"#
    ]]
    .assert_eq(&warnings(&PodSecurity, &configured("", "namespaces: [team]"), "namespaces", &strict));

    let cluster = configured("", "runtimeClasses: [kata]").and("pods", SANDBOXED);
    assert!(
        updated(
            &PodSecurity,
            &cluster,
            "namespaces",
            &namespace(""),
            &strict
        )
        .starts_with("metadata:")
    );
}
