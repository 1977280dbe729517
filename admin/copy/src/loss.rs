//! What a copy would lose. Each loss stops the command, until the user accepts it by its name.

use serde::Deserialize;

use crate::difference::Reason;
use crate::object::{Kind, Object};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Loss {
    AdmissionRules,
    Conflicts,
    DeletableVolumes,
    RepeatedPods,
    UnmutatedPods,
}

impl Loss {
    /// The name for `--accept`.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::AdmissionRules => "admission-rules",
            Self::Conflicts => "conflicts",
            Self::DeletableVolumes => "deletable-volumes",
            Self::RepeatedPods => "repeated-pods",
            Self::UnmutatedPods => "unmutated-pods",
        }
    }

    pub(crate) fn text(self) -> &'static str {
        match self {
            Self::AdmissionRules => "they stay behind, so the target will not enforce them",
            Self::Conflicts => {
                "changed in both clusters; the copies stay as they are, without the source's changes"
            }
            Self::DeletableVolumes => {
                "the source destroys their data with their claims; set the reclaim policy Retain there"
            }
            Self::RepeatedPods => "they have not finished, and would run again in the target",
            Self::UnmutatedPods => "they come last, so pods start without what they add",
        }
    }

    /// What is lost if the target gets a new copy of the object.
    pub(crate) fn by_creating(original: &Object) -> Option<Self> {
        let policy = |field| original.text(field).unwrap_or_default();
        match original.kind() {
            Kind::Volume if policy("/spec/persistentVolumeReclaimPolicy") != "Retain" => {
                Some(Self::DeletableVolumes)
            }
            // Unlike a Job, a pod cannot be suspended.
            Kind::Pod if matches!(policy("/spec/restartPolicy"), "Never" | "OnFailure") => {
                Some(Self::RepeatedPods)
            }
            _ => may_mutate_pods(original).then_some(Self::UnmutatedPods),
        }
    }

    /// What is lost if the target lacks an object that is left out for this reason.
    pub(crate) fn by_leaving_out(original: &Object, reason: Reason) -> Option<Self> {
        let is_rule = matches!(
            original.kind(),
            Kind::AdmissionPolicyBinding | Kind::MutatingWebhooks | Kind::ValidatingWebhooks
        );
        let is_wanted = matches!(
            reason,
            Reason::Admission | Reason::NoService | Reason::NotServed
        );
        (is_rule && is_wanted).then_some(Self::AdmissionRules)
    }
}

#[derive(Deserialize)]
struct Webhook {
    rules: Vec<Rule>,
}

#[derive(Deserialize)]
struct Rule {
    resources: Vec<String>,
}

fn may_mutate_pods(object: &Object) -> bool {
    let rules: Vec<Rule> = match object.kind() {
        Kind::MutatingWebhooks => {
            let webhooks = object.read_items::<Webhook>("/webhooks");
            webhooks.flat_map(|it| it.rules).collect()
        }
        Kind::AdmissionPolicy if object.resource.kind == "MutatingAdmissionPolicy" => {
            let rules = object.read_items("/spec/matchConstraints/resourceRules");
            rules.collect()
        }
        _ => Vec::new(),
    };

    let mut resources = rules.iter().flat_map(|rule| &rule.resources);
    resources.any(|it| matches!(it.as_str(), "pods" | "*" | "*/*"))
}
