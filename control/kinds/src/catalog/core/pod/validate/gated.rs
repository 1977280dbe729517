//! While a pod has scheduling gates, an update may narrow its choice of nodes. Job queues place
//! pods this way.

use kontiki_schema::status::FieldError;
use serde_json::Value;

use crate::catalog::json_fields::{entries, is_set, items, keep_field, object_mut};

const TERMS: &str =
    "/affinity/nodeAffinity/requiredDuringSchedulingIgnoredDuringExecution/nodeSelectorTerms";

/// Validates the change of `nodeSelector` and node affinity, and copies both to `allowed`, the old
/// spec.
pub(super) fn narrow(allowed: &mut Value, new: &Value, errors: &mut Vec<FieldError>) {
    if entries(allowed, "/nodeSelector")
        .any(|(key, value)| new["nodeSelector"].get(key) != Some(value))
    {
        let detail = "only additions to spec.nodeSelector are allowed (no mutations or deletions)";
        errors.push(FieldError::invalid(
            "spec.nodeSelector",
            &new["nodeSelector"],
            detail,
        ));
    }
    terms(items(new, TERMS), items(allowed, TERMS), errors);
    keep_field(allowed, new, "nodeSelector");
    if let Some(affinity) = object_mut(allowed, "affinity") {
        keep_field(affinity, &new["affinity"], "nodeAffinity");
    }
}

/// A node must match one term, and all requirements of that term. So terms may only get more
/// requirements.
fn terms(new: &[Value], old: &[Value], errors: &mut Vec<FieldError>) {
    let path = format!("spec{}", TERMS.replace('/', "."));
    if !old.is_empty() && new.len() != old.len() {
        let detail = "no additions/deletions to non-empty NodeSelectorTerms list are allowed";
        return errors.push(FieldError::invalid(path, &new.into(), detail));
    }
    let lists = ["/matchExpressions", "/matchFields"];
    // An empty term matches no node.
    let is_empty = |term: &Value| !lists.iter().any(|list| is_set(term, list));
    for (index, (new, old)) in new.iter().zip(old).enumerate() {
        let is_extended = lists
            .iter()
            .all(|list| items(new, list).starts_with(items(old, list)));
        if !is_extended || is_empty(new) != is_empty(old) {
            let detail = "only additions are allowed (no mutations or deletions)";
            errors.push(FieldError::invalid(format!("{path}[{index}]"), new, detail));
        }
    }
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
