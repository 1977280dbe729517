//! ResourceQuota: what all objects of a namespace can use together.

use std::collections::HashSet;

use kontiki_rules::keywords;
use kontiki_rules::keywords::{Keyword, SelectorOperator};
use kontiki_rules::quantity::{self, Quantity};
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::{Entries, core_v1};
use serde_json::Value;

use crate::catalog::core::persistent_volume::quantity_cell;
use crate::catalog::core::resource_names;
use crate::catalog::json_fields::text;
use crate::catalog::{AGE_COLUMN, Column, NAME_COLUMN, Strategy, age_cell, name_cell};

static COLUMNS: [Column; 4] = [
    NAME_COLUMN,
    Column::text("Request", "Used and allowed amounts of resources."),
    Column::text("Limit", "Used and allowed amounts of limits."),
    AGE_COLUMN,
];

keywords! {
    /// Which pods or claims a quota counts.
    pub(crate) enum QuotaScope {
        Terminating,
        NotTerminating,
        BestEffort,
        NotBestEffort,
        PriorityClass,
        VolumeAttributesClass,
        CrossNamespacePodAffinity,
    }
}

#[derive(Debug)]
pub(crate) struct ResourceQuota;

impl Strategy for ResourceQuota {
    fn default(&self, object: &mut Value) {
        for pointer in ["/spec/hard", "/status/hard", "/status/used"] {
            quantity::canonicalise_list(object.pointer_mut(pointer));
        }
    }

    fn has_generation(&self) -> bool {
        false
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let mut errors = Vec::new();
        let spec = core_v1::ResourceQuota::of(object).spec();
        amounts(spec.hard(), "spec.hard", &mut errors);

        let scopes = spec.scopes();
        // Each check reads all of `hard`.
        let mut checked = HashSet::new();
        for scope in scopes.iter().filter(|scope| checked.insert(*scope)) {
            scope_errors(
                spec,
                scope,
                "spec.scopes",
                spec.scopes().json(),
                &mut errors,
            );
        }
        let names: Vec<&str> = scopes.iter().collect();
        conflicts(&names, "spec.scopes", spec.scopes().json(), &mut errors);

        let selected = spec.scope_selector().match_expressions();
        let path = "spec.scopeSelector.matchExpressions";
        checked.clear();
        for requirement in selected {
            let scope = requirement.scope_name();
            if QuotaScope::parse(scope).is_none() {
                errors.push(FieldError::invalid(
                    format!("{path}.scopeName"),
                    &scope.into(),
                    "unsupported scope",
                ));
            } else if checked.insert(scope) {
                scope_errors(spec, scope, path, spec.scope_selector().json(), &mut errors);
            }
            scope_operator(requirement, scope, path, &mut errors);
        }
        let names: Vec<&str> = selected
            .iter()
            .map(|requirement| requirement.scope_name())
            .collect();
        // Upstream shows `scopes` here too, not the selector.
        conflicts(&names, path, spec.scopes().json(), &mut errors);
        errors
    }

    fn validate_update(&self, new: &Value, old: &Value) -> Vec<FieldError> {
        let scopes = |object: &Value| -> std::collections::BTreeSet<String> {
            core_v1::ResourceQuota::of(object)
                .spec()
                .scopes()
                .iter()
                .map(str::to_owned)
                .collect()
        };
        if scopes(new) == scopes(old) {
            return Vec::new();
        }
        vec![FieldError::invalid(
            "spec.scopes",
            core_v1::ResourceQuota::of(new).spec().scopes().json(),
            "field is immutable",
        )]
    }

    fn validate_subresource_update(
        &self,
        new: &Value,
        _old: &Value,
        _subresource: &str,
    ) -> Vec<FieldError> {
        let new = core_v1::ResourceQuota::of(new);
        let mut errors = Vec::new();
        amounts(new.status().hard(), "status.hard", &mut errors);
        amounts(new.status().used(), "status.used", &mut errors);
        errors
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        let hard = core_v1::ResourceQuota::of(object).spec().hard();
        let amount = |name: &str| Quantity::from_json(hard.get(name)?).ok();
        let checked = ["cpu", "memory", "ephemeral-storage"]
            .into_iter()
            .filter_map(|resource| {
                let prefixed = format!("requests.{resource}");
                let short = (resource != "ephemeral-storage").then(|| resource.to_owned());
                let name = [Some(prefixed), short]
                    .into_iter()
                    .flatten()
                    .find(|name| hard.get(name).is_some())?;
                let limited = format!("limits.{resource}");
                let request = amount(&name)?;
                let limit = amount(&limited)?;
                let warning = format!(
                    "ResourceQuota {name} ({request}) should be less than {limited} ({limit})"
                );
                (request.nanos > limit.nanos).then_some(warning)
            });
        checked.collect()
    }

    fn columns(&self) -> &'static [Column] {
        &COLUMNS
    }

    fn cells(&self, object: &Value, now: &str) -> Vec<Value> {
        let quota = core_v1::ResourceQuota::of(object);
        let mut names: Vec<&str> = quota.status().hard().keys().collect();
        names.sort();
        let (limits, requests): (Vec<&str>, Vec<&str>) = names
            .into_iter()
            .partition(|name| name.starts_with("limits."));

        let shown = |names: Vec<&str>| {
            let one = |name: &&str| {
                let used = quantity_cell(quota.status().used().at(name));
                let hard = quantity_cell(quota.status().hard().at(name));
                format!("{name}: {}/{}", text(&used, ""), text(&hard, ""))
            };
            Value::from(names.iter().map(one).collect::<Vec<_>>().join(", "))
        };

        vec![
            name_cell(object),
            shown(requests),
            shown(limits),
            age_cell(object, now),
        ]
    }
}

fn amounts(amounts: Entries<'_, &Value>, path: &str, errors: &mut Vec<FieldError>) {
    for (name, value) in amounts.iter() {
        let path = format!("{path}[{name}]");
        resource_names::quota(name, &path, errors);
        resource_names::amount(name, value, &path, errors);
    }
}

/// Scopes select pods or claims, so they only apply to what these use.
fn scope_errors(
    spec: core_v1::ResourceQuotaSpec<'_>,
    scope: &str,
    path: &str,
    shown: &Value,
    errors: &mut Vec<FieldError>,
) {
    let Some(scope) = QuotaScope::parse(scope) else {
        errors.push(FieldError::invalid(path, shown, "unsupported scope"));
        return;
    };

    let pods = [
        "cpu",
        "memory",
        "limits.cpu",
        "limits.memory",
        "requests.cpu",
        "requests.memory",
    ];
    let applies = |name: &str| match scope {
        QuotaScope::BestEffort => name == "pods",
        QuotaScope::VolumeAttributesClass => {
            matches!(name, "persistentvolumeclaims" | "requests.storage")
        }
        _ => name == "pods" || pods.contains(&name),
    };
    for _ in spec
        .hard()
        .iter()
        .filter(|(name, _)| resource_names::is_quota(name) && !applies(name))
    {
        errors.push(FieldError::invalid(
            path,
            shown,
            "unsupported scope applied to resource",
        ));
    }
}

fn scope_operator(
    requirement: core_v1::ScopedResourceSelectorRequirement<'_>,
    scope: &str,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    let operator = requirement.operator();
    let values = requirement.values();
    let has_values = |scope| {
        matches!(
            scope,
            QuotaScope::PriorityClass | QuotaScope::VolumeAttributesClass
        )
    };
    if QuotaScope::parse(scope).is_some_and(|scope| !has_values(scope))
        && !SelectorOperator::Exists.is(operator)
    {
        let detail = "must be 'Exists' when scope is any of ResourceQuotaScopeTerminating, \
                      ResourceQuotaScopeNotTerminating, ResourceQuotaScopeBestEffort, ResourceQuotaScopeNotBestEffort or \
                      ResourceQuotaScopeCrossNamespacePodAffinity";
        errors.push(FieldError::invalid(
            format!("{path}.operator"),
            &operator.into(),
            detail,
        ));
    }

    match SelectorOperator::parse(operator) {
        Some(SelectorOperator::In | SelectorOperator::NotIn) if values.is_empty() => {
            let detail =
                "must be at least one value when `operator` is 'In' or 'NotIn' for scope selector";
            errors.push(FieldError::required(format!("{path}.values"), detail));
        }
        Some(SelectorOperator::Exists | SelectorOperator::DoesNotExist) if !values.is_empty() => {
            let detail =
                "must be no value when `operator` is 'Exist' or 'DoesNotExist' for scope selector";
            errors.push(FieldError::invalid(
                format!("{path}.values"),
                requirement.values().json(),
                detail,
            ));
        }
        Some(_) => {}
        None => {
            let detail = "not a valid selector operator";
            errors.push(FieldError::invalid(
                format!("{path}.operator"),
                &operator.into(),
                detail,
            ));
        }
    }
}

fn conflicts(scopes: &[&str], path: &str, shown: &Value, errors: &mut Vec<FieldError>) {
    for pair in [
        [QuotaScope::BestEffort, QuotaScope::NotBestEffort],
        [QuotaScope::Terminating, QuotaScope::NotTerminating],
    ] {
        if pair.iter().all(|scope| scopes.contains(&scope.name())) {
            errors.push(FieldError::invalid(path, shown, "conflicting scopes"));
        }
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use crate::catalog::kind;
    use crate::catalog::testing::{invalid, invalid_update, object, row};

    #[test]
    fn names_amounts_and_scopes_are_validated() {
        let quotas = kind("", "resourcequotas");
        let valid = "{spec: {hard: {cpu: 1, requests.example.com/gpu: 1, count/jobs.batch: 3, pods: 2}, scopes: [Terminating]}}";

        assert_eq!(invalid(quotas, valid), "");
        expect![[r#"
            spec.hard[disks]: Invalid value: "disks": must be a standard resource type or fully qualified
            spec.hard[disks]: Invalid value: "disks": must be a standard resource for quota
            spec.hard[pods]: Invalid value: "1500m": must be an integer
            spec.hard[cpu]: Invalid value: "-1": must be greater than or equal to 0
            spec.scopes: Invalid value: ["Odd","BestEffort","NotBestEffort"]: unsupported scope
            spec.scopes: Invalid value: ["Odd","BestEffort","NotBestEffort"]: unsupported scope applied to resource
            spec.scopes: Invalid value: ["Odd","BestEffort","NotBestEffort"]: conflicting scopes"#]]
        .assert_eq(&invalid(
            quotas,
            "{spec: {hard: {disks: 1, pods: 1.5, cpu: -1}, scopes: [Odd, BestEffort, NotBestEffort]}}",
        ));
        assert_eq!(
            invalid_update(quotas, "{spec: {scopes: [BestEffort]}}", "{spec: {}}"),
            r#"spec.scopes: Invalid value: ["BestEffort"]: field is immutable"#
        );
    }

    #[test]
    fn requests_above_limits_cause_a_warning() {
        let quota = object("{spec: {hard: {cpu: 2, limits.cpu: 1}}}");
        assert_eq!(
            kind("", "resourcequotas").strategy.warnings(&quota),
            ["ResourceQuota cpu (2) should be less than limits.cpu (1)"]
        );
    }

    #[test]
    fn the_row_separates_requests_from_limits() {
        let quota = "{metadata: {name: q}, status: {hard: {requests.cpu: 2, limits.cpu: 3, pods: 5}, used: {pods: 1}}}";
        assert_eq!(
            row(kind("", "resourcequotas"), quota),
            "q | pods: 1/5, requests.cpu: 0/2 | limits.cpu: 0/3 | <unknown>"
        );
    }
}
