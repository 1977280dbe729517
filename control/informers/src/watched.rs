//! The watch events that controllers and the scheduler receive.

use std::sync::Arc;

use k8s_openapi::api::admissionregistration::v1::ValidatingAdmissionPolicy;
use k8s_openapi::api::apps::v1::{
    ControllerRevision, DaemonSet, Deployment, ReplicaSet, StatefulSet,
};
use k8s_openapi::api::autoscaling::v2::HorizontalPodAutoscaler;
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::certificates::v1::CertificateSigningRequest;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{
    ConfigMap, Endpoints, Namespace, Node, PersistentVolume, PersistentVolumeClaim, Pod,
    PodTemplateSpec, ReplicationController, ResourceQuota, Secret, Service, ServiceAccount,
};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::{Ingress, IngressClass};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::api::rbac::v1::ClusterRole;
use k8s_openapi::api::resource::v1::{
    DeviceClass, DeviceTaintRule, ResourceClaim, ResourceClaimTemplate, ResourceSlice,
};
use k8s_openapi::api::storage::v1::{
    CSIDriver, CSINode, CSIStorageCapacity, StorageClass, VolumeAttachment, VolumeAttributesClass,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::cache::WatchEvent;
use crate::codec::codecs;
use crate::measurement::Measurement;
use crate::object::Custom;
use crate::resource::{Key, Resource, Served};

/// Calls a macro with all kinds that are cached in full: variant, field, type, resource.
#[macro_export]
macro_rules! with_kinds {
    ($callback:ident $($more:tt)*) => {
        $callback! {
            $($more)*
            Pod, pods, Pod, Resource::POD;
            Node, nodes, Node, Resource::NODE;
            Lease, leases, Lease, Resource::LEASE;
            Namespace, namespaces, Namespace, Resource::NAMESPACE;
            ReplicationController, replication_controllers, ReplicationController, Resource::REPLICATION_CONTROLLER;
            ReplicaSet, replica_sets, ReplicaSet, Resource::REPLICA_SET;
            Deployment, deployments, Deployment, Resource::DEPLOYMENT;
            StatefulSet, stateful_sets, StatefulSet, Resource::STATEFUL_SET;
            DaemonSet, daemon_sets, DaemonSet, Resource::DAEMON_SET;
            ControllerRevision, revisions, ControllerRevision, Resource::CONTROLLER_REVISION;
            PersistentVolumeClaim, claims, PersistentVolumeClaim, Resource::PERSISTENT_VOLUME_CLAIM;
            PersistentVolume, volumes, PersistentVolume, Resource::PERSISTENT_VOLUME;
            StorageClass, storage_classes, StorageClass, Resource::STORAGE_CLASS;
            VolumeAttributesClass, attributes_classes, VolumeAttributesClass, Resource::VOLUME_ATTRIBUTES_CLASS;
            CSINode, csi_nodes, CSINode, Resource::CSI_NODE;
            CSIDriver, csi_drivers, CSIDriver, Resource::CSI_DRIVER;
            CSIStorageCapacity, capacities, CSIStorageCapacity, Resource::CSI_STORAGE_CAPACITY;
            VolumeAttachment, attachments, VolumeAttachment, Resource::VOLUME_ATTACHMENT;
            DeviceClass, device_classes, DeviceClass, Resource::DEVICE_CLASS;
            DeviceTaintRule, device_taint_rules, DeviceTaintRule, Resource::DEVICE_TAINT_RULE;
            ResourceClaim, resource_claims, ResourceClaim, Resource::RESOURCE_CLAIM;
            ResourceClaimTemplate, claim_templates, ResourceClaimTemplate, Resource::RESOURCE_CLAIM_TEMPLATE;
            ResourceSlice, resource_slices, ResourceSlice, Resource::RESOURCE_SLICE;
            Job, jobs, Job, Resource::JOB;
            CronJob, cron_jobs, CronJob, Resource::CRON_JOB;
            PodDisruptionBudget, budgets, PodDisruptionBudget, Resource::POD_DISRUPTION_BUDGET;
            HorizontalPodAutoscaler, autoscalers, HorizontalPodAutoscaler, Resource::HORIZONTAL_POD_AUTOSCALER;
            Service, services, Service, Resource::SERVICE;
            Endpoints, endpoints, Endpoints, Resource::ENDPOINTS;
            EndpointSlice, endpoint_slices, EndpointSlice, Resource::ENDPOINT_SLICE;
            Ingress, ingresses, Ingress, Resource::INGRESS;
            IngressClass, ingress_classes, IngressClass, Resource::INGRESS_CLASS;
            ResourceQuota, quotas, ResourceQuota, Resource::RESOURCE_QUOTA;
            ServiceAccount, service_accounts, ServiceAccount, Resource::SERVICE_ACCOUNT;
            ClusterRole, cluster_roles, ClusterRole, Resource::CLUSTER_ROLE;
            ValidatingAdmissionPolicy, validating_policies, ValidatingAdmissionPolicy,
                Resource::VALIDATING_ADMISSION_POLICY;
            CertificateSigningRequest, certificate_requests, CertificateSigningRequest,
                Resource::CERTIFICATE_SIGNING_REQUEST;
        }
    };
}

/// Works like [`with_kinds`], plus the kinds of which a field selector chooses the cached objects.
#[macro_export]
macro_rules! with_caches {
    ($callback:ident) => {
        $crate::with_kinds! {
            $callback
            RootCa, root_cas, ConfigMap, Resource::CONFIG_MAP;
            TokenSecret, token_secrets, Secret, Resource::SECRET;
            JoinToken, join_tokens, Secret, Resource::SECRET;
            TlsSecret, tls_secrets, Secret, Resource::SECRET;
            GatewaySecret, gateway_secrets, Secret, Resource::SECRET;
        }
    };
}

macro_rules! define_watched {
    ($($variant:ident, $field:ident, $type:ty, $resource:expr;)*) => {
        /// A watch event of any kind.
        #[derive(Clone, Debug)]
        pub enum Watched {
            $($variant(WatchEvent<$type>),)*
            Custom(Resource, WatchEvent<Custom>),
            /// Kinds that are only in the ownership graph.
            Other(Resource, WatchEvent<ObjectMeta>),
            /// All kinds that the server offers now.
            Kinds(Vec<Served>),
            /// The latest measurement for an autoscaler; `None` once it no longer holds.
            Measured(Key, Option<Arc<Measurement>>),
        }
    };
}
with_caches!(define_watched);

macro_rules! define_codecs {
    ($($variant:ident, $field:ident, $type:ty, $resource:expr;)*) => {
        codecs!($($type,)* ConfigMap, PodTemplateSpec, Secret);
    };
}
with_kinds!(define_codecs);
