//! Decides which objects of the source are copied, and why each of the others is not.
//!
//! First each object is judged alone. Then the objects go whose controller does not come along.
//! Last, each remaining object brings the cluster-wide objects that it needs.

use std::collections::{BTreeMap, BTreeSet};

use crate::clusters::{Source, Target};
use crate::difference::Reason;
use crate::needs::Needs;
use crate::object::{Key, Kind, Object};
use crate::volumes::Volumes;
use crate::{discovery, k3s, mark, origin};

pub(crate) struct Selection<'a> {
    pub copied: Vec<&'a Object>,
    pub left_out: BTreeMap<Key, Reason>,
}

#[derive(Clone, Copy)]
enum Verdict {
    Copy,
    IfNeeded(Reason),
    Never(Reason),
}

pub(crate) fn select<'a>(source: &'a Source, target: &Target, volumes: &Volumes) -> Selection<'a> {
    let mut left_out = BTreeMap::new();
    let mut copied = Vec::new();
    let mut optional = Vec::new();
    for (key, object) in &source.objects {
        match judge(object, source, target, volumes) {
            Verdict::Copy => copied.push(object),
            Verdict::IfNeeded(reason) => optional.push((object, reason)),
            Verdict::Never(reason) => {
                left_out.insert(key.clone(), reason);
            }
        }
    }

    // This repeats, because an object that goes may be the controller of others.
    loop {
        let candidates = copied
            .iter()
            .chain(optional.iter().map(|(object, _)| object));
        let coming: BTreeSet<&str> = candidates.map(|object| object.uid()).collect();
        let count = copied.len() + optional.len();
        let mut stays = |object: &Object| {
            let reason = missing_partner(object, &coming, source, target);
            left_out.extend(reason.map(|reason| (object.key(), reason)));
            reason.is_none()
        };

        copied.retain(|object| stays(object));
        optional.retain(|(object, _)| stays(object));
        if copied.len() + optional.len() == count {
            break;
        }
    }

    // The list grows meanwhile, so that what is needed brings its own needs.
    let mut next = 0;
    while let Some(&object) = copied.get(next) {
        let needs = Needs::of(object);
        if !needs.is_empty() {
            let needed = optional.extract_if(.., |(other, _)| needs.includes(other));
            copied.extend(needed.map(|(other, _)| other));
        }
        next += 1;
    }

    for (object, reason) in optional {
        left_out.insert(object.key(), reason);
    }
    Selection { copied, left_out }
}

fn judge(object: &Object, source: &Source, target: &Target, volumes: &Volumes) -> Verdict {
    if let Some(reason) = exclusion(object, source) {
        return Verdict::Never(reason);
    }

    let verdict = match (object.kind(), object.namespace()) {
        (Kind::Namespace, _) => in_namespace(object.name(), source),
        (_, Some(namespace)) => in_namespace(namespace, source),
        (_, None) => cluster_wide(object, source),
    };

    match (verdict, obstacle(object, source, target, volumes)) {
        (Verdict::Copy, Some(reason)) => Verdict::Never(reason),
        (Verdict::IfNeeded(reason), Some(_)) => Verdict::Never(reason),
        (verdict, _) => verdict,
    }
}

/// Why no target would want the object.
fn exclusion(object: &Object, source: &Source) -> Option<Reason> {
    let namespace = object
        .namespace()
        .and_then(|name| source.objects.get(&Key::core("Namespace", None, name)));
    let is_deleted = |it: &Object| it.metadata.deletion_timestamp.is_some();
    let controller = object.controller().map(Kind::of_owner);

    if origin::is_generated(object, &source.objects) {
        Some(Reason::Generated)
    } else if is_deleted(object) || namespace.is_some_and(is_deleted) {
        Some(Reason::Deleted)
    } else if origin::is_built_in(object) {
        Some(Reason::BuiltIn)
    } else if k3s::is_internal(object) && object.resource.kind == "HelmChart" {
        Some(if k3s::is_packaged(object) {
            Reason::K3s
        } else {
            Reason::HelmChart
        })
    } else if k3s::is_internal(object) || (k3s::is_packaged(object) && !may_be_needed(object)) {
        Some(Reason::K3s)
    } else if origin::is_finished(object) {
        Some(Reason::Finished)
    } else if object.kind() == Kind::Job && controller == Some(Kind::CronJob) {
        Some(Reason::Scheduled)
    } else {
        None
    }
}

/// Whether a part of one of k3s' add-ons is of use without the add-on's pods.
fn may_be_needed(object: &Object) -> bool {
    matches!(object.kind(), Kind::Definition | Kind::IngressClass)
        || object.resource.kind == "RuntimeClass"
}

fn in_namespace(namespace: &str, source: &Source) -> Verdict {
    if source.includes(namespace) {
        Verdict::Copy
    } else if source.chosen.is_empty() {
        Verdict::Never(Reason::SystemNamespace)
    } else {
        Verdict::Never(Reason::NotNeeded)
    }
}

fn cluster_wide(object: &Object, source: &Source) -> Verdict {
    if k3s::is_packaged(object) {
        return Verdict::IfNeeded(Reason::K3s);
    }

    let served = served_namespaces(object);
    let is_copied = if served.is_empty() {
        source.chosen.is_empty()
    } else {
        served.iter().any(|namespace| source.includes(namespace))
    };

    match object.kind() {
        _ if is_copied => Verdict::Copy,
        Kind::AdmissionPolicyBinding | Kind::MutatingWebhooks | Kind::ValidatingWebhooks => {
            Verdict::IfNeeded(Reason::Admission)
        }
        _ if source.chosen.is_empty() => Verdict::IfNeeded(Reason::SystemNamespace),
        _ => Verdict::IfNeeded(Reason::NotNeeded),
    }
}

/// The namespaces for whose sake a cluster-wide object exists, if the object tells.
fn served_namespaces(object: &Object) -> Vec<&str> {
    let mut namespaces: Vec<&str> = services(object).map(|(it, _)| it).collect();
    namespaces.extend(object.release().map(|(namespace, _)| namespace));

    match object.kind() {
        Kind::Volume => namespaces.extend(object.text("/spec/claimRef/namespace")),
        Kind::ClusterRoleBinding => {
            for subject in object.items("/subjects") {
                let group = subject["name"].as_str().unwrap_or_default();
                let of_group = group.strip_prefix("system:serviceaccounts:");
                namespaces.extend(subject["namespace"].as_str().or(of_group));
            }
        }
        _ => {}
    }
    namespaces
}

/// The namespaces and names of the Services that the API server calls because of the object.
pub(crate) fn services(object: &Object) -> impl Iterator<Item = (&str, &str)> {
    let references = match object.kind() {
        Kind::ApiService => vec![&object.fields["spec"]["service"]],
        Kind::Definition => {
            vec![&object.fields["spec"]["conversion"]["webhook"]["clientConfig"]["service"]]
        }
        Kind::MutatingWebhooks | Kind::ValidatingWebhooks => {
            let webhooks = object.items("/webhooks").iter();
            webhooks.map(|it| &it["clientConfig"]["service"]).collect()
        }
        _ => Vec::new(),
    };
    references
        .into_iter()
        .filter_map(|service| service["namespace"].as_str().zip(service["name"].as_str()))
}

/// Why this target cannot take the object.
fn obstacle(
    object: &Object,
    source: &Source,
    target: &Target,
    volumes: &Volumes,
) -> Option<Reason> {
    match target.objects.get(&object.key()) {
        Some(present) if mark::is_replaceable(present, &source.cluster) => None,
        Some(present) if mark::is_same(present, object) => Some(Reason::Same),
        Some(_) => Some(Reason::Exists),
        None if object.kind() == Kind::Volume => volumes.obstacle(object),
        None if object.resource.is_custom => None,
        None => (!discovery::serves(&target.served, &object.resource)).then_some(Reason::NotServed),
    }
}

/// Why the object would do harm without another, which is not among the `coming` uids.
fn missing_partner(
    object: &Object,
    coming: &BTreeSet<&str>,
    source: &Source,
    target: &Target,
) -> Option<Reason> {
    if let Some(controller) = object.controller()
        && !coming.contains(controller.uid.as_str())
    {
        return Some(Reason::NoController);
    }

    // A later claim of the same name would get the data.
    let claim = object.text("/spec/claimRef/uid");
    if object.kind() == Kind::Volume && claim.is_some_and(|uid| !coming.contains(uid)) {
        return Some(Reason::NotNeeded);
    }

    let is_missing = |(namespace, name)| {
        let key = Key::core("Service", Some(namespace), name);
        let original = source.objects.get(&key);
        !target.objects.contains_key(&key) && !original.is_some_and(|it| coming.contains(it.uid()))
    };
    // A definition works without its webhook, in the stored version.
    let needs_services = object.kind() != Kind::Definition;
    (needs_services && services(object).any(is_missing)).then_some(Reason::NoService)
}
