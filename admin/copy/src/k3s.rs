//! Recognises what k3s itself puts into a cluster.
//!
//! The names are from k3s' source: `manifests/`, `pkg/deploy` and `pkg/cloudprovider`. A user's
//! own file in k3s' folder of manifests gets the same annotations, under another name, and is
//! copied.

use crate::object::{Kind, Object};

/// What has applied an object: an `Addon`, which is a file of manifests, or a `HelmChart`.
const APPLIER_KIND: &str = "objectset.rio.cattle.io/owner-gvk";
const APPLIER_NAME: &str = "objectset.rio.cattle.io/owner-name";

const GROUPS: [&str; 2] = ["helm.cattle.io", "k3s.cattle.io"];

const PACKAGED_MANIFESTS: [&str; 14] = [
    "aggregated-metrics-reader",
    "auth-delegator",
    "auth-reader",
    "ccm",
    "coredns",
    "gateway-api-crd",
    "local-storage",
    "metrics-apiservice",
    "metrics-server-deployment",
    "metrics-server-service",
    "resource-reader",
    "rolebindings",
    "runtimes",
    "traefik",
];

const PACKAGED_CHARTS: [&str; 3] = ["gateway-api-crd", "traefik", "traefik-crd"];

/// Whether only k3s' own controllers have a use for the object.
pub(crate) fn is_internal(object: &Object) -> bool {
    let group = match object.kind() {
        Kind::Definition => object.text("/spec/group").unwrap_or_default(),
        _ => &object.resource.group,
    };
    let installs_chart =
        object.annotation(APPLIER_KIND) == Some("helm.cattle.io/v1, Kind=HelmChart");
    let balances_load = object
        .label("svccontroller.k3s.cattle.io/svcname")
        .is_some();

    let name = object.name();
    let is_own_name = object.namespace() == Some("kube-system")
        && (matches!(name, "cluster-dns" | "k3s-serving" | "svclb")
            || name.ends_with(".node-password.k3s"));

    GROUPS.contains(&group) || installs_chart || balances_load || is_own_name
}

/// Whether the object is part of an add-on that k3s ships.
pub(crate) fn is_packaged(object: &Object) -> bool {
    let manifest = object
        .annotation(APPLIER_NAME)
        .filter(|_| object.annotation(APPLIER_KIND) == Some("k3s.cattle.io/v1, Kind=Addon"));
    let chart = object
        .release()
        .filter(|release| release.namespace == "kube-system");

    manifest.is_some_and(|name| PACKAGED_MANIFESTS.contains(&name))
        || chart.is_some_and(|release| PACKAGED_CHARTS.contains(&release.name))
}
