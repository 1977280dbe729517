//! IngressClass: selects the controller that implements an Ingress.

pub use kontiki_rules::ingress::DEFAULT_ANNOTATION;
use kontiki_rules::names;
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::{core_v1, networking_v1};
use serde_json::{Value, json};

use crate::catalog::{Column, Strategy, age_cell, checks, published};

const CONTROLLER_LENGTH_MAX: usize = 250;

pub(crate) fn is_default(class: &Value) -> bool {
    let metadata = networking_v1::IngressClass::of(class).metadata();
    metadata.annotations().get(DEFAULT_ANNOTATION) == Some("true")
}

#[derive(Debug)]
pub struct IngressClass;

impl Strategy for IngressClass {
    fn default(&self, object: &mut Value) {
        let mut class = networking_v1::IngressClass::edit(object);
        class.spec().parameters().scope().set_default("Cluster");
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let class = networking_v1::IngressClass::of(object);
        let mut errors = Vec::new();
        let controller = class.spec().controller();
        if controller.len() > CONTROLLER_LENGTH_MAX {
            errors.push(FieldError::too_long(
                "spec.controller",
                CONTROLLER_LENGTH_MAX,
            ));
        }
        domain_prefixed_path(controller, "spec.controller", &mut errors);

        if let Some(parameters) = class.spec().parameters().present() {
            let reference = core_v1::TypedLocalObjectReference::of(parameters.json());
            checks::typed_reference(reference, "spec.parameters", &mut errors);
            scope(parameters, &mut errors);
        }
        errors
    }

    fn validate_update(&self, new: &Value, old: &Value) -> Vec<FieldError> {
        checks::immutable(new, old, &["spec.controller"])
    }

    fn columns(&self) -> &[Column] {
        published("IngressClass")
    }

    fn cells(&self, object: &Value, now: &str) -> Vec<Value> {
        let class = networking_v1::IngressClass::of(object);
        let name = format!(
            "{}{}",
            class.metadata().name(),
            if is_default(object) { " (default)" } else { "" }
        );
        let parameters = match class.spec().parameters().present() {
            Some(reference) => {
                let group = reference.api_group();
                let group = group.map(|group| format!(".{group}")).unwrap_or_default();
                format!("{}{group}/{}", reference.kind(), reference.name())
            }
            None => "<none>".to_owned(),
        };

        vec![
            name.into(),
            class.spec().controller().into(),
            parameters.into(),
            age_cell(object, now),
        ]
    }
}

fn scope(
    parameters: networking_v1::IngressClassParametersReference<'_>,
    errors: &mut Vec<FieldError>,
) {
    let namespace = parameters.namespace();
    let path = "spec.parameters.namespace";
    match (parameters.scope().unwrap_or_default(), namespace) {
        ("Namespace", None) => {
            errors.push(FieldError::required(
                path,
                "`parameters.scope` is set to 'Namespace'",
            ));
        }
        ("Namespace", Some(namespace)) => {
            checks::named(names::dns1123_label, namespace, path, errors)
        }
        ("Cluster", Some(_)) => errors.push(FieldError::forbidden(
            path,
            "`parameters.scope` is set to 'Cluster'",
        )),
        ("Cluster", None) => {}
        (other, _) => {
            errors.push(FieldError::not_supported(
                "spec.parameters.scope",
                other,
                &["Cluster", "Namespace"],
            ));
        }
    }
}

/// A domain and a path, such as `acme.io/foo`.
fn domain_prefixed_path(value: &str, path: &str, errors: &mut Vec<FieldError>) {
    if value.is_empty() {
        errors.push(FieldError::required(path, ""));
        return;
    }

    let Some((domain, rest)) = value
        .split_once('/')
        .filter(|(domain, rest)| !domain.is_empty() && !rest.is_empty())
    else {
        let detail = "must be a domain-prefixed path (such as \"acme.io/foo\")";
        errors.push(FieldError::invalid(path, &json!(value), detail));
        return;
    };

    checks::named(names::dns1123_subdomain, domain, path, errors);
    if !rest
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"/-._~%!$&'()*+,;=:".contains(&byte))
    {
        let detail =
            r"Invalid path (regex used for validation is '[A-Za-z0-9/\-._~%!$&'()*+,;=:]+')";
        errors.push(FieldError::invalid(path, &json!(rest), detail));
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use crate::catalog::kind;
    use crate::catalog::testing::{invalid, invalid_update, row};

    const GROUP: &str = "networking.k8s.io";

    #[test]
    fn the_controller_is_a_path_that_never_changes() {
        for (controller, expected) in [
            ("k8s.io/ingress-nginx", ""),
            ("''", "spec.controller: Required value"),
            (
                "nginx",
                r#"spec.controller: Invalid value: "nginx": must be a domain-prefixed path (such as "acme.io/foo")"#,
            ),
        ] {
            assert_eq!(
                invalid(
                    kind(GROUP, "ingressclasses"),
                    &format!("{{spec: {{controller: {controller}}}}}")
                ),
                expected
            );
        }
        let changed = invalid_update(
            kind(GROUP, "ingressclasses"),
            "{spec: {controller: a.b/c}}",
            "{spec: {controller: a.b/d}}",
        );
        assert_eq!(
            changed,
            "spec.controller: Invalid value: \"a.b/c\": field is immutable"
        );
    }

    #[test]
    fn parameters_in_a_namespace_name_it() {
        expect![[r#"
            spec.parameters.name: Required value
            spec.parameters.namespace: Required value: `parameters.scope` is set to 'Namespace'"#]]
        .assert_eq(&invalid(
            kind(GROUP, "ingressclasses"),
            "{spec: {controller: a.b/c, parameters: {kind: K, scope: Namespace}}}",
        ));
    }

    #[test]
    fn the_row_marks_the_default_class() {
        let class = "{metadata: {name: a, annotations: {ingressclass.kubernetes.io/is-default-class: 'true'}},
                      spec: {controller: a.b/c, parameters: {apiGroup: g, kind: K, name: n1}}}";
        assert_eq!(
            row(kind(GROUP, "ingressclasses"), class),
            "a (default) | a.b/c | K.g/n1 | <unknown>"
        );
    }
}
