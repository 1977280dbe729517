//! The kinds that the API server describes, and their types in `k8s-openapi`.

use schemars::{JsonSchema, SchemaGenerator};
use serde_json::{Map, Value};

/// The types of each API group and version.
mod types {
    pub(crate) use k8s_openapi::api::admissionregistration::v1 as admissionregistration;
    pub(crate) use k8s_openapi::api::apps::v1 as apps;
    pub(crate) use k8s_openapi::api::authentication::v1 as authentication;
    pub(crate) use k8s_openapi::api::authorization::v1 as authorization;
    pub(crate) use k8s_openapi::api::autoscaling::v1 as autoscaling;
    pub(crate) use k8s_openapi::api::autoscaling::v2 as autoscaling_v2;
    pub(crate) use k8s_openapi::api::batch::v1 as batch;
    pub(crate) use k8s_openapi::api::certificates::v1 as certificates;
    pub(crate) use k8s_openapi::api::coordination::v1 as coordination;
    pub(crate) use k8s_openapi::api::core::v1 as core;
    pub(crate) use k8s_openapi::api::discovery::v1 as discovery;
    pub(crate) use k8s_openapi::api::events::v1 as events;
    pub(crate) use k8s_openapi::api::flowcontrol::v1 as flowcontrol;
    pub(crate) use k8s_openapi::api::networking::v1 as networking;
    pub(crate) use k8s_openapi::api::node::v1 as node;
    pub(crate) use k8s_openapi::api::policy::v1 as policy;
    pub(crate) use k8s_openapi::api::rbac::v1 as rbac;
    pub(crate) use k8s_openapi::api::resource::v1 as resource;
    pub(crate) use k8s_openapi::api::scheduling::v1 as scheduling;
    pub(crate) use k8s_openapi::api::storage::v1 as storage;
    pub(crate) use k8s_openapi::api::storagemigration::v1 as storagemigration;
    pub(crate) use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1 as apiextensions;
    pub(crate) use k8s_openapi::apimachinery::pkg::apis::meta::v1 as meta;
    pub(crate) use k8s_openapi::kube_aggregator::pkg::apis::apiregistration::v1 as apiregistration;
}

/// Adds all kinds to the generator. Returns the names of their schemas, by `GROUP/VERSION/KIND`.
pub(crate) fn describe(generator: &mut SchemaGenerator) -> Map<String, Value> {
    let mut names = Map::new();
    macro_rules! describe {
        ($($group:literal $version:literal $module:ident: $($kind:ident)*;)*) => {
            $($(
                let key = concat!($group, "/", $version, "/", stringify!($kind));
                names.insert(key.to_owned(), add::<types::$module::$kind>(generator));
            )*)*
        };
    }

    describe! {
        "" "v1" core: Binding ComponentStatus ConfigMap Endpoints Event LimitRange Namespace Node PersistentVolume
            PersistentVolumeClaim Pod PodTemplate ReplicationController ResourceQuota Secret Service ServiceAccount;
        "apiregistration.k8s.io" "v1" apiregistration: APIService;
        "apps" "v1" apps: ControllerRevision DaemonSet Deployment ReplicaSet StatefulSet;
        "events.k8s.io" "v1" events: Event;
        "authentication.k8s.io" "v1beta1" authentication: SelfSubjectReview;
        "authentication.k8s.io" "v1" authentication: SelfSubjectReview TokenRequest TokenReview;
        "authorization.k8s.io" "v1" authorization: LocalSubjectAccessReview SelfSubjectAccessReview
            SelfSubjectRulesReview SubjectAccessReview;
        "autoscaling" "v2" autoscaling_v2: HorizontalPodAutoscaler;
        "autoscaling" "v1" autoscaling: HorizontalPodAutoscaler Scale;
        "batch" "v1" batch: CronJob Job;
        "certificates.k8s.io" "v1" certificates: CertificateSigningRequest ClusterTrustBundle PodCertificateRequest;
        "networking.k8s.io" "v1" networking: IPAddress Ingress IngressClass NetworkPolicy ServiceCIDR;
        "policy" "v1" policy: Eviction PodDisruptionBudget;
        "rbac.authorization.k8s.io" "v1" rbac: ClusterRole ClusterRoleBinding Role RoleBinding;
        "storage.k8s.io" "v1" storage: CSIDriver CSINode CSIStorageCapacity StorageClass VolumeAttachment
            VolumeAttributesClass;
        "admissionregistration.k8s.io" "v1" admissionregistration: MutatingAdmissionPolicy
            MutatingAdmissionPolicyBinding MutatingWebhookConfiguration ValidatingAdmissionPolicy
            ValidatingAdmissionPolicyBinding ValidatingWebhookConfiguration;
        "apiextensions.k8s.io" "v1" apiextensions: CustomResourceDefinition;
        "scheduling.k8s.io" "v1" scheduling: PriorityClass;
        "coordination.k8s.io" "v1" coordination: Lease;
        "node.k8s.io" "v1" node: RuntimeClass;
        "discovery.k8s.io" "v1" discovery: EndpointSlice;
        "resource.k8s.io" "v1" resource: DeviceClass DeviceTaintRule ResourceClaim ResourceClaimTemplate
            ResourceSlice;
        "flowcontrol.apiserver.k8s.io" "v1" flowcontrol: FlowSchema PriorityLevelConfiguration;
        "storagemigration.k8s.io" "v1" storagemigration: StorageVersionMigration;
        "" "v1" meta: DeleteOptions Status;
    }
    names
}

fn add<T: JsonSchema>(generator: &mut SchemaGenerator) -> Value {
    generator.subschema_for::<T>();
    T::schema_name().into()
}
