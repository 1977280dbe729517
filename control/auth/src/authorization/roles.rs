//! The roles of the control plane's own components. They need no stored objects, so that a new
//! cluster can start.
//!
//! A controller is the service account NAME in `kube-system` with the role
//! `system:controller:NAME`. Its rules are upstream's, plus `patch` where upstream has `update`,
//! because our controllers write patches with preconditions. The Job controller may also `get`
//! the pods that it lists.

use std::sync::LazyLock;

use k8s_openapi::api::rbac::v1::PolicyRule;

use super::rbac::{Binding, Policy, Subject};
use crate::authentication::user::{CONTROLLER_MANAGER, SCHEDULER, component};

/// The role of all node agents; [`super::node`] narrows it to the agent's own objects.
pub(super) const NODE_ROLE: &str = "system:node";

/// Verbs, API groups, resources. Words are separated by spaces.
type Row = (&'static str, &'static [&'static str], &'static str);

const CORE: &[&str] = &[""];
const APPS: &[&str] = &["apps"];
const BATCH: &[&str] = &["batch"];
const CERTIFICATES: &[&str] = &["certificates.k8s.io"];
const STORAGE: &[&str] = &["storage.k8s.io"];
const DEVICES: &[&str] = &["resource.k8s.io"];
const ANY: &[&str] = &["*"];
const EVENTS: Row = ("create patch update", &["", "events.k8s.io"], "events");

/// Rules by controller, which is also the name of its service account.
const CONTROLLERS: &[(&str, &[Row])] = &[
    (
        "replication-controller",
        &[
            (
                "get list watch update patch",
                CORE,
                "replicationcontrollers",
            ),
            (
                "update patch",
                CORE,
                "replicationcontrollers/status replicationcontrollers/finalizers",
            ),
            ("list watch create delete patch", CORE, "pods"),
            EVENTS,
        ],
    ),
    (
        "replicaset-controller",
        &[
            ("get list watch update patch", APPS, "replicasets"),
            (
                "update patch",
                APPS,
                "replicasets/status replicasets/finalizers",
            ),
            ("list watch create delete patch", CORE, "pods"),
            EVENTS,
        ],
    ),
    (
        "deployment-controller",
        &[
            ("get list watch update patch", APPS, "deployments"),
            (
                "update patch",
                APPS,
                "deployments/status deployments/finalizers",
            ),
            (
                "get list watch create update patch delete",
                APPS,
                "replicasets",
            ),
            ("get list watch update patch", CORE, "pods"),
            EVENTS,
        ],
    ),
    (
        "statefulset-controller",
        &[
            ("get list watch", APPS, "statefulsets"),
            (
                "update patch",
                APPS,
                "statefulsets/status statefulsets/finalizers",
            ),
            (
                "get list watch create update patch delete",
                APPS,
                "controllerrevisions",
            ),
            ("get list watch create update patch delete", CORE, "pods"),
            (
                "get list watch create update patch",
                CORE,
                "persistentvolumeclaims",
            ),
            EVENTS,
        ],
    ),
    (
        "daemon-set-controller",
        &[
            ("get list watch", APPS, "daemonsets"),
            (
                "update patch",
                APPS,
                "daemonsets/status daemonsets/finalizers",
            ),
            (
                "get list watch create update patch delete",
                APPS,
                "controllerrevisions",
            ),
            ("list watch", CORE, "nodes"),
            ("list watch create delete patch", CORE, "pods"),
            EVENTS,
        ],
    ),
    (
        "cronjob-controller",
        &[
            ("get list watch update patch", BATCH, "cronjobs"),
            ("update patch", BATCH, "cronjobs/status cronjobs/finalizers"),
            ("get list watch create update patch delete", BATCH, "jobs"),
            EVENTS,
        ],
    ),
    (
        "disruption-controller",
        &[
            ("get list watch", &["policy"], "poddisruptionbudgets"),
            ("update patch", &["policy"], "poddisruptionbudgets/status"),
            (
                "get list watch",
                APPS,
                "deployments replicasets statefulsets",
            ),
            ("get list watch", CORE, "pods replicationcontrollers"),
            ("get", ANY, "*/scale"),
            EVENTS,
        ],
    ),
    (
        "resourcequota-controller",
        &[
            ("get list watch", CORE, "resourcequotas"),
            ("update patch", CORE, "resourcequotas/status"),
            EVENTS,
        ],
    ),
    (
        "endpointslice-controller",
        &[
            ("get list watch", CORE, "services pods nodes"),
            (
                "get list watch create update patch delete",
                &["discovery.k8s.io"],
                "endpointslices",
            ),
            EVENTS,
        ],
    ),
    (
        "job-controller",
        &[
            ("get list watch update patch", BATCH, "jobs"),
            ("update patch", BATCH, "jobs/status jobs/finalizers"),
            ("get list watch create delete patch", CORE, "pods"),
            EVENTS,
        ],
    ),
    (
        "ttl-after-finished-controller",
        &[("get list watch delete", BATCH, "jobs"), EVENTS],
    ),
    (
        "endpoint-controller",
        &[
            ("get list watch", CORE, "services pods"),
            (
                "get list watch create update patch delete",
                CORE,
                "endpoints",
            ),
            ("create", CORE, "endpoints/restricted"),
            EVENTS,
        ],
    ),
    (
        "node-controller",
        &[
            ("get list watch update patch delete", CORE, "nodes"),
            ("update patch", CORE, "nodes/status pods/status"),
            ("get list watch delete", CORE, "pods"),
            EVENTS,
        ],
    ),
    (
        "pod-garbage-collector",
        &[
            ("list watch delete", CORE, "pods"),
            ("get list watch", CORE, "nodes"),
            ("patch", CORE, "pods/status"),
        ],
    ),
    (
        "horizontal-pod-autoscaler",
        &[
            (
                "get list watch",
                &["autoscaling"],
                "horizontalpodautoscalers",
            ),
            (
                "update patch",
                &["autoscaling"],
                "horizontalpodautoscalers/status",
            ),
            ("get update patch", ANY, "*/scale"),
            ("list watch", &["", "metrics.k8s.io"], "pods"),
            (
                "get list watch",
                &["custom.metrics.k8s.io", "external.metrics.k8s.io"],
                "*",
            ),
            EVENTS,
        ],
    ),
    (
        "persistent-volume-binder",
        &[
            (
                "get list watch create update patch delete",
                CORE,
                "persistentvolumes",
            ),
            (
                "get list watch update patch",
                CORE,
                "persistentvolumeclaims",
            ),
            (
                "update patch",
                CORE,
                "persistentvolumes/status persistentvolumeclaims/status",
            ),
            // To delete the directories of local volumes.
            ("delete", CORE, "nodes/proxy"),
            EVENTS,
        ],
    ),
    (
        "attachdetach-controller",
        &[
            ("get create delete", STORAGE, "volumeattachments"),
            // In-tree volumes have no attacher that would.
            ("patch", STORAGE, "volumeattachments/status"),
            ("patch", CORE, "nodes/status"),
            EVENTS,
        ],
    ),
    (
        "ephemeral-volume-controller",
        &[
            ("get list watch", CORE, "pods"),
            ("update", CORE, "pods/finalizers"),
            ("get list watch create", CORE, "persistentvolumeclaims"),
            EVENTS,
        ],
    ),
    (
        "resource-claim-controller",
        &[
            ("get list watch", CORE, "pods"),
            ("update patch", CORE, "pods/status"),
            (
                "get list watch create update patch delete",
                DEVICES,
                "resourceclaims",
            ),
            (
                "update patch",
                DEVICES,
                "resourceclaims/status resourceclaims/binding",
            ),
            EVENTS,
        ],
    ),
    (
        "device-taint-eviction-controller",
        &[
            ("get list watch delete", CORE, "pods"),
            ("update patch", CORE, "pods/status"),
            ("update patch", DEVICES, "devicetaintrules/status"),
            EVENTS,
        ],
    ),
    (
        "pvc-protection-controller",
        &[
            (
                "get list watch update patch",
                CORE,
                "persistentvolumeclaims",
            ),
            ("get list watch", CORE, "pods"),
        ],
    ),
    (
        "pv-protection-controller",
        &[("get list watch update patch", CORE, "persistentvolumes")],
    ),
    (
        "volumeattributesclass-protection-controller",
        &[(
            "get list watch update patch",
            STORAGE,
            "volumeattributesclasses",
        )],
    ),
    (
        "service-controller",
        &[
            ("get list watch", CORE, "services"),
            ("update patch", CORE, "services/status"),
            EVENTS,
        ],
    ),
    (
        "ingress-controller",
        &[
            (
                "get list watch",
                &["networking.k8s.io"],
                "ingresses ingressclasses",
            ),
            ("update patch", &["networking.k8s.io"], "ingresses/status"),
            EVENTS,
        ],
    ),
    (
        "service-account-controller",
        &[("create", CORE, "serviceaccounts"), EVENTS],
    ),
    (
        "root-ca-cert-publisher",
        &[("create update patch", CORE, "configmaps"), EVENTS],
    ),
    (
        "clusterrole-aggregation-controller",
        &[(
            "escalate get list watch update patch",
            &["rbac.authorization.k8s.io"],
            "clusterroles",
        )],
    ),
    (
        "certificate-controller",
        &[
            (
                "get list watch delete",
                CERTIFICATES,
                "certificatesigningrequests",
            ),
            (
                "update patch",
                CERTIFICATES,
                "certificatesigningrequests/approval certificatesigningrequests/status",
            ),
            ("approve sign", CERTIFICATES, "signers"),
            ("create", &["authorization.k8s.io"], "subjectaccessreviews"),
            EVENTS,
        ],
    ),
    (
        "serviceaccount-token-controller",
        &[
            ("get", CORE, "serviceaccounts"),
            ("create", CORE, "serviceaccounts/token"),
            ("update patch delete", CORE, "secrets"),
        ],
    ),
    (
        "namespace-controller",
        &[
            (
                "update patch",
                CORE,
                "namespaces/finalize namespaces/status",
            ),
            ("get list watch delete deletecollection", ANY, "*"),
        ],
    ),
    (
        "gateway-controller",
        &[
            (
                "patch",
                &["gateway.networking.k8s.io"],
                "gatewayclasses/status gateways/status httproutes/status grpcroutes/status",
            ),
            ("create patch delete", CORE, "services secrets"),
            EVENTS,
        ],
    ),
    (
        "validatingadmissionpolicy-status-controller",
        &[
            (
                "get list watch",
                &["admissionregistration.k8s.io"],
                "validatingadmissionpolicies",
            ),
            (
                "get update patch",
                &["admissionregistration.k8s.io"],
                "validatingadmissionpolicies/status",
            ),
            EVENTS,
        ],
    ),
    ("token-cleaner", &[("delete", CORE, "secrets")]),
    (
        "generic-garbage-collector",
        &[("get list watch patch update delete", ANY, "*"), EVENTS],
    ),
];

/// Roles of other subjects.
const ROLES: &[(&str, &[Row])] = &[
    // All controllers share one watch per resource, like upstream's informers.
    (CONTROLLER_MANAGER, &[("list watch", ANY, "*"), EVENTS]),
    (
        SCHEDULER,
        &[
            (
                "get list watch",
                CORE,
                "nodes namespaces services replicationcontrollers",
            ),
            ("get list watch delete", CORE, "pods"),
            ("create", CORE, "pods/binding bindings"),
            ("update patch", CORE, "pods/status"),
            (
                "get list watch update patch",
                CORE,
                "persistentvolumes persistentvolumeclaims",
            ),
            ("update", CORE, "pods/finalizers"),
            (
                "get list watch",
                DEVICES,
                "deviceclasses devicetaintrules resourceslices",
            ),
            (
                "get list watch create update patch delete",
                DEVICES,
                "resourceclaims",
            ),
            (
                "update patch",
                DEVICES,
                "resourceclaims/status resourceclaims/binding",
            ),
            EVENTS,
        ],
    ),
    (
        NODE_ROLE,
        &[
            ("get list watch", CORE, "services"),
            ("get", CORE, "endpoints"),
            ("get list watch", &["node.k8s.io"], "runtimeclasses"),
            ("get list watch", STORAGE, "csidrivers"),
            ("get list watch", CERTIFICATES, "clustertrustbundles"),
            // A kubelet asks for its certificates. NodeRestriction checks whose.
            (
                "create get list watch",
                CERTIFICATES,
                "certificatesigningrequests",
            ),
            // The agent also does the work of kube-proxy and of cluster DNS.
            ("get list watch", &["discovery.k8s.io"], "endpointslices"),
            // It also serves Ingresses.
            (
                "get list watch",
                &["networking.k8s.io"],
                "networkpolicies ingresses ingressclasses",
            ),
            EVENTS,
            // To authenticate clients of the agent's own HTTPS port.
            ("create", &["authentication.k8s.io"], "tokenreviews"),
            (
                "create",
                &["authorization.k8s.io"],
                "subjectaccessreviews localsubjectaccessreviews",
            ),
        ],
    ),
];

/// The policy for components.
pub(crate) static BUILT_IN: LazyLock<Policy> = LazyLock::new(|| {
    let mut roles: Vec<(String, Vec<PolicyRule>)> = ROLES
        .iter()
        .map(|(name, rows)| ((*name).to_owned(), rules(rows)))
        .collect();

    let bind = |subject, role: String| Binding {
        name: String::new(),
        subject,
        role,
        namespace: None,
    };

    // They look up the served kinds before the default roles exist.
    let discovery = PolicyRule {
        non_resource_urls: Some(words("/api /api/* /apis /apis/* /openapi/v3/*")),
        verbs: words("get"),
        ..PolicyRule::default()
    };
    roles
        .iter_mut()
        .filter(|(name, _)| name != NODE_ROLE)
        .for_each(|(_, rules)| rules.push(discovery.clone()));

    // By name: other Leases elect leaders, and keep nodes alive.
    if let Some((_, of_scheduler)) = roles.iter_mut().find(|(name, _)| name == SCHEDULER) {
        let mut lease = rules(&[("create patch", &["coordination.k8s.io"], "leases")]);
        lease[0].resource_names = Some(words("kontiki-device-allocator"));
        of_scheduler.append(&mut lease);
    }

    let mut bindings: Vec<Binding> = [CONTROLLER_MANAGER, SCHEDULER]
        .map(|user| bind(Subject::User(user.to_owned()), user.to_owned()))
        .into();
    for (controller, rows) in CONTROLLERS {
        let role = format!("system:controller:{controller}");
        roles.push((role.clone(), rules(rows)));
        bindings.push(bind(Subject::User(component(controller).name), role));
    }
    Policy::new(roles, bindings)
});

fn rules(rows: &[Row]) -> Vec<PolicyRule> {
    let rule = |(verbs, groups, resources): &Row| PolicyRule {
        verbs: words(verbs),
        api_groups: Some(groups.iter().map(|group| (*group).to_owned()).collect()),
        resources: Some(words(resources)),
        ..PolicyRule::default()
    };
    rows.iter().map(rule).collect()
}

fn words(text: &str) -> Vec<String> {
    text.split(' ').map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use kontiki_kinds::catalog::User;

    use super::*;
    use crate::authentication::user::service_account;
    use crate::authorization::rbac::Roles as _;
    use crate::authorization::testing::on;

    fn may(user: &User, verb: &'static str, place: &'static str) -> bool {
        BUILT_IN.allows(user, &on(verb, place))
    }

    #[test]
    fn controllers_have_only_the_rights_of_their_role() {
        for (controller, verb, place, expected) in [
            ("replication-controller", "create", ":a:pods:", true),
            (
                "replication-controller",
                "patch",
                ":a:replicationcontrollers/status:web",
                true,
            ),
            ("replication-controller", "get", ":a:secrets:s", false),
            (
                "replication-controller",
                "patch",
                "batch:a:jobs/status:j",
                false,
            ),
            ("job-controller", "patch", "batch:a:jobs/status:j", true),
            ("job-controller", "get", ":a:pods:p", true),
            ("job-controller", "delete", "batch:a:jobs:j", false),
            (
                "statefulset-controller",
                "create",
                ":a:persistentvolumeclaims:",
                true,
            ),
            (
                "statefulset-controller",
                "delete",
                ":a:persistentvolumeclaims:c",
                false,
            ),
            (
                "daemon-set-controller",
                "create",
                "apps:a:controllerrevisions:",
                true,
            ),
            ("daemon-set-controller", "patch", "::nodes:n", false),
            ("cronjob-controller", "create", "batch:a:jobs:", true),
            ("cronjob-controller", "create", ":a:pods:", false),
            (
                "disruption-controller",
                "patch",
                "policy:a:poddisruptionbudgets/status:b",
                true,
            ),
            ("disruption-controller", "delete", ":a:pods:p", false),
            (
                "endpointslice-controller",
                "delete",
                "discovery.k8s.io:a:endpointslices:s",
                true,
            ),
            (
                "endpointslice-controller",
                "patch",
                ":a:services:web",
                false,
            ),
            (
                "ttl-after-finished-controller",
                "delete",
                "batch:a:jobs:j",
                true,
            ),
            (
                "ttl-after-finished-controller",
                "delete",
                ":a:pods:p",
                false,
            ),
            ("endpoint-controller", "patch", ":a:endpoints:web", true),
            ("endpoint-controller", "delete", ":a:services:web", false),
            ("node-controller", "patch", "::nodes:n", true),
            ("node-controller", "create", ":a:pods:", false),
            ("pod-garbage-collector", "delete", ":a:pods:p", true),
            ("pod-garbage-collector", "patch", "::nodes:n", false),
            (
                "horizontal-pod-autoscaler",
                "patch",
                "apps:a:deployments/scale:d",
                true,
            ),
            (
                "horizontal-pod-autoscaler",
                "patch",
                "apps:a:deployments:d",
                false,
            ),
            (
                "persistent-volume-binder",
                "delete",
                "::nodes/proxy:n",
                true,
            ),
            ("persistent-volume-binder", "get", "::nodes/proxy:n", false),
            (
                "persistent-volume-binder",
                "delete",
                ":a:persistentvolumeclaims:c",
                false,
            ),
            (
                "ephemeral-volume-controller",
                "create",
                ":a:persistentvolumeclaims:",
                true,
            ),
            ("ephemeral-volume-controller", "create", ":a:pods:", false),
            (
                "pvc-protection-controller",
                "patch",
                ":a:persistentvolumeclaims:c",
                true,
            ),
            (
                "pv-protection-controller",
                "patch",
                "::persistentvolumes:v",
                true,
            ),
            (
                "pv-protection-controller",
                "delete",
                "::persistentvolumes:v",
                false,
            ),
            (
                "volumeattributesclass-protection-controller",
                "patch",
                "storage.k8s.io::volumeattributesclasses:c",
                true,
            ),
            (
                "service-controller",
                "patch",
                ":a:services/status:web",
                true,
            ),
            ("service-controller", "patch", ":a:services:web", false),
            (
                "ingress-controller",
                "patch",
                "networking.k8s.io:a:ingresses/status:web",
                true,
            ),
            (
                "ingress-controller",
                "patch",
                "networking.k8s.io:a:ingresses:web",
                false,
            ),
            ("ingress-controller", "get", ":a:secrets:tls", false),
            (
                "service-account-controller",
                "create",
                ":a:serviceaccounts:",
                true,
            ),
            (
                "service-account-controller",
                "create",
                ":a:serviceaccounts/token:default",
                false,
            ),
            ("root-ca-cert-publisher", "create", ":a:configmaps:", true),
            ("root-ca-cert-publisher", "get", ":a:configmaps:c", false),
            (
                "namespace-controller",
                "update",
                "::namespaces/finalize:a",
                true,
            ),
            ("namespace-controller", "create", ":a:pods:", false),
            (
                "generic-garbage-collector",
                "delete",
                "x.io:a:widgets:w",
                true,
            ),
            (
                "generic-garbage-collector",
                "create",
                "x.io:a:widgets:",
                false,
            ),
            (
                "clusterrole-aggregation-controller",
                "patch",
                "rbac.authorization.k8s.io::clusterroles:view",
                true,
            ),
            (
                "clusterrole-aggregation-controller",
                "patch",
                "rbac.authorization.k8s.io:a:roles:r",
                false,
            ),
            (
                "certificate-controller",
                "patch",
                "certificates.k8s.io::certificatesigningrequests/approval:r",
                true,
            ),
            (
                "certificate-controller",
                "create",
                "certificates.k8s.io::certificatesigningrequests:",
                false,
            ),
            (
                "serviceaccount-token-controller",
                "create",
                ":a:serviceaccounts/token:default",
                true,
            ),
            (
                "serviceaccount-token-controller",
                "get",
                ":a:secrets:s",
                false,
            ),
            (SCHEDULER, "create", ":a:pods/binding:p", true),
            (SCHEDULER, "get", ":a:secrets:s", false),
            (SCHEDULER, "patch", "coordination.k8s.io:a:leases:l", false),
            (SCHEDULER, "patch", ":a:persistentvolumeclaims:c", true),
            (CONTROLLER_MANAGER, "watch", "x.io::widgets:", true),
            (CONTROLLER_MANAGER, "patch", ":a:pods:p", false),
        ] {
            assert_eq!(
                may(&component(controller), verb, place),
                expected,
                "{controller} {verb} {place}"
            );
        }
    }

    #[test]
    fn controller_rights_require_the_kube_system_namespace() {
        let impostor = service_account("default", "generic-garbage-collector");
        assert!(!may(&impostor, "delete", ":a:pods:p"));
    }
}
