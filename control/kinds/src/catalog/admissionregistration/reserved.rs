//! What webhooks and policies cannot have: the names that upstream reserves for the configurations in
//! its server's own files, and the requests that never reach admission.

use kontiki_schema::status::FieldError;
use kontiki_schema::typed::{self, admissionregistration_v1};
use serde_json::Value;

const STATIC_SUFFIX: &str = ".static.k8s.io";
/// The groups and resources that are never sent to a webhook.
const REVIEWS: [(&str, &str); 6] = [
    ("authentication.k8s.io", "selfsubjectreviews"),
    ("authentication.k8s.io", "tokenreviews"),
    ("authorization.k8s.io", "localsubjectaccessreviews"),
    ("authorization.k8s.io", "selfsubjectaccessreviews"),
    ("authorization.k8s.io", "selfsubjectrulesreviews"),
    ("authorization.k8s.io", "subjectaccessreviews"),
];

/// Checks the name of a new object. An existing object may keep its name.
pub(super) fn name_errors(object: &Value) -> Vec<FieldError> {
    let name = typed::metadata(object).name();
    if !name.ends_with(STATIC_SUFFIX) {
        return Vec::new();
    }

    let detail = format!(
        "names ending with {STATIC_SUFFIX:?} are reserved for static manifest-based configurations and cannot be \
         managed via the API"
    );
    vec![FieldError::invalid("metadata.name", &name.into(), &detail)]
}

/// Returns a warning for each review that a rule of a webhook names without wildcards.
pub(super) fn rule_warnings(configuration: &Value) -> Vec<String> {
    let webhooks =
        admissionregistration_v1::ValidatingWebhookConfiguration::of(configuration).webhooks();

    let mut warnings = Vec::new();
    for (webhook_index, webhook) in webhooks.iter().enumerate() {
        for (rule_index, rule) in webhook.rules().iter().enumerate() {
            let named = REVIEWS.into_iter().filter(|(group, resource)| {
                rule.api_groups().contains(group) && rule.resources().contains(resource)
            });
            warnings.extend(named.map(|(group, resource)| {
                format!(
                    "webhooks[{webhook_index}].rules[{rule_index}]: {resource}.{group} is excluded from admission \
                     webhooks; this rule will have no effect"
                )
            }));
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::catalog::{kind, kinds};

    const GROUP: &str = "admissionregistration.k8s.io";

    #[test]
    fn no_kind_of_the_group_takes_a_static_name() {
        let refusing = |name: &str| {
            let object = json!({"metadata": {"name": name}});
            let all = kinds().iter().filter(|kind| kind.group == GROUP);
            all.filter(|kind| !kind.strategy.validate_create(&object).is_empty())
                .count()
        };
        assert_eq!(refusing("a.static.k8s.io"), 6);
        assert_eq!(refusing("static.k8s.io"), 0);
    }

    #[test]
    fn a_rule_that_names_a_review_gets_a_warning() {
        let rule =
            |resource| json!({"apiGroups": ["authentication.k8s.io"], "resources": [resource]});
        let object = json!({"webhooks": [{"rules": [rule("*"), rule("tokenreviews")]}]});

        let warnings = kind(GROUP, "mutatingwebhookconfigurations")
            .strategy
            .warnings(&object);
        assert_eq!(warnings.len(), 1);
        assert!(
            warnings[0].starts_with("webhooks[0].rules[1]: tokenreviews.authentication.k8s.io is")
        );
    }
}
