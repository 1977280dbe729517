//! Defaults of pod specs.

use kontiki_rules::keywords::RestartPolicy;
use kontiki_rules::quantity;
use kontiki_schema::typed::core_v1;
use serde_json::Value;

use super::types::DnsPolicy;
use crate::catalog::core::persistent_volume_claim as claim;

const FILE_MODE: i64 = 0o644;

/// Defaults of every pod spec, including those in templates.
pub(crate) fn pod_spec(spec: &mut core_v1::PodSpecSetter<'_>) {
    spec.restart_policy()
        .set_default_zero(RestartPolicy::Always);
    spec.termination_grace_period_seconds().set_default(30);
    spec.dns_policy().set_default_zero(DnsPolicy::ClusterFirst);
    spec.security_context().create();
    spec.scheduler_name().set_default_zero("default-scheduler");
    service_account(spec);

    canonicalise(spec.resources());
    quantity::canonicalise_list(spec.overhead().json_mut());

    spec.init_containers().iter_mut().for_each(container);
    spec.containers().iter_mut().for_each(container);
    for mut ephemeral in spec.ephemeral_containers().iter_mut() {
        // An ephemeral container has all the fields of a container.
        if let Some(json) = ephemeral.json_mut() {
            container(core_v1::Container::edit(json));
        }
    }

    spec.volumes().iter_mut().for_each(volume);
}

/// Defaults that only apply to pods, not to templates.
pub(crate) fn pod_only(spec: &mut core_v1::PodSpecSetter<'_>) {
    spec.enable_service_links().set_default(true);
    let grace_period_s = spec.view().termination_grace_period_seconds();
    if grace_period_s.is_some_and(|seconds| seconds < 0) {
        spec.termination_grace_period_seconds().set(1);
    }

    let host_network = spec.view().host_network();
    let default = |mut container: core_v1::ContainerSetter<'_>| {
        requests_from_limits(container.resources());
        if host_network {
            container.ports().iter_mut().for_each(host_port);
        }
    };
    spec.init_containers().iter_mut().for_each(default);
    spec.containers().iter_mut().for_each(default);
}

fn host_port(mut port: core_v1::ContainerPortSetter<'_>) {
    let same = port.view().container_port();
    port.host_port().set_default_zero(same);
}

/// `serviceAccount` is the deprecated alias of `serviceAccountName`, which takes precedence.
fn service_account(spec: &mut core_v1::PodSpecSetter<'_>) {
    let given = spec.view();
    match (given.service_account_name(), given.service_account()) {
        (name, alias) if name == alias => {}
        ("", alias) => {
            let alias = alias.to_owned();
            spec.service_account_name().set(alias);
        }
        (name, _) => {
            let name = name.to_owned();
            spec.service_account().set(name);
        }
    }
}

fn container(mut container: core_v1::ContainerSetter<'_>) {
    let policy = pull_policy(container.view().image());
    container.image_pull_policy().set_default_zero(policy);
    container
        .termination_message_path()
        .set_default_zero("/dev/termination-log");
    container
        .termination_message_policy()
        .set_default_zero("File");

    canonicalise(container.resources().create());
    for mut port in container.ports().iter_mut() {
        port.protocol().set_default_zero("TCP");
    }
    for mut variable in container.env().iter_mut() {
        field_selector(variable.value_from().field_ref());
    }

    probe(container.liveness_probe());
    probe(container.readiness_probe());
    probe(container.startup_probe());
    http_get(container.lifecycle().post_start().http_get());
    http_get(container.lifecycle().pre_stop().http_get());
}

fn canonicalise(mut resources: core_v1::ResourceRequirementsSetter<'_>) {
    quantity::canonicalise_list(resources.limits().json_mut());
    quantity::canonicalise_list(resources.requests().json_mut());
}

fn probe(mut probe: core_v1::ProbeSetter<'_>) {
    probe.timeout_seconds().set_default_zero(1);
    probe.period_seconds().set_default_zero(10);
    probe.success_threshold().set_default_zero(1);
    probe.failure_threshold().set_default_zero(3);

    http_get(probe.http_get());
    probe.grpc().service().set_default("");
}

fn http_get(mut action: core_v1::HTTPGetActionSetter<'_>) {
    action.path().set_default_zero("/");
    action.scheme().set_default_zero("HTTP");
}

fn field_selector(mut selector: core_v1::ObjectFieldSelectorSetter<'_>) {
    selector.api_version().set_default_zero("v1");
}

fn volume(mut volume: core_v1::VolumeSetter<'_>) {
    if !has_source(volume.json()) {
        volume.empty_dir().create();
    }

    volume.secret().default_mode().set_default(FILE_MODE);
    volume.config_map().default_mode().set_default(FILE_MODE);
    volume.downward_api().default_mode().set_default(FILE_MODE);
    volume.projected().default_mode().set_default(FILE_MODE);
    volume.host_path().type_().set_default("");
    volume.iscsi().iscsi_interface().set_default_zero("default");

    let mut ephemeral = volume.ephemeral();
    let mut template = ephemeral.volume_claim_template();
    template.metadata().create();
    claim::default_spec(template.spec().create());

    let policy = pull_policy(volume.view().image().reference());
    volume.image().pull_policy().set_default_zero(policy);

    for mut item in volume.downward_api().items().iter_mut() {
        field_selector(item.field_ref());
    }
    for mut source in volume.projected().sources().iter_mut() {
        source
            .service_account_token()
            .expiration_seconds()
            .set_default(3600);
        for mut item in source.downward_api().items().iter_mut() {
            field_selector(item.field_ref());
        }
    }
}

fn has_source(volume: &Value) -> bool {
    let mut fields = volume.as_object().into_iter().flatten();
    fields.any(|(key, source)| key != "name" && !source.is_null())
}

/// A missing request defaults to the limit.
fn requests_from_limits(mut resources: core_v1::ResourceRequirementsSetter<'_>) {
    let limits = resources.view().limits().json().as_object();
    let Some(limits) = limits.filter(|limits| !limits.is_empty()).cloned() else {
        return;
    };

    let mut requests = resources.requests().create();
    for (name, limit) in limits {
        requests.entry(&name).set_default(limit);
    }
}

fn pull_policy(image: &str) -> &'static str {
    if is_latest(image) {
        "Always"
    } else {
        "IfNotPresent"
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
        pod_spec(&mut core_v1::PodSpec::edit(&mut spec));
        pod_only(&mut core_v1::PodSpec::edit(&mut spec));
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
