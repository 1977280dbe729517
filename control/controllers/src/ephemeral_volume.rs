//! The ephemeral volume controller: creates the claims of volumes that live as long as their pod.
//!
//! The pod owns its claims, so the garbage collector deletes them.

use k8s_openapi::api::core::v1::{PersistentVolumeClaimTemplate, Pod};
use k8s_openapi::jiff::Timestamp;
use kontiki_informers::action::Action;
use kontiki_informers::cache::Index;
use kontiki_informers::object::Object;
use kontiki_informers::resource::{Key, Resource};
use kontiki_informers::{object, volumes};
use kontiki_rules::events::EventRecord;
use serde_json::json;

use super::cluster::{Changed, Cluster};
use super::controller::Controller;
use super::plan::{Attempt, EventText, OutcomeEvents, Plan, Step};
use super::pods;

#[derive(Debug)]
pub(crate) struct EphemeralVolumes;

const COMPONENT: &str = "ephemeral_volume";

impl Controller for EphemeralVolumes {
    fn name(&self) -> &'static str {
        "ephemeral-volume-controller"
    }

    fn affected(&self, cluster: &Cluster, changed: &Changed, keys: &mut Vec<Key>) {
        match changed {
            Changed::Pod(change) if change.old.is_none() => {
                let pod = change.object();
                let mut volumes = volumes::claims_of(pod).map(|(volume, _)| volume);
                if volumes.any(|volume| volume.ephemeral.is_some()) {
                    keys.push(pod.key());
                }
            }
            Changed::PersistentVolumeClaim(change) if change.new.is_none() => {
                let pods = cluster.pods.by(&Index::Claim(change.object().key()));
                keys.extend(pods.map(|pod| pod.key()));
            }
            _ => {}
        }
    }

    fn reconcile(&self, cluster: &Cluster, key: &Key, _attempt: &Attempt, _now: Timestamp) -> Plan {
        let Some(pod) = cluster.pods.get(key).filter(|pod| pods::is_active(pod)) else {
            return Plan::nothing();
        };

        let mut plan = Plan::nothing();
        let volumes = volumes::claims_of(pod).filter_map(|(volume, claim)| {
            let template = volume.ephemeral.as_ref()?.volume_claim_template.as_ref()?;
            match cluster.claims.get(&claim) {
                Some(found) => volumes::foreign_claim(pod, volume, found)
                    .map(|why| refuse(pod, &volume.name, &why)),
                None => Some(create(pod, &volume.name, &claim, template)),
            }
        });
        plan.then(volumes);
        plan
    }
}

fn refuse(pod: &Pod, volume: &str, why: &str) -> Step {
    let about = object::reference(&Resource::POD, pod);
    let message = format!("ephemeral volume {volume}: {why}");
    EventRecord {
        about,
        component: COMPONENT,
        warning: true,
        reason: "FailedBinding",
        message,
    }
    .into()
}

fn create(pod: &Pod, volume: &str, claim: &Key, template: &PersistentVolumeClaimTemplate) -> Step {
    let metadata = template.metadata.clone().unwrap_or_default();
    let object = json!({
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        "metadata": {
            "name": claim.name,
            "namespace": claim.namespace,
            "labels": metadata.labels,
            "annotations": metadata.annotations,
            "ownerReferences": [object::controller_reference(&Resource::POD, pod)],
        },
        "spec": template.spec,
    });

    let failure = format!("ephemeral volume {volume}: create PVC {}: ", claim.name);
    let outcome_events = OutcomeEvents {
        about: object::reference(&Resource::POD, pod),
        component: COMPONENT,
        success: None,
        failure: Some(EventText::new("FailedBinding", failure)),
    };
    let resource = Resource::PERSISTENT_VOLUME_CLAIM;
    let action = Action::Create {
        resource,
        namespace: claim.namespace.clone(),
        object,
    };
    Step {
        action,
        outcome_events: Some(outcome_events),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::simulation::Simulation;

    fn pod() -> Value {
        let template =
            json!({"metadata": {"labels": {"a": "b"}}, "spec": {"accessModes": ["ReadWriteOnce"]}});
        let volumes = json!([{"name": "scratch", "ephemeral": {"volumeClaimTemplate": template}}]);
        json!({"kind": "Pod", "metadata": {"name": "p", "namespace": "a"}, "spec": {"containers": [], "volumes": volumes}})
    }

    #[test]
    fn the_claim_of_an_ephemeral_volume_belongs_to_its_pod() {
        let mut simulation = Simulation::new([pod()]);
        let lines = simulation.settle(&EphemeralVolumes, &Key::new("a", "p"));
        assert_eq!(lines, ["create PersistentVolumeClaim p-scratch"]);
        let claim = simulation
            .cluster
            .claims
            .get(&Key::new("a", "p-scratch"))
            .unwrap();
        assert_eq!(
            (claim.label("a"), claim.owners()[0].name.as_str()),
            (Some("b"), "p")
        );
    }

    #[test]
    fn a_claim_of_somebody_else_is_not_used() {
        let claim = json!({"kind": "PersistentVolumeClaim", "metadata": {"name": "p-scratch", "namespace": "a"}});
        let cluster = Cluster::default().with([pod(), claim]);
        let now = crate::cluster::fixture::now();
        let plan =
            EphemeralVolumes.reconcile(&cluster, &Key::new("a", "p"), &Attempt::default(), now);
        let [Action::Event(event)] = plan.actions().collect::<Vec<_>>()[..] else {
            panic!("unexpected {plan:?}")
        };
        let why = "ephemeral volume scratch: PVC a/p-scratch was not created for pod a/p (pod is not owner)";
        assert_eq!(event.message, why);
    }
}
