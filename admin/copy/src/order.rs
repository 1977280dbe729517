//! The order in which objects are written. The objects of one stage are written at once.
//!
//! The target's controllers run meanwhile, and operators start as soon as they are copied. So what
//! a controller would make if it were missing comes before its owner, and before any operator:
//! revisions, claims, Secrets. It gets its owner reference once the owner has a uid, so the garbage
//! collector never sees one that dangles.

use std::fmt;

use crate::object::{Kind, Object};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Stage {
    Namespaces,
    Definitions,
    /// Early, so that the controllers' caches have them when their owners arrive.
    Revisions,
    /// These come before their token Secrets, which would be deleted, and before bindings and
    /// claims.
    AccountsAndClasses,
    Configuration,
    Volumes,
    Claims,
    Services,
    /// These come after the other Services, so that they are not given an address that another is
    /// about to ask for.
    ReaddressedServices,
    /// These come after the claims, which may be older than the limits, and before the pods, which
    /// get defaults from them.
    LimitRanges,
    /// The ReplicaSets of unfinished rollouts start their pods at once, so they come late.
    ActiveRevisions,
    CustomResources,
    OwnedWorkloads,
    Workloads,
    /// A quota refuses everything until its usage is counted, and may be exceeded already.
    Quotas,
    /// Last, because they refuse requests until the pods behind them run.
    Admission,
}

impl Stage {
    pub(crate) fn of(object: &Object) -> Self {
        match object.kind() {
            _ if object.is_revision() => Self::Revisions,
            Kind::Namespace => Self::Namespaces,
            Kind::Definition => Self::Definitions,
            Kind::ClusterRole
            | Kind::CsiDriver
            | Kind::IngressClass
            | Kind::PriorityClass
            | Kind::Role
            | Kind::ServiceAccount
            | Kind::StorageClass => Self::AccountsAndClasses,
            Kind::Volume => Self::Volumes,
            Kind::Claim => Self::Claims,
            Kind::Service => Self::Services,
            Kind::LimitRange => Self::LimitRanges,
            Kind::CronJob
            | Kind::DaemonSet
            | Kind::Deployment
            | Kind::Job
            | Kind::Pod
            | Kind::ReplicaSet
            | Kind::ReplicationController
            | Kind::StatefulSet => match object.owners() {
                [] => Self::Workloads,
                _ => Self::OwnedWorkloads,
            },
            Kind::Quota => Self::Quotas,
            Kind::AdmissionPolicy
            | Kind::AdmissionPolicyBinding
            | Kind::ApiService
            | Kind::MutatingWebhooks
            | Kind::ValidatingWebhooks => Self::Admission,
            Kind::Other if object.resource.is_custom => Self::CustomResources,
            Kind::ClusterRoleBinding
            | Kind::ConfigMap
            | Kind::ControllerRevision
            | Kind::EndpointSlice
            | Kind::Endpoints
            | Kind::Other
            | Kind::Secret
            | Kind::ServiceCidr
            | Kind::Transient => Self::Configuration,
        }
    }
}

impl fmt::Display for Stage {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Namespaces => "Namespaces",
            Self::Definitions => "Definitions",
            Self::Revisions => "Revisions of workloads",
            Self::AccountsAndClasses => "Accounts, roles and classes",
            Self::Configuration => "Configuration",
            Self::Volumes => "Volumes",
            Self::Claims => "Claims",
            Self::Services => "Services",
            Self::ReaddressedServices => "Services with new addresses",
            Self::LimitRanges => "Limit ranges",
            Self::ActiveRevisions => "Revisions of unfinished rollouts",
            Self::CustomResources => "Custom resources",
            Self::OwnedWorkloads => "Workloads of operators",
            Self::Workloads => "Workloads",
            Self::Quotas => "Quotas",
            Self::Admission => "Webhooks, policies and aggregated APIs",
        })
    }
}
