//! Infers which tool will apply each object, from the traces that tools leave on live objects. Pure.

use std::collections::BTreeSet;

use kontiki_schema::apply::{LAST_APPLIED, owners};
use kontiki_schema::typed::{self, meta_v1};
use serde_json::Value;

use super::Options;
use super::helm::{self, ReleaseName};
use crate::known::ManagerOperation;

/// The field manager of `kubectl apply --server-side`.
pub(super) const KUBECTL: &str = "kubectl";
/// The manager of a server's `--manifests` directory, which forces its changes.
const MANIFESTS: &str = "kontiki-manifests";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tool {
    /// `kubectl apply`.
    ClientSide,
    /// `kubectl apply --server-side`.
    ServerSide,
    /// Helm 4, which keeps to the method of a release's last revision.
    Helm,
    Helm3,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Choice {
    ClientSide,
    ServerSide {
        manager: String,
        forces: bool,
    },
    /// The release has no name if no live object tells it.
    Helm(Option<ReleaseName>),
}

pub(super) struct Choices {
    /// The choices are in the order of the objects.
    pub each: Vec<Choice>,
    /// Whether the input is all that its releases will contain, so that Helm deletes the rest.
    pub is_whole_release: bool,
}

/// `objects` are those of the input, each with its live version.
pub(super) fn choose(objects: &[(&Value, Option<&Value>)], options: &Options) -> Choices {
    let traces: Vec<_> = objects
        .iter()
        .map(|(_, live)| live.and_then(trace))
        .collect();
    let known = || traces.iter().flatten();
    let is_helm = |choice: &Choice| matches!(choice, Choice::Helm(_));

    let is_rendered =
        options.is_rendered_by_helm || objects.iter().any(|(given, _)| helm::is_hook(given));
    let is_whole_release = match options.tool {
        Some(tool) => matches!(tool, Tool::Helm | Tool::Helm3),
        // People also pipe `helm template` into kubectl.
        None => {
            options.release.is_some()
                || (is_rendered && (known().any(is_helm) || known().next().is_none()))
        }
    };

    let named = options.release.as_ref().map(|name| ReleaseName {
        namespace: options.namespace.clone(),
        name: name.clone(),
    });
    let seen: BTreeSet<_> = known().filter_map(release_of).collect();
    let release = || seen.first().copied().cloned();

    let each = objects.iter().zip(&traces).map(|((_, live), own)| {
        let choice = match (options.tool, own) {
            _ if is_whole_release => {
                let own = own.as_ref().and_then(release_of).cloned();
                Choice::Helm(named.clone().or(own).or_else(release))
            }
            (Some(Tool::ClientSide), _) => Choice::ClientSide,
            (Some(_), _) => server_side(KUBECTL),
            (None, Some(own)) => own.clone(),
            // Helm takes no object that exists without its labels.
            (None, None) => known()
                .find(|other| live.is_none() || !is_helm(other))
                .cloned()
                .unwrap_or(Choice::ClientSide),
        };
        overridden(choice, options)
    });

    Choices {
        each: each.collect(),
        is_whole_release,
    }
}

fn release_of(choice: &Choice) -> Option<&ReleaseName> {
    match choice {
        Choice::Helm(release) => release.as_ref(),
        Choice::ClientSide | Choice::ServerSide { .. } => None,
    }
}

fn overridden(choice: Choice, options: &Options) -> Choice {
    match choice {
        Choice::ServerSide { manager, forces } => Choice::ServerSide {
            manager: options.field_manager.clone().unwrap_or(manager),
            forces: forces || options.force_conflicts,
        },
        other => other,
    }
}

fn server_side(manager: &str) -> Choice {
    Choice::ServerSide {
        manager: manager.to_owned(),
        forces: manager == MANIFESTS,
    }
}

/// The tool that has last applied an object. `None` if it was only created or edited.
pub(super) fn trace(live: &Value) -> Option<Choice> {
    let metadata = typed::metadata(live);
    let entries = || {
        let all = metadata.managed_fields().iter();
        all.filter(|entry| entry.subresource().is_empty())
    };
    let applies = |name: &str| entries().any(|entry| entry.manager() == name && is_apply(&entry));
    let has_annotation = metadata.annotations().contains_key(LAST_APPLIED);

    let last_write = |names: &[&str]| {
        let own = entries().filter(|entry| names.contains(&entry.manager()));
        own.filter_map(|entry| entry.time()).max()
    };
    let by_helm = last_write(&[helm::MANAGER]);
    let release = ReleaseName::of(live);
    let by_kubectl = last_write(&[KUBECTL, "kubectl-client-side-apply"]);
    if (release.is_some() || by_helm.is_some()) && by_helm >= by_kubectl {
        return Some(Choice::Helm(release));
    }

    // Server-side apply takes the annotation from client-side apply, and not the other way round.
    let holders = owners(live, &["metadata", "annotations", LAST_APPLIED]);
    if holders.iter().any(|(_, is_apply)| !is_apply) {
        return Some(Choice::ClientSide);
    }
    if let Some(manager) = [KUBECTL, MANIFESTS].into_iter().find(|name| applies(name)) {
        return Some(server_side(manager));
    }

    // An operator may apply a few fields of an object that is not its own.
    let largest = entries().max_by_key(|entry| entry.fields_v1().to_string().len());
    match largest.filter(is_apply) {
        Some(entry) => Some(server_side(entry.manager())),
        None => has_annotation.then_some(Choice::ClientSide),
    }
}

fn is_apply(entry: &meta_v1::ManagedFieldsEntry<'_>) -> bool {
    ManagerOperation::parse(entry.operation()) == Some(ManagerOperation::Apply)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn written_by(manager: &str, operation: &str, annotations: Value) -> Value {
        let owned = Vec::from_iter(annotations.as_object().unwrap().keys());
        let fields: Value = owned
            .iter()
            .map(|key| (format!("f:{key}"), json!({})))
            .collect();
        let entry = json!({
            "manager": manager, "operation": operation, "apiVersion": "v1", "time": "2026-01-01T00:00:00Z",
            "fieldsType": "FieldsV1", "fieldsV1": {"f:metadata": {"f:annotations": fields}},
        });
        json!({"metadata": {"annotations": annotations, "managedFields": [entry]}})
    }

    /// The choices for this live object, and for a new one beside it.
    fn chosen(live: &Value, options: &Options) -> Vec<Choice> {
        choose(&[(&json!({}), Some(live)), (&json!({}), None)], options).each
    }

    #[test]
    fn a_new_object_gets_the_tool_of_its_neighbour() {
        let release =
            json!({"meta.helm.sh/release-name": "a", "meta.helm.sh/release-namespace": "b"});
        let name = ReleaseName {
            namespace: "b".to_owned(),
            name: "a".to_owned(),
        };
        let table = [
            (
                written_by("argocd", "Update", json!({LAST_APPLIED: "{}"})),
                Choice::ClientSide,
            ),
            (
                written_by("kubectl-create", "Update", json!({})),
                Choice::ClientSide,
            ),
            (
                written_by("flux", "Apply", json!({"a": ""})),
                server_side("flux"),
            ),
            (
                written_by("helm", "Apply", release),
                Choice::Helm(Some(name)),
            ),
        ];

        for (live, choice) in table {
            assert_eq!(chosen(&live, &Options::default()), [choice.clone(), choice]);
        }
    }

    #[test]
    fn a_rendered_chart_that_kubectl_has_applied_is_not_for_helm() {
        let options = Options {
            is_rendered_by_helm: true,
            ..Options::default()
        };
        let live = written_by("kubectl", "Apply", json!({"a": ""}));

        assert_eq!(chosen(&live, &options)[1], server_side("kubectl"));
        assert_eq!(
            choose(&[(&json!({}), None)], &options).each,
            [Choice::Helm(None)]
        );
    }
}
