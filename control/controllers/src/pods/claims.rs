//! Which pods belong to an owner, and the writes that adopt or release some.

use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use kontiki_informers::object;
use kontiki_informers::object::Object;
use kontiki_informers::resource::Resource;
use kontiki_kinds::catalog::selector::LabelSelector;

use crate::cluster::Cluster;
use crate::plan::Step;
use crate::pods;

#[derive(Debug, Default)]
pub(crate) struct Claims {
    /// Including pods about to be adopted, and finished and terminating ones.
    pub owned: Vec<Arc<Pod>>,
    pub writes: Vec<Step>,
}

/// Pods that match the selector and that `is_member` accepts belong to the owner, unless they have
/// another one.
pub(crate) fn claim(
    cluster: &Cluster,
    kind: &Resource,
    owner: &impl Object,
    selector: &LabelSelector,
    is_member: impl Fn(&Pod) -> bool,
) -> Claims {
    let us = object::controller_reference(kind, owner);
    let mut claims = Claims::default();
    for pod in cluster.pods.claimable(owner, Some(selector)) {
        let is_selected =
            !selector.is_empty() && selector.matches(|key| pod.label(key)) && is_member(pod);
        match pod.controller() {
            Some(current) if current.uid == owner.uid() && is_selected => {
                claims.owned.push(Arc::clone(pod))
            }
            Some(current) if current.uid == owner.uid() && !owner.is_terminating() => {
                claims.writes.push(pods::release(pod, owner.uid()).into());
            }
            // Finished ones too: in a StatefulSet, they hold the name of their replacement.
            None if is_selected && !pod.is_terminating() && !owner.is_terminating() => {
                claims.writes.push(pods::adopt(pod, &us).into());
                claims.owned.push(Arc::clone(pod));
            }
            Some(_) | None => {}
        }
    }
    claims
}
