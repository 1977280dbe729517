//! Tells the objects that a cluster makes for itself from those of its users.
//!
//! The target makes its own. A copy would duplicate them, or describe the wrong cluster.

use crate::object::{Key, Kind, Object, Objects};

/// Labels by which Kubernetes marks what it maintains.
const KUBERNETES_LABELS: [&str; 2] = [
    "kube-aggregator.kubernetes.io/automanaged",
    "kubernetes.io/bootstrapping",
];

/// Labels by which hosted clusters mark what they maintain. Published manifests have them too.
const PROVIDER_LABELS: [&str; 3] = [
    "addonmanager.kubernetes.io/mode",
    "eks.amazonaws.com/component",
    "kubernetes.azure.com/managedby",
];

const RESERVED_PREFIXES: [&str; 3] = ["eks:", "kubeadm:", "system:"];

/// Objects of `kube-system` that would fight the target's built-in parts.
const SYSTEM_NAMES: [&str; 8] = [
    "coredns",
    "extension-apiserver-authentication",
    "kube-apiserver-legacy-service-account-token-tracking",
    "kube-dns",
    "kube-proxy",
    "kubeadm-config",
    "kubelet-config",
    "metrics-server",
];

pub(crate) fn is_system_namespace(name: &str) -> bool {
    matches!(name, "kube-node-lease" | "kube-public" | "kube-system")
}

/// Whether the object is part of the source's control plane.
pub(crate) fn is_built_in(object: &Object) -> bool {
    let name = object.name();
    let has_reserved_name = match (object.kind(), object.namespace()) {
        // A namespace may hold objects of users too.
        (Kind::Namespace, _) => return false,
        (Kind::ServiceCidr, _) => true,
        (Kind::PriorityClass, _) => name.starts_with("system-"),
        (Kind::ApiService, _) => name == "v1beta1.metrics.k8s.io",
        (Kind::Service | Kind::Endpoints | Kind::EndpointSlice, Some("default")) => {
            name == "kubernetes"
        }
        (_, Some("kube-system")) if SYSTEM_NAMES.contains(&name) => true,
        (_, Some(namespace)) if is_system_namespace(namespace) => {
            has_reserved_prefix(object) || has_provider_label(object)
        }
        _ => false,
    };

    has_reserved_name
        || KUBERNETES_LABELS.iter().any(|it| object.label(it).is_some())
        || object.annotation("apf.kubernetes.io/autoupdate-spec") == Some("true")
        // A bootstrap token would let the source's machines join the target.
        || object.text("/type") == Some("bootstrap.kubernetes.io/token")
}

/// Whether the object is named or labelled like a part of the control plane, but may be a user's.
pub(crate) fn looks_built_in(object: &Object, namespace: Option<&Object>) -> bool {
    match (object.kind(), object.namespace()) {
        (Kind::Namespace, _) => false,
        (_, None) => has_reserved_prefix(object) || has_provider_label(object),
        // A provider labels its own namespaces too.
        (_, Some(_)) => has_provider_label(object) && namespace.is_some_and(has_provider_label),
    }
}

fn has_reserved_prefix(object: &Object) -> bool {
    RESERVED_PREFIXES
        .iter()
        .any(|it| object.name().starts_with(it))
}

fn has_provider_label(object: &Object) -> bool {
    PROVIDER_LABELS.iter().any(|it| object.label(it).is_some())
}

/// Whether a controller of the target makes the object again.
pub(crate) fn is_generated(object: &Object, source: &Objects) -> bool {
    let controller = object.controller().map(Kind::of_owner);
    match object.kind() {
        Kind::Pod => controller.is_some(),
        Kind::ConfigMap => object.name() == "kube-root-ca.crt",
        Kind::ServiceAccount => is_blank_account(object),
        Kind::Endpoints => {
            let service = source.get(&Key::core("Service", object.namespace(), object.name()));
            service.is_some_and(|it| it.fields["spec"]["selector"].is_object())
        }
        Kind::EndpointSlice => {
            let manager = object.label("endpointslice.kubernetes.io/managed-by");
            manager.is_some_and(|it| it.ends_with("-controller.k8s.io"))
        }
        // The claim of an ephemeral volume, or of a device.
        _ => controller == Some(Kind::Pod),
    }
}

/// Whether the object is a namespace's `default` ServiceAccount, as the cluster has made it.
pub(crate) fn is_blank_account(object: &Object) -> bool {
    let maps = [&object.metadata.labels, &object.metadata.annotations];
    object.kind() == Kind::ServiceAccount
        && object.name() == "default"
        && maps.into_iter().flatten().all(|map| map.is_empty())
        && object.items("/imagePullSecrets").is_empty()
        && object.fields["automountServiceAccountToken"].is_null()
}

/// Whether a Job or a pod has ended, or its outcome is decided.
pub(crate) fn is_finished(object: &Object) -> bool {
    match object.kind() {
        Kind::Job => ["Complete", "Failed", "FailureTarget", "SuccessCriteriaMet"]
            .iter()
            .any(|condition| object.has_condition(condition)),
        Kind::Pod => matches!(object.text("/status/phase"), Some("Failed" | "Succeeded")),
        _ => false,
    }
}
