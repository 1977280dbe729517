//! Turns an object of the source into the copy that the target is given.
//!
//! What the source has assigned is removed, so that the target assigns its own. Each difference
//! that a user would notice is returned as a [`Change`], for the report.

use k8s_openapi::api::core::v1::LoadBalancerIngress;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kontiki_rules::ingress;

use crate::difference::Change;
use crate::object::{Kind, Object, Objects};
use crate::{k3s, volumes};

const DEFAULT_STORAGE_CLASS: &str = "storageclass.kubernetes.io/is-default-class";

/// The labels that tie a Job's pods to its uid.
const JOB_UID_LABELS: [&str; 2] = ["batch.kubernetes.io/controller-uid", "controller-uid"];

pub(crate) struct Rewritten {
    /// The copy has neither owners nor field managers, which the driver adds.
    pub copy: Object,
    pub changes: Vec<Change>,
}

pub(crate) fn rewrite(original: &Object, target: &Objects) -> Rewritten {
    let mut copy = bare(original);
    let mut changes = Vec::new();

    match original.kind() {
        Kind::Claim => volumes::rewrite_claim(&mut copy),
        Kind::CronJob => changes.extend(suspend(&mut copy)),
        Kind::Definition if k3s::is_packaged(original) => changes.push(Change::WithoutAddOn),
        Kind::IngressClass => {
            changes.extend(serve_built_in(&mut copy, target));
            changes.extend(yield_default(
                &mut copy,
                ingress::DEFAULT_ANNOTATION,
                target,
            ));
        }
        Kind::Job => {
            rewrite_job(&mut copy);
            changes.extend(suspend(&mut copy));
        }
        Kind::Pod => rewrite_pod(&mut copy),
        // The Deployment scales a ReplicaSet after adopting it. So no pod of an old revision starts.
        Kind::ReplicaSet if original.is_revision() => copy.fields["spec"]["replicas"] = 0.into(),
        Kind::Secret if original.is_token() => changes.push(rewrite_token(&mut copy)),
        Kind::Service => changes.extend(load_balancer_addresses(original)),
        Kind::StorageClass => {
            changes.extend(yield_default(&mut copy, DEFAULT_STORAGE_CLASS, target))
        }
        Kind::Volume => changes.push(volumes::rewrite_volume(&mut copy)),
        _ => {}
    }
    Rewritten { copy, changes }
}

/// Returns the update that turns an earlier copy, `present`, into `copy`.
pub(crate) fn replacing(copy: &Object, present: &Object) -> Object {
    let mut update = copy.clone();
    update.metadata = ObjectMeta {
        labels: update.metadata.labels,
        annotations: update.metadata.annotations,
        ..present.metadata.clone()
    };

    // Only the user knows in which cluster it is to run by now.
    if copy.kind() == Kind::CronJob {
        update.fields["spec"]["suspend"] = (present.fields["spec"]["suspend"] == true).into();
    }
    update
}

/// Returns the original with the replicas of its copy, if the source has scaled it to 0. That is
/// how the old cluster is wound down, and must not stop the new one.
pub(crate) fn not_scaled_down(original: &Object, present: &Object) -> Option<Object> {
    let replicas = |it: &Object| it.read::<i64>("/spec/replicas");
    let kept = replicas(present).filter(|count| *count > 0 && replicas(original) == Some(0))?;
    if original.is_revision() {
        return None;
    }

    let mut original = original.clone();
    original.fields["spec"]["replicas"] = kept.into();
    Some(original)
}

/// Returns the object without its status, and without the metadata that a cluster assigns.
fn bare(original: &Object) -> Object {
    let mut copy = original.clone();
    let metadata = copy.metadata;
    copy.metadata = ObjectMeta {
        name: metadata.name,
        namespace: metadata.namespace,
        labels: metadata.labels,
        annotations: metadata.annotations,
        // The finalizers of built-in kinds are added by controllers, which the target may lack. A
        // custom resource may have finalizers that its author has chosen.
        finalizers: metadata.finalizers.filter(|_| original.resource.is_custom),
        ..ObjectMeta::default()
    };

    if original.resource.has_status {
        copy.remove("", "status");
    }
    copy
}

/// Keeps a Job or a CronJob from doing its work in both clusters.
fn suspend(copy: &mut Object) -> Option<Change> {
    let before = std::mem::replace(&mut copy.fields["spec"]["suspend"], true.into());
    (before != true).then_some(Change::Suspended)
}

fn rewrite_job(job: &mut Object) {
    if job.fields["spec"]["manualSelector"] != true {
        job.remove("/spec", "selector");
        for label in JOB_UID_LABELS {
            job.remove("/spec/template/metadata/labels", label);
            if let Some(labels) = &mut job.metadata.labels {
                labels.remove(label);
            }
        }
    }
}

/// Removes what the scheduler, admission and `kubectl debug` have added.
fn rewrite_pod(pod: &mut Object) {
    for field in [
        "ephemeralContainers",
        "nodeName",
        "overhead",
        "preemptionPolicy",
        "priority",
    ] {
        pod.remove("/spec", field);
    }
}

/// Lets the target issue a new token. It would delete a Secret that names another uid, and keep a
/// token that it cannot verify.
fn rewrite_token(secret: &mut Object) -> Change {
    secret.remove_annotation("kubernetes.io/service-account.uid");
    secret.remove("/data", "token");
    secret.remove("/data", "ca.crt");
    Change::NewToken
}

fn load_balancer_addresses(service: &Object) -> impl Iterator<Item = Change> {
    let entries = service.read_items::<LoadBalancerIngress>("/status/loadBalancer/ingress");
    let addresses = entries.filter_map(|it| it.ip.or(it.hostname));
    addresses.map(|address| Change::LoadBalancer { address })
}

/// Gives the class of k3s' Traefik, which does not come along, to the target's built-in proxy. The
/// class stays as it is if that proxy is disabled.
fn serve_built_in(class: &mut Object, target: &Objects) -> Option<Change> {
    let is_built_in = |it: &Object| {
        it.kind() == Kind::IngressClass && it.text("/spec/controller") == Some(ingress::CONTROLLER)
    };
    if !k3s::is_packaged(class) || !target.values().any(is_built_in) {
        return None;
    }

    class.fields["spec"]["controller"] = ingress::CONTROLLER.into();
    Some(Change::BuiltInProxy)
}

/// Leaves the role of the default to the target's class. Of two default classes the newer wins, so
/// a copy would displace the target's.
fn yield_default(class: &mut Object, annotation: &str, target: &Objects) -> Option<Change> {
    let is_default = |it: &Object| it.annotation(annotation) == Some("true");
    let mut others = target.values().filter(|it| it.kind() == class.kind());
    if !is_default(class) || !others.any(|it| it.name() != class.name() && is_default(it)) {
        return None;
    }

    class.remove_annotation(annotation);
    Some(Change::NotDefault)
}
