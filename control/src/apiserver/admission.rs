//! The admission chain, and the plugins that depend on authorization.

mod certificate_signers;
pub(crate) mod node_restriction;

use kontiki_kinds::admission::{
    Plugin, certificate_subject_restriction::CertificateSubjectRestriction, default_ingress_class::DefaultIngressClass,
    default_storage_class::DefaultStorageClass, default_toleration_seconds::DefaultTolerationSeconds,
    host_image::HostImage, ingress_warnings::IngressWarnings, limit_ranger::LimitRanger,
    persistent_volume_claim_resize::PersistentVolumeClaimResize, pod_resize_validator::PodResizeValidator,
    pod_security::PodSecurity, pod_topology_labels::PodTopologyLabels, priority::Priority, runtime_class::RuntimeClass,
    service_account::ServiceAccount, storage_object_in_use_protection::StorageObjectInUseProtection,
    taint_nodes_by_condition::TaintNodesByCondition, unserved::Unserved,
};

use self::certificate_signers::{CertificateApproval, CertificateSigning, ClusterTrustBundleAttest};
use crate::auth::authorization::RoleEscalation;

/// In the order of upstream's chain. Policies and webhooks follow, and `ResourceQuota` runs when the write commits.
pub(crate) static PLUGINS: &[&dyn Plugin] = &[
    &LimitRanger,
    &ServiceAccount,
    &node_restriction::NodeRestriction,
    &TaintNodesByCondition,
    &PodSecurity,
    &Priority,
    &DefaultTolerationSeconds,
    &HostImage,
    &DefaultStorageClass,
    &StorageObjectInUseProtection,
    &PersistentVolumeClaimResize,
    &RuntimeClass,
    &CertificateApproval,
    &CertificateSigning,
    &ClusterTrustBundleAttest,
    &CertificateSubjectRestriction,
    &DefaultIngressClass,
    &PodTopologyLabels,
    &RoleEscalation,
    &PodResizeValidator,
    &Unserved,
    &IngressWarnings,
];
