//! The built-in kinds: `kinds.txt` describes them, [`strategy`] has their behaviour.

use std::sync::{Arc, LazyLock};

use super::{
    Kind, Strategy, Subresource, admissionregistration, apiextensions, apiregistration, apps,
    autoscaling, batch, certificates, coordination, core, discovery, events, flowcontrol,
    networking, node, policy, rbac, resource, scheduling, storage, storagemigration,
};

static KINDS: LazyLock<Vec<Arc<Kind>>> = LazyLock::new(|| parse(include_str!("kinds.txt")));

/// All built-in kinds, in discovery order.
pub fn kinds() -> &'static [Arc<Kind>] {
    &KINDS
}

/// A built-in kind that the server itself depends on.
///
/// # Panics
/// If there is none.
pub fn kind(group: &str, resource: &str) -> &'static Arc<Kind> {
    let found = KINDS
        .iter()
        .find(|kind| kind.resource == resource && kind.group == group);
    found.unwrap_or_else(|| panic!("{group}/{resource} is in kinds.txt"))
}

/// Kinds without an entry have Kubernetes' common behaviour only.
fn strategy(group: &str, version: &str, resource: &str) -> Arc<dyn Strategy> {
    match (group, resource) {
        ("", "componentstatuses") => Arc::new(core::component_status::ComponentStatus),
        ("", "configmaps") => Arc::new(core::config_map::ConfigMap),
        ("", "endpoints") => Arc::new(core::endpoints::Endpoints),
        ("", "events") => Arc::new(core::event_object::EventObject),
        ("", "limitranges") => Arc::new(core::limit_range::LimitRange),
        ("", "namespaces") => Arc::new(core::namespace::Namespace),
        ("", "nodes") => Arc::new(core::node::Node),
        ("", "persistentvolumeclaims") => {
            Arc::new(core::persistent_volume_claim::PersistentVolumeClaim)
        }
        ("", "persistentvolumes") => Arc::new(core::persistent_volume::PersistentVolume),
        ("", "pods") => Arc::new(core::pod::Pod),
        ("", "podtemplates") => Arc::new(core::stored_template::PodTemplate),
        ("", "replicationcontrollers") => {
            Arc::new(core::replication_controller::ReplicationController)
        }
        ("", "resourcequotas") => Arc::new(core::resource_quota::ResourceQuota),
        ("", "secrets") => Arc::new(core::secret::Secret),
        ("", "serviceaccounts") => Arc::new(core::service_account::ServiceAccount),
        ("", "services") => Arc::new(core::service::Service),
        ("apiextensions.k8s.io", "customresourcedefinitions") => {
            Arc::new(apiextensions::custom_resource_definition::CustomResourceDefinition)
        }
        ("apps", "controllerrevisions") => Arc::new(apps::controller_revision::ControllerRevision),
        ("apps", "daemonsets") => Arc::new(apps::daemon_set::DaemonSet),
        ("apps", "deployments") => Arc::new(apps::deployment::Deployment),
        ("apps", "replicasets") => Arc::new(apps::replica_set::ReplicaSet),
        ("apps", "statefulsets") => Arc::new(apps::stateful_set::StatefulSet),
        ("autoscaling", "horizontalpodautoscalers") => {
            Arc::new(autoscaling::horizontal_pod_autoscaler::HorizontalPodAutoscaler::new(version))
        }
        ("batch", "cronjobs") => Arc::new(batch::cron_job::CronJob),
        ("batch", "jobs") => Arc::new(batch::job::Job),
        ("policy", "poddisruptionbudgets") => {
            Arc::new(policy::pod_disruption_budget::PodDisruptionBudget)
        }
        ("coordination.k8s.io", "leases") => Arc::new(coordination::lease::Lease),
        ("discovery.k8s.io", "endpointslices") => {
            Arc::new(discovery::endpoint_slice::EndpointSlice)
        }
        ("admissionregistration.k8s.io", "mutatingadmissionpolicies") => {
            Arc::new(admissionregistration::policy::Policy { is_mutating: true })
        }
        ("admissionregistration.k8s.io", "mutatingadmissionpolicybindings") => {
            Arc::new(admissionregistration::policy_binding::PolicyBinding { is_mutating: true })
        }
        ("admissionregistration.k8s.io", "mutatingwebhookconfigurations") => Arc::new(
            admissionregistration::webhook_configuration::WebhookConfiguration {
                is_mutating: true,
            },
        ),
        ("admissionregistration.k8s.io", "validatingadmissionpolicies") => {
            Arc::new(admissionregistration::policy::Policy { is_mutating: false })
        }
        ("admissionregistration.k8s.io", "validatingadmissionpolicybindings") => {
            Arc::new(admissionregistration::policy_binding::PolicyBinding { is_mutating: false })
        }
        ("admissionregistration.k8s.io", "validatingwebhookconfigurations") => Arc::new(
            admissionregistration::webhook_configuration::WebhookConfiguration {
                is_mutating: false,
            },
        ),
        ("apiregistration.k8s.io", "apiservices") => {
            Arc::new(apiregistration::api_service::ApiService)
        }
        ("certificates.k8s.io", "certificatesigningrequests") => {
            Arc::new(certificates::certificate_signing_request::CertificateSigningRequest)
        }
        ("certificates.k8s.io", "clustertrustbundles") => {
            Arc::new(certificates::cluster_trust_bundle::ClusterTrustBundle)
        }
        ("certificates.k8s.io", "podcertificaterequests") => {
            Arc::new(certificates::pod_certificate_request::PodCertificateRequest)
        }
        ("events.k8s.io", "events") => Arc::new(events::event_object::EventObject),
        ("flowcontrol.apiserver.k8s.io", "flowschemas") => {
            Arc::new(flowcontrol::flow_schema::FlowSchema)
        }
        ("flowcontrol.apiserver.k8s.io", "prioritylevelconfigurations") => {
            Arc::new(flowcontrol::priority_level_configuration::PriorityLevelConfiguration)
        }
        ("networking.k8s.io", "ingressclasses") => {
            Arc::new(networking::ingress_class::IngressClass)
        }
        ("networking.k8s.io", "ingresses") => Arc::new(networking::ingress::Ingress),
        ("networking.k8s.io", "ipaddresses") => Arc::new(networking::ip_address::IpAddress),
        ("networking.k8s.io", "networkpolicies") => {
            Arc::new(networking::network_policy::NetworkPolicy)
        }
        ("networking.k8s.io", "servicecidrs") => Arc::new(networking::service_cidr::ServiceCidr),
        ("node.k8s.io", "runtimeclasses") => Arc::new(node::runtime_class::RuntimeClass),
        ("rbac.authorization.k8s.io", "clusterrolebindings") => {
            Arc::new(rbac::role_binding::RoleBinding {
                is_cluster_role_binding: true,
            })
        }
        ("rbac.authorization.k8s.io", "clusterroles") => Arc::new(rbac::role::Role {
            is_cluster_role: true,
        }),
        ("rbac.authorization.k8s.io", "rolebindings") => {
            Arc::new(rbac::role_binding::RoleBinding {
                is_cluster_role_binding: false,
            })
        }
        ("rbac.authorization.k8s.io", "roles") => Arc::new(rbac::role::Role {
            is_cluster_role: false,
        }),
        ("resource.k8s.io", "deviceclasses") => Arc::new(resource::device_class::DeviceClass),
        ("resource.k8s.io", "devicetaintrules") => {
            Arc::new(resource::device_taint_rule::DeviceTaintRule)
        }
        ("resource.k8s.io", "resourceclaims") => {
            Arc::new(resource::resource_claim::ResourceClaim { is_template: false })
        }
        ("resource.k8s.io", "resourceclaimtemplates") => {
            Arc::new(resource::resource_claim::ResourceClaim { is_template: true })
        }
        ("resource.k8s.io", "resourceslices") => Arc::new(resource::resource_slice::ResourceSlice),
        ("scheduling.k8s.io", "priorityclasses") => {
            Arc::new(scheduling::priority_class::PriorityClass)
        }
        ("storage.k8s.io", "csidrivers") => Arc::new(storage::csi_driver::CsiDriver),
        ("storage.k8s.io", "csinodes") => Arc::new(storage::csi_node::CsiNode),
        ("storage.k8s.io", "csistoragecapacities") => {
            Arc::new(storage::csi_storage_capacity::CsiStorageCapacity)
        }
        ("storage.k8s.io", "storageclasses") => Arc::new(storage::storage_class::StorageClass),
        ("storage.k8s.io", "volumeattachments") => {
            Arc::new(storage::volume_attachment::VolumeAttachment)
        }
        ("storage.k8s.io", "volumeattributesclasses") => {
            Arc::new(storage::volume_attributes_class::VolumeAttributesClass)
        }
        ("storagemigration.k8s.io", "storageversionmigrations") => {
            Arc::new(storagemigration::storage_version_migration::StorageVersionMigration)
        }
        _ => Arc::new(Plain),
    }
}

/// The behaviour of kinds that have none of their own.
#[derive(Debug)]
struct Plain;

impl Strategy for Plain {}

pub(super) fn parse(text: &str) -> Vec<Arc<Kind>> {
    let mut kinds: Vec<Kind> = Vec::new();
    for line in text
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
    {
        match line.strip_prefix(' ') {
            None => kinds.push(parse_kind(line)),
            Some(line) => {
                let kind = kinds.last_mut().expect("a subresource follows its kind");
                let subresource = parse_subresource(line, kind);
                kind.subresources.push(subresource);
            }
        }
    }
    kinds.into_iter().map(Arc::new).collect()
}

const ALL_VERBS: &str = "create,delete,deletecollection,get,list,patch,update,watch";

fn parse_kind(line: &str) -> Kind {
    let words: Vec<&str> = line.split(' ').collect();
    let [group_version, resource, kind, scope, options @ ..] = words.as_slice() else {
        panic!("too short: {line}")
    };
    let option = |name: &str| {
        options
            .iter()
            .find_map(|option| option.strip_prefix(name)?.strip_prefix('='))
    };
    let (group, version) = group_version.split_once('/').unwrap_or(("", group_version));

    Kind {
        group: group.to_owned(),
        version: version.to_owned(),
        kind: (*kind).to_owned(),
        resource: (*resource).to_owned(),
        singular: option("singular").map_or_else(|| kind.to_lowercase(), str::to_owned),
        short_names: list(option("short").unwrap_or_default()),
        categories: list(option("categories").unwrap_or_default()),
        namespaced: *scope == "namespaced",
        verbs: list(option("verbs").unwrap_or(ALL_VERBS)),
        storage_prefix: option("stored").unwrap_or(resource).to_owned(),
        returns_deleted: options.contains(&"returned"),
        subresources: Vec::new(),
        strategy: strategy(group, version, resource),
    }
}

fn parse_subresource(line: &str, kind: &Kind) -> Subresource {
    let mut words = line.split(' ');
    let name = words.next().unwrap_or_default();
    let verbs = words.next().unwrap_or_default();
    let (group, version, body) = match words
        .next()
        .map(|body| body.rsplit_once('/').expect("a version and a kind"))
    {
        None => (
            kind.group.as_str(),
            kind.version.as_str(),
            kind.kind.as_str(),
        ),
        Some((group_version, body)) => {
            let (group, version) = group_version.split_once('/').unwrap_or(("", group_version));
            (group, version, body)
        }
    };

    Subresource {
        name: name.to_owned(),
        kind: body.to_owned(),
        group: group.to_owned(),
        version: version.to_owned(),
        verbs: list(verbs),
    }
}

fn list(text: &str) -> Vec<String> {
    text.split(',')
        .filter(|word| !word.is_empty())
        .map(str::to_owned)
        .collect()
}
