//! While a pod has scheduling gates, an update may narrow its choice of nodes. Job queues place
//! pods this way.

use kontiki_schema::status::FieldError;
use kontiki_schema::typed::{Items, core_v1};
use serde_json::Value;

use crate::catalog::json_fields::{keep_field, object_mut};

const TERMS: &str =
    "spec.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms";

/// Validates the change of `nodeSelector` and node affinity, and copies both to `allowed`, the old
/// spec.
pub(super) fn narrow(allowed: &mut Value, new: core_v1::PodSpec<'_>, errors: &mut Vec<FieldError>) {
    let old = core_v1::PodSpec::of(allowed);
    if old
        .node_selector()
        .iter()
        .any(|(key, value)| new.node_selector().get(key) != Some(value))
    {
        let detail = "only additions to spec.nodeSelector are allowed (no mutations or deletions)";
        errors.push(FieldError::invalid(
            "spec.nodeSelector",
            new.node_selector().json(),
            detail,
        ));
    }
    terms(required_terms(new), required_terms(old), errors);

    keep_field(allowed, new.json(), "nodeSelector");
    if let Some(affinity) = object_mut(allowed, "affinity") {
        keep_field(affinity, new.affinity().json(), "nodeAffinity");
    }
}

/// A node must match one term, and all requirements of that term. So terms may only get more
/// requirements.
fn terms(
    new: Items<'_, core_v1::NodeSelectorTerm<'_>>,
    old: Items<'_, core_v1::NodeSelectorTerm<'_>>,
    errors: &mut Vec<FieldError>,
) {
    if !old.is_empty() && new.len() != old.len() {
        let detail = "no additions/deletions to non-empty NodeSelectorTerms list are allowed";
        return errors.push(FieldError::invalid(TERMS, &new.as_slice().into(), detail));
    }

    let is_empty = |term: core_v1::NodeSelectorTerm<'_>| {
        term.match_expressions().is_empty() && term.match_fields().is_empty()
    };
    for (index, (new, old)) in new.iter().zip(old).enumerate() {
        let lists = [
            (new.match_expressions(), old.match_expressions()),
            (new.match_fields(), old.match_fields()),
        ];
        let is_extended = lists
            .iter()
            .all(|(new, old)| new.as_slice().starts_with(old.as_slice()));
        // An empty term matches no node.
        if !is_extended || is_empty(new) != is_empty(old) {
            let detail = "only additions are allowed (no mutations or deletions)";
            errors.push(FieldError::invalid(
                format!("{TERMS}[{index}]"),
                new.json(),
                detail,
            ));
        }
    }
}

fn required_terms<'a>(spec: core_v1::PodSpec<'a>) -> Items<'a, core_v1::NodeSelectorTerm<'a>> {
    spec.affinity()
        .node_affinity()
        .required_during_scheduling_ignored_during_execution()
        .node_selector_terms()
}

#[cfg(test)]
mod tests {
    use crate::catalog::kind;
    use crate::catalog::testing::invalid_update;

    const GATE: &str = "schedulingGates: [{name: queue}]";

    fn errors(new: &str, old: &str) -> String {
        let pod = |spec: &str| format!("{{spec: {{containers: [{{name: a, image: i}}], {spec}}}}}");
        invalid_update(kind("", "pods"), &pod(new), &pod(old))
    }

    fn affinity(terms: &[&[&str]]) -> String {
        let term = |keys: &&[&str]| {
            let all: Vec<String> = keys
                .iter()
                .map(|key| format!("{{key: {key}, operator: Exists}}"))
                .collect();
            format!("{{matchExpressions: [{}]}}", all.join(", "))
        };
        let terms = terms.iter().map(term).collect::<Vec<_>>().join(", ");
        let required = format!(
            "requiredDuringSchedulingIgnoredDuringExecution: {{nodeSelectorTerms: [{terms}]}}"
        );
        format!("affinity: {{nodeAffinity: {{{required}}}}}")
    }

    #[test]
    fn only_a_gated_pod_may_narrow_its_nodes() {
        let (selector, wide) = ("nodeSelector: {a: b}", affinity(&[&["a"]]));
        let narrowed = format!("nodeSelector: {{a: b, c: d}}, {}", affinity(&[&["a", "b"]]));
        assert_eq!(errors(&narrowed, GATE), "");
        assert_eq!(
            errors(&narrowed, &format!("{GATE}, {selector}, {wide}")),
            ""
        );
        assert!(
            errors(&narrowed, &format!("{selector}, {wide}"))
                .contains("pod updates may not change")
        );

        for (new, old, error) in [
            (
                "nodeSelector: {a: c}".to_owned(),
                selector,
                "only additions to spec.nodeSelector",
            ),
            (
                affinity(&[&["b"]]),
                &wide,
                "nodeSelectorTerms[0]: Invalid value",
            ),
            (affinity(&[&["a"], &["b"]]), &wide, "no additions/deletions"),
            (
                "affinity: {podAffinity: {}}, hostname: h".to_owned(),
                "nodeSelector: {}",
                "pod updates may not change",
            ),
        ] {
            assert!(
                errors(&new, &format!("{GATE}, {old}")).contains(error),
                "{new}"
            );
        }
    }
}
