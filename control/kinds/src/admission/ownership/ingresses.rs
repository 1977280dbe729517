//! Host names of the Ingresses that the node agents serve. Other controllers have their own rules.

use std::collections::HashSet;

use kontiki_rules::ingress::{
    HostOwners, Ingress, IngressClass, OwnClasses, SHARED_HOSTS_ANNOTATION, hosts, shared_hosts,
};
use serde::Deserialize as _;
use serde_json::Value;

use super::NETWORKING;
use crate::admission::{Attributes, View};
use crate::catalog::Claim;
use crate::catalog::networking::ingress::wildcard;

pub(super) fn refusal(write: &Attributes<'_>, object: &Value, view: &dyn View) -> Option<String> {
    let classes = view.list(NETWORKING, "ingressclasses", None);
    let classes: Vec<_> = classes
        .iter()
        .filter_map(|class| IngressClass::deserialize(class).ok())
        .collect();
    let own = OwnClasses::of(&classes);
    let served = |object: &Value| {
        Ingress::deserialize(object)
            .ok()
            .filter(|ingress| own.serve(ingress))
    };

    let new = served(object)?;
    let old = write.old.and_then(served);
    let kept: HashSet<&str> = old.iter().flat_map(hosts).collect();
    let added: Vec<_> = hosts(&new).filter(|host| !kept.contains(host)).collect();
    let overlapping = |host: &&str| {
        [
            Claim::Host((*host).into()),
            Claim::Host(wildcard(host)),
            Claim::Below((*host).into()),
        ]
    };

    let rivals = view.holders(
        NETWORKING,
        "ingresses",
        &added.iter().flat_map(overlapping).collect::<Vec<_>>(),
    );
    let stored: Vec<_> = rivals.iter().filter_map(served).collect();
    let owners = HostOwners::new(&stored, shared_hosts(&classes));

    let host = added
        .into_iter()
        .find(|host| !owners.may_claim(write.namespace.unwrap_or_default(), host))?;
    Some(format!(
        "the host {host} overlaps with one of another namespace; an administrator can list it in the annotation \
         {SHARED_HOSTS_ANNOTATION} of the IngressClass"
    ))
}
