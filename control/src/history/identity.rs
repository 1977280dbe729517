//! Fits a deleted object into the cluster again. Pure.
//!
//! It gets a new uid, so each reference by uid has to be mended, in either direction. What the
//! cluster had assigned to it is kept where that is still free, and what its author wrote is always
//! kept. What cannot come back becomes a caveat.

use kontiki_informers::volumes::BOUND_BY_CONTROLLER;
use kontiki_kinds::catalog::Claim;
use kontiki_kinds::catalog::json_fields::set_meta;
use kontiki_rules::keywords::{Keyword, ReclaimPolicy, ServiceType};
use kontiki_schema::apply::{owners, read_last_applied};
use kontiki_schema::typed::{self, batch_v1, core_v1, meta_v1};
use serde_json::Value;

use super::delta::remove;
use crate::known::ManagerOperation;
use crate::object::{AnyObject, copy_metadata_field};

const ACCOUNT_NAME: &str = "kubernetes.io/service-account.name";
const ACCOUNT_UID: &str = "kubernetes.io/service-account.uid";
const TOKEN_TYPE: &str = "kubernetes.io/service-account-token";
/// The only annotation of a claim with this prefix that authors write.
const LEGACY_CLASS: &str = "volume.beta.kubernetes.io/storage-class";

/// What has become of the things that the deleted object refers to.
#[derive(Debug, Default)]
pub(crate) struct Surroundings {
    /// For each owner reference, the uid of the object that now has its name.
    pub owners: Vec<Option<String>>,
    pub volume: Volume,
    /// Whether a token's ServiceAccount exists.
    pub has_account: bool,
    /// A Service's addresses and ports that others hold now.
    pub taken: Vec<Claim>,
}

/// The volume of a deleted claim.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Volume {
    /// The volume is gone, about to be deleted, or bound to another claim.
    #[default]
    Gone,
    /// The claim can bind it as it is.
    Available,
    /// Released: its `claimRef` still has the old uid.
    Retained { may_patch: bool },
}

impl Volume {
    /// `uid` is the claim's old one, and empty in records of older releases.
    pub(crate) fn of(volume: &Value, claim: &Value, uid: &str, may_patch: bool) -> Self {
        let spec = core_v1::PersistentVolume::of(volume).spec();
        let claim = typed::metadata(claim);
        let policy = ReclaimPolicy::parse(spec.persistent_volume_reclaim_policy());
        let holder = spec.claim_ref();
        let has_name = (holder.namespace(), holder.name()) == (claim.namespace(), claim.name());

        if typed::metadata(volume).deletion_timestamp().is_some() {
            Self::Gone
        } else if !holder.is_present() || (has_name && holder.uid().is_empty()) {
            Self::Available
        } else if has_name
            && (uid.is_empty() || holder.uid() == uid)
            && policy == Some(ReclaimPolicy::Retain)
        {
            Self::Retained { may_patch }
        } else {
            Self::Gone
        }
    }
}

/// The ServiceAccount of a Secret that holds its token.
pub(crate) fn account_of(secret: &Value) -> Option<&str> {
    if core_v1::Secret::of(secret).type_() != TOKEN_TYPE {
        return None;
    }
    typed::metadata(secret).annotations().get(ACCOUNT_NAME)
}

pub(crate) fn claims_of(service: &Value) -> Vec<Claim> {
    let spec = core_v1::Service::of(service).spec();
    let addresses = spec.cluster_ips().iter();
    let addresses = addresses.filter_map(|address| address.parse().ok());
    let ports = spec.ports().iter().map(|port| port.node_port());
    let ports = ports
        .chain([spec.health_check_node_port()])
        .filter(|port| *port != 0);

    addresses
        .map(Claim::ClusterIp)
        .chain(ports.map(Claim::NodePort))
        .collect()
}

/// Prepares the creation of `object`, which has its former `managedFields`. Returns the caveats.
pub(crate) fn prepare_creation(
    resource: &str,
    object: &mut Value,
    around: &Surroundings,
) -> Vec<String> {
    let mut caveats = relink_owners(object, &around.owners);
    keep_own_finalizers(object);

    let fixed = |caveat: &str| vec![caveat.to_owned()];
    caveats.extend(match resource {
        "persistentvolumeclaims" => vec![prepare_claim(object, around.volume)],
        "services" => prepare_service(object, &around.taken),
        "secrets" => prepare_token(object, around.has_account).into_iter().collect(),
        "persistentvolumes" => {
            prepare_volume(object);
            fixed("If the volume's data was deleted, it does not come back.")
        }
        "pods" => {
            prepare_pod(object);
            fixed("The pod starts anew, without its address, its logs and the files of its containers.")
        }
        "jobs.batch" => {
            prepare_job(object);
            fixed("The Job runs again from the start.")
        }
        "deployments.apps" | "daemonsets.apps" => {
            fixed("Deleted pods are replaced by new ones, and `kubectl rollout \
             undo` has no deleted revision.")
        }
        "replicasets.apps" | "replicationcontrollers" => fixed("Deleted pods are replaced by new ones."),
        "statefulsets.apps" => {
            fixed("Deleted pods are replaced by new ones. Those whose volume is gone start empty.")
        }
        "cronjobs.batch" => fixed("Its Jobs do not come back, and it makes up for no missed run."),
        "serviceaccounts" => fixed("Its old tokens stay invalid: restart the pods that still have one."),
        "certificatesigningrequests.certificates.k8s.io" => fixed("It has to be approved again."),
        "nodes" => {
            prepare_node(object);
            fixed("Its agent stays locked out until it joins again.")
        }
        _ if is_custom(resource) => {
            fixed("Its operator finds a new object without a status. What it \
             removed outside the cluster stays lost.")
        }
        _ => Vec::new(),
    });
    caveats
}

/// Prepares the update of `present`, a new object of the same name, which keeps what belongs to it.
pub(crate) fn prepare_replacement(resource: &str, object: &mut Value, present: &Value) {
    for field in ["ownerReferences", "finalizers"] {
        copy_metadata_field(present, object, field);
    }

    // The old token ended with the old Secret.
    if resource == "secrets" && account_of(object).is_some() {
        remove(object, "/data/token");
        if let Some(token) = present.pointer("/data/token") {
            object["data"]["token"] = token.clone();
        }
    }

    let assigned: &[&str] = match resource {
        "persistentvolumeclaims" => &["volumeName"],
        "persistentvolumes" => &["claimRef"],
        "services" => &["clusterIP", "clusterIPs", "healthCheckNodePort"],
        "pods" => &["nodeName", "ephemeralContainers"],
        "jobs.batch" => &["selector"],
        "nodes" => &["podCIDR", "podCIDRs"],
        _ => &[],
    };
    for field in assigned {
        match AnyObject(present).spec().get(field) {
            Some(value) => object["spec"][field] = value.clone(),
            None => drop(remove(object, &format!("/spec/{field}"))),
        }
    }

    let is_assigned = |key: &str| {
        is_binding_annotation(key) || key.ends_with("controller-uid") || key == ACCOUNT_UID
    };
    for pointer in [
        "/metadata/annotations",
        "/metadata/labels",
        "/spec/template/metadata/labels",
    ] {
        retain(object, pointer, |key| !is_assigned(key));
        let own = present
            .pointer(pointer)
            .and_then(Value::as_object)
            .into_iter()
            .flatten();
        for (key, value) in own.filter(|(key, _)| is_assigned(key)) {
            let map = pointer
                .split('/')
                .skip(1)
                .fold(&mut *object, |parent, field| &mut parent[field]);
            map[key] = value.clone();
        }
    }
}

/// With an owner that is gone, the garbage collector would delete the object again.
fn relink_owners(object: &mut Value, uids: &[Option<String>]) -> Vec<String> {
    let mut kept = Vec::new();
    let mut caveats = Vec::new();
    for (owner, uid) in typed::metadata(object).owner_references().iter().zip(uids) {
        match uid {
            Some(uid) => {
                let mut owner = owner.json().clone();
                meta_v1::OwnerReference::edit(&mut owner).uid().set(uid);
                kept.push(owner);
            }
            None => caveats.push(format!(
                "It no longer belongs to {} {}.",
                owner.kind(),
                owner.name()
            )),
        }
    }

    set_meta(
        object,
        "ownerReferences",
        (!kept.is_empty()).then(|| kept.into()),
    );
    caveats
}

/// Controllers add theirs anew, and may take one that is there as a sign that their work is done.
fn keep_own_finalizers(object: &mut Value) {
    let applied = read_last_applied(object).unwrap_or_default();
    let authors = typed::metadata(object)
        .managed_fields()
        .iter()
        .filter(|entry| {
            ManagerOperation::parse(entry.operation()) == Some(ManagerOperation::Apply)
                || entry.manager().starts_with("kubectl")
                || entry.manager() == "helm"
        });
    let is_own = |finalizer: &&str| {
        // `FieldsV1` names a member of a set as `v:` and its JSON.
        let key = format!("v:{}", Value::from(*finalizer));
        typed::metadata(&applied).finalizers().contains(finalizer)
            || authors.clone().any(|entry| {
                entry.fields_v1()["f:metadata"]["f:finalizers"]
                    .get(&key)
                    .is_some()
            })
    };

    let finalizers = typed::metadata(object).finalizers();
    let own: Vec<_> = finalizers.iter().filter(is_own).map(Value::from).collect();
    set_meta(object, "finalizers", (!own.is_empty()).then(|| own.into()));
}

fn prepare_volume(volume: &mut Value) {
    let mut volume = core_v1::PersistentVolume::edit(volume);
    volume.spec().claim_ref().uid().remove();
    volume.spec().claim_ref().resource_version().remove();
}

fn prepare_pod(pod: &mut Value) {
    // Without a manager, it was the scheduler that chose the node.
    let was_scheduled = owners(pod, &["spec", "nodeName"]).is_empty();

    let mut pod = core_v1::Pod::edit(pod);
    if was_scheduled {
        pod.spec().node_name().remove();
    }
    pod.spec().ephemeral_containers().remove();
    pod.spec().priority().remove();
}

/// The generated selector and labels contain the old uid.
fn prepare_job(job: &mut Value) {
    if batch_v1::Job::of(job).spec().manual_selector() == Some(true) {
        return;
    }

    batch_v1::Job::edit(job).spec().selector().remove();
    for labels in ["/metadata/labels", "/spec/template/metadata/labels"] {
        retain(job, labels, |key| !key.ends_with("controller-uid"));
    }
}

fn prepare_node(node: &mut Value) {
    let mut node = core_v1::Node::edit(node);
    node.spec().pod_cidr().remove();
    node.spec().pod_cidrs().remove();
}

fn prepare_claim(claim: &mut Value, volume: Volume) -> String {
    let spec = core_v1::PersistentVolumeClaim::of(claim).spec();
    let name = spec.volume_name().to_owned();
    let is_named_by_author = !typed::metadata(claim)
        .annotations()
        .contains_key(BOUND_BY_CONTROLLER);
    let keeps_name = !name.is_empty() && (is_named_by_author || volume != Volume::Gone);

    retain(claim, "/metadata/annotations", |key| {
        !is_binding_annotation(key) || (keeps_name && key == BOUND_BY_CONTROLLER)
    });
    if !keeps_name {
        core_v1::PersistentVolumeClaim::edit(claim)
            .spec()
            .volume_name()
            .remove();
        return "The volume's data does not come back: the claim is bound anew, to a new \
         volume or to any free one that fits."
            .to_owned();
    }

    match volume {
        Volume::Available | Volume::Retained { may_patch: true } => {
            format!("It is bound to its volume {name} again, with the data that is there.")
        }
        Volume::Retained { may_patch: false } => format!(
            "It stays Pending until an administrator runs: kubectl patch pv {name} -p \
             '{{\"spec\":{{\"claimRef\":{{\"uid\":null}}}}}}'"
        ),
        Volume::Gone => format!(
            "It stays Pending: it names the volume {name}, which is gone or serves another claim."
        ),
    }
}

fn is_binding_annotation(key: &str) -> bool {
    let prefixes = [
        "pv.kubernetes.io/",
        "volume.kubernetes.io/",
        "volume.beta.kubernetes.io/",
    ];
    key != LEGACY_CLASS && prefixes.iter().any(|prefix| key.starts_with(prefix))
}

fn prepare_service(service: &mut Value, taken: &[Claim]) -> Vec<String> {
    let mut service = core_v1::Service::edit(service);
    let mut spec = service.spec();

    let mut caveats = Vec::new();
    for claim in taken {
        match claim {
            Claim::ClusterIp(address) => {
                spec.cluster_ip().remove();
                spec.cluster_ips().remove();
                caveats.push(format!(
                    "The Service gets a new cluster IP: another has {address} now."
                ));
            }
            Claim::NodePort(number) => {
                if spec.view().health_check_node_port() == *number {
                    spec.health_check_node_port().remove();
                }
                for mut port in spec.ports().iter_mut() {
                    if port.view().node_port() == *number {
                        port.node_port().remove();
                    }
                }
                caveats.push(format!(
                    "The Service gets a new node port: another has {number} now."
                ));
            }
            _ => {}
        }
    }

    if ServiceType::LoadBalancer.is(spec.view().type_()) {
        caveats.push("Its load balancer may get another address.".to_owned());
    }
    caveats
}

/// A token is bound to the uid of its Secret, and an imported one must stay revoked. The controller
/// fills in a missing token, and deletes a Secret that names another uid of its account.
fn prepare_token(secret: &mut Value, has_account: bool) -> Option<String> {
    let name = account_of(secret)?.to_owned();

    let mut secret = core_v1::Secret::edit(secret);
    secret.metadata().annotations().entry(ACCOUNT_UID).remove();
    secret.data().entry("token").remove();
    Some(if has_account {
        "It gets a new token: the deletion has revoked the old one.".to_owned()
    } else {
        format!("It is deleted again unless the ServiceAccount {name} is restored first.")
    })
}

fn is_custom(resource: &str) -> bool {
    let (plural, group) = resource.split_once('.').unwrap_or((resource, ""));
    let mut built_in = kontiki_kinds::catalog::kinds().iter();
    !built_in.any(|kind| kind.resource == plural && kind.group == group)
}

fn retain(object: &mut Value, pointer: &str, keeps: impl Fn(&str) -> bool) {
    if let Some(Value::Object(fields)) = object.pointer_mut(pointer) {
        fields.retain(|key, _| keeps(key));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_claim_never_trades_a_volume_that_it_could_keep() {
        let by_controller = json!({BOUND_BY_CONTROLLER: "yes"});
        let table = [
            (json!({}), Volume::Gone, json!("orders"), "stays Pending"),
            (
                by_controller.clone(),
                Volume::Gone,
                json!(null),
                "does not come back",
            ),
            (
                by_controller.clone(),
                Volume::Retained { may_patch: true },
                json!("orders"),
                "bound to its volume",
            ),
            (
                by_controller,
                Volume::Retained { may_patch: false },
                json!("orders"),
                "kubectl patch pv orders",
            ),
        ];

        for (annotations, volume, name, words) in table {
            let mut claim =
                json!({"metadata": {"annotations": annotations}, "spec": {"volumeName": "orders"}});
            let caveat = prepare_claim(&mut claim, volume);
            assert_eq!(claim["spec"]["volumeName"], name);
            assert!(caveat.contains(words), "{caveat}");
        }
    }

    #[test]
    fn a_volume_that_a_later_claim_of_the_same_name_has_used_is_not_taken() {
        let holder = json!({"namespace": "shop", "name": "data", "uid": "second"});
        let volume =
            json!({"spec": {"claimRef": holder, "persistentVolumeReclaimPolicy": "Retain"}});
        let claim = json!({"metadata": {"namespace": "shop", "name": "data"}});

        assert_eq!(Volume::of(&volume, &claim, "first", true), Volume::Gone);
        assert_eq!(
            Volume::of(&volume, &claim, "second", true),
            Volume::Retained { may_patch: true }
        );
    }

    #[test]
    fn a_secret_never_gets_its_old_token_back() {
        let secret = |token: &str| {
            let annotations = json!({ACCOUNT_NAME: "robot", ACCOUNT_UID: "same"});
            json!({"metadata": {"annotations": annotations}, "type": TOKEN_TYPE, "data": {"token": token}})
        };
        let around = Surroundings {
            has_account: true,
            ..Surroundings::default()
        };

        let mut created = secret("old");
        prepare_creation("secrets", &mut created, &around);
        assert_eq!(created["data"]["token"], json!(null));

        let mut replacing = secret("old");
        prepare_replacement("secrets", &mut replacing, &secret("new"));
        assert_eq!(replacing["data"]["token"], "new");
    }

    #[test]
    fn a_service_gives_up_only_what_is_taken() {
        let ports = json!([{"nodePort": 30001}, {"nodePort": 30002}]);
        let mut service = json!({"spec": {"clusterIP": "10.0.0.9", "ports": ports}});

        assert_eq!(
            prepare_service(&mut service, &[Claim::NodePort(30002)]).len(),
            1
        );
        assert_eq!(
            service["spec"],
            json!({"clusterIP": "10.0.0.9", "ports": [{"nodePort": 30001}, {}]})
        );
    }
}
