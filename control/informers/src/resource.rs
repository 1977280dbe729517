//! Identifies API objects by resource, namespace and name, and builds their URL paths.

use std::borrow::Cow;

use k8s_openapi::api::{
    admissionregistration, apps, autoscaling, batch, certificates, coordination, core, discovery,
    networking, policy, rbac, resource, storage,
};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions;
use k8s_openapi::kube_aggregator::pkg::apis::apiregistration;
use k8s_openapi::{ClusterResourceScope, NamespaceResourceScope};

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

trait Scope {
    const IS_NAMESPACED: bool;
}

impl Scope for NamespaceResourceScope {
    const IS_NAMESPACED: bool = true;
}

impl Scope for ClusterResourceScope {
    const IS_NAMESPACED: bool = false;
}

impl Resource {
    const fn of<K: k8s_openapi::Resource<Scope: Scope>>() -> Self {
        Self {
            group: Cow::Borrowed(K::GROUP),
            version: Cow::Borrowed(K::VERSION),
            kind: Cow::Borrowed(K::KIND),
            plural: Cow::Borrowed(K::URL_PATH_SEGMENT),
            namespaced: K::Scope::IS_NAMESPACED,
        }
    }

    pub const POD: Self = Self::of::<core::v1::Pod>();
    pub const NODE: Self = Self::of::<core::v1::Node>();
    pub const NAMESPACE: Self = Self::of::<core::v1::Namespace>();
    pub const REPLICATION_CONTROLLER: Self = Self::of::<core::v1::ReplicationController>();
    pub const DEPLOYMENT: Self = Self::of::<apps::v1::Deployment>();
    pub const REPLICA_SET: Self = Self::of::<apps::v1::ReplicaSet>();
    pub const STATEFUL_SET: Self = Self::of::<apps::v1::StatefulSet>();
    pub const DAEMON_SET: Self = Self::of::<apps::v1::DaemonSet>();
    pub const CONTROLLER_REVISION: Self = Self::of::<apps::v1::ControllerRevision>();
    pub const PERSISTENT_VOLUME_CLAIM: Self = Self::of::<core::v1::PersistentVolumeClaim>();
    pub const PERSISTENT_VOLUME: Self = Self::of::<core::v1::PersistentVolume>();
    pub const STORAGE_CLASS: Self = Self::of::<storage::v1::StorageClass>();
    pub const VOLUME_ATTRIBUTES_CLASS: Self = Self::of::<storage::v1::VolumeAttributesClass>();
    pub const CSI_NODE: Self = Self::of::<storage::v1::CSINode>();
    pub const CSI_DRIVER: Self = Self::of::<storage::v1::CSIDriver>();
    pub const CSI_STORAGE_CAPACITY: Self = Self::of::<storage::v1::CSIStorageCapacity>();
    pub const VOLUME_ATTACHMENT: Self = Self::of::<storage::v1::VolumeAttachment>();
    pub const DEVICE_CLASS: Self = Self::of::<resource::v1::DeviceClass>();
    pub const DEVICE_TAINT_RULE: Self = Self::of::<resource::v1::DeviceTaintRule>();
    pub const RESOURCE_CLAIM: Self = Self::of::<resource::v1::ResourceClaim>();
    pub const RESOURCE_CLAIM_TEMPLATE: Self = Self::of::<resource::v1::ResourceClaimTemplate>();
    pub const RESOURCE_SLICE: Self = Self::of::<resource::v1::ResourceSlice>();
    pub const SERVICE: Self = Self::of::<core::v1::Service>();
    pub const ENDPOINTS: Self = Self::of::<core::v1::Endpoints>();
    pub const ENDPOINT_SLICE: Self = Self::of::<discovery::v1::EndpointSlice>();
    pub const INGRESS: Self = Self::of::<networking::v1::Ingress>();
    pub const INGRESS_CLASS: Self = Self::of::<networking::v1::IngressClass>();
    pub const CONFIG_MAP: Self = Self::of::<core::v1::ConfigMap>();
    pub const RESOURCE_QUOTA: Self = Self::of::<core::v1::ResourceQuota>();
    pub const SECRET: Self = Self::of::<core::v1::Secret>();
    pub const SERVICE_ACCOUNT: Self = Self::of::<core::v1::ServiceAccount>();
    pub const EVENT: Self = Self::of::<core::v1::Event>();
    pub const JOB: Self = Self::of::<batch::v1::Job>();
    pub const CRON_JOB: Self = Self::of::<batch::v1::CronJob>();
    pub const POD_DISRUPTION_BUDGET: Self = Self::of::<policy::v1::PodDisruptionBudget>();
    pub const HORIZONTAL_POD_AUTOSCALER: Self =
        Self::of::<autoscaling::v2::HorizontalPodAutoscaler>();
    pub const CERTIFICATE_SIGNING_REQUEST: Self =
        Self::of::<certificates::v1::CertificateSigningRequest>();
    pub const CLUSTER_ROLE: Self = Self::of::<rbac::v1::ClusterRole>();
    pub const CUSTOM_RESOURCE_DEFINITION: Self =
        Self::of::<apiextensions::v1::CustomResourceDefinition>();
    pub const API_SERVICE: Self = Self::of::<apiregistration::v1::APIService>();
    pub const VALIDATING_ADMISSION_POLICY: Self =
        Self::of::<admissionregistration::v1::ValidatingAdmissionPolicy>();
    pub const LEASE: Self = Self::of::<coordination::v1::Lease>();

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
