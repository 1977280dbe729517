//! Defaults of pod specs.

use kontiki_rules::quantity;
use kontiki_schema::typed::core_v1;
use serde_json::{Value, json};

use crate::catalog::core::persistent_volume_claim as claim;
use crate::catalog::json_fields::{at_mut, items_mut, object_mut, set_default, set_default_zero};

/// Defaults of every pod spec, including those in templates.
pub(crate) fn pod_spec(spec: &mut Value) {
    set_default_zero(spec, "restartPolicy", "Always");
    set_default(spec, "terminationGracePeriodSeconds", 30);
    set_default_zero(spec, "dnsPolicy", "ClusterFirst");
    set_default(spec, "securityContext", json!({}));
    set_default_zero(spec, "schedulerName", "default-scheduler");
    service_account(spec);

    for list in ["/resources/limits", "/resources/requests", "/overhead"] {
        quantity::canonicalise_list(at_mut(spec, list));
    }
    for list in ["initContainers", "containers", "ephemeralContainers"] {
        for item in items_mut(spec, list) {
            container(item);
        }
    }
    for item in items_mut(spec, "volumes") {
        volume(item);
    }
}

/// Defaults that only apply to pods, not to templates.
pub(crate) fn pod_only(spec: &mut Value) {
    set_default(spec, "enableServiceLinks", true);
    if core_v1::PodSpec::of(spec)
        .termination_grace_period_seconds()
        .is_some_and(|seconds| seconds < 0)
    {
        spec["terminationGracePeriodSeconds"] = 1.into();
    }

    let host_network = core_v1::PodSpec::of(spec).host_network();
    for list in ["initContainers", "containers"] {
        for item in items_mut(spec, list) {
            requests_from_limits(item);
            if !host_network {
                continue;
            }
            for port in items_mut(item, "ports") {
                let same = core_v1::ContainerPort::of(port).container_port();
                set_default_zero(port, "hostPort", same);
            }
        }
    }
}

/// `serviceAccount` is the deprecated alias of `serviceAccountName`, which takes precedence.
fn service_account(spec: &mut Value) {
    let given = core_v1::PodSpec::of(spec);
    match (given.service_account_name(), given.service_account()) {
        (name, alias) if name == alias => {}
        ("", alias) => spec["serviceAccountName"] = alias.into(),
        (name, _) => spec["serviceAccount"] = name.into(),
    }
}

fn container(container: &mut Value) {
    let policy = if is_latest(core_v1::Container::of(container).image()) {
        "Always"
    } else {
        "IfNotPresent"
    };
    set_default_zero(container, "imagePullPolicy", policy);
    set_default_zero(container, "terminationMessagePath", "/dev/termination-log");
    set_default_zero(container, "terminationMessagePolicy", "File");

    set_default(container, "resources", json!({}));
    for list in ["limits", "requests"] {
        quantity::canonicalise_list(container["resources"].get_mut(list));
    }
    for port in items_mut(container, "ports") {
        set_default_zero(port, "protocol", "TCP");
    }
    for variable in items_mut(container, "env") {
        if let Some(field_ref) = at_mut(variable, "/valueFrom/fieldRef") {
            set_default_zero(field_ref, "apiVersion", "v1");
        }
    }

    for name in ["livenessProbe", "readinessProbe", "startupProbe"] {
        if let Some(item) = container.get_mut(name).filter(|probe| probe.is_object()) {
            probe(item);
        }
    }
    for hook in ["/lifecycle/postStart/httpGet", "/lifecycle/preStop/httpGet"] {
        if let Some(action) = at_mut(container, hook) {
            http_get(action);
        }
    }
}

fn probe(probe: &mut Value) {
    set_default_zero(probe, "timeoutSeconds", 1);
    set_default_zero(probe, "periodSeconds", 10);
    set_default_zero(probe, "successThreshold", 1);
    set_default_zero(probe, "failureThreshold", 3);
    if let Some(action) = probe.get_mut("httpGet") {
        http_get(action);
    }
    if let Some(action) = probe.get_mut("grpc") {
        set_default(action, "service", "");
    }
}

fn http_get(action: &mut Value) {
    set_default_zero(action, "path", "/");
    set_default_zero(action, "scheme", "HTTP");
}

fn volume(volume: &mut Value) {
    let Some(map) = volume.as_object() else {
        return;
    };
    if map
        .iter()
        .all(|(key, source)| key == "name" || source.is_null())
    {
        volume["emptyDir"] = json!({});
    }

    for source in ["secret", "configMap", "downwardAPI", "projected"] {
        if let Some(source) = volume.get_mut(source).filter(|s| s.is_object()) {
            set_default(source, "defaultMode", 0o644);
        }
    }
    if let Some(source) = volume.get_mut("hostPath").filter(|s| s.is_object()) {
        set_default(source, "type", "");
    }
    if let Some(source) = volume.get_mut("iscsi") {
        set_default_zero(source, "iscsiInterface", "default");
    }
    claims_and_images(volume);

    if let Some(source) = volume.get_mut("downwardAPI") {
        downward_items(source);
    }
    if let Some(projected) = volume.get_mut("projected") {
        for source in items_mut(projected, "sources") {
            if let Some(token) = source
                .get_mut("serviceAccountToken")
                .filter(|s| s.is_object())
            {
                set_default(token, "expirationSeconds", 3600);
            }
            if let Some(source) = source.get_mut("downwardAPI") {
                downward_items(source);
            }
        }
    }
}

/// Volumes that have more to default than file modes.
fn claims_and_images(volume: &mut Value) {
    if let Some(template) = at_mut(volume, "/ephemeral/volumeClaimTemplate") {
        set_default(template, "metadata", json!({}));
        object_mut(template, "spec")
            .into_iter()
            .for_each(claim::default_spec);
    }
    if let Some(image) = volume.get_mut("image").filter(|image| image.is_object()) {
        let policy = if is_latest(core_v1::ImageVolumeSource::of(image).reference()) {
            "Always"
        } else {
            "IfNotPresent"
        };
        set_default_zero(image, "pullPolicy", policy);
    }
}

fn downward_items(source: &mut Value) {
    for item in items_mut(source, "items") {
        if let Some(field_ref) = item.get_mut("fieldRef").filter(|f| f.is_object()) {
            set_default_zero(field_ref, "apiVersion", "v1");
        }
    }
}

/// A missing request defaults to the limit.
fn requests_from_limits(container: &mut Value) {
    let Some(limits) = core_v1::Container::of(container)
        .resources()
        .limits()
        .json()
        .as_object()
        .cloned()
    else {
        return;
    };
    if limits.is_empty() {
        return;
    }
    let Some(requests) = object_mut(&mut container["resources"], "requests") else {
        return;
    };
    for (name, limit) in limits {
        set_default(requests, &name, limit);
    }
}

/// Whether the image has the tag `latest`, or neither tag nor digest.
fn is_latest(image: &str) -> bool {
    let name = image.rsplit('/').next().unwrap_or(image);
    match (name.split_once('@'), name.split_once(':')) {
        (Some((before, _)), _) => before.ends_with(":latest"),
        (None, Some((_, tag))) => tag == "latest",
        (None, None) => true,
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;
    use crate::catalog::testing::{object, yaml};

    fn defaulted(spec: &str) -> String {
        let mut spec = object(spec);
        pod_spec(&mut spec);
        pod_only(&mut spec);
        yaml(&spec)
    }

    #[test]
    fn a_minimal_pod_gets_all_defaults() {
        expect![[r#"
            containers:
            - name: main
              image: debian
              imagePullPolicy: Always
              terminationMessagePath: /dev/termination-log
              terminationMessagePolicy: File
              resources: {}
            restartPolicy: Always
            terminationGracePeriodSeconds: 30
            dnsPolicy: ClusterFirst
            securityContext: {}
            schedulerName: default-scheduler
            enableServiceLinks: true
        "#]]
        .assert_eq(&defaulted("{containers: [{name: main, image: debian}]}"));
    }

    #[test]
    fn ports_probes_and_environment_get_defaults() {
        expect![[r#"
            hostNetwork: true
            serviceAccount: robot
            terminationGracePeriodSeconds: 0
            containers:
            - name: main
              image: r.io:5000/a:1
              ports:
              - containerPort: 80
                protocol: TCP
                hostPort: 80
              env:
              - name: A
                valueFrom:
                  fieldRef:
                    fieldPath: metadata.name
                    apiVersion: v1
              resources:
                limits:
                  cpu: "1"
                  memory: 1Gi
                requests:
                  cpu: 500m
                  memory: 1Gi
              readinessProbe:
                httpGet:
                  port: 80
                  path: /
                  scheme: HTTP
                timeoutSeconds: 1
                periodSeconds: 10
                successThreshold: 1
                failureThreshold: 3
              livenessProbe:
                grpc:
                  port: 1
                  service: ""
                periodSeconds: 5
                timeoutSeconds: 1
                successThreshold: 1
                failureThreshold: 3
              imagePullPolicy: IfNotPresent
              terminationMessagePath: /dev/termination-log
              terminationMessagePolicy: File
            restartPolicy: Always
            dnsPolicy: ClusterFirst
            securityContext: {}
            schedulerName: default-scheduler
            serviceAccountName: robot
            enableServiceLinks: true
        "#]]
        .assert_eq(&defaulted(
            "{hostNetwork: true, serviceAccount: robot, terminationGracePeriodSeconds: 0, containers: [{
                name: main, image: 'r.io:5000/a:1',
                ports: [{containerPort: 80}], env: [{name: A, valueFrom: {fieldRef: {fieldPath: metadata.name}}}],
                resources: {limits: {cpu: 1000m, memory: 1024Mi}, requests: {cpu: '0.5'}},
                readinessProbe: {httpGet: {port: 80}}, livenessProbe: {grpc: {port: 1}, periodSeconds: 5}}]}",
        ));
    }

    #[test]
    fn volumes_get_defaults() {
        expect![[r#"
            containers: []
            volumes:
            - name: a
              emptyDir: {}
            - name: b
              secret:
                secretName: s
                defaultMode: 420
            - name: c
              hostPath:
                path: /x
                type: ""
            - name: d
              projected:
                sources:
                - serviceAccountToken:
                    path: t
                    expirationSeconds: 3600
                defaultMode: 420
            restartPolicy: Always
            terminationGracePeriodSeconds: 30
            dnsPolicy: ClusterFirst
            securityContext: {}
            schedulerName: default-scheduler
            enableServiceLinks: true
        "#]]
        .assert_eq(&defaulted(
            "{containers: [], volumes: [{name: a}, {name: b, secret: {secretName: s}}, {name: c, hostPath: {path: /x}},
              {name: d, projected: {sources: [{serviceAccountToken: {path: t}}]}}]}",
        ));
    }

    #[test]
    fn only_the_latest_tag_is_always_pulled() {
        for image in [
            "debian",
            "debian:latest",
            "r.io:5000/debian",
            "r.io/debian:latest@sha256:00",
        ] {
            assert!(is_latest(image), "{image}");
        }
        for image in [
            "debian:12",
            "r.io:5000/debian:12",
            "debian@sha256:00",
            "r.io/a:1@sha256:00",
        ] {
            assert!(!is_latest(image), "{image}");
        }
    }
}
