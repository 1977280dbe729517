//! Each test gives the objects of both clusters, one on a line, and reads the decisions.

use std::sync::Arc;

use expect_test::{Expect, expect};
use serde_json::{Value, json};

use super::*;
use crate::object::{Objects, Resource};
use crate::services;

const TARGET: &str = "networking.k8s.io/ServiceCIDR kubernetes {spec: {cidrs: [10.96.0.0/16]}}";

/// Parses `[GROUP/]KIND [NAMESPACE/]NAME [YAML]`. The uid is `KIND/NAME`. In the metadata,
/// `controller` and `owner` abbreviate a reference, as `[GROUP/]KIND NAME`.
fn object(line: &str) -> Object {
    let mut words = line.trim().splitn(3, ' ');
    let (group, kind) = halves(words.next().unwrap());
    let (namespace, name) = halves(words.next().unwrap());
    let mut json: Value = serde_saphyr::from_str(words.next().unwrap_or("{}")).unwrap();

    let metadata = &mut json["metadata"];
    let owners = ["controller", "owner"].into_iter().filter_map(|role| {
        let (kind, name) = metadata[role].as_str()?.split_once(' ')?;
        let (group, kind) = halves(kind);
        Some(json!({
            "apiVersion": format!("{}/v1", group.unwrap_or_default()), "kind": kind, "name": name,
            "uid": format!("{kind}/{name}"), "controller": role == "controller",
        }))
    });
    metadata["ownerReferences"] = owners.collect();
    metadata["name"] = name.into();
    metadata["namespace"] = namespace.into();
    metadata["uid"] = format!("{kind}/{name}").into();

    let group = group.unwrap_or_default();
    let resource = Resource {
        group: group.to_owned(),
        version: "v1".to_owned(),
        kind: kind.to_owned(),
        plural: format!("{}s", kind.to_lowercase()),
        is_namespaced: namespace.is_some(),
        has_status: true,
        is_custom: group.ends_with(".org"),
    };
    Object::parse(Arc::new(resource), json).unwrap()
}

fn halves(text: &str) -> (Option<&str>, &str) {
    let halves = text.split_once('/');
    halves.map_or((None, text), |(first, second)| (Some(first), second))
}

/// A line that starts with `+` continues the one before.
fn objects(lines: &str) -> Objects {
    let mut joined: Vec<String> = Vec::new();
    for line in lines.lines().map(str::trim).filter(|it| !it.is_empty()) {
        match line.strip_prefix('+') {
            Some(rest) => joined.last_mut().unwrap().push_str(rest),
            None => joined.push(line.to_owned()),
        }
    }
    joined
        .iter()
        .map(|it| object(it))
        .map(|it| (it.key(), it))
        .collect()
}

/// The target serves all kinds but those of the group `old`.
fn clusters(chosen: &[&str], source: &str, target: &str) -> (Source, Target) {
    let source = Source {
        cluster: "source".to_owned(),
        chosen: chosen.iter().map(ToString::to_string).collect(),
        objects: objects(source),
        ..Source::default()
    };
    let kinds = source.objects.values().map(|it| (*it.resource).clone());
    let target = Target {
        served: kinds.filter(|it| it.group != "old").collect(),
        objects: objects(&format!("{TARGET}\n{target}")),
    };
    (source, target)
}

fn decided(chosen: &[&str], source: &str, target: &str) -> Decisions {
    let (source, target) = clusters(chosen, source, target);
    decide(&source, &target)
}

fn check(decisions: &Decisions, expected: &Expect) {
    let mut lines = Vec::new();
    for step in &decisions.steps {
        let owners = step.owners.iter().map(|it| format!(" of {}", it.uid));
        let owners: String = owners.collect();
        lines.push(format!("{:?} {}{owners}\n", step.action, step.copy.key()));
    }
    for (key, change) in &decisions.changes {
        lines.push(format!("{key}: {change:?}\n"));
    }
    for (key, reason) in &decisions.left_out {
        lines.push(format!("{reason:?}: {key}\n"));
    }
    for (loss, keys) in &decisions.losses {
        lines.extend(keys.iter().map(|key| format!("{}: {key}\n", loss.name())));
    }
    expected.assert_eq(&lines.concat());
}

/// The target after the copy, in which each uid is `new`.
fn applied(decisions: Decisions, target: &mut Target) {
    for mut step in decisions.steps {
        step.copy.metadata.uid = Some("new".to_owned());
        step.copy.metadata.owner_references = Some(step.owners);
        let marks = mark::of_written(&step.copy, &step.uid);
        step.copy
            .metadata
            .annotations
            .get_or_insert_default()
            .extend(marks);
        target.objects.insert(step.copy.key(), step.copy);
    }
}

#[test]
fn what_a_controller_would_make_comes_before_its_owner_and_guards_come_last() {
    let source = "
        admissionregistration.k8s.io/ValidatingWebhookConfiguration check
        apiextensions.k8s.io/CustomResourceDefinition databases.example.org
        apps/ControllerRevision a/db-1 {metadata: {controller: apps/StatefulSet db}}
        apps/Deployment a/operator
        apps/ReplicaSet a/operator-1 {metadata: {controller: apps/Deployment operator}}
        apps/StatefulSet a/db {metadata: {controller: example.org/Database db}}
        example.org/Database a/db
        LimitRange a/limits
        Namespace a
        PersistentVolumeClaim a/data-db-0 {metadata: {controller: apps/StatefulSet db}}
        ResourceQuota a/quota
        Secret a/password {metadata: {controller: example.org/Database db}}
        ServiceAccount a/operator";
    check(
        &decided(&[], source, ""),
        &expect![[r#"
        Create Namespace a
        Create CustomResourceDefinition databases.example.org
        Create ControllerRevision a/db-1
        Create ReplicaSet a/operator-1
        Create ServiceAccount a/operator
        Create Secret a/password of Database/db
        Create PersistentVolumeClaim a/data-db-0 of StatefulSet/db
        Create LimitRange a/limits
        Create Database a/db
        Create StatefulSet a/db of Database/db
        Create Deployment a/operator
        Create ResourceQuota a/quota
        Create ValidatingWebhookConfiguration check
    "#]],
    );
}

#[test]
fn what_is_finished_deleted_or_the_clusters_own_is_left_out() {
    let source = "
        apps/Deployment kube-system/sealed-secrets
        batch/CronJob a/nightly
        batch/Job a/done {status: {conditions: [{type: Complete, status: 'True'}]}}
        batch/Job a/failing {status: {conditions: [{type: FailureTarget, status: 'True'}]}}
        batch/Job a/nightly-1 {metadata: {controller: batch/CronJob nightly}}
        batch/Job a/running {status: {startTime: x, conditions: [{type: Failed, status: 'False'}]}}
        ConfigMap a/kube-root-ca.crt
        ConfigMap a/log {metadata: {controller: batch/Job done}}
        ConfigMap a/of-log {metadata: {controller: ConfigMap log}}
        ConfigMap a/result {metadata: {owner: batch/Job done}}
        ConfigMap gone/settings
        Endpoints a/external
        Endpoints a/web
        Namespace gone {metadata: {deletionTimestamp: '2026-01-01T00:00:00Z'}}
        old/PodSecurityPolicy strict
        Pod a/bare {status: {phase: Running}}
        Pod a/ended {status: {phase: Succeeded}}
        Pod a/running-1 {metadata: {controller: batch/Job running}}
        rbac.authorization.k8s.io/ClusterRole system:node
        Service a/external {spec: {}}
        Service a/web {spec: {selector: {app: web}}}
        Service default/kubernetes
        ServiceAccount a/default
        example.org/Widget a/w
        apiextensions.k8s.io/CustomResourceDefinition widgets.example.org {spec: {conversion:
        + {webhook: {clientConfig: {service: {namespace: kube-system, name: cloud}}}}}}
        admissionregistration.k8s.io/MutatingWebhookConfiguration cloud
        + {webhooks: [{clientConfig: {service: {namespace: kube-system, name: cloud}}}]}";
    check(
        &decided(&[], source, ""),
        &expect![[r#"
            Create CustomResourceDefinition widgets.example.org
            Create ConfigMap a/result
            Create Endpoints a/external
            Create Service a/external
            Create Service a/web
            Create Widget a/w
            Create CronJob a/nightly
            Create Job a/running
            Create Pod a/bare
            ConfigMap a/result: OwnerLost { owner: "Job done" }
            CronJob a/nightly: Suspended
            Job a/running: Suspended
            CustomResourceDefinition widgets.example.org: NoConversion
            Reserved: ClusterRole system:node
            Generated: ConfigMap a/kube-root-ca.crt
            NoController: ConfigMap a/log
            NoController: ConfigMap a/of-log
            Deleted: ConfigMap gone/settings
            SystemNamespace: Deployment kube-system/sealed-secrets
            Generated: Endpoints a/web
            Finished: Job a/done
            Finished: Job a/failing
            Scheduled: Job a/nightly-1
            NoService: MutatingWebhookConfiguration cloud
            Deleted: Namespace gone
            Finished: Pod a/ended
            Generated: Pod a/running-1
            NotServed: PodSecurityPolicy strict
            BuiltIn: Service default/kubernetes
            Generated: ServiceAccount a/default
            admission-rules: MutatingWebhookConfiguration cloud
        "#]],
    );
}

#[test]
fn a_namespace_brings_the_cluster_wide_objects_that_it_needs() {
    let source = "
        Namespace a
        Namespace b
        apps/Deployment a/web {spec: {template: {spec: {priorityClassName: high}}}}
        scheduling.k8s.io/PriorityClass high
        scheduling.k8s.io/PriorityClass low
        example.org/Certificate a/web {spec: {issuerRef: {kind: Issuer, name: ca}}}
        example.org/Issuer ca
        apiextensions.k8s.io/CustomResourceDefinition certificates.example.org
        apiextensions.k8s.io/CustomResourceDefinition issuers.example.org
        apiextensions.k8s.io/CustomResourceDefinition unused.example.org
        apiextensions.k8s.io/CustomResourceDefinition watched.operator.org {spec: {group: operator.org}}
        rbac.authorization.k8s.io/ClusterRoleBinding of-a
        + {subjects: [{namespace: a}], roleRef: {kind: ClusterRole, name: whole}}
        rbac.authorization.k8s.io/ClusterRoleBinding of-b {subjects: [{namespace: b}]}
        rbac.authorization.k8s.io/ClusterRole whole
        + {aggregationRule: {clusterRoleSelectors: [{matchLabels: {part: whole}}]}}
        rbac.authorization.k8s.io/ClusterRole part
        + {metadata: {labels: {part: whole}}, rules: [{apiGroups: [operator.org]}]}
        rbac.authorization.k8s.io/ClusterRole of-chart {metadata: {annotations:
        + {meta.helm.sh/release-namespace: a, meta.helm.sh/release-name: web}}}
        Service a/hook
        admissionregistration.k8s.io/ValidatingWebhookConfiguration own
        + {webhooks: [{clientConfig: {service: {namespace: a, name: hook}}}]}
        admissionregistration.k8s.io/ValidatingAdmissionPolicyBinding for-all";
    check(
        &decided(&["a"], source, ""),
        &expect![[r#"
        Create Namespace a
        Create CustomResourceDefinition certificates.example.org
        Create CustomResourceDefinition issuers.example.org
        Create CustomResourceDefinition watched.operator.org
        Create ClusterRole of-chart
        Create ClusterRole whole
        Create PriorityClass high
        Create ClusterRole part
        Create ClusterRoleBinding of-a
        Create Service a/hook
        Create Certificate a/web
        Create Issuer ca
        Create Deployment a/web
        Create ValidatingWebhookConfiguration own
        NotNeeded: ClusterRoleBinding of-b
        NotNeeded: CustomResourceDefinition unused.example.org
        NotNeeded: Namespace b
        NotNeeded: PriorityClass low
        Admission: ValidatingAdmissionPolicyBinding for-all
        admission-rules: ValidatingAdmissionPolicyBinding for-all
    "#]],
    );
}

#[test]
fn k3s_keeps_its_add_ons_and_the_built_in_proxy_takes_its_ingresses() {
    let addon = |name: &str| {
        format!(
            "{{metadata: {{annotations: {{objectset.rio.cattle.io/owner-name: {name}, \
             objectset.rio.cattle.io/owner-gvk: 'k3s.cattle.io/v1, Kind=Addon'}}}}}}"
        )
    };
    let chart = "meta.helm.sh/release-namespace: kube-system, meta.helm.sh/release-name: traefik";
    let default = "ingressclass.kubernetes.io/is-default-class: 'true'";
    let source = format!(
        "apps/Deployment kube-system/local-path-provisioner {storage}
        storage.k8s.io/StorageClass local-path {storage}
        node.k8s.io/RuntimeClass crun {runtimes}
        helm.cattle.io/HelmChart kube-system/traefik {traefik}
        helm.cattle.io/HelmChart kube-system/grafana {own}
        ConfigMap kube-system/own {own}
        apps/DaemonSet kube-system/svclb-web {{metadata: {{labels: {{svccontroller.k3s.cattle.io/svcname: web}}}}}}
        Secret kube-system/first.node-password.k3s
        Secret kube-system/traefik.v1 {{metadata: {{labels: {{owner: helm, name: traefik}}}}}}
        apiextensions.k8s.io/CustomResourceDefinition addons.k3s.cattle.io {{spec: {{group: k3s.cattle.io}}}}
        networking.k8s.io/IngressClass traefik {{metadata: {{annotations: {{{chart}, {default}}}}}}}
        networking.k8s.io/Ingress a/web {{spec: {{ingressClassName: traefik}}}}",
        storage = addon("local-storage"),
        runtimes = addon("runtimes"),
        traefik = addon("traefik"),
        own = addon("own"),
    );
    let target = format!(
        "networking.k8s.io/IngressClass kontiki
        + {{metadata: {{annotations: {{{default}}}}}, spec: {{controller: kontiki/ingress}}}}"
    );
    check(
        &decided(&["a", "kube-system"], &source, &target),
        &expect![[r#"
            Create IngressClass traefik
            Create ConfigMap kube-system/own
            Create Ingress a/web
            IngressClass traefik: BuiltInProxy
            IngressClass traefik: NotDefault
            K3s: CustomResourceDefinition addons.k3s.cattle.io
            K3s: DaemonSet kube-system/svclb-web
            K3s: Deployment kube-system/local-path-provisioner
            HelmChart: HelmChart kube-system/grafana
            K3s: HelmChart kube-system/traefik
            K3s: RuntimeClass crun
            K3s: Secret kube-system/first.node-password.k3s
            K3s: Secret kube-system/traefik.v1
            K3s: StorageClass local-path
        "#]],
    );
}

#[test]
fn a_volume_comes_along_only_if_the_target_can_use_its_data() {
    let on = |key: &str| {
        let terms =
            format!("[{{matchExpressions: [{{key: {key}, operator: In, values: [first]}}]}}]");
        format!("nodeAffinity: {{required: {{nodeSelectorTerms: {terms}}}}}")
    };
    let host = on("kubernetes.io/hostname");
    let zone = on("topology.kubernetes.io/zone");
    let nfs = "nfs: {server: s, path: /}";
    let csi = |driver: &str| format!("csi: {{driver: {driver}, volumeHandle: h}}");

    let cases = [
        (
            format!("local: {{path: /data}}, {host}"),
            "Running",
            Some(Reason::LocalData),
        ),
        (
            "hostPath: {path: /data}".to_owned(),
            "Running",
            Some(Reason::LocalData),
        ),
        (
            csi("driver.longhorn.io"),
            "Running",
            Some(Reason::LocalData),
        ),
        (
            format!("{}, {host}", csi("lvm")),
            "Running",
            Some(Reason::LocalData),
        ),
        (format!("{}, {zone}", csi("disk")), "Running", None),
        (
            format!("{nfs}, accessModes: [ReadWriteMany]"),
            "Running",
            None,
        ),
        (
            format!("{nfs}, accessModes: [ReadWriteOnce]"),
            "Running",
            Some(Reason::InUse),
        ),
        (
            format!("{nfs}, accessModes: [ReadWriteOnce]"),
            "Succeeded",
            None,
        ),
    ];
    for (spec, phase, expected) in cases {
        let source = format!(
            "PersistentVolume v {{spec: {{claimRef: {{namespace: a, name: c}}, {spec}}}, status: {{phase: Bound}}}}
            PersistentVolumeClaim a/c {{spec: {{volumeName: v}}}}
            Pod a/p {{spec: {{volumes: [{{persistentVolumeClaim: {{claimName: c}}}}]}}, status: {{phase: {phase}}}}}"
        );
        let decisions = decided(&["a"], &source, "");

        let reason = decisions
            .left_out
            .get(&Key::core("PersistentVolume", None, "v"));
        assert_eq!(reason.copied(), expected, "{spec}");
        let report = decisions.to_string();
        assert_eq!(
            report.contains("a/c stays Pending"),
            expected.is_some(),
            "{report}"
        );
    }
}

#[test]
fn a_volume_does_not_come_without_its_claim() {
    let source = "
        PersistentVolume released {spec: {nfs: {server: s, path: /}}, status: {phase: Released}}
        PersistentVolume scratch {spec: {nfs: {server: s, path: /}, claimRef:
        + {namespace: a, name: c, uid: PersistentVolumeClaim/c}}}
        PersistentVolumeClaim a/c {metadata: {controller: Pod p}, spec: {volumeName: scratch}}";
    check(
        &decided(&[], source, ""),
        &expect![[r#"
        Released: PersistentVolume released
        NotNeeded: PersistentVolume scratch
        Generated: PersistentVolumeClaim a/c
    "#]],
    );
}

#[test]
fn a_copy_has_nothing_that_the_source_has_assigned() {
    let cases = [
        (
            "batch/Job a/j {metadata: {labels: {controller-uid: u, app: j}}, spec: {selector: {}, \
             template: {metadata: {labels: {batch.kubernetes.io/controller-uid: u}}}}}",
            "batch/Job a/j {metadata: {labels: {app: j}}, spec: {suspend: true, template: {metadata: {labels: {}}}}}",
        ),
        (
            "batch/Job a/j {spec: {manualSelector: true, selector: {}}}",
            "batch/Job a/j {spec: {suspend: true, manualSelector: true, selector: {}}}",
        ),
        (
            "batch/CronJob a/c {spec: {suspend: false}}",
            "batch/CronJob a/c {spec: {suspend: true}}",
        ),
        (
            "Pod a/p {spec: {nodeName: first, priority: 0, hostname: p}, status: {phase: Running}}",
            "Pod a/p {spec: {hostname: p}}",
        ),
        (
            "apps/ReplicaSet a/r {metadata: {controller: apps/Deployment d}, spec: {replicas: 3}}",
            "apps/ReplicaSet a/r {spec: {replicas: 0}}",
        ),
        (
            "apps/ReplicaSet a/r {spec: {replicas: 3}}",
            "apps/ReplicaSet a/r {spec: {replicas: 3}}",
        ),
        (
            "Secret a/s {metadata: {annotations: {kubernetes.io/service-account.uid: u}}, \
             type: kubernetes.io/service-account-token, data: {token: dA==, ca.crt: Yw==}}",
            "Secret a/s {metadata: {annotations: {}}, type: kubernetes.io/service-account-token, data: {}}",
        ),
        (
            "PersistentVolumeClaim a/c {metadata: {finalizers: [f], annotations: \
             {pv.kubernetes.io/bind-completed: 'yes'}}, spec: {volumeName: v}, status: {phase: Bound}}",
            "PersistentVolumeClaim a/c {metadata: {annotations: {}}, spec: {volumeName: v, storageClassName: ''}}",
        ),
        (
            "PersistentVolume v {spec: {claimRef: {name: c, uid: u}, persistentVolumeReclaimPolicy: Delete}}",
            "PersistentVolume v {spec: {claimRef: {name: c}, persistentVolumeReclaimPolicy: Retain}}",
        ),
        (
            "example.org/App a/a {metadata: {finalizers: [f], resourceVersion: '7'}}",
            "example.org/App a/a {metadata: {finalizers: [f]}}",
        ),
    ];
    for (original, expected) in cases {
        let copy = rewrite(&object(original), &Objects::new()).copy;

        let mut expected = object(expected);
        expected.metadata.uid = None;
        expected.metadata.owner_references = None;
        assert_eq!(copy.to_json(), expected.to_json());
    }
}

#[test]
fn services_keep_what_is_free_and_those_that_lose_something_come_later() {
    let source = "
        Service a/dual {spec: {clusterIPs: [10.96.0.7, 'fd00::7'], ipFamilies: [IPv4, IPv6]}}
        Service a/far {spec: {clusterIP: 10.43.0.5, clusterIPs: [10.43.0.5], ports: [{port: 80, nodePort: 30001}]}}
        Service a/headless {spec: {clusterIP: None, clusterIPs: [None]}}
        Service a/taken {spec: {clusterIPs: [10.96.0.9], ports: [{port: 80, nodePort: 30009}]}}
        Service a/web {spec: {clusterIPs: [10.96.0.5], ports: [{port: 80, nodePort: 30005}]}}";
    let target =
        "Service b/other {spec: {clusterIPs: [10.96.0.9], ports: [{port: 80, nodePort: 30009}]}}";
    let decisions = decided(&[], source, target);

    let spec = |step: &Step| format!("{} {}\n", step.copy.name(), step.copy.fields["spec"]);
    let specs: String = decisions.steps.iter().map(spec).collect();
    expect![[r#"
        headless {"clusterIP":"None","clusterIPs":["None"]}
        web {"clusterIPs":["10.96.0.5"],"ports":[{"port":80,"nodePort":30005}]}
        dual {"ipFamilies":["IPv4"],"clusterIP":"10.96.0.7","clusterIPs":["10.96.0.7"]}
        far {"ports":[{"port":80,"nodePort":30001}]}
        taken {"ports":[{"port":80}]}

        Objects: 5 to create, 0 to update, 0 up to date, 0 left out.

        To create:
          5 Service

        What changes:
          Service a/dual loses cluster IP fd00::7, which is in no ServiceCIDR of the target
          Service a/far loses cluster IP 10.43.0.5, which is in no ServiceCIDR of the target
          Service a/taken loses cluster IP 10.96.0.9, which is not available
          Service a/taken loses node port 30009, which is not available
    "#]]
    .assert_eq(&format!("{specs}\n{decisions}"));
}

#[test]
fn a_service_gives_up_only_what_the_target_has_refused() {
    let mut service = object(
        "Service a/dns {spec: {clusterIPs: [10.96.0.5], ports: \
         [{port: 53, nodePort: 53}, {port: 53, nodePort: 53}, {port: 80, nodePort: 30080}]}}",
    );

    assert_eq!(services::give_up(&mut service, "spec.ports[0].name"), []);
    assert_eq!(
        services::give_up(&mut service, "spec.ports[0].nodePort").len(),
        2
    );
    assert_eq!(services::give_up(&mut service, "spec.clusterIPs").len(), 1);

    let ports = json!([{"port": 53}, {"port": 53}, {"port": 80, "nodePort": 30080}]);
    assert_eq!(service.fields["spec"], json!({"ports": ports}));

    // A second refusal removes nothing, or the driver would try for ever.
    assert_eq!(services::give_up(&mut service, "spec.clusterIPs"), []);
}

#[test]
fn a_second_run_writes_only_what_is_new_changed_or_incomplete() {
    let first = "
        apps/Deployment a/same {status: {replicas: 1}}
        ConfigMap a/changed {data: {a: old}}
        ConfigMap a/foreign {data: {a: source}}
        ConfigMap a/of-foreign {metadata: {controller: ConfigMap foreign}}
        ConfigMap a/unlinked {metadata: {owner: apps/Deployment same}}
        PersistentVolumeClaim a/data {spec: {}}
        Secret a/rotated {metadata: {resourceVersion: old}}
        Service a/far {spec: {clusterIPs: [10.43.0.5], externalName: old}}";
    let present = "
        ConfigMap a/foreign {data: {a: target}}
        ServiceAccount a/default";
    let (source, mut target) = clusters(&[], first, present);
    applied(decide(&source, &target), &mut target);
    assert!(decide(&source, &target).steps.is_empty());

    let key = |kind, name| Key::core(kind, Some("a"), name);
    let unlinked = target.objects.get_mut(&key("ConfigMap", "unlinked"));
    unlinked.unwrap().metadata.owner_references = None;
    let service = target.objects.get_mut(&key("Service", "far"));
    let service = service.unwrap();
    service.fields["spec"]["clusterIPs"] = json!(["10.96.0.8"]);
    let marks = mark::of_written(service, "Service/far");
    service
        .metadata
        .annotations
        .get_or_insert_default()
        .extend(marks);

    let second = first
        .replace("old", "new")
        .replace("replicas: 1", "replicas: 2")
        .replace("{spec: {}}", "{spec: {storageClassName: fast}}")
        + "\nConfigMap a/new\nServiceAccount a/default {imagePullSecrets: [{name: registry}]}";
    let (source, _) = clusters(&[], &second, "");
    let decisions = decide(&source, &target);
    check(
        &decisions,
        &expect![[r#"
        Update ServiceAccount a/default
        Update ConfigMap a/changed
        Create ConfigMap a/new
        Complete ConfigMap a/unlinked of Deployment/same
        Update Secret a/rotated
        Update Service a/far
        Exists: ConfigMap a/foreign
        NoController: ConfigMap a/of-foreign
        NeverUpdated: PersistentVolumeClaim a/data
    "#]],
    );

    let service = &decisions.steps.last().unwrap().copy;
    assert_eq!(service.text("/spec/clusterIP"), Some("10.96.0.8"));
}

/// Sets a field of each object that has it.
fn edit(objects: &mut Objects, pointer: &str, value: &Value) {
    for field in objects
        .values_mut()
        .filter_map(|it| it.fields.pointer_mut(pointer))
    {
        field.clone_from(value);
    }
}

#[test]
fn a_copy_that_has_changed_in_both_clusters_is_a_conflict() {
    let first = "
        ConfigMap a/both {data: {edited: old, other: old}}
        ConfigMap a/only-source {data: {other: old}}
        ConfigMap a/only-target {data: {edited: same}}
        Secret a/both {metadata: {resourceVersion: old}, data: {edited: same}}";
    let (mut source, mut target) = clusters(&[], first, "");
    applied(decide(&source, &target), &mut target);

    edit(&mut target.objects, "/data/edited", &json!("in the target"));
    source.objects = objects(&first.replace("old", "new"));

    check(
        &decide(&source, &target),
        &expect![[r#"
            Update ConfigMap a/only-source
            conflicts: ConfigMap a/both
            conflicts: Secret a/both
        "#]],
    );
}

#[test]
fn winding_down_the_source_stops_nothing_in_the_target() {
    let first = "
        apps/Deployment a/web {spec: {replicas: 3}}
        batch/CronJob a/nightly {spec: {suspend: false}}";
    let (mut source, mut target) = clusters(&[], first, "");
    applied(decide(&source, &target), &mut target);

    edit(&mut source.objects, "/spec/replicas", &json!(0));
    edit(&mut source.objects, "/spec/suspend", &json!(true));
    edit(&mut target.objects, "/spec/suspend", &json!(false));
    let decisions = decide(&source, &target);

    check(
        &decisions,
        &expect![[r#"
            Update CronJob a/nightly
            Deployment a/web: NotScaledDown
        "#]],
    );
    let copy = &decisions.steps[0].copy;
    let update = crate::rewrite::replacing(copy, &target.objects[&copy.key()]);
    assert_eq!(update.fields["spec"]["suspend"], false);
}

#[test]
fn the_report_names_each_loss_and_whether_it_is_accepted() {
    let source = "
        PersistentVolume kept {spec: {nfs: {server: s, path: /}, persistentVolumeReclaimPolicy: Retain}}
        PersistentVolume v {spec: {nfs: {server: s, path: /}, persistentVolumeReclaimPolicy: Delete}}
        Pod a/migration {spec: {restartPolicy: Never}}
        Pod a/server {spec: {restartPolicy: Always}}
        admissionregistration.k8s.io/MutatingWebhookConfiguration defaults
        + {webhooks: [{rules: [{resources: [certificates]}]}]}
        admissionregistration.k8s.io/MutatingWebhookConfiguration sidecars
        + {webhooks: [{rules: [{resources: [pods]}]}]}";
    let mut decisions = decided(&[], source, "");
    decisions.accepted.insert("repeated-pods".to_owned());

    let report = decisions.to_string();

    expect![[r#"
        WOULD BE LOST: deletable-volumes (the source destroys their data with their claims; set the reclaim policy Retain there):
          PersistentVolume v

        Lost, as you have accepted: repeated-pods (they have not finished, and would run again in the target):
          Pod a/migration

        WOULD BE LOST: unmutated-pods (they come last, so pods start without what they add):
          MutatingWebhookConfiguration sidecars
    "#]]
    .assert_eq(&report[report.find("WOULD BE LOST").unwrap()..]);
}

#[test]
fn the_copies_of_another_source_are_not_overwritten() {
    let (mut source, mut target) = clusters(&[], "ConfigMap a/settings", "");
    applied(decide(&source, &target), &mut target);

    source.cluster = "another".to_owned();
    source.objects = objects("ConfigMap a/settings {data: {a: b}}");
    check(
        &decide(&source, &target),
        &expect![[r#"
        Exists: ConfigMap a/settings
    "#]],
    );
}

#[test]
fn a_providers_label_counts_only_outside_the_namespaces_of_users() {
    let label = "{metadata: {labels: {addonmanager.kubernetes.io/mode: Reconcile}}}";
    let source = format!(
        "Namespace a
        Namespace provider {label}
        ConfigMap a/c {label}
        ConfigMap provider/c {label}
        ConfigMap kube-system/c {label}
        rbac.authorization.k8s.io/ClusterRole r {label}"
    );

    check(
        &decided(&[], &source, ""),
        &expect![[r#"
            Create Namespace a
            Create Namespace provider
            Create ConfigMap a/c
            Reserved: ClusterRole r
            BuiltIn: ConfigMap kube-system/c
            Reserved: ConfigMap provider/c
        "#]],
    );
}

#[test]
fn an_unfinished_rollout_starts_from_its_old_template() {
    let source = "
        apps/Deployment a/done {status: {replicas: 2, updatedReplicas: 2}}
        apps/ReplicaSet a/done-1 {metadata: {controller: apps/Deployment done}, spec: {replicas: 2}}
        apps/Deployment a/held {status: {replicas: 3, updatedReplicas: 1}}
        apps/ReplicaSet a/held-1 {metadata: {controller: apps/Deployment held}, spec: {replicas: 2}}
        apps/StatefulSet a/db {spec: {template: {spec: new}}, status: {replicas: 3, currentRevision: db-1}}
        apps/ControllerRevision a/db-1 {metadata: {controller: apps/StatefulSet db},
        + data: {spec: {template: {$patch: replace, spec: old}}}}";

    let decisions = decided(&[], source, "");

    let step = |name| {
        decisions
            .steps
            .iter()
            .find(|it| it.copy.name() == name)
            .unwrap()
    };
    assert_eq!(step("done-1").copy.fields["spec"]["replicas"], 0);
    assert_eq!(step("held-1").copy.fields["spec"]["replicas"], 2);
    let earlier = step("db").earlier.as_ref().unwrap();
    assert_eq!(earlier.fields["spec"]["template"], json!({"spec": "old"}));
    let named = decisions.changes.iter().map(|(key, _)| key.to_string());
    assert_eq!(
        Vec::from_iter(named),
        ["Deployment a/held", "StatefulSet a/db"]
    );
}
