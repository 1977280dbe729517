//! Validates a pod's AppArmor annotations, and keeps them as they were admitted.
//!
//! Nodes read them at each start of a container, and pod security does not check an update of
//! metadata.

use std::collections::{BTreeMap, BTreeSet};

use kontiki_rules::keywords::Keyword;
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::core_v1;
use serde_json::{Value, json};

use super::types::ProfileType;

const PREFIX: &str = "container.apparmor.security.beta.kubernetes.io/";

pub(super) fn new_pod(pod: core_v1::Pod<'_>) -> Vec<FieldError> {
    // The annotation of a container takes precedence over the pod's field.
    let inherited = core_v1::AppArmorProfile::of(&Value::Null);
    annotations(pod, inherited, "metadata.annotations", "spec")
}

/// Validates the template at `path`, where annotations must also agree with the pod's field.
pub(super) fn template(pod: core_v1::Pod<'_>, path: &str) -> Vec<FieldError> {
    let inherited = pod.spec().security_context().app_armor_profile();
    let spec_path = format!("{path}.spec");
    annotations(pod, inherited, &format!("{path}.annotations"), &spec_path)
}

/// Each annotation must name a container and a profile, and agree with the container's field, or
/// else with the `inherited` one.
fn annotations<'a>(
    pod: core_v1::Pod<'a>,
    inherited: core_v1::AppArmorProfile<'a>,
    path: &str,
    spec_path: &str,
) -> Vec<FieldError> {
    let all = pod.metadata().annotations().iter();
    let mut profiles: BTreeMap<_, _> = all
        .filter_map(|(key, profile)| Some((key.strip_prefix(PREFIX)?, profile)))
        .collect();
    let invalid = |name: &str, value: &str, detail: &str| {
        let path = format!("{path}[{PREFIX}{name}]");
        FieldError::invalid(path, &json!(value), detail)
    };

    let mut errors = Vec::new();
    for (&name, &profile) in &profiles {
        if !matches!(profile, "" | "runtime/default" | "unconfined")
            && !profile.starts_with("localhost/")
        {
            let detail = format!("invalid AppArmor profile name: {profile:?}");
            errors.push(invalid(name, profile, &detail));
        }
    }

    for (list, containers) in [
        ("initContainers", pod.spec().init_containers()),
        ("containers", pod.spec().containers()),
    ] {
        for (index, container) in containers.iter().enumerate() {
            if let Some(profile) = profiles.remove(container.name()) {
                let path = format!("{spec_path}.{list}[{index}]");
                let own = container.security_context().app_armor_profile();
                errors.extend(mismatch(profile, own.present().unwrap_or(inherited), &path));
            }
        }
    }

    for name in profiles.into_keys() {
        errors.push(invalid(name, name, "container not found"));
    }
    errors
}

fn mismatch(
    annotation: &str,
    profile: core_v1::AppArmorProfile<'_>,
    path: &str,
) -> Option<FieldError> {
    let local = annotation.strip_prefix("localhost/");
    let (field, what) = match ProfileType::parse(profile.type_())? {
        ProfileType::Unconfined if annotation != "unconfined" => ("type", "type"),
        ProfileType::RuntimeDefault if annotation != "runtime/default" => ("type", "type"),
        ProfileType::Localhost if local.is_none() => ("type", "type"),
        ProfileType::Localhost if local != profile.localhost_profile() => {
            ("localhostProfile", "profile")
        }
        _ => return None,
    };

    Some(FieldError::forbidden(
        format!("{path}.securityContext.appArmorProfile.{field}"),
        &format!("apparmor {what} in annotation and field must match"),
    ))
}

pub(super) fn changes<'a>(new: core_v1::Pod<'a>, old: core_v1::Pod<'a>) -> Vec<FieldError> {
    let new = new.metadata().annotations();
    let old = old.metadata().annotations();
    let keys = old.keys().chain(new.keys());
    let changed: BTreeSet<_> = keys
        .filter(|key| key.starts_with(PREFIX) && old.get(key) != new.get(key))
        .collect();

    let error = |key| {
        let detail = if old.contains_key(key) {
            "may not remove or update AppArmor annotations"
        } else {
            "may not add AppArmor annotations"
        };
        FieldError::forbidden(format!("metadata.annotations[{key}]"), detail)
    };
    changed.into_iter().map(error).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::testing::{invalid, lines};
    use crate::catalog::{Target, kind};

    #[test]
    fn bad_annotations_are_refused_in_templates_and_in_new_pods_without_a_controller() {
        let pods = &kind("", "pods").strategy;
        let templates = &kind("", "podtemplates").strategy;
        let context = json!({"appArmorProfile": {"type": "Localhost", "localhostProfile": "a"}});
        let annotated = |name: &str, profile: &str| {
            let key = format!("{PREFIX}{name}");
            json!({
                "metadata": {"annotations": {key: profile}},
                "spec": {"containers": [{"name": "c", "securityContext": context}]},
            })
        };
        assert_eq!(pods.validate_create(&annotated("c", "localhost/a")), []);

        for (name, profile, expected) in [
            ("other", "unconfined", "container not found"),
            ("c", "strict", "invalid AppArmor profile name"),
            ("c", "unconfined", "apparmor type in annotation"),
            ("c", "localhost/b", "apparmor profile in annotation"),
        ] {
            let mut pod = annotated(name, profile);
            assert!(pods.validate_create(&pod)[0].message.contains(expected));
            let template = json!({"template": pod});
            assert!(lines(&templates.validate(&template)).contains(expected));
            assert!(templates.warnings(&template)[0].contains(expected));
            assert_eq!(pods.validate_change(&pod, &pod, Target::Main), []);

            pod["metadata"]["ownerReferences"] = json!([{"controller": true}]);
            assert_eq!(pods.validate_create(&pod), []);
        }
    }

    #[test]
    fn only_in_a_template_must_an_annotation_agree_with_the_field_of_the_pod() {
        let pod = format!(
            "{{metadata: {{annotations: {{{PREFIX}c: unconfined}}}}, spec: {{containers: [{{name: c,
              image: i}}], securityContext: {{appArmorProfile: {{type: RuntimeDefault}}}}}}}}"
        );
        assert_eq!(invalid(kind("", "pods"), &pod), "");

        let errors = invalid(kind("", "podtemplates"), &format!("{{template: {pod}}}"));
        assert!(errors.ends_with("and field must match"), "{errors}");
    }
}
