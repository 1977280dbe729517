//! FlowSchema: assigns requests to a priority level.

use kontiki_rules::keywords;
use kontiki_rules::keywords::Keyword;
use kontiki_rules::names;
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::{Items, flowcontrol_v1};
use serde_json::{Value, json};

use crate::catalog::field_rules::unsupported;
use crate::catalog::json_fields::or_none;
use crate::catalog::{Column, Strategy, age_cell, checks, name_cell, published};

const PRECEDENCE_MAX: i64 = 10_000;
const VERBS: [&str; 9] = [
    "create",
    "delete",
    "deletecollection",
    "get",
    "list",
    "patch",
    "proxy",
    "update",
    "watch",
];

keywords! {
    enum SubjectKind {
        Group,
        ServiceAccount,
        User,
    }
}

impl SubjectKind {
    /// The field of a subject that describes it.
    fn field(self) -> &'static str {
        match self {
            Self::Group => "group",
            Self::ServiceAccount => "serviceAccount",
            Self::User => "user",
        }
    }
}

#[derive(Debug)]
pub(crate) struct FlowSchema;

impl Strategy for FlowSchema {
    fn default(&self, object: &mut Value) {
        let mut schema = flowcontrol_v1::FlowSchema::edit(object);
        schema
            .spec()
            .create()
            .matching_precedence()
            .set_default_zero(1000);
    }

    fn status_writes_metadata(&self) -> bool {
        false
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let flow = flowcontrol_v1::FlowSchema::of(object);
        let mut errors = Vec::new();
        let spec = flow.spec();

        let precedence = spec.matching_precedence();
        let mut invalid = |detail: &str| {
            errors.push(FieldError::invalid(
                "spec.matchingPrecedence",
                &json!(precedence),
                detail,
            ));
        };
        match precedence {
            ..=0 => invalid("must be a positive value"),
            1 if flow.metadata().name() != "exempt" => {
                invalid("only the schema named 'exempt' may have matchingPrecedence 1");
            }
            1..=PRECEDENCE_MAX => {}
            _ => invalid(&format!("must not be greater than {PRECEDENCE_MAX}")),
        }

        let method = spec.distinguisher_method();
        let methods = ["ByNamespace", "ByUser"];
        if method.is_present() && !methods.contains(&method.type_()) {
            errors.push(unsupported(
                "spec.distinguisherMethod.type",
                method.json(),
                &methods,
            ));
        }

        let path = "spec.priorityLevelConfiguration.name";
        match spec.priority_level_configuration().name() {
            "" => errors.push(FieldError::required(
                path,
                "must reference a priority level",
            )),
            name => checks::named(names::dns1123_subdomain, name, path, &mut errors),
        }
        for (index, rule) in spec.rules().iter().enumerate() {
            self::rule(rule, &format!("spec.rules[{index}]"), &mut errors);
        }
        super::conditions(object, &mut errors);
        errors
    }

    fn columns(&self) -> &[Column] {
        published("FlowSchema")
    }

    fn cells(&self, object: &Value, now: &str) -> Vec<Value> {
        let flow = flowcontrol_v1::FlowSchema::of(object);
        let mut conditions = flow.status().conditions().iter();
        let dangling = conditions.find(|condition| condition.type_() == "Dangling");
        vec![
            name_cell(object),
            flow.spec().priority_level_configuration().name().into(),
            flow.spec().matching_precedence().into(),
            or_none(flow.spec().distinguisher_method().type_()).into(),
            age_cell(object, now),
            dangling.map_or("?", |condition| condition.status()).into(),
        ]
    }
}

fn rule(
    rule: flowcontrol_v1::PolicyRulesWithSubjects<'_>,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    let subjects = rule.subjects();
    if subjects.is_empty() {
        errors.push(FieldError::required(
            format!("{path}.subjects"),
            "subjects must contain at least one value",
        ));
    }
    for (index, subject) in subjects.iter().enumerate() {
        self::subject(subject, &format!("{path}.subjects[{index}]"), errors);
    }

    let resource_rules = rule.resource_rules();
    let other_rules = rule.non_resource_rules();
    if resource_rules.is_empty() && other_rules.is_empty() {
        let detail = "at least one of resourceRules and nonResourceRules has to be non-empty";
        errors.push(FieldError::required(path, detail));
    }

    for (index, rule) in resource_rules.iter().enumerate() {
        let path = format!("{path}.resourceRules[{index}]");
        verbs(rule.verbs(), &path, errors);
        list(
            rule.api_groups(),
            "apiGroups",
            "resource rules must supply at least one api group",
            "api groups",
            &path,
            errors,
        );
        list(
            rule.resources(),
            "resources",
            "resource rules must supply at least one resource",
            "resources",
            &path,
            errors,
        );

        if !rule.cluster_scope() || !rule.namespaces().is_empty() {
            let missing =
                "resource rules that are not cluster scoped must supply at least one namespace";
            list(
                rule.namespaces(),
                "namespaces",
                missing,
                "namespaces",
                &path,
                errors,
            );
            for (index, namespace) in rule.namespaces().iter().enumerate() {
                if namespace != "*"
                    && let Some(why) = names::dns1123_label(namespace)
                {
                    let detail =
                        format!("each member of this list must be '*' or a DNS-1123 label; {why}");
                    errors.push(FieldError::invalid(
                        format!("{path}.namespaces[{index}]"),
                        &json!(namespace),
                        &detail,
                    ));
                }
            }
        }
    }

    for (index, rule) in other_rules.iter().enumerate() {
        let path = format!("{path}.nonResourceRules[{index}]");
        verbs(rule.verbs(), &path, errors);
        let missing = "nonResourceURLs must contain at least one value";
        list(
            rule.non_resource_urls(),
            "nonResourceURLs",
            missing,
            "non-resource URLs",
            &path,
            errors,
        );
        for (index, url) in rule.non_resource_urls().iter().enumerate() {
            let detail = match url {
                "" => "must not be empty",
                url if url != "*" && !url.starts_with('/') => "must start with slash",
                _ => continue,
            };
            errors.push(FieldError::invalid(
                format!("{path}.nonResourceURLs[{index}]"),
                &json!(url),
                detail,
            ));
        }
    }
}

fn verbs(verbs: Items<'_, &str>, path: &str, errors: &mut Vec<FieldError>) {
    list(
        verbs,
        "verbs",
        "verbs must contain at least one value",
        "verbs",
        path,
        errors,
    );
    if verbs
        .iter()
        .any(|verb| verb != "*" && !VERBS.contains(&verb))
    {
        errors.push(unsupported(&format!("{path}.verbs"), verbs.json(), &VERBS));
    }
}

/// The list must not be empty, and `*` must be its only item.
fn list(
    values: Items<'_, &str>,
    field: &str,
    missing: &str,
    what: &str,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    if values.is_empty() {
        errors.push(FieldError::required(format!("{path}.{field}"), missing));
    } else if values.len() > 1 && values.contains("*") {
        let detail = format!("if '*' is present, must not specify other {what}");
        errors.push(FieldError::invalid(
            format!("{path}.{field}"),
            &json!(values),
            &detail,
        ));
    }
}

fn subject(subject: flowcontrol_v1::Subject<'_>, path: &str, errors: &mut Vec<FieldError>) {
    let Some(kind) = SubjectKind::parse(subject.kind()) else {
        let path = format!("{path}.kind");
        errors.push(FieldError::not_supported(
            path,
            subject.kind(),
            SubjectKind::NAMES,
        ));
        return;
    };

    for &member in SubjectKind::ALL {
        let name = member.name();
        let field = member.field();
        let path = format!("{path}.{field}");
        match subject.json().get(field) {
            None if member == kind => {
                let detail = format!("{field} is required when subject kind is '{name}'");
                errors.push(FieldError::required(path, &detail));
            }
            Some(_) if member != kind => {
                let detail = format!("{field} is forbidden when subject kind is not '{name}'");
                errors.push(FieldError::forbidden(path, &detail));
            }
            Some(details) => subject_details(kind, details, &path, errors),
            None => {}
        }
    }
}

fn subject_details(kind: SubjectKind, details: &Value, path: &str, errors: &mut Vec<FieldError>) {
    // All three kinds of subject have a `name`, so one type reads them all.
    let details = flowcontrol_v1::ServiceAccountSubject::of(details);
    let name = details.name();
    if name.is_empty() {
        errors.push(FieldError::required(format!("{path}.name"), ""));
    }
    if kind != SubjectKind::ServiceAccount {
        return;
    }

    if !name.is_empty() && name != "*" {
        checks::named(
            names::dns1123_subdomain,
            name,
            format!("{path}.name"),
            errors,
        );
    }

    let path = format!("{path}.namespace");
    match details.namespace() {
        "" => {
            let detail = "must specify namespace for service account";
            errors.push(FieldError::required(path, detail));
        }
        namespace => checks::named(names::dns1123_label, namespace, path, errors),
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use crate::catalog::kind;
    use crate::catalog::testing::{invalid, row};

    #[test]
    fn schemas_are_validated() {
        let kind = kind("flowcontrol.apiserver.k8s.io", "flowschemas");
        let valid = "{metadata: {name: a}, spec: {priorityLevelConfiguration: {name: p}, rules: [{subjects: [{kind: User, user: {name: u}}],
                      resourceRules: [{verbs: [get], apiGroups: ['*'], resources: ['*'], namespaces: ['*']}]}]}}";

        assert_eq!(invalid(kind, valid), "");
        assert_eq!(row(kind, valid), "a | p | 0 | <none> | <unknown> | ?");
        expect![[r#"
            spec.matchingPrecedence: Invalid value: 1: only the schema named 'exempt' may have matchingPrecedence 1
            spec.priorityLevelConfiguration.name: Required value: must reference a priority level
            spec.rules[0].subjects[0].group: Required value: group is required when subject kind is 'Group'
            spec.rules[0].subjects[0].user: Forbidden: user is forbidden when subject kind is not 'User'
            spec.rules[0]: Required value: at least one of resourceRules and nonResourceRules has to be non-empty"#]]
        .assert_eq(&invalid(
            kind,
            "{spec: {matchingPrecedence: 1, rules: [{subjects: [{kind: Group, user: {name: u}}]}]}}",
        ));
    }
}
