//! The admission chain, and the plugins that depend on authorization.

mod certificate_signers;
pub mod claim_access;
pub mod node_restriction;
mod owner_references;
pub mod volume_move;

use kontiki_kinds::admission::Plugin;
use kontiki_kinds::admission::certificate_subject_restriction::CertificateSubjectRestriction;
use kontiki_kinds::admission::default_ingress_class::DefaultIngressClass;
use kontiki_kinds::admission::default_storage_class::DefaultStorageClass;
use kontiki_kinds::admission::default_toleration_seconds::DefaultTolerationSeconds;
use kontiki_kinds::admission::host_image::HostImage;
use kontiki_kinds::admission::ingress_warnings::IngressWarnings;
use kontiki_kinds::admission::limit_ranger::LimitRanger;
use kontiki_kinds::admission::persistent_volume_claim_resize::PersistentVolumeClaimResize;
use kontiki_kinds::admission::pod_resize_validator::PodResizeValidator;
use kontiki_kinds::admission::pod_security::PodSecurity;
use kontiki_kinds::admission::pod_topology_labels::PodTopologyLabels;
use kontiki_kinds::admission::priority::Priority;
use kontiki_kinds::admission::runtime_class::RuntimeClass;
use kontiki_kinds::admission::service_account::ServiceAccount;
use kontiki_kinds::admission::storage_object_in_use_protection::StorageObjectInUseProtection;
use kontiki_kinds::admission::taint_nodes_by_condition::TaintNodesByCondition;
use kontiki_kinds::admission::unserved::Unserved;

use self::certificate_signers::{
    CertificateApproval, CertificateSigning, ClusterTrustBundleAttest,
};
use self::owner_references::OwnerReferencesPermissionEnforcement;
use crate::authorization::RoleEscalation;

/// The plugins are in the order of upstream's chain. Policies and webhooks follow, and
/// `ResourceQuota` runs when the write commits.
pub static PLUGINS: &[&dyn Plugin] = &[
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

/// Off by default, as upstream. Those that are enabled follow [`PLUGINS`].
pub static OPTIONAL_PLUGINS: &[&dyn Plugin] = &[&OwnerReferencesPermissionEnforcement];
