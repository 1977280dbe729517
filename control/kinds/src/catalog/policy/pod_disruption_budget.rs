//! PodDisruptionBudget: how many pods of a workload can be evicted at a time.

use kontiki_rules::keywords;
use kontiki_rules::keywords::Keyword;
use kontiki_rules::names;
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::policy_v1;
use serde_json::Value;

use crate::catalog::field_rules::none_negative;
use crate::catalog::{AGE_COLUMN, Column, Context, NAME_COLUMN, Strategy};
use crate::catalog::{age_cell, checks, int_or_percent, label_selector, name_cell};

keywords! {
    /// When a running pod that is not ready may be evicted.
    pub(super) enum UnhealthyPodPolicy {
        AlwaysAllow,
        IfHealthyBudget,
    }
}

static COLUMNS: [Column; 5] = [
    NAME_COLUMN,
    Column::text(
        "Min Available",
        "The minimum number of pods that must be available.",
    ),
    Column::text(
        "Max Unavailable",
        "The maximum number of pods that may be unavailable.",
    ),
    Column::number(
        "Allowed Disruptions",
        "Calculated number of pods that may be disrupted at this time.",
    ),
    AGE_COLUMN,
];

const COUNTERS: [&str; 4] = [
    "disruptionsAllowed",
    "currentHealthy",
    "desiredHealthy",
    "expectedPods",
];

#[derive(Debug)]
pub(crate) struct PodDisruptionBudget;

impl Strategy for PodDisruptionBudget {
    fn prepare_for_create(&self, object: &mut Value, _ctx: &Context) {
        let zeros = COUNTERS.into_iter().map(|field| (field, 0)).collect();
        policy_v1::PodDisruptionBudget::edit(object)
            .status()
            .set_json(zeros);
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let mut errors = Vec::new();
        let spec = policy_v1::PodDisruptionBudget::of(object).spec();
        if !spec.min_available().is_null() && !spec.max_unavailable().is_null() {
            let detail = "minAvailable and maxUnavailable cannot be both set";
            errors.push(FieldError::invalid("spec", spec.json(), detail));
        }
        for (field, value) in [
            ("minAvailable", spec.min_available()),
            ("maxUnavailable", spec.max_unavailable()),
        ] {
            int_or_percent::validate(value, &format!("spec.{field}"), &mut errors);
            int_or_percent::at_most_all(value, &format!("spec.{field}"), &mut errors);
        }

        errors.extend(label_selector::errors(
            spec.selector().json(),
            "spec.selector",
        ));

        checks::optional_one_of(
            spec.unhealthy_pod_eviction_policy(),
            UnhealthyPodPolicy::NAMES,
            "spec.unhealthyPodEvictionPolicy",
            &mut errors,
        );
        errors
    }

    fn validate_subresource_update(
        &self,
        new: &Value,
        _old: &Value,
        _subresource: &str,
    ) -> Vec<FieldError> {
        let status = policy_v1::PodDisruptionBudget::of(new).status();
        let counters = [
            ("disruptionsAllowed", status.disruptions_allowed()),
            ("currentHealthy", status.current_healthy()),
            ("desiredHealthy", status.desired_healthy()),
            ("expectedPods", status.expected_pods()),
        ];

        let mut errors = Vec::new();
        none_negative(counters, "status", &mut errors);
        errors
    }

    /// Upstream does not check these names.
    fn validate_name(&self, name: &str) -> Option<String> {
        names::path_segment(name)
    }

    fn allows_unconditional_update(&self) -> bool {
        false
    }

    fn columns(&self) -> &'static [Column] {
        &COLUMNS
    }

    fn cells(&self, object: &Value, now: &str) -> Vec<Value> {
        let budget = policy_v1::PodDisruptionBudget::of(object);
        vec![
            name_cell(object),
            int_or_percent::shown(budget.spec().min_available(), "N/A").into(),
            int_or_percent::shown(budget.spec().max_unavailable(), "N/A").into(),
            budget.status().disruptions_allowed().into(),
            age_cell(object, now),
        ]
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use crate::catalog::kind;
    use crate::catalog::testing::{created, invalid, row};

    #[test]
    fn nothing_can_be_evicted_before_the_controller_has_counted() {
        expect![[r"
            metadata:
              name: db
            spec:
              minAvailable: 2
            status:
              disruptionsAllowed: 0
              currentHealthy: 0
              desiredHealthy: 0
              expectedPods: 0
        "]]
        .assert_eq(&created(
            kind("policy", "poddisruptionbudgets"),
            "{metadata: {name: db}, spec: {minAvailable: 2}}",
        ));
    }

    #[test]
    fn the_spec_is_validated() {
        assert_eq!(
            invalid(
                kind("policy", "poddisruptionbudgets"),
                "{spec: {maxUnavailable: 50%, selector: {}}}"
            ),
            ""
        );
        expect![[r#"
            spec: Invalid value: {"minAvailable":-1,"maxUnavailable":"101%","unhealthyPodEvictionPolicy":"Never"}: minAvailable and maxUnavailable cannot be both set
            spec.minAvailable: Invalid value: -1: must be greater than or equal to 0
            spec.maxUnavailable: Invalid value: "101%": must not be greater than 100%
            spec.unhealthyPodEvictionPolicy: Unsupported value: "Never": supported values: "AlwaysAllow", "IfHealthyBudget""#]]
        .assert_eq(&invalid(
            kind("policy", "poddisruptionbudgets"),
            "{spec: {minAvailable: -1, maxUnavailable: 101%, unhealthyPodEvictionPolicy: Never}}",
        ));
    }

    #[test]
    fn the_row_shows_the_limits() {
        let budget =
            "{metadata: {name: db}, spec: {maxUnavailable: 30%}, status: {disruptionsAllowed: 1}}";
        assert_eq!(
            row(kind("policy", "poddisruptionbudgets"), budget),
            "db | N/A | 30% | 1 | <unknown>"
        );
    }
}
