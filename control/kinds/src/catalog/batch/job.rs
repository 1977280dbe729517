//! Job: runs pods until a given number of them has succeeded.

use std::borrow::Cow;

use kontiki_rules::keywords;
use kontiki_rules::keywords::{CompletionMode, ConditionStatus, Keyword};
use kontiki_rules::names;
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::{batch_v1, core_v1};
use serde_json::{Value, json};

use super::job_spec::{self};
use crate::catalog::core::pod::annotations;
use crate::catalog::core::pod_template::{self, name_warning};
use crate::catalog::field_rules::{immutable, none_negative};
use crate::catalog::json_fields::{keep_field, same, set_meta};
use crate::catalog::{
    AGE_COLUMN, Column, Context, NAME_COLUMN, Strategy, age, age_cell, json_fields, label_selector,
    name_cell,
};

const UID_LABEL: &str = "batch.kubernetes.io/controller-uid";
const NAME_LABEL: &str = "batch.kubernetes.io/job-name";
/// The names of both labels before 1.27, which programs still select by.
const OLD_UID_LABEL: &str = "controller-uid";
const OLD_NAME_LABEL: &str = "job-name";

keywords! {
    enum JobCondition {
        Suspended,
        /// The job will fail once its pods have stopped.
        FailureTarget,
        /// The job will be complete once its pods have stopped.
        SuccessCriteriaMet,
        Failed,
        Complete,
    }
}

static COLUMNS: [Column; 8] = [
    NAME_COLUMN,
    Column::text("Status", "Status of the job."),
    Column::text(
        "Completions",
        "The number of pods which reached phase Succeeded, and the desired number.",
    ),
    Column::text("Duration", "Time required to complete the job."),
    AGE_COLUMN,
    pod_template::CONTAINERS_COLUMN,
    pod_template::IMAGES_COLUMN,
    Column::wide(
        "Selector",
        "A label query over pods that should match the pod count.",
    ),
];

#[derive(Debug)]
pub(crate) struct Job;

impl Strategy for Job {
    fn default(&self, object: &mut Value) {
        pod_template::default_labels(object);
        let mut job = batch_v1::Job::edit(object);
        let mut spec = job.spec().create();
        pod_template::default(spec.template());

        let given = spec.view();
        let per_index = given.backoff_limit_per_index().is_some();
        let has_failure_policy = given.pod_failure_policy().is_present();
        // With only `parallelism`, the Job is a work queue and `completions` stays unset.
        if given.parallelism().is_none() {
            spec.completions().set_default(1);
        }
        spec.parallelism().set_default(1);

        // With a limit per index, the limit for the whole Job must not end it first.
        spec.backoff_limit()
            .set_default(if per_index { i32::MAX } else { 6 });
        spec.completion_mode()
            .set_default(CompletionMode::NonIndexed);
        spec.suspend().set_default(false);
        spec.manual_selector().set_default(false);

        // A failure policy needs the exit codes, which a terminating pod does not have yet.
        let replacement = if has_failure_policy {
            "Failed"
        } else {
            "TerminatingOrFailed"
        };
        spec.pod_replacement_policy().set_default(replacement);
        default_conditions(spec.pod_failure_policy());
    }

    fn prepare_for_create(&self, object: &mut Value, ctx: &Context) {
        batch_v1::Job::edit(object).status().reset();
        let job = batch_v1::Job::of(object);
        if !job.spec().manual_selector().unwrap_or(false) {
            // A job that has its template's labels also gets the generated ones.
            let is_labelled_alike =
                job.metadata().labels() == job.spec().template().metadata().labels();
            generate_selector(object, &ctx.uid);
            if is_labelled_alike {
                let labels = batch_v1::Job::of(object)
                    .spec()
                    .template()
                    .metadata()
                    .labels()
                    .json()
                    .clone();
                set_meta(object, "labels", Some(labels));
            }
        }
    }

    fn validate(&self, object: &Value) -> Vec<FieldError> {
        let job = batch_v1::Job::of(object);
        let mut errors = Vec::new();
        let spec = job.spec();
        job_spec::validate(spec, "spec", &mut errors);

        let malformed = label_selector::errors(spec.selector().json(), "spec.selector");
        if !spec.selector().is_present() {
            errors.push(FieldError::required("spec.selector", ""));
        }
        if malformed.is_empty()
            && !label_selector::matches(
                spec.selector().json(),
                spec.template().metadata().labels().json(),
            )
        {
            errors.push(pod_template::not_selected(spec.template()));
        }
        errors.extend(malformed);
        errors.extend(host_names(job));
        annotations::exempt_copy(job.metadata(), spec.template(), &mut errors);
        errors
    }

    fn validate_create(&self, object: &Value) -> Vec<FieldError> {
        let mut errors = Vec::new();
        generated_selector(batch_v1::Job::of(object), &mut errors);
        errors
    }

    fn validate_update(&self, new: &Value, old: &Value) -> Vec<FieldError> {
        let new = batch_v1::Job::of(new);
        let old = batch_v1::Job::of(old);
        let new_spec = new.spec();
        let old_spec = old.spec();
        let mut errors = Vec::new();

        if !CompletionMode::Indexed.is(new_spec.completion_mode()) {
            errors.extend(immutable(new.json(), old.json(), &["completions"]));
        } else if new_spec.completions() != old_spec.completions()
            && new_spec.completions() != new_spec.parallelism()
        {
            let detail = "can only be modified in tandem with spec.parallelism";
            errors.push(FieldError::invalid(
                "spec.completions",
                &json!(new_spec.completions()),
                detail,
            ));
        }

        errors.extend(immutable(new.json(), old.json(), &["selector"]));
        errors.extend(template_change(new, old));
        errors.extend(immutable(
            new.json(),
            old.json(),
            &[
                "completionMode",
                "podFailurePolicy",
                "backoffLimitPerIndex",
                "managedBy",
                "successPolicy",
            ],
        ));
        errors
    }

    fn validate_subresource_update(
        &self,
        new: &Value,
        old: &Value,
        _subresource: &str,
    ) -> Vec<FieldError> {
        let new = batch_v1::Job::of(new);
        let old = batch_v1::Job::of(old);
        let mut errors = Vec::new();
        let status = new.status();
        let counters = [
            ("active", Some(status.active())),
            ("succeeded", Some(status.succeeded())),
            ("failed", Some(status.failed())),
            ("ready", status.ready()),
            ("terminating", status.terminating()),
        ];
        none_negative(counters, "status", &mut errors);

        let active = status.active();
        let ready = status.ready().unwrap_or(0);
        if ready > active {
            errors.push(FieldError::invalid(
                "status.ready",
                &ready.into(),
                "cannot set more ready pods than active",
            ));
        }

        let start = status.start_time();
        let started = old.status().start_time();
        if started.is_some() && start != started && !new.spec().suspend().unwrap_or(false) {
            let detail = "field is immutable for unsuspended job once set";
            errors.push(FieldError::invalid(
                "status.startTime",
                &json!(start),
                detail,
            ));
        }
        errors
    }

    fn warnings(&self, object: &Value) -> Vec<String> {
        let mut warnings: Vec<String> = name_warning(object).into_iter().collect();
        warnings.extend(job_spec::warnings(batch_v1::Job::of(object).spec(), "spec"));
        warnings
    }

    fn default_propagation(&self) -> &'static str {
        "Orphan"
    }

    fn delete_warning(&self) -> Option<&'static str> {
        Some(
            "child pods are preserved by default when jobs are deleted; set propagationPolicy=Background to remove them \
             or set propagationPolicy=Orphan to suppress this warning",
        )
    }

    fn columns(&self) -> &'static [Column] {
        &COLUMNS
    }

    fn cells(&self, object: &Value, now: &str) -> Vec<Value> {
        let job = batch_v1::Job::of(object);
        vec![
            name_cell(object),
            state(job).into(),
            completions(job).into(),
            duration(job, now).into(),
            age_cell(object, now),
            pod_template::containers_cell(job.spec().template()),
            pod_template::images_cell(job.spec().template()),
            label_selector::shown(job.spec().selector().json()).into(),
        ]
    }

    fn selectable_fields(&self, object: &Value) -> Vec<(Cow<'static, str>, String)> {
        vec![(
            "status.successful".into(),
            batch_v1::Job::of(object).status().succeeded().to_string(),
        )]
    }

    fn selected_paths(&self) -> Vec<Cow<'static, str>> {
        vec!["status.succeeded".into()]
    }
}

/// Labels the pods with the name and uid of the job, and selects them by uid.
fn generate_selector(job: &mut Value, uid: &str) {
    let name = batch_v1::Job::of(job).metadata().name().to_owned();
    let mut job = batch_v1::Job::edit(job);
    let mut spec = job.spec().create();

    let mut selector = spec.selector().create();
    selector
        .match_labels()
        .create()
        .entry(UID_LABEL)
        .set_default(uid);

    let mut template = spec.template().create();
    let mut metadata = template.metadata().create();
    let mut labels = metadata.labels().create();
    labels.entry(UID_LABEL).set_default(uid);
    labels.entry(OLD_UID_LABEL).set_default(uid);
    labels.entry(NAME_LABEL).set_default(&name);
    labels.entry(OLD_NAME_LABEL).set_default(name);
}

/// Pods of an indexed job are also host names.
fn host_names(job: batch_v1::Job<'_>) -> Option<FieldError> {
    let completions = job
        .spec()
        .completions()
        .filter(|completions| *completions > 0)?;
    let name = job.metadata().name();
    let indexed = CompletionMode::Indexed.is(job.spec().completion_mode());
    let last = format!("{name}-{}", completions - 1);
    (indexed && names::dns1123_label(&last).is_some()).then(|| {
        let detail = format!("will not able to create pod with invalid DNS label: {last}");
        FieldError::invalid("metadata.name", &name.into(), &detail)
    })
}

/// A job must not count the pods of other owners, so only `manualSelector` permits a selector that
/// was not generated.
fn generated_selector(job: batch_v1::Job<'_>, errors: &mut Vec<FieldError>) {
    let selector = job.spec().selector();
    if job.spec().manual_selector().unwrap_or(false) || !selector.is_present() {
        return;
    }

    let uid = job.metadata().uid();
    let name = job.metadata().name();
    let expected = [
        (OLD_UID_LABEL, uid),
        (OLD_NAME_LABEL, name),
        (UID_LABEL, uid),
        (NAME_LABEL, name),
    ];
    let labels = job.spec().template().metadata().labels();
    for (label, value) in expected {
        if labels.get(label) != Some(value) {
            let path = format!("spec.template.metadata.labels[{label}]");
            errors.push(FieldError::invalid(
                path,
                labels.json(),
                &format!("must be '{value}'"),
            ));
        }
    }

    let generated: Value = expected
        .into_iter()
        .map(|(label, value)| (label.to_owned(), Value::from(value)))
        .collect();
    if !label_selector::matches(selector.json(), &generated) {
        errors.push(FieldError::invalid(
            "spec.selector",
            selector.json(),
            "`selector` not auto-generated",
        ));
    }
}

/// The template is immutable, except for scheduling and resources while a suspended job has no
/// pods.
fn template_change(new: batch_v1::Job<'_>, old: batch_v1::Job<'_>) -> Option<FieldError> {
    let suspended = old.spec().suspend().unwrap_or(false)
        && (old.status().start_time().is_none() || has(old, JobCondition::Suspended))
        && old.status().active() == 0;
    let template = new.spec().template();
    let mut allowed = old.spec().template().json().clone();
    if suspended {
        keep_scheduling(&mut allowed, template);
    }

    if same(template.json(), &allowed) {
        return None;
    }
    let (path, shown) = if suspended {
        ("spec.template.spec", template.spec().json())
    } else {
        ("spec.template", template.json())
    };
    Some(FieldError::invalid(path, shown, "field is immutable"))
}

/// Copies what may change from the new template.
fn keep_scheduling(allowed: &mut Value, new: core_v1::PodTemplateSpec<'_>) {
    if let Some(metadata) = json_fields::object_mut(allowed, "metadata") {
        for field in ["labels", "annotations"] {
            keep_field(metadata, new.metadata().json(), field);
        }
    }

    let Some(spec) = json_fields::object_mut(allowed, "spec") else {
        return;
    };
    for field in ["nodeSelector", "tolerations", "schedulingGates"] {
        keep_field(spec, new.spec().json(), field);
    }
    if let Some(affinity) = json_fields::object_mut(spec, "affinity") {
        keep_field(affinity, new.spec().affinity().json(), "nodeAffinity");
    }

    for (list, named) in [
        ("containers", new.spec().containers()),
        ("initContainers", new.spec().init_containers()),
    ] {
        for (container, new) in json_fields::items_mut(spec, list).zip(named) {
            if core_v1::Container::of(container).name() == new.name() {
                keep_field(container, new.json(), "resources");
            }
        }
    }
}

/// Pod conditions of a failure policy match `True` by default.
pub(super) fn default_conditions(mut policy: batch_v1::PodFailurePolicySetter<'_>) {
    for mut rule in policy.rules().iter_mut() {
        for mut condition in rule.on_pod_conditions().iter_mut() {
            condition.status().set_default_zero(ConditionStatus::True);
        }
    }
}

fn has(job: batch_v1::Job<'_>, condition: JobCondition) -> bool {
    job.status()
        .conditions()
        .iter()
        .any(|c| condition.is(c.type_()) && ConditionStatus::True.is(c.status()))
}

fn state(job: batch_v1::Job<'_>) -> &'static str {
    let first_of =
        |conditions: &[JobCondition]| conditions.iter().copied().find(|it| has(job, *it));

    if let Some(ending) = first_of(&[JobCondition::Complete, JobCondition::Failed]) {
        return ending.name();
    }
    if job.metadata().deletion_timestamp().is_some() {
        return "Terminating";
    }
    first_of(&[
        JobCondition::Suspended,
        JobCondition::FailureTarget,
        JobCondition::SuccessCriteriaMet,
    ])
    .map_or("Running", JobCondition::name)
}

fn completions(job: batch_v1::Job<'_>) -> String {
    let succeeded = job.status().succeeded();
    match (
        job.spec().completions(),
        job.spec().parallelism().unwrap_or(0),
    ) {
        (Some(wanted), _) => format!("{succeeded}/{wanted}"),
        (None, parallelism @ 2..) => format!("{succeeded}/1 of {parallelism}"),
        (None, _) => format!("{succeeded}/1"),
    }
}

fn duration(job: batch_v1::Job<'_>, now: &str) -> String {
    let start = job.status().start_time().unwrap_or_default();
    if start.is_empty() {
        return String::new();
    }
    match job.status().completion_time().unwrap_or_default() {
        "" => age::since(start, now),
        end => age::since(start, end),
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use super::*;
    use crate::catalog::kind;
    use crate::catalog::testing::{created, created_value, invalid_update, lines, row};

    const ONCE: &str = "{metadata: {name: pi}, spec: {template: {spec: {restartPolicy: Never, containers: [{name: a, image: 'b:1'}]}}}}";

    /// Validation errors of the job as stored by a create.
    fn created_errors(job: &str) -> String {
        let mut job = created_value(kind("batch", "jobs"), job);
        job["metadata"]["uid"] = crate::catalog::testing::context().uid.into();
        let strategy = &kind("batch", "jobs").strategy;
        lines(&[strategy.validate(&job), strategy.validate_create(&job)].concat())
    }

    #[test]
    fn a_job_selects_its_pods_by_uid() {
        expect![[r#"
            metadata:
              name: pi
              labels:
                batch.kubernetes.io/controller-uid: 0f8fad5b-d9cb-469f-a165-70867728950e
                controller-uid: 0f8fad5b-d9cb-469f-a165-70867728950e
                batch.kubernetes.io/job-name: pi
                job-name: pi
            spec:
              template:
                spec:
                  restartPolicy: Never
                  containers:
                  - name: a
                    image: b:1
                    imagePullPolicy: IfNotPresent
                    terminationMessagePath: /dev/termination-log
                    terminationMessagePolicy: File
                    resources: {}
                  terminationGracePeriodSeconds: 30
                  dnsPolicy: ClusterFirst
                  securityContext: {}
                  schedulerName: default-scheduler
                metadata:
                  labels:
                    batch.kubernetes.io/controller-uid: 0f8fad5b-d9cb-469f-a165-70867728950e
                    controller-uid: 0f8fad5b-d9cb-469f-a165-70867728950e
                    batch.kubernetes.io/job-name: pi
                    job-name: pi
              completions: 1
              parallelism: 1
              backoffLimit: 6
              completionMode: NonIndexed
              suspend: false
              manualSelector: false
              podReplacementPolicy: TerminatingOrFailed
              selector:
                matchLabels:
                  batch.kubernetes.io/controller-uid: 0f8fad5b-d9cb-469f-a165-70867728950e
            status: {}
        "#]]
        .assert_eq(&created(kind("batch", "jobs"), ONCE));
        assert_eq!(created_errors(ONCE), "");
    }

    #[test]
    fn defaults_of_completions_and_parallelism_depend_on_each_other() {
        for (spec, completions, parallelism) in [
            ("{}", json!(1), json!(1)),
            ("{completions: 4}", json!(4), json!(1)),
            ("{parallelism: 4}", Value::Null, json!(4)),
        ] {
            let job = created_value(
                kind("batch", "jobs"),
                &format!("{{metadata: {{name: j}}, spec: {spec}}}"),
            );
            assert_eq!(
                (&job["spec"]["completions"], &job["spec"]["parallelism"]),
                (&completions, &parallelism),
                "{spec}"
            );
        }
    }

    #[test]
    fn the_spec_is_validated() {
        expect![[r#"
            spec.parallelism: Invalid value: -1: must be greater than or equal to 0
            spec.completions: Required value: when completion mode is Indexed
            spec.template.spec.restartPolicy: Required value: valid values: "OnFailure", "Never"
            spec.template.metadata.labels: Invalid value: {"batch.kubernetes.io/controller-uid":"0f8fad5b-d9cb-469f-a165-70867728950e","batch.kubernetes.io/job-name":"j","controller-uid":"0f8fad5b-d9cb-469f-a165-70867728950e","job-name":"j"}: `selector` does not match template `labels`
            spec.selector: Invalid value: {"matchLabels":{"a":"b","batch.kubernetes.io/controller-uid":"0f8fad5b-d9cb-469f-a165-70867728950e"}}: `selector` not auto-generated"#]].assert_eq(&created_errors(
            "{metadata: {name: j}, spec: {parallelism: -1, completionMode: Indexed, selector: {matchLabels: {a: b}},
              template: {spec: {containers: [{name: a, image: b}]}}}}",
        ));
    }

    #[test]
    fn the_template_is_immutable_except_for_scheduling_before_the_first_start() {
        let job = |suspend: bool, node: &str, image: &str| {
            format!(
                "{{spec: {{suspend: {suspend}, template: {{spec: {{nodeSelector: {{a: {node}}}, containers: [{{name: a, image: {image}}}]}}}}}}}}"
            )
        };
        assert_eq!(
            invalid_update(
                kind("batch", "jobs"),
                &job(false, "y", "b"),
                &job(true, "x", "b")
            ),
            ""
        );

        let refused = invalid_update(
            kind("batch", "jobs"),
            &job(false, "y", "b"),
            &job(false, "x", "b"),
        );
        assert!(
            refused.starts_with("spec.template: Invalid value")
                && refused.ends_with("field is immutable"),
            "{refused}"
        );
        assert!(
            !invalid_update(
                kind("batch", "jobs"),
                &job(true, "x", "c"),
                &job(true, "x", "b")
            )
            .is_empty()
        );
    }

    #[test]
    fn the_row_shows_progress() {
        let job = |spec: &str, status: &str| {
            let row = row(
                kind("batch", "jobs"),
                &format!("{{metadata: {{name: j}}, spec: {{{spec}}}, status: {{{status}}}}}"),
            );
            row.split(" | ")
                .skip(1)
                .take(3)
                .collect::<Vec<_>>()
                .join(" | ")
        };
        assert_eq!(
            job(
                "completions: 3",
                "succeeded: 1, startTime: '2026-01-01T00:04:00Z'"
            ),
            "Running | 1/3 | 60s"
        );

        let done = "succeeded: 1, startTime: '2026-01-01T00:00:00Z', completionTime: '2026-01-01T00:00:07Z',
                    conditions: [{type: Complete, status: 'True'}]";
        assert_eq!(job("completions: 1", done), "Complete | 1/1 | 7s");
        assert_eq!(job("parallelism: 3", ""), "Running | 0/1 of 3 | ");
        assert_eq!(
            job(
                "parallelism: 1",
                "conditions: [{type: Failed, status: 'True'}]"
            ),
            "Failed | 0/1 | "
        );
    }
}
