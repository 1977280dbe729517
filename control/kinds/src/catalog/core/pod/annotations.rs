//! Validates the annotations that have a meaning on pods, in pods, templates and bindings.

use kontiki_rules::keywords::Keyword;
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::{Items, core_v1, meta_v1};
use serde_json::{Map, Value, json};

use super::types::ProfileType;
use super::{MIRROR, apparmor, is_mirror, validate};

const DELETION_COST: &str = "controller.kubernetes.io/pod-deletion-cost";
const TOLERATIONS: &str = "scheduler.alpha.kubernetes.io/tolerations";
const SECCOMP_POD: &str = "seccomp.security.alpha.kubernetes.io/pod";
const SECCOMP_PREFIX: &str = "container.seccomp.security.alpha.kubernetes.io/";
const PATH: &str = "metadata.annotations";

/// A stored template may break the rules, and its pods must still be replaced. So the pods of
/// controllers are exempt, unless they claim to be mirror pods.
pub(super) fn new_pod(pod: core_v1::Pod<'_>) -> Vec<FieldError> {
    if has_controller(pod.metadata()) && !is_mirror(pod.json()) {
        return Vec::new();
    }

    let mut errors = values(pod, PATH);
    errors.extend(seccomp_mismatches(pod, "spec"));
    errors.extend(apparmor::new_pod(pod));
    errors
}

/// Validates the annotations of the template at `path`.
pub(crate) fn template(template: core_v1::PodTemplateSpec<'_>, path: &str) -> Vec<FieldError> {
    let pod = core_v1::Pod::of(template.json());
    if pod.metadata().annotations().is_empty() {
        return Vec::new();
    }

    let mut errors = values(pod, &format!("{path}.annotations"));
    errors.extend(seccomp_mismatches(pod, &format!("{path}.spec")));
    errors.extend(apparmor::template(pod, path));
    errors
}

/// Takes back what [`template`] has found in a ReplicaSet or Job that has a controller. That has
/// copied the template from a stored Deployment or CronJob, which may break the rules.
pub(crate) fn exempt_copy(
    metadata: meta_v1::ObjectMeta<'_>,
    copy: core_v1::PodTemplateSpec<'_>,
    errors: &mut Vec<FieldError>,
) {
    if !errors.is_empty() && has_controller(metadata) {
        let exempt = template(copy, "spec.template");
        errors.retain(|error| !exempt.contains(error));
    }
}

fn has_controller(metadata: meta_v1::ObjectMeta<'_>) -> bool {
    let mut owners = metadata.owner_references().iter();
    owners.any(|owner| owner.controller() == Some(true))
}

/// Validates a write of a pod's metadata: by an update, through its status, or by a binding. What
/// is wrong in the stored pod may stay.
pub(super) fn changes<'a>(new: core_v1::Pod<'a>, old: core_v1::Pod<'a>) -> Vec<FieldError> {
    if new.metadata().annotations().json() == old.metadata().annotations().json() {
        return Vec::new();
    }

    let mut errors = values(new, PATH);
    if !errors.is_empty() {
        let stored = values(old, PATH);
        errors.retain(|error| !stored.contains(error));
    }
    // As upstream, an invalid cost may give way to another invalid one.
    if let Some(stored) = deletion_cost(old, PATH) {
        errors.retain(|error| error.field != stored.field);
    }

    errors.extend(mirror_change(new, old));
    errors.extend(apparmor::changes(new, old));
    errors
}

fn mirror_change(new: core_v1::Pod<'_>, old: core_v1::Pod<'_>) -> Option<FieldError> {
    let detail = match old.metadata().annotations().get(MIRROR) {
        kept if kept == new.metadata().annotations().get(MIRROR) => return None,
        Some(_) => "may not remove or update mirror pod annotation",
        None => "may not add mirror pod annotation",
    };
    Some(FieldError::forbidden(format!("{PATH}[{MIRROR}]"), detail))
}

/// `path` is that of the annotations.
fn values(pod: core_v1::Pod<'_>, path: &str) -> Vec<FieldError> {
    let annotations = pod.metadata().annotations();
    let mut errors = Vec::new();

    if let Some(value) = annotations.get(MIRROR)
        && pod.spec().node_name().is_empty()
    {
        let path = format!("{path}[{MIRROR}]");
        let detail = "must set spec.nodeName if mirror pod annotation is set";
        errors.push(FieldError::invalid(path, &json!(value), detail));
    }

    if let Some(text) = annotations.get(TOLERATIONS).filter(|text| !text.is_empty()) {
        match parse_tolerations(text) {
            Ok(list) => {
                let path = format!("{path}.{TOLERATIONS}");
                validate::tolerations(Items::of(&list), &path, &mut errors);
            }
            Err(error) => {
                let detail = error.to_string();
                errors.push(FieldError::invalid(path, &json!(TOLERATIONS), &detail));
            }
        }
    }

    errors.extend(deletion_cost(pod, path));
    for (key, profile) in annotations.iter() {
        if key == SECCOMP_POD || key.starts_with(SECCOMP_PREFIX) {
            seccomp_profile(profile, format!("{path}.{key}"), &mut errors);
        }
    }
    errors
}

/// Reads the list as Go does: names match in any case, and nulls and unknown names are skipped.
fn parse_tolerations(text: &str) -> serde_json::Result<Value> {
    let list: Option<Vec<Option<Map<String, Value>>>> = serde_json::from_str(text)?;

    let mut tolerations = Vec::new();
    for members in list.unwrap_or_default() {
        let mut toleration = Map::new();
        for (name, value) in members.unwrap_or_default() {
            let name = name.to_lowercase();
            match name.as_str() {
                _ if value.is_null() => {}
                "key" | "operator" | "value" | "effect" => {
                    let text: String = serde_json::from_value(value)?;
                    toleration.insert(name, text.into());
                }
                "tolerationseconds" => {
                    let seconds: i64 = serde_json::from_value(value)?;
                    toleration.insert("tolerationSeconds".to_owned(), seconds.into());
                }
                _ => {}
            }
        }
        tolerations.push(Value::Object(toleration));
    }
    Ok(tolerations.into())
}

fn deletion_cost(pod: core_v1::Pod<'_>, path: &str) -> Option<FieldError> {
    let cost = pod.metadata().annotations().get(DELETION_COST)?;
    let is_plain = cost == "0" || !cost.starts_with(['+', '0']);
    if is_plain && cost.parse::<i32>().is_ok() {
        return None;
    }

    let path = format!("{path}[{DELETION_COST}]");
    let detail = "must be a 32bit integer";
    Some(FieldError::invalid(path, &json!(cost), detail))
}

fn seccomp_profile(profile: &str, path: String, errors: &mut Vec<FieldError>) {
    if let Some(file) = profile.strip_prefix("localhost/") {
        validate::relative_path(file, path, errors);
    } else if !matches!(profile, "runtime/default" | "docker/default" | "unconfined") {
        let detail = "must be a valid seccomp profile";
        errors.push(FieldError::invalid(path, &json!(profile), detail));
    }
}

/// An annotation must agree with the field of the same pod or container. `path` is the spec's.
fn seccomp_mismatches(pod: core_v1::Pod<'_>, path: &str) -> Vec<FieldError> {
    let annotations = pod.metadata().annotations();
    let spec = pod.spec();
    let mut errors = Vec::new();
    if annotations.is_empty() {
        return errors;
    }

    if let Some(annotation) = annotations.get(SECCOMP_POD) {
        let profile = spec.security_context().seccomp_profile();
        errors.extend(seccomp_mismatch(annotation, profile, path));
    }

    for (list, containers) in [
        ("initContainers", spec.init_containers()),
        ("containers", spec.containers()),
    ] {
        for (index, container) in containers.iter().enumerate() {
            let key = format!("{SECCOMP_PREFIX}{}", container.name());
            if let Some(annotation) = annotations.get(&key) {
                let profile = container.security_context().seccomp_profile();
                let path = format!("{path}.{list}[{index}]");
                errors.extend(seccomp_mismatch(annotation, profile, &path));
            }
        }
    }
    errors
}

fn seccomp_mismatch(
    annotation: &str,
    profile: core_v1::SeccompProfile<'_>,
    path: &str,
) -> Option<FieldError> {
    let local = annotation.strip_prefix("localhost/");
    let is_default = matches!(annotation, "runtime/default" | "docker/default");
    let (field, what) = match ProfileType::parse(profile.type_())? {
        ProfileType::Unconfined if annotation != "unconfined" => ("type", "type"),
        ProfileType::RuntimeDefault if !is_default => ("type", "type"),
        ProfileType::Localhost if local.is_none() => ("type", "type"),
        ProfileType::Localhost if local != profile.localhost_profile() => {
            ("localhostProfile", "profile")
        }
        _ => return None,
    };

    Some(FieldError::forbidden(
        format!("{path}.securityContext.seccompProfile.{field}"),
        &format!("seccomp {what} in annotation and field must match"),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::core::pod::binding::bind;
    use crate::catalog::testing::{context, invalid, lines};
    use crate::catalog::{Target, kind};

    const SECCOMP_CONTAINER: &str = "container.seccomp.security.alpha.kubernetes.io/c";

    fn pod(annotations: Value) -> Value {
        let mut pod = json!({
            "metadata": {"name": "p", "annotations": annotations},
            "spec": {"containers": [{"name": "c", "image": "i"}]},
        });
        kind("", "pods").strategy.default(&mut pod);
        pod
    }

    fn of_change(new: &Value, old: &Value, target: Target) -> String {
        lines(&kind("", "pods").strategy.validate_change(new, old, target))
    }

    fn of_creation(pod: &Value) -> [String; 2] {
        let template = json!({"template": pod});
        [
            invalid(kind("", "pods"), &pod.to_string()),
            invalid(kind("", "podtemplates"), &template.to_string()),
        ]
    }

    /// The refusals by each way in which a pod gets an annotation.
    fn refusals(key: &str, value: &str) -> Vec<String> {
        let plain = pod(json!({}));
        let annotated = pod(json!({key: value}));
        let binding = json!({"metadata": annotated["metadata"], "target": {"name": "n"}});
        let bound = bind(&plain, &binding, &context());

        let mut refusals = of_creation(&annotated).to_vec();
        refusals.push(of_change(&annotated, &plain, Target::Main));
        refusals.push(of_change(&annotated, &plain, Target::Status));
        refusals.push(bound.err().map(|it| it.message.clone()).unwrap_or_default());
        refusals
    }

    #[test]
    fn the_pods_of_a_stored_template_are_still_created() {
        let controlled = |key: &str, value: &str| {
            let mut pod = pod(json!({key: value}));
            pod["metadata"]["ownerReferences"] = json!([{"controller": true}]);
            new_pod(core_v1::Pod::of(&pod))
        };

        assert_eq!(controlled(DELETION_COST, "high"), []);
        assert_eq!(controlled(SECCOMP_POD, "strict"), []);
        assert_ne!(controlled(MIRROR, "x"), []);
    }

    #[test]
    fn the_replica_sets_and_jobs_of_a_stored_template_are_still_created() {
        for (group, resource) in [("apps", "replicasets"), ("batch", "jobs")] {
            let is_refused = |controller: bool| {
                let copy = json!({
                    "metadata": {"ownerReferences": [{"controller": controller}]},
                    "spec": {"template": pod(json!({DELETION_COST: "high"}))},
                });
                lines(&kind(group, resource).strategy.validate(&copy)).contains(DELETION_COST)
            };

            assert!(is_refused(false) && !is_refused(true), "{resource}");
        }
    }

    #[test]
    fn valid_annotations_are_accepted_everywhere() {
        for (key, value) in [
            (DELETION_COST, "0"),
            (DELETION_COST, "-007"),
            (DELETION_COST, "2147483647"),
            (SECCOMP_POD, "docker/default"),
            (SECCOMP_POD, "localhost/"),
            (SECCOMP_CONTAINER, "localhost/a/b..c"),
            (&format!("{SECCOMP_PREFIX}absent"), "unconfined"),
            (TOLERATIONS, ""),
            (TOLERATIONS, "null"),
            (TOLERATIONS, r#"[{"KEY": "a", "value": null, "other": 1}]"#),
        ] {
            assert_eq!(refusals(key, value).concat(), "", "{key}: {value}");
        }
    }

    #[test]
    fn invalid_annotations_are_refused_everywhere_but_may_stay() {
        for (key, value, expected) in [
            (DELETION_COST, "", "32bit integer"),
            (DELETION_COST, "+1", "32bit integer"),
            (DELETION_COST, "008", "32bit integer"),
            (DELETION_COST, "2147483648", "32bit integer"),
            (SECCOMP_POD, "", "valid seccomp profile"),
            (SECCOMP_POD, "localhost//a", "relative path"),
            (SECCOMP_CONTAINER, "localhost/../a", "must not contain '..'"),
            (TOLERATIONS, "{}", "expected a sequence"),
            (TOLERATIONS, r#"[{"key": 1}]"#, "expected a string"),
            (TOLERATIONS, "[null]", "operator must be Exists"),
            (MIRROR, "x", "mirror pod annotation"),
        ] {
            for refusal in refusals(key, value) {
                assert!(refusal.contains(expected), "{key}: {value}: {refusal}");
            }

            let stored = pod(json!({key: value}));
            let new = pod(json!({key: value, "a": "b"}));
            assert_eq!(of_change(&new, &stored, Target::Main), "");

            let [new, stored] = [new, stored].map(|pod| json!({"template": pod}));
            let templates = &kind("", "podtemplates").strategy;
            assert_eq!(templates.validate_change(&new, &stored, Target::Main), []);
            assert!(templates.warnings(&new)[0].contains(expected));
        }
    }

    #[test]
    fn an_invalid_cost_may_give_way_to_another() {
        let [new, old] = ["low", "high"].map(|cost| pod(json!({DELETION_COST: cost})));
        assert_eq!(of_change(&new, &old, Target::Main), "");
    }

    #[test]
    fn a_status_update_changes_neither_apparmor_nor_the_mirror() {
        let apparmor = "container.apparmor.security.beta.kubernetes.io/c";
        let plain = pod(json!({}));
        for annotated in [json!({apparmor: "unconfined"}), json!({MIRROR: "x"})].map(pod) {
            assert!(of_change(&annotated, &plain, Target::Status).contains("may not add"));
            assert!(of_change(&plain, &annotated, Target::Status).contains("may not remove"));
        }
    }

    #[test]
    fn seccomp_annotations_agree_with_their_fields_at_creation() {
        let context = json!({"seccompProfile": {"type": "RuntimeDefault"}});
        for (key, owner) in [
            (SECCOMP_POD, "/spec"),
            (SECCOMP_CONTAINER, "/spec/containers/0"),
        ] {
            let [agreeing, differing] = ["docker/default", "unconfined"].map(|profile| {
                let mut pod = pod(json!({key: profile}));
                pod.pointer_mut(owner).unwrap()["securityContext"] = context.clone();
                pod
            });

            assert_eq!(of_creation(&agreeing).concat(), "");
            for refusal in of_creation(&differing) {
                assert!(refusal.ends_with("and field must match"), "{refusal}");
            }
            assert_eq!(of_change(&differing, &agreeing, Target::Main), "");
        }
    }
}
