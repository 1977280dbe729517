//! Identifies API objects by resource, namespace and name, and builds their URL paths.

use std::borrow::Cow;

/// A resource, with all that is needed for URLs and objects.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Resource {
    /// `""` for the core group.
    pub group: Cow<'static, str>,
    pub version: Cow<'static, str>,
    pub kind: Cow<'static, str>,
    pub plural: Cow<'static, str>,
    pub namespaced: bool,
}

impl Resource {
    const fn built_in(
        group: &'static str,
        kind: &'static str,
        plural: &'static str,
        namespaced: bool,
    ) -> Self {
        Self::versioned(group, "v1", kind, plural, namespaced)
    }

    const fn versioned(
        group: &'static str,
        version: &'static str,
        kind: &'static str,
        plural: &'static str,
        namespaced: bool,
    ) -> Self {
        Self {
            group: Cow::Borrowed(group),
            version: Cow::Borrowed(version),
            kind: Cow::Borrowed(kind),
            plural: Cow::Borrowed(plural),
            namespaced,
        }
    }

    pub const POD: Self = Self::built_in("", "Pod", "pods", true);
    pub const NODE: Self = Self::built_in("", "Node", "nodes", false);
    pub const NAMESPACE: Self = Self::built_in("", "Namespace", "namespaces", false);
    pub const REPLICATION_CONTROLLER: Self =
        Self::built_in("", "ReplicationController", "replicationcontrollers", true);
    pub const DEPLOYMENT: Self = Self::built_in("apps", "Deployment", "deployments", true);
    pub const REPLICA_SET: Self = Self::built_in("apps", "ReplicaSet", "replicasets", true);
    pub const STATEFUL_SET: Self = Self::built_in("apps", "StatefulSet", "statefulsets", true);
    pub const DAEMON_SET: Self = Self::built_in("apps", "DaemonSet", "daemonsets", true);
    pub const CONTROLLER_REVISION: Self =
        Self::built_in("apps", "ControllerRevision", "controllerrevisions", true);
    pub const PERSISTENT_VOLUME_CLAIM: Self =
        Self::built_in("", "PersistentVolumeClaim", "persistentvolumeclaims", true);
    pub const PERSISTENT_VOLUME: Self =
        Self::built_in("", "PersistentVolume", "persistentvolumes", false);
    pub const STORAGE_CLASS: Self =
        Self::built_in("storage.k8s.io", "StorageClass", "storageclasses", false);
    pub const VOLUME_ATTRIBUTES_CLASS: Self = Self::built_in(
        "storage.k8s.io",
        "VolumeAttributesClass",
        "volumeattributesclasses",
        false,
    );
    pub const CSI_NODE: Self = Self::built_in("storage.k8s.io", "CSINode", "csinodes", false);
    pub const CSI_DRIVER: Self = Self::built_in("storage.k8s.io", "CSIDriver", "csidrivers", false);
    pub const CSI_STORAGE_CAPACITY: Self = Self::built_in(
        "storage.k8s.io",
        "CSIStorageCapacity",
        "csistoragecapacities",
        true,
    );
    pub const VOLUME_ATTACHMENT: Self = Self::built_in(
        "storage.k8s.io",
        "VolumeAttachment",
        "volumeattachments",
        false,
    );
    pub const SERVICE: Self = Self::built_in("", "Service", "services", true);
    pub const ENDPOINTS: Self = Self::built_in("", "Endpoints", "endpoints", true);
    pub const ENDPOINT_SLICE: Self =
        Self::built_in("discovery.k8s.io", "EndpointSlice", "endpointslices", true);
    pub const INGRESS: Self = Self::built_in("networking.k8s.io", "Ingress", "ingresses", true);
    pub const INGRESS_CLASS: Self =
        Self::built_in("networking.k8s.io", "IngressClass", "ingressclasses", false);
    pub const CONFIG_MAP: Self = Self::built_in("", "ConfigMap", "configmaps", true);
    pub const RESOURCE_QUOTA: Self = Self::built_in("", "ResourceQuota", "resourcequotas", true);
    pub const SECRET: Self = Self::built_in("", "Secret", "secrets", true);
    pub const SERVICE_ACCOUNT: Self = Self::built_in("", "ServiceAccount", "serviceaccounts", true);
    pub const EVENT: Self = Self::built_in("", "Event", "events", true);
    pub const JOB: Self = Self::built_in("batch", "Job", "jobs", true);
    pub const CRON_JOB: Self = Self::built_in("batch", "CronJob", "cronjobs", true);
    pub const POD_DISRUPTION_BUDGET: Self = Self::built_in(
        "policy",
        "PodDisruptionBudget",
        "poddisruptionbudgets",
        true,
    );
    pub const HORIZONTAL_POD_AUTOSCALER: Self = Self::versioned(
        "autoscaling",
        "v2",
        "HorizontalPodAutoscaler",
        "horizontalpodautoscalers",
        true,
    );
    pub const CERTIFICATE_SIGNING_REQUEST: Self = Self::built_in(
        "certificates.k8s.io",
        "CertificateSigningRequest",
        "certificatesigningrequests",
        false,
    );
    pub const CLUSTER_ROLE: Self = Self::built_in(
        "rbac.authorization.k8s.io",
        "ClusterRole",
        "clusterroles",
        false,
    );
    pub const CUSTOM_RESOURCE_DEFINITION: Self = Self::built_in(
        "apiextensions.k8s.io",
        "CustomResourceDefinition",
        "customresourcedefinitions",
        false,
    );
    pub const API_SERVICE: Self =
        Self::built_in("apiregistration.k8s.io", "APIService", "apiservices", false);
    pub const VALIDATING_ADMISSION_POLICY: Self = Self::built_in(
        "admissionregistration.k8s.io",
        "ValidatingAdmissionPolicy",
        "validatingadmissionpolicies",
        false,
    );
    pub const LEASE: Self = Self::built_in("coordination.k8s.io", "Lease", "leases", true);

    /// `v1`, `batch/v1`.
    pub fn api_version(&self) -> String {
        if self.group.is_empty() {
            self.version.to_string()
        } else {
            format!("{}/{}", self.group, self.version)
        }
    }

    /// Path of the collection. An empty `namespace` means all namespaces.
    pub fn path(&self, namespace: &str) -> String {
        let root = if self.group.is_empty() {
            "/api"
        } else {
            "/apis"
        };
        let api_version = self.api_version();
        let plural = &self.plural;
        if self.namespaced && !namespace.is_empty() {
            format!("{root}/{api_version}/namespaces/{namespace}/{plural}")
        } else {
            format!("{root}/{api_version}/{plural}")
        }
    }
}

/// A kind that the server offers.
#[derive(Clone, Debug)]
pub struct Served {
    pub resource: Resource,
    /// Supports `list` and `watch`.
    pub watchable: bool,
    /// Supports `list` and `delete`.
    pub deletable: bool,
}

/// Namespace (empty for cluster-scoped objects) and name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Key {
    pub namespace: String,
    pub name: String,
}

impl Key {
    pub fn new(namespace: impl Into<String>, name: impl Into<String>) -> Self {
        Self {
            namespace: namespace.into(),
            name: name.into(),
        }
    }

    pub fn cluster(name: impl Into<String>) -> Self {
        Self::new("", name)
    }
}

impl std::fmt::Display for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.namespace.is_empty() {
            f.write_str(&self.name)
        } else {
            write!(f, "{}/{}", self.namespace, self.name)
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Target {
    pub resource: Resource,
    pub key: Key,
}

impl Target {
    pub fn new(resource: Resource, namespace: impl Into<String>, name: impl Into<String>) -> Self {
        Self {
            resource,
            key: Key::new(namespace, name),
        }
    }

    pub fn path(&self) -> String {
        let mut path = self.resource.path(&self.key.namespace) + "/";
        // The names of roles and bindings may hold nearly any character.
        for byte in self.key.name.bytes() {
            if byte.is_ascii_alphanumeric() || b"-._~:".contains(&byte) {
                path.push(byte.into());
            } else {
                path += &format!("%{byte:02X}");
            }
        }
        path
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_one_segment_of_the_path() {
        assert_eq!(
            Target::new(Resource::CLUSTER_ROLE, "", "team:a b?#é").path(),
            "/apis/rbac.authorization.k8s.io/v1/clusterroles/team:a%20b%3F%23%C3%A9"
        );
    }
}
