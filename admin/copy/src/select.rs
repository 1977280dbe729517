//! Decides which objects of the source are copied, and why each of the others is not.
//!
//! First each object is judged alone. Then the objects go whose controller does not come along.
//! Last, each remaining object brings the cluster-wide objects that it needs.

use std::collections::BTreeMap;

use kontiki_rules::keywords::{Keyword, KindName};
use serde::Deserialize;

use crate::clusters::{Outlook, Source, Target};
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
    /// The object is left out for this reason, unless a copied object needs it.
    IfNeeded(Reason),
    Never(Reason),
}

/// An object with the verdict [`Verdict::IfNeeded`].
struct Optional<'a> {
    object: &'a Object,
    reason: Reason,
}

/// A selection that is under way.
#[derive(Default)]
struct Candidates<'a> {
    copied: Vec<&'a Object>,
    optional: Vec<Optional<'a>>,
    left_out: BTreeMap<Key, Reason>,
}

pub(crate) fn select<'a>(source: &'a Source, target: &Target, volumes: &Volumes) -> Selection<'a> {
    let mut candidates = Candidates::default();
    for object in source.objects.values() {
        candidates.add(object, judge(object, source, target, volumes));
    }

    // This repeats, because an object that goes may be the controller of others.
    while candidates.drop_partnerless(source, target) > 0 {}

    candidates.add_needed();
    candidates.finish()
}

impl<'a> Candidates<'a> {
    fn add(&mut self, object: &'a Object, verdict: Verdict) {
        match verdict {
            Verdict::Copy => self.copied.push(object),
            Verdict::IfNeeded(reason) => self.optional.push(Optional { object, reason }),
            Verdict::Never(reason) => {
                self.left_out.insert(object.key(), reason);
            }
        }
    }

    /// Leaves out each object that has a [`missing_partner`], and returns their number.
    fn drop_partnerless(&mut self, source: &Source, target: &Target) -> usize {
        let optional = self.optional.iter().map(|it| it.object);
        let all: Vec<&Object> = self.copied.iter().copied().chain(optional).collect();
        let outlook = Outlook::new(source, target, all);

        let mut dropped = 0;
        let mut stays = |object: &Object| {
            let Some(reason) = missing_partner(object, &outlook) else {
                return true;
            };
            self.left_out.insert(object.key(), reason);
            dropped += 1;
            false
        };
        self.copied.retain(|object| stays(object));
        self.optional.retain(|it| stays(it.object));
        dropped
    }

    /// Copies each optional object that a copied object needs.
    fn add_needed(&mut self) {
        // The list grows meanwhile, so that a needed object brings its own needs.
        let mut next = 0;
        while let Some(&object) = self.copied.get(next) {
            let needs = Needs::of(object);
            if !needs.is_empty() {
                let needed = self.optional.extract_if(.., |it| needs.includes(it.object));
                self.copied.extend(needed.map(|it| it.object));
            }
            next += 1;
        }
    }

    fn finish(mut self) -> Selection<'a> {
        for Optional { object, reason } in self.optional {
            self.left_out.insert(object.key(), reason);
        }
        Selection {
            copied: self.copied,
            left_out: self.left_out,
        }
    }
}

/// Judges an object without regard to which other objects are copied.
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
    } else if origin::looks_built_in(object, namespace) {
        Some(Reason::Reserved)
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
        || KindName::RuntimeClass.is(&object.resource.kind)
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

/// A user, group or ServiceAccount to which a role is bound.
#[derive(Deserialize)]
struct Subject<'a> {
    #[serde(default)]
    name: &'a str,
    namespace: Option<&'a str>,
}

/// The namespaces for whose sake a cluster-wide object exists, if the object tells.
fn served_namespaces(object: &Object) -> Vec<&str> {
    let named = object.called_services().chain(object.release());
    let mut namespaces: Vec<&str> = named.map(|it| it.namespace).collect();

    match object.kind() {
        Kind::Volume => namespaces.extend(object.text("/spec/claimRef/namespace")),
        Kind::ClusterRoleBinding => {
            for subject in object.read_items::<Subject>("/subjects") {
                let of_group = subject.name.strip_prefix("system:serviceaccounts:");
                namespaces.extend(subject.namespace.or(of_group));
            }
        }
        _ => {}
    }
    namespaces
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

/// Why the object would do harm without another object, which the target will lack.
fn missing_partner(object: &Object, outlook: &Outlook<'_>) -> Option<Reason> {
    if let Some(controller) = object.controller()
        && !outlook.is_copied(&controller.uid)
    {
        return Some(Reason::NoController);
    }

    // A later claim of the same name would get the data.
    let claim = object.text("/spec/claimRef/uid");
    if object.kind() == Kind::Volume && claim.is_some_and(|uid| !outlook.is_copied(uid)) {
        return Some(Reason::NotNeeded);
    }

    // A definition works without its webhook, in the stored version.
    let needs_services = object.kind() != Kind::Definition;
    (needs_services && !outlook.has_services_of(object)).then_some(Reason::NoService)
}
