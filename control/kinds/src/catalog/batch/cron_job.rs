//! CronJob: starts jobs on a schedule.

use std::borrow::Cow;

use jiff::tz::TimeZone;
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::batch_v1;
use serde_json::Value;

use super::{job, job_spec, schedule};
use crate::catalog::core::pod_template::{self, name_warning};
use crate::catalog::field_rules::not_negative;
use crate::catalog::json_fields::or_none;
use crate::catalog::{
    AGE_COLUMN, Column, NAME_COLUMN, Strategy, age, age_cell, checks, label_selector, name_cell,
};

/// The controller appends 11 characters for the names of the jobs.
const NAME_SIZE_MAX: usize = 52;

static COLUMNS: [Column; 10] = [
    NAME_COLUMN,
    Column::text(
        "Schedule",
        "The schedule in Cron format, see https://en.wikipedia.org/wiki/Cron.",
    ),
    Column::text("Timezone", "The time zone name for the given schedule."),
    Column {
        name: Cow::Borrowed("Suspend"),
        kind: Cow::Borrowed("boolean"),
        format: Cow::Borrowed(""),
        description: Cow::Borrowed("Whether no further jobs are started."),
        priority: 0,
    },
    Column::number("Active", "The number of currently running jobs."),
    Column::text(
        "Last Schedule",
        "Information when was the last time the job was successfully scheduled.",
    ),
    AGE_COLUMN,
    pod_template::CONTAINERS_COLUMN,
    pod_template::IMAGES_COLUMN,
    Column::wide(
        "Selector",
        "A label query over pods that should match the pod count.",
    ),
];

#[derive(Debug)]
pub(crate) struct CronJob;

impl Strategy for CronJob {
    fn default(&self, object: &mut Value) {
        let mut cron_job = batch_v1::CronJob::edit(object);
        let mut spec = cron_job.spec().create();
        spec.concurrency_policy().set_default_zero("Allow");
        spec.suspend().set_default(false);
        spec.successful_jobs_history_limit().set_default(3);
        spec.failed_jobs_history_limit().set_default(1);

        let mut template = spec.job_template().create();
        let mut job = template.spec().create();
        pod_template::default(job.template());
        job::default_conditions(job.pod_failure_policy());
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let cron_job = batch_v1::CronJob::of(object);
        let mut errors = Vec::new();
        let spec = cron_job.spec();

        match spec.schedule() {
            "" => errors.push(FieldError::required("spec.schedule", "")),
            // `validate_create` and `validate_update` decide about time zones in schedules.
            zoned if zoned.contains("TZ") => {}
            schedule => {
                if let Err(why) = schedule::parse(schedule) {
                    errors.push(FieldError::invalid("spec.schedule", &schedule.into(), &why));
                }
            }
        }
        not_negative(
            spec.starting_deadline_seconds(),
            "spec.startingDeadlineSeconds",
            &mut errors,
        );

        if let Some(zone) = spec.time_zone() {
            errors.extend(time_zone(zone));
        }
        let policy = spec.concurrency_policy();
        let policies = ["Allow", "Forbid", "Replace"];
        checks::one_of(policy, &policies, "spec.concurrencyPolicy", &mut errors);

        let job = spec.job_template().spec();
        let path = "spec.jobTemplate.spec";
        job_spec::validate(job, path, &mut errors);
        if let Some(selector) = job.selector().present() {
            let detail = "`selector` will be auto-generated";
            errors.push(FieldError::invalid(
                format!("{path}.selector"),
                selector.json(),
                detail,
            ));
        }
        if job.manual_selector().unwrap_or(false) {
            let path = format!("{path}.manualSelector");
            errors.push(crate::catalog::field_rules::unsupported(
                &path,
                &true.into(),
                &["nil", "false"],
            ));
        }

        not_negative(
            spec.successful_jobs_history_limit(),
            "spec.successfulJobsHistoryLimit",
            &mut errors,
        );
        not_negative(
            spec.failed_jobs_history_limit(),
            "spec.failedJobsHistoryLimit",
            &mut errors,
        );
        errors
    }

    fn validate_create(&self, object: &Value) -> Vec<FieldError> {
        let cron_job = batch_v1::CronJob::of(object);
        let mut errors = Vec::new();
        errors.extend(zone_in_schedule(cron_job));
        let name = cron_job.metadata().name();
        if name.len() > NAME_SIZE_MAX {
            let detail = format!("must be no more than {NAME_SIZE_MAX} characters");
            errors.push(FieldError::invalid("metadata.name", &name.into(), &detail));
        }
        errors
    }

    fn validate_update(&self, new: &Value, old: &Value) -> Vec<FieldError> {
        // An older object may keep the zone in its schedule.
        if batch_v1::CronJob::of(old).spec().schedule().contains("TZ") {
            return Vec::new();
        }
        zone_in_schedule(batch_v1::CronJob::of(new))
            .into_iter()
            .collect()
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        let mut warnings: Vec<String> = name_warning(object).into_iter().collect();
        warnings.extend(job_spec::warnings(
            batch_v1::CronJob::of(object).spec().job_template().spec(),
            "spec.jobTemplate.spec",
        ));
        warnings
    }

    fn columns(&self) -> &'static [Column] {
        &COLUMNS
    }

    fn cells(&self, object: &Value, now: &str) -> Vec<Value> {
        let cron_job = batch_v1::CronJob::of(object);
        let job = cron_job.spec().job_template().spec();
        let suspended = match cron_job.spec().suspend() {
            Some(true) => "True",
            Some(false) => "False",
            None => "<unset>",
        };
        let last = match cron_job.status().last_schedule_time().unwrap_or_default() {
            "" => "<none>".to_owned(),
            time => age::since(time, now),
        };

        vec![
            name_cell(object),
            cron_job.spec().schedule().into(),
            or_none(cron_job.spec().time_zone().unwrap_or_default()).into(),
            suspended.into(),
            cron_job.status().active().len().into(),
            last.into(),
            age_cell(object, now),
            pod_template::containers_cell(job.template()),
            pod_template::images_cell(job.template()),
            label_selector::shown(job.selector().json()).into(),
        ]
    }
}

fn zone_in_schedule(object: batch_v1::CronJob<'_>) -> Option<FieldError> {
    let schedule = object.spec().schedule();
    let detail = "cannot use TZ or CRON_TZ in schedule, use timeZone field instead";
    schedule
        .contains("TZ")
        .then(|| FieldError::invalid("spec.schedule", &schedule.into(), detail))
}

fn time_zone(zone: &str) -> Option<FieldError> {
    let detail = if zone.is_empty() {
        "timeZone must be nil or non-empty string".to_owned()
    } else if zone.eq_ignore_ascii_case("local") {
        "timeZone must be an explicit time zone as defined in https://www.iana.org/time-zones"
            .to_owned()
    } else if TimeZone::get(zone).is_err() {
        format!("unknown time zone {zone}")
    } else {
        return None;
    };
    Some(FieldError::invalid("spec.timeZone", &zone.into(), &detail))
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use crate::catalog::kind;
    use crate::catalog::testing::{created_value, invalid, row, yaml};

    const BACKUP: &str =
        "{metadata: {name: backup}, spec: {schedule: '0 3 * * *', jobTemplate: {spec: {template: {spec: {
        restartPolicy: Never, containers: [{name: a, image: 'b:1'}]}}}}}}";

    #[test]
    fn the_job_template_gets_only_pod_defaults() {
        let made = created_value(kind("batch", "cronjobs"), BACKUP);
        assert_eq!(
            made["spec"]["jobTemplate"]["spec"]
                .as_object()
                .unwrap()
                .len(),
            1
        );
        assert_eq!(
            made["spec"]["jobTemplate"]["spec"]["template"]["spec"]["dnsPolicy"],
            "ClusterFirst"
        );

        let mut spec = made["spec"].clone();
        crate::catalog::json_fields::remove(&mut spec, "jobTemplate");
        expect![[r"
            schedule: 0 3 * * *
            concurrencyPolicy: Allow
            suspend: false
            successfulJobsHistoryLimit: 3
            failedJobsHistoryLimit: 1
        "]]
        .assert_eq(&yaml(&spec));
    }

    #[test]
    fn the_spec_is_validated() {
        assert_eq!(invalid(kind("batch", "cronjobs"), BACKUP), "");
        let changed = BACKUP
            .replace(
                "'0 3 * * *'",
                "'0 25 * * *', timeZone: Local, concurrencyPolicy: Some",
            )
            .replace("template:", "selector: {}, manualSelector: true, template:")
            .replace("Never", "Always");
        expect![[r#"
            spec.schedule: Invalid value: "0 25 * * *": end of range (25) above maximum (23): 25
            spec.timeZone: Invalid value: "Local": timeZone must be an explicit time zone as defined in https://www.iana.org/time-zones
            spec.concurrencyPolicy: Unsupported value: "Some": supported values: "Allow", "Forbid", "Replace"
            spec.jobTemplate.spec.template.spec.restartPolicy: Required value: valid values: "OnFailure", "Never"
            spec.jobTemplate.spec.selector: Invalid value: {}: `selector` will be auto-generated
            spec.jobTemplate.spec.manualSelector: Unsupported value: true: supported values: "nil", "false""#]]
        .assert_eq(&invalid(kind("batch", "cronjobs"), &changed));

        let zoned = BACKUP
            .replace("'0 3", "'TZ=UTC 0 3")
            .replace("name: backup", &format!("name: {}", "a".repeat(53)));
        let errors = invalid(kind("batch", "cronjobs"), &zoned);
        assert!(
            errors.contains("cannot use TZ or CRON_TZ in schedule, use timeZone field instead"),
            "{errors}"
        );
        assert!(
            errors.ends_with("must be no more than 52 characters"),
            "{errors}"
        );
    }

    #[test]
    fn the_row_shows_the_schedule() {
        let backup = BACKUP.replace(
            "metadata:",
            "status: {active: [{name: x}], lastScheduleTime: '2026-01-01T00:00:00Z'}, metadata:",
        );
        assert_eq!(
            row(kind("batch", "cronjobs"), &backup),
            "backup | 0 3 * * * | <none> | <unset> | 1 | 5m | <unknown> | a | b:1 | <none>"
        );
    }
}
