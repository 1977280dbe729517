//! Host names of the Ingresses that the node agents serve. Other controllers have their own rules.

use std::collections::HashSet;

use kontiki_rules::ingress::{
    CATCH_ALL, HostOwners, Ingress, IngressClass, OwnClasses, SHARED_HOSTS_ANNOTATION,
    claimed_hosts, shared_hosts, wildcard,
};
use kontiki_rules::owners::{Owners, how_to_release};
use serde::Deserialize as _;
use serde_json::Value;

use super::NETWORKING;
use crate::admission::{Attributes, View};
use crate::catalog::Claim;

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
    let kept: HashSet<&str> = old.iter().flat_map(claimed_hosts).collect();
    let added: Vec<_> = claimed_hosts(&new)
        .filter(|host| !kept.contains(host))
        .collect();
    let overlapping = |host: &&str| {
        [
            Claim::Host((*host).into()),
            Claim::Host(wildcard(host).into()),
            Claim::Below((*host).into()),
        ]
    };

    let contested: Vec<_> = added.iter().flat_map(overlapping).collect();
    let rivals = view.holders(NETWORKING, "ingresses", &contested);
    let stored: Vec<_> = rivals.iter().filter_map(served).collect();
    let tables = super::tables_with(&contested, view);
    let reserved: Vec<_> = tables.iter().flat_map(Owners::placeholders).collect();
    let owners = HostOwners::new(reserved.iter().chain(&stored), shared_hosts(&classes));

    let namespace = write.namespace.unwrap_or_default();
    let host = added
        .into_iter()
        .find(|host| !owners.may_claim(namespace, host))?;
    let conflict = if host == CATCH_ALL {
        "the requests that match no host belong to another namespace".to_owned()
    } else {
        format!("the host {host} overlaps with one of another namespace")
    };

    let is_in_use = !HostOwners::new(&stored, []).may_claim(namespace, host);
    Some(if is_in_use {
        format!(
            "{conflict}; an administrator can list {host} in the annotation {SHARED_HOSTS_ANNOTATION} of the IngressClass"
        )
    } else {
        format!("{conflict}; {}", how_to_release())
    })
}
