//! Pod: containers that run together on one node.
//!
//! [`defaults`] also applies to the pod templates of other kinds, and [`binding`] is how schedulers
//! assign pods to nodes.

use std::borrow::Cow;

use kontiki_rules::keywords::{
    ConditionStatus, Keyword, PodConditionReason, PodConditionType, PodPhase,
};
use kontiki_schema::json;
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::{self, core_v1};
use serde_json::{Value, json};

use crate::catalog::json_fields::keep_field;
use crate::catalog::{Column, Context, Strategy, Target, json_fields};

pub(crate) mod annotations;
mod apparmor;
pub mod binding;
pub(crate) mod defaults;
mod ephemeral;
mod label_keys;
mod overlaps;
mod own_resources;
pub(crate) mod qos;
mod resize;
mod table;
pub(crate) mod types;
mod unserved;
pub(crate) mod validate;
pub(crate) mod warnings;

/// Marks mirror pods, the API's copies of static pods that an agent runs from files.
pub const MIRROR: &str = "kubernetes.io/config.mirror";

pub fn is_mirror(pod: &Value) -> bool {
    core_v1::Pod::of(pod)
        .metadata()
        .annotations()
        .contains_key(MIRROR)
}

/// The name of the PersistentVolumeClaim that backs a volume of the pod with this name.
pub fn claim_name(pod: &str, volume: core_v1::Volume<'_>) -> Option<String> {
    match volume.persistent_volume_claim().present() {
        Some(source) => Some(source.claim_name().to_owned()),
        None if volume.ephemeral().is_present() => Some(format!("{pod}-{}", volume.name())),
        None => None,
    }
}

/// The names of the secrets that a volume refers to.
pub fn secrets_of_volume(volume: core_v1::Volume<'_>) -> impl Iterator<Item = &str> {
    let own = [
        volume.secret().secret_name(),
        volume.azure_file().secret_name(),
        volume.cephfs().secret_ref().name(),
        volume.cinder().secret_ref().name(),
        volume.csi().node_publish_secret_ref().name(),
        volume.flex_volume().secret_ref().name(),
        volume.iscsi().secret_ref().name(),
        volume.rbd().secret_ref().name(),
        volume.scale_io().secret_ref().name(),
        volume.storageos().secret_ref().name(),
    ];
    let sources = volume.projected().sources().iter();
    let projected = sources.map(|source| source.secret().name());
    own.into_iter()
        .chain(projected)
        .filter(|name| !name.is_empty())
}

#[derive(Debug)]
pub struct Pod;

impl Strategy for Pod {
    fn default(&self, object: &mut Value) {
        let mut pod = core_v1::Pod::edit(object);
        let mut spec = pod.spec().create();
        defaults::pod_spec(&mut spec);
        defaults::pod_only(&mut spec);

        pair_addresses(pod.status().create());
    }

    fn prepare_for_create(&self, object: &mut Value, ctx: &Context) {
        let mut pod = core_v1::Pod::edit(object);
        if let Some(spec) = pod.spec().json_mut() {
            own_resources::complete(spec);
        }

        let class = qos::class(pod.view().spec());
        let is_gated = !pod.view().spec().scheduling_gates().is_empty();
        let mut status = pod.status().reset();
        status.phase().set(PodPhase::Pending);
        status.qos_class().set(class.name());
        if is_gated {
            status.conditions().push(json!({
                "type": PodConditionType::PodScheduled.name(),
                "lastTransitionTime": ctx.now,
                "status": ConditionStatus::False.name(),
                "reason": PodConditionReason::SchedulingGated.name(),
                "message": "Scheduling is blocked due to non-empty scheduling gates",
            }));
        }

        label_keys::resolve(object);
    }

    fn prepare_for_update(&self, new: &mut Value, old: &Value, _ctx: &Context) {
        keep_field(new, old, "status");
        // Older clients do not know the field.
        if !core_v1::Pod::of(new).spec().resources().is_present()
            && let Some(spec) = core_v1::Pod::edit(new).spec().json_mut()
        {
            keep_field(spec, core_v1::Pod::of(old).spec().json(), "resources");
        }
    }

    fn unmanaged_fields(&self, subresource: &str) -> Option<&'static [&'static [&'static str]]> {
        match subresource {
            "status" => Some(&[
                &["spec"],
                &["metadata", "deletionTimestamp"],
                &["metadata", "ownerReferences"],
            ]),
            _ => None,
        }
    }

    fn prepare_for_status_update(&self, new: &mut Value, old: &Value, _ctx: &Context) {
        keep_field(new, old, "spec");
        let old = core_v1::Pod::of(old);
        if let Some(metadata) = typed::edit_metadata(new).json_mut() {
            for field in [
                "ownerReferences",
                "deletionTimestamp",
                "deletionGracePeriodSeconds",
            ] {
                keep_field(metadata, old.metadata().json(), field);
            }
        }
        if let Some(status) = json_fields::object_mut(new, "status") {
            json_fields::set_default_zero(status, "qosClass", old.status().qos_class());

            // A node that does not know these fields must not take a pod's claims away.
            for field in ["resourceClaimStatuses", "extendedResourceClaimStatus"] {
                if status[field].is_null() {
                    keep_field(status, old.status().json(), field);
                }
            }
        }
    }

    fn prepare_for_subresource_update(
        &self,
        new: &mut Value,
        old: &Value,
        subresource: &str,
        _ctx: &Context,
    ) {
        let sent = std::mem::replace(new, old.clone());
        let sent = core_v1::Pod::of(&sent);

        // Records who has changed what.
        let mut pod = core_v1::Pod::edit(new);
        if let Some(metadata) = pod.metadata().json_mut() {
            keep_field(metadata, sent.metadata().json(), "managedFields");
        }

        match (Target::of_subresource(subresource), pod.spec().json_mut()) {
            (Some(Target::EphemeralContainers), Some(spec)) => {
                keep_field(spec, sent.spec().json(), "ephemeralContainers");
            }
            (Some(Target::Resize), Some(spec)) => resize::replace(spec, sent.spec()),
            _ => {}
        }
    }

    /// A binding is no change of what the user asked for.
    fn bumps_generation(&self, new: &Value, old: &Value) -> bool {
        let new = core_v1::Pod::of(new);
        let old = core_v1::Pod::of(old);
        !json::equal(new.spec().json(), old.spec().json())
            && new.spec().node_name() == old.spec().node_name()
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        validate::pod(core_v1::Pod::of(object))
    }

    /// Of the metadata, only the name is read, which no update changes.
    fn is_valid_alike(&self, new: &Value, old: &Value) -> bool {
        json::equal(
            core_v1::Pod::of(new).spec().json(),
            core_v1::Pod::of(old).spec().json(),
        )
    }

    fn validate_create(&self, object: &Value) -> Vec<FieldError> {
        validate::pod_create(core_v1::Pod::of(object))
    }

    fn validate_update(&self, new: &Value, old: &Value) -> Vec<FieldError> {
        let [new, old] = [new, old].map(core_v1::Pod::of);
        let mut errors = validate::pod_update(new, old);
        errors.extend(annotations::changes(new, old));
        errors
    }

    fn validate_subresource_update(
        &self,
        new: &Value,
        old: &Value,
        subresource: &str,
    ) -> Vec<FieldError> {
        let new = core_v1::Pod::of(new);
        let old = core_v1::Pod::of(old);
        match Target::of_subresource(subresource) {
            Some(Target::EphemeralContainers) => ephemeral::validate_change(new, old),
            Some(Target::Resize) => resize::validate_change(new, old),
            _ => {
                let mut errors = validate::pod_status(new.status());
                errors.extend(annotations::changes(new, old));
                errors.extend(crate::catalog::checks::introduced(
                    validate::claim_statuses,
                    new.json(),
                    old.json(),
                ));
                errors
            }
        }
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        warnings::pod_spec(core_v1::Pod::of(object).spec(), "spec")
    }

    /// Whoever changes a label or a finalizer is not the author of the spec.
    fn update_warnings(&self, new: &Value, old: &Value) -> Vec<String> {
        if json::equal(
            core_v1::Pod::of(new).spec().json(),
            core_v1::Pod::of(old).spec().json(),
        ) {
            Vec::new()
        } else {
            self.warnings(new)
        }
    }

    fn grace_period_s(&self, object: &Value, requested: Option<i64>) -> i64 {
        let pod = core_v1::Pod::of(object);
        // No agent has anything to stop for these.
        let finished = PodPhase::parse(pod.status().phase()).is_some_and(PodPhase::is_terminal);
        if finished || pod.spec().node_name().is_empty() {
            return 0;
        }
        let period = requested
            .or_else(|| pod.spec().termination_grace_period_seconds())
            .unwrap_or(0);
        if period < 0 { 1 } else { period }
    }

    fn is_deleted_gracefully(&self) -> bool {
        true
    }

    fn columns(&self) -> &'static [Column] {
        &table::COLUMNS
    }

    fn cells(&self, object: &Value, now: &str) -> Vec<Value> {
        table::cells(core_v1::Pod::of(object), now)
    }

    fn row_conditions(&self, object: &Value) -> Vec<Value> {
        let (reason, message) = match PodPhase::parse(core_v1::Pod::of(object).status().phase()) {
            Some(phase @ PodPhase::Succeeded) => {
                (phase.name(), "The pod has completed successfully.")
            }
            Some(phase @ PodPhase::Failed) => (phase.name(), "The pod failed."),
            _ => return Vec::new(),
        };
        vec![json!({"type": "Completed", "status": "True", "reason": reason, "message": message})]
    }

    fn selectable_fields(&self, object: &Value) -> Vec<(Cow<'static, str>, String)> {
        let pod = core_v1::Pod::of(object);
        let spec = pod.spec();
        let status = pod.status();
        let ips: Vec<&str> = status.pod_ips().iter().map(|ip| ip.ip()).collect();
        vec![
            ("spec.nodeName".into(), spec.node_name().into()),
            ("spec.restartPolicy".into(), spec.restart_policy().into()),
            ("spec.schedulerName".into(), spec.scheduler_name().into()),
            (
                "spec.serviceAccountName".into(),
                spec.service_account_name().into(),
            ),
            ("spec.hostNetwork".into(), spec.host_network().to_string()),
            ("status.phase".into(), status.phase().into()),
            ("status.podIP".into(), status.pod_ip().into()),
            ("status.podIPs".into(), ips.join(",")),
            (
                "status.nominatedNodeName".into(),
                status.nominated_node_name().into(),
            ),
        ]
    }
}

/// Clients set either field. `podIP` wins, because old ones do not know the list.
fn pair_addresses(mut status: core_v1::PodStatusSetter<'_>) {
    let given = status.view();
    match (
        given.pod_ip(),
        given.pod_ips().first().map(|first| first.ip()),
    ) {
        ("", Some(first)) => {
            let first = first.to_owned();
            status.pod_ip().set(first);
        }
        ("", None) => {}
        (address, first) if first != Some(address) => {
            let only = json!({"ip": address});
            status.pod_ips().set_items([only]);
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::Pod;
    use crate::catalog::testing::{context, invalid_status_update, object};
    use crate::catalog::{Strategy, Target, kind};

    #[test]
    fn the_grace_period_is_requested_or_from_the_spec() {
        let table = [
            (
                "{spec: {nodeName: node-1, terminationGracePeriodSeconds: 30}}",
                None,
                30,
            ),
            (
                "{spec: {nodeName: node-1, terminationGracePeriodSeconds: 30}}",
                Some(5),
                5,
            ),
            (
                "{spec: {nodeName: node-1, terminationGracePeriodSeconds: 30}}",
                Some(0),
                0,
            ),
            (
                "{spec: {nodeName: node-1, terminationGracePeriodSeconds: -3}}",
                None,
                1,
            ),
            ("{spec: {terminationGracePeriodSeconds: 30}}", None, 0),
            (
                "{spec: {nodeName: node-1, terminationGracePeriodSeconds: 30}, status: {phase: Failed}}",
                Some(9),
                0,
            ),
        ];
        for (pod, requested, expected) in table {
            assert_eq!(
                kind("", "pods")
                    .strategy
                    .grace_period_s(&object(pod), requested),
                expected,
                "{pod} {requested:?}"
            );
        }
    }

    #[test]
    fn a_status_update_cannot_change_spec_owners_or_qos_class() {
        let old = object(
            "{metadata: {name: p, ownerReferences: [{uid: u}]}, spec: {nodeName: node-1}, status: {qosClass: Burstable}}",
        );
        let mut new =
            object("{metadata: {name: p, labels: {a: b}}, spec: {}, status: {phase: Running}}");
        kind("", "pods")
            .strategy
            .prepare_for_status_update(&mut new, &old, &context());

        assert_eq!(
            new,
            object(
                "{metadata: {name: p, labels: {a: b}, ownerReferences: [{uid: u}]}, spec: {nodeName: node-1},
                  status: {phase: Running, qosClass: Burstable}}"
            )
        );
    }

    #[test]
    fn the_status_has_one_valid_address_for_each_family() {
        let table = [
            (
                "{podIP: 10.1.0.9, podIPs: [{ip: 10.1.0.9}, {ip: 'fd00::9'}]}",
                "",
            ),
            (
                "{podIPs: [{ip: 10.1.0.9}, {ip: 10.1.0.8}]}",
                "status.podIPs",
            ),
            (
                "{podIP: here, podIPs: [{ip: 10.1.0.9}]}",
                "status.podIPs[0]",
            ),
            ("{conditions: [{type: -a}]}", "status.conditions[0].Type"),
        ];
        for (status, field) in table {
            let errors =
                invalid_status_update(kind("", "pods"), &format!("{{status: {status}}}"), "{}");
            assert_eq!(errors.split(": ").next(), Some(field), "{status}");
        }
    }

    #[test]
    fn only_an_update_of_the_spec_is_validated_and_warned_about_again() {
        let container = json!({"name": "main", "image": "web:1"});
        let spec = json!({"containers": [container], "imagePullSecrets": [{"name": ""}]});
        let mut old = json!({"metadata": {"name": "web"}, "spec": spec});
        Strategy::default(&Pod, &mut old);

        let [mut labelled, mut changed] = [old.clone(), old.clone()];
        labelled["metadata"]["labels"] = json!({"tier": "front"});
        changed["spec"]["containers"][0]["image"] = "".into();

        let [labelled, changed] = [labelled, changed].map(|new| {
            let errors = Pod.validate_change(&new, &old, Target::Main);
            (errors.len(), Pod.update_warnings(&new, &old).len())
        });
        assert_eq!((labelled, changed), ((0, 0), (1, 1)));
    }

    #[test]
    fn an_ephemeral_container_cannot_unmask_proc_for_the_nodes_root() {
        let pod = "spec: {ephemeralContainers: [{securityContext: {procMount: Unmasked}}]}";
        let errors = crate::catalog::testing::invalid(kind("", "pods"), pod);
        assert!(errors.contains("`hostUsers` must be false"), "{errors}");
    }

    #[test]
    fn devices_cannot_be_overcommitted() {
        let pod = "spec: {containers: [{resources: {requests: {a.io/b: 0}, limits: {a.io/b: 4}}}]}";
        let errors = crate::catalog::testing::invalid(kind("", "pods"), pod);
        assert!(
            errors.contains("must be equal to a.io/b limit of 4"),
            "{errors}"
        );
    }

    #[test]
    fn a_gated_pod_cannot_name_its_node() {
        let pod = "spec: {nodeName: a, schedulingGates: [{name: b}]}";
        let errors = crate::catalog::testing::invalid(kind("", "pods"), pod);
        assert!(
            errors.contains("cannot be set until all schedulingGates"),
            "{errors}"
        );
    }

    #[test]
    fn an_update_neither_makes_nor_unmakes_a_mirror_pod() {
        let mirror = json!({"metadata": {"annotations": {super::MIRROR: "a"}}});
        let plain = json!({});
        for (new, old, why) in [
            (&mirror, &plain, "may not add"),
            (&plain, &mirror, "may not remove"),
        ] {
            let errors = Pod.validate_update(new, old);
            assert!(
                errors.iter().any(|error| error.message.contains(why)),
                "{errors:?}"
            );
        }
    }

    #[test]
    fn an_update_keeps_the_apparmor_annotations() {
        let key = "container.apparmor.security.beta.kubernetes.io/c";
        let confined = json!({"metadata": {"annotations": {key: "runtime/default"}}});
        let unconfined = json!({"metadata": {"annotations": {key: "unconfined"}}});
        let plain = json!({});
        let errors = |new, old| format!("{:?}", Pod.validate_update(new, old));

        assert!(errors(&unconfined, &plain).contains("may not add AppArmor"));
        assert!(errors(&unconfined, &confined).contains("may not remove or update AppArmor"));
        assert!(errors(&plain, &confined).contains("may not remove or update AppArmor"));
        assert!(!errors(&confined, &confined).contains("AppArmor"));
    }

    #[test]
    fn either_field_for_addresses_fills_the_other() {
        let both = json!({"podIP": "10.1.0.9", "podIPs": [{"ip": "10.1.0.9"}]});
        for field in ["podIP", "podIPs"] {
            let mut pod = json!({"status": {field: both[field]}});
            Strategy::default(&Pod, &mut pod);
            assert_eq!(pod["status"], both);
        }
    }
}
