//! Validation of job specs, in Jobs and in the template of CronJobs.

use kontiki_schema::status::FieldError;
use serde_json::Value;

use super::job_policies::{pod_failure_policy, success_policy};
use crate::catalog::core::pod_template;
use crate::catalog::field_rules::not_negative_at;
use crate::catalog::json_fields::{integer, is_set, text};

const PARALLELISM_MAX: i64 = 100_000;
const FAILED_INDEXES_MAX: i64 = 100_000;
/// From here on, jobs that count failures per index have lower limits.
const MANY_COMPLETIONS: i64 = 100_000;
const MANY_COMPLETIONS_MAX: i64 = 10_000;
const MANAGED_BY_SIZE_MAX: usize = 63;

/// Validates everything but the selector.
pub(super) fn validate(spec: &Value, path: &str, errors: &mut Vec<FieldError>) {
    for field in [
        "parallelism",
        "completions",
        "activeDeadlineSeconds",
        "backoffLimit",
        "ttlSecondsAfterFinished",
        "backoffLimitPerIndex",
        "maxFailedIndexes",
    ] {
        not_negative_at(spec, path, field, errors);
    }
    if is_set(spec, "/maxFailedIndexes") && !is_set(spec, "/backoffLimitPerIndex") {
        let detail = "when maxFailedIndexes is specified";
        errors.push(FieldError::required(
            format!("{path}.backoffLimitPerIndex"),
            detail,
        ));
    }
    if let Some(manager) = spec.get("managedBy").and_then(Value::as_str) {
        managed_by(manager, &format!("{path}.managedBy"), errors);
    }
    let mode = text(spec, "/completionMode");
    match mode {
        "Indexed" => indexed(spec, path, errors),
        _ if mode == "NonIndexed" || spec["completionMode"].is_null() => {
            for field in ["backoffLimitPerIndex", "maxFailedIndexes"]
                .iter()
                .filter(|field| spec[**field].is_number())
            {
                let detail = "requires indexed completion mode";
                errors.push(FieldError::invalid(
                    format!("{path}.{field}"),
                    &spec[*field],
                    detail,
                ));
            }
        }
        other => {
            errors.push(FieldError::not_supported(
                format!("{path}.completionMode"),
                other,
                &["NonIndexed", "Indexed"],
            ));
        }
    }
    if spec["podFailurePolicy"].is_object() {
        pod_failure_policy(spec, &format!("{path}.podFailurePolicy"), errors);
    }
    if spec["successPolicy"].is_object() {
        let path = format!("{path}.successPolicy");
        if mode == "Indexed" {
            success_policy(spec, &path, errors);
        } else {
            errors.push(FieldError::invalid(
                path,
                &spec["successPolicy"],
                "requires indexed completion mode",
            ));
        }
    }
    replacement_policy(spec, path, errors);
    pod_template::validate(&spec["template"], &format!("{path}.template"), errors);
    restart_policy(spec, &format!("{path}.template.spec.restartPolicy"), errors);
}

/// The name of a controller: `example.com/name`.
fn managed_by(manager: &str, path: &str, errors: &mut Vec<FieldError>) {
    let field = || path.to_owned();
    match manager.split_once('/') {
        _ if manager.is_empty() => errors.push(FieldError::required(field(), "")),
        None | Some(("", _) | (_, "")) => {
            let detail = "must be a domain-prefixed path (such as \"acme.io/foo\")";
            errors.push(FieldError::invalid(field(), &manager.into(), detail));
        }
        Some((domain, _)) => {
            if let Some(message) = kontiki_rules::names::dns1123_subdomain(domain) {
                errors.push(FieldError::invalid(field(), &domain.into(), &message));
            }
        }
    }
    if manager.len() > MANAGED_BY_SIZE_MAX {
        errors.push(FieldError::too_long(field(), MANAGED_BY_SIZE_MAX));
    }
}

fn indexed(spec: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let completions = integer(spec, "/completions");
    let (parallelism, failed) = (
        integer(spec, "/parallelism").unwrap_or(0),
        integer(spec, "/maxFailedIndexes"),
    );
    let too_high = |field: &str, value: i64, detail: String| {
        FieldError::invalid(format!("{path}.{field}"), &value.into(), &detail)
    };
    if completions.is_none() {
        errors.push(FieldError::required(
            format!("{path}.completions"),
            "when completion mode is Indexed",
        ));
    }
    if parallelism > PARALLELISM_MAX {
        let detail = format!(
            "must be less than or equal to {PARALLELISM_MAX} when completion mode is Indexed"
        );
        errors.push(too_high("parallelism", parallelism, detail));
    }
    if let (Some(completions), Some(failed)) = (completions, failed)
        && failed > completions
    {
        errors.push(too_high(
            "maxFailedIndexes",
            failed,
            "must be less than or equal to completions".to_owned(),
        ));
    }
    if let Some(failed) = failed.filter(|failed| *failed > FAILED_INDEXES_MAX) {
        let detail = format!("must be less than or equal to {FAILED_INDEXES_MAX}");
        errors.push(too_high("maxFailedIndexes", failed, detail));
    }
    if completions.unwrap_or(0) <= MANY_COMPLETIONS || !is_set(spec, "/backoffLimitPerIndex") {
        return;
    }
    let limited = format!(
        "must be less than or equal to {MANY_COMPLETIONS_MAX} when completions are above {MANY_COMPLETIONS} and used \
         with backoff limit per index"
    );
    if failed.is_none() {
        let detail = format!("must be specified when completions is above {MANY_COMPLETIONS}");
        errors.push(FieldError::required(
            format!("{path}.maxFailedIndexes"),
            &detail,
        ));
    }
    if parallelism > MANY_COMPLETIONS_MAX {
        errors.push(too_high("parallelism", parallelism, limited.clone()));
    }
    if let Some(failed) = failed.filter(|failed| *failed > MANY_COMPLETIONS_MAX) {
        errors.push(too_high("maxFailedIndexes", failed, limited));
    }
}

fn replacement_policy(spec: &Value, path: &str, errors: &mut Vec<FieldError>) {
    let Some(policy) = spec.get("podReplacementPolicy").and_then(Value::as_str) else {
        return;
    };
    // A pod's failure can only be judged once the pod has stopped.
    let all = ["Failed", "TerminatingOrFailed"];
    let supported = if spec["podFailurePolicy"].is_object() {
        &all[..1]
    } else {
        &all[..]
    };
    if !supported.contains(&policy) {
        errors.push(FieldError::not_supported(
            format!("{path}.podReplacementPolicy"),
            policy,
            supported,
        ));
    }
}

fn restart_policy(spec: &Value, path: &str, errors: &mut Vec<FieldError>) {
    match text(spec, "/template/spec/restartPolicy") {
        "" | "Always" => errors.push(FieldError::required(
            path,
            r#"valid values: "OnFailure", "Never""#,
        )),
        "OnFailure" if spec["podFailurePolicy"].is_object() => {
            let detail = r#"only "Never" is supported when podFailurePolicy is specified"#;
            errors.push(FieldError::invalid(path, &"OnFailure".into(), detail));
        }
        "OnFailure" | "Never" => {}
        other => errors.push(FieldError::not_supported(
            path,
            other,
            &["OnFailure", "Never"],
        )),
    }
}

/// Very large jobs cannot record all of their indexes. `path` is that of the job spec.
pub(super) fn warnings(spec: &Value, path: &str) -> Vec<String> {
    let count = |field: &str| integer(spec, field).unwrap_or(0);
    let mut warnings = pod_template::warnings(&spec["template"], &format!("{path}.template"));
    if spec["completionMode"] == "Indexed"
        && count("/completions") > MANY_COMPLETIONS
        && count("/parallelism") > MANY_COMPLETIONS_MAX
    {
        warnings.push(format!(
            "{path}: In Indexed Jobs with a number of completions higher than 10^5 and a parallelism higher than 10^4, \
             Kubernetes might not be able to track completedIndexes when a big number of indexes fail"
        ));
    }
    if spec["scheduling"].is_object() {
        warnings.push(format!(
            "{path}.scheduling: has no effect, pods are scheduled one by one"
        ));
    }
    warnings
}
