//! MutatingWebhookConfiguration and ValidatingWebhookConfiguration: HTTP servers that take part in
//! admission.

use std::collections::HashSet;

use kontiki_rules::keywords::{FailurePolicy, Keyword};
use kontiki_rules::names;
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::{TypeMeta, admissionregistration_v1};
use serde_json::{Value, json};

use super::reserved;
use super::rules::{self, REINVOCATION_POLICIES};
use super::types::MatchPolicy;
use crate::catalog::expressions::Scope;
use crate::catalog::json_fields::{items_mut, set_default};
use crate::catalog::{
    Column, Strategy, age_cell, checks, field_rules, label_selector, name_cell, published,
};

const REVIEW_VERSIONS: [&str; 2] = ["v1", "v1beta1"];
const SIDE_EFFECTS: [&str; 2] = ["None", "NoneOnDryRun"];
const URL_FORM: &str = "; desired format: https://host[/path]";

#[derive(Debug)]
pub(crate) struct WebhookConfiguration {
    pub is_mutating: bool,
}

impl Strategy for WebhookConfiguration {
    fn default(&self, object: &mut Value) {
        for webhook in items_mut(object, "webhooks") {
            set_default(webhook, "failurePolicy", "Fail");
            rules::default_matching(webhook);
            set_default(webhook, "timeoutSeconds", 10);
            if self.is_mutating {
                set_default(webhook, "reinvocationPolicy", "Never");
            }
            rules::default_scopes(webhook, "rules");
            let mut webhook = admissionregistration_v1::MutatingWebhook::edit(webhook);
            webhook.client_config().service().port().set_default(443);
        }
    }

    /// Kubernetes has stored these as `v1beta1`, with the same fields. Left unreadable, such a
    /// webhook would never be called.
    fn convert_from_storage(&self, object: &mut Value) {
        if TypeMeta::of(object).api_version() == "admissionregistration.k8s.io/v1beta1" {
            TypeMeta::edit(object)
                .api_version()
                .set("admissionregistration.k8s.io/v1");
        }
    }

    fn allows_unconditional_update(&self) -> bool {
        false
    }

    fn bumps_generation(&self, new: &Value, old: &Value) -> bool {
        new.get("webhooks") != old.get("webhooks")
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let mut errors = Vec::new();
        let webhooks =
            admissionregistration_v1::MutatingWebhookConfiguration::of(object).webhooks();
        let mut seen = HashSet::new();
        for (index, webhook) in webhooks.iter().enumerate() {
            let path = format!("webhooks[{index}]");
            let name = webhook.name();
            self.webhook(webhook, &path, &mut errors);
            review_versions(
                &webhook.admission_review_versions().to_vec(),
                &path,
                &mut errors,
            );
            if !name.is_empty() && !seen.insert(name) {
                errors.push(FieldError::duplicate(format!("{path}.name"), &json!(name)));
            }
        }
        errors
    }

    fn validate_create(&self, object: &Value) -> Vec<FieldError> {
        reserved::name_errors(object)
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        reserved::rule_warnings(object)
    }

    fn columns(&self) -> &[Column] {
        published(if self.is_mutating {
            "MutatingWebhookConfiguration"
        } else {
            "ValidatingWebhookConfiguration"
        })
    }

    fn cells(&self, object: &Value, now: &str) -> Vec<Value> {
        vec![
            name_cell(object),
            admissionregistration_v1::MutatingWebhookConfiguration::of(object)
                .webhooks()
                .len()
                .into(),
            age_cell(object, now),
        ]
    }
}

impl WebhookConfiguration {
    /// A validating webhook has the same fields, but for `reinvocationPolicy`.
    fn webhook(
        &self,
        webhook: admissionregistration_v1::MutatingWebhook<'_>,
        path: &str,
        errors: &mut Vec<FieldError>,
    ) {
        let name = webhook.name();
        checks::required_name(
            names::dns1123_subdomain,
            name,
            format!("{path}.name"),
            errors,
        );
        if names::dns1123_subdomain(name).is_none() && name.split('.').count() < 3 {
            let detail = "should be a domain with at least three segments separated by dots";
            errors.push(FieldError::invalid(
                format!("{path}.name"),
                &json!(name),
                detail,
            ));
        }

        for (index, rule) in webhook.rules().iter().enumerate() {
            rules::rule(rule, &format!("{path}.rules[{index}]"), errors);
        }
        checks::optional_one_of(
            webhook.failure_policy(),
            FailurePolicy::NAMES,
            format_args!("{path}.failurePolicy"),
            errors,
        );
        checks::optional_one_of(
            webhook.match_policy(),
            MatchPolicy::NAMES,
            format_args!("{path}.matchPolicy"),
            errors,
        );

        match webhook.side_effects() {
            Some(effects) => checks::one_of(
                effects,
                &SIDE_EFFECTS,
                format!("{path}.sideEffects"),
                errors,
            ),
            None => {
                let detail = format!("must specify one of {}", SIDE_EFFECTS.join(", "));
                errors.push(FieldError::required(format!("{path}.sideEffects"), &detail));
            }
        }
        if let Some(timeout_s) = webhook.timeout_seconds().filter(|s| !(1..=30).contains(s)) {
            let detail = "the timeout value must be between 1 and 30 seconds";
            errors.push(FieldError::invalid(
                format!("{path}.timeoutSeconds"),
                &json!(timeout_s),
                detail,
            ));
        }

        for (field, selector) in [
            ("namespaceSelector", webhook.namespace_selector()),
            ("objectSelector", webhook.object_selector()),
        ] {
            errors.extend(label_selector::errors(
                selector.json(),
                &format!("{path}.{field}"),
            ));
        }
        if self.is_mutating {
            checks::optional_one_of(
                webhook.reinvocation_policy(),
                &REINVOCATION_POLICIES,
                format_args!("{path}.reinvocationPolicy"),
                errors,
            );
        }

        client(
            webhook.client_config(),
            &format!("{path}.clientConfig"),
            errors,
        );
        let conditions = webhook.match_conditions();
        rules::match_conditions(
            conditions,
            &Scope::admission(),
            &format!("{path}.matchConditions"),
            errors,
        );
    }
}

fn review_versions(versions: &[&str], path: &str, errors: &mut Vec<FieldError>) {
    let path = format!("{path}.admissionReviewVersions");
    let known = REVIEW_VERSIONS.join(", ");
    if versions.is_empty() {
        errors.push(FieldError::required(
            path,
            &format!("must specify one of {known}"),
        ));
        return;
    }

    let mut seen = HashSet::new();
    for (index, version) in versions.iter().enumerate() {
        if !seen.insert(version) {
            errors.push(FieldError::invalid(
                format!("{path}[{index}]"),
                &json!(version),
                "duplicate version",
            ));
        } else {
            checks::named(
                names::dns1035_label,
                version,
                format!("{path}[{index}]"),
                errors,
            );
        }
    }

    if !versions
        .iter()
        .any(|version| REVIEW_VERSIONS.contains(version))
    {
        let detail = format!("must include at least one of {known}");
        errors.push(FieldError::invalid(path, &json!(versions), &detail));
    }
}

fn client(
    client: admissionregistration_v1::WebhookClientConfig<'_>,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    match (client.url(), client.service().present()) {
        (Some(address), None) => url(address, &format!("{path}.url"), errors),
        (None, Some(target)) => self::service(target, &format!("{path}.service"), errors),
        _ => errors.push(FieldError::required(
            path,
            "exactly one of url or service is required",
        )),
    }
}

fn url(url: &str, path: &str, errors: &mut Vec<FieldError>) {
    let mut invalid =
        |value: &str, detail: &str| errors.push(FieldError::invalid(path, &json!(value), detail));
    let (scheme, rest) = url.split_once("://").unwrap_or(("", url));
    if scheme != "https" {
        invalid(
            scheme,
            &format!("'https' is the only allowed URL scheme{URL_FORM}"),
        );
    }

    let (rest, fragment) = rest.split_once('#').unwrap_or((rest, ""));
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let authority = rest.split('/').next().unwrap_or_default();
    let (user, host) = authority.rsplit_once('@').unwrap_or(("", authority));
    if host.is_empty() || scheme.is_empty() {
        invalid("", &format!("host must be specified{URL_FORM}"));
    }
    for (part, what) in [
        (user, "user information is"),
        (fragment, "fragments are"),
        (query, "query parameters are"),
    ] {
        if !part.is_empty() {
            invalid(part, &format!("{what} not permitted in the URL"));
        }
    }
}

fn service(
    service: admissionregistration_v1::ServiceReference<'_>,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    field_rules::required(service.name(), format_args!("{path}.name"), errors);
    field_rules::required(
        service.namespace(),
        format_args!("{path}.namespace"),
        errors,
    );

    let port = service.port().unwrap_or(0);
    if !(1..=65_535).contains(&port) {
        let detail = "port is not valid: must be between 1 and 65535, inclusive";
        errors.push(FieldError::invalid(
            format!("{path}.port"),
            &json!(port),
            detail,
        ));
    }

    let url_path = service.path().unwrap_or_default();
    if matches!(url_path, "" | "/") {
        return;
    }

    let mut invalid = |detail: &str| {
        errors.push(FieldError::invalid(
            format!("{path}.path"),
            &json!(url_path),
            detail,
        ))
    };
    if !url_path.starts_with('/') {
        invalid("must start with a '/'");
    }

    let relative = url_path.strip_prefix('/').unwrap_or(url_path);
    for (index, segment) in relative
        .strip_suffix('/')
        .unwrap_or(relative)
        .split('/')
        .enumerate()
    {
        if segment.is_empty() {
            invalid(&format!("segment[{index}] may not be empty"));
        } else if let Some(message) = names::dns1123_subdomain(segment) {
            invalid(&format!("segment[{index}]: {message}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use crate::catalog::kind;
    use crate::catalog::testing::{created, invalid, row};

    const GROUP: &str = "admissionregistration.k8s.io";
    const WEBHOOK: &str = "{name: a.b.c, sideEffects: None, admissionReviewVersions: [v1], clientConfig: {service: {name: s, namespace: n1}},
                            rules: [{operations: [CREATE], apiGroups: [''], apiVersions: [v1], resources: [pods]}]}";

    #[test]
    fn a_webhook_has_many_defaults() {
        expect![[r#"
            metadata:
              name: a
            webhooks:
            - name: a.b.c
              sideEffects: None
              admissionReviewVersions:
              - v1
              clientConfig:
                service:
                  name: s
                  namespace: n1
                  port: 443
              rules:
              - operations:
                - CREATE
                apiGroups:
                - ""
                apiVersions:
                - v1
                resources:
                - pods
                scope: "*"
              failurePolicy: Fail
              matchPolicy: Equivalent
              namespaceSelector: {}
              objectSelector: {}
              timeoutSeconds: 10
              reinvocationPolicy: Never
        "#]]
        .assert_eq(&created(
            kind(GROUP, "mutatingwebhookconfigurations"),
            &format!("{{metadata: {{name: a}}, webhooks: [{WEBHOOK}]}}"),
        ));
    }

    #[test]
    fn webhooks_are_validated() {
        let kind = kind(GROUP, "validatingwebhookconfigurations");
        assert_eq!(invalid(kind, &format!("{{webhooks: [{WEBHOOK}]}}")), "");
        expect![[r#"
            webhooks[0].name: Invalid value: "a.b": should be a domain with at least three segments separated by dots
            webhooks[0].sideEffects: Required value: must specify one of None, NoneOnDryRun
            webhooks[0].clientConfig: Required value: exactly one of url or service is required
            webhooks[0].admissionReviewVersions: Required value: must specify one of v1, v1beta1
            webhooks[1].rules[0].operations: Invalid value: ["*","CREATE"]: if '*' is present, must not specify other operations
            webhooks[1].rules[0].apiVersions[0]: Required value
            webhooks[1].rules[0].resources[1]: Invalid value: "pods/status": if 'pods/*' is present, must not specify pods/status
            webhooks[1].rules[0].resources: Invalid value: ["pods/*","pods/status","*","nodes"]: if '*' is present, must not specify other resources without subresources
            webhooks[1].sideEffects: Unsupported value: "Some": supported values: "None", "NoneOnDryRun"
            webhooks[1].timeoutSeconds: Invalid value: 31: the timeout value must be between 1 and 30 seconds
            webhooks[1].clientConfig.url: Invalid value: "http": 'https' is the only allowed URL scheme; desired format: https://host[/path]
            webhooks[1].clientConfig.url: Invalid value: "": host must be specified; desired format: https://host[/path]
            webhooks[1].clientConfig.url: Invalid value: "u": user information is not permitted in the URL
            webhooks[1].clientConfig.url: Invalid value: "c": fragments are not permitted in the URL
            webhooks[1].clientConfig.url: Invalid value: "b": query parameters are not permitted in the URL
            webhooks[1].admissionReviewVersions: Invalid value: ["v2"]: must include at least one of v1, v1beta1
            webhooks[2].clientConfig.service.namespace: Required value
            webhooks[2].clientConfig.service.path: Invalid value: "a": must start with a '/'
            webhooks[2].name: Duplicate value: "a.b.c""#]].assert_eq(&invalid(
            kind,
            "{webhooks: [{name: a.b, clientConfig: {}}, {name: a.b.c, sideEffects: Some, timeoutSeconds: 31, admissionReviewVersions: [v2],
              clientConfig: {url: 'http://u@/a?b#c'}, rules: [{operations: ['*', CREATE], apiGroups: ['*'], apiVersions: [''],
              resources: [pods/*, pods/status, '*', nodes]}]},
              {name: a.b.c, sideEffects: None, admissionReviewVersions: [v1], clientConfig: {service: {name: s, path: a}}}]}",
        ));
    }

    #[test]
    fn the_row_counts_webhooks() {
        let configuration = format!("{{metadata: {{name: a}}, webhooks: [{WEBHOOK}]}}");
        assert_eq!(
            row(
                kind(GROUP, "validatingwebhookconfigurations"),
                &configuration
            ),
            "a | 1 | <unknown>"
        );
    }

    #[test]
    fn a_configuration_that_was_stored_as_v1beta1_is_served() {
        let mut stored = serde_json::json!({"apiVersion": "admissionregistration.k8s.io/v1beta1"});
        kind(GROUP, "mutatingwebhookconfigurations")
            .strategy
            .convert_from_storage(&mut stored);
        assert_eq!(stored["apiVersion"], "admissionregistration.k8s.io/v1");
    }
}
