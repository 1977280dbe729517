//! Which AppArmor profile a container asks for, with a kubelet's precedence: its own field, the
//! deprecated annotation for it, then the pod's field.

use k8s_openapi::api::core::v1::{AppArmorProfile, Container, Pod};
use kube::ResourceExt as _;

use super::containers_of;
use crate::runtime::plan::AppArmor;

const ANNOTATION_PREFIX: &str = "container.apparmor.security.beta.kubernetes.io/";

/// `None` is unconfined. As in containerd, only a `Localhost` profile confines a privileged
/// container.
pub(crate) fn profile(pod: &Pod, container: &Container) -> Option<AppArmor> {
    let context = container.security_context.as_ref();
    let is_privileged = context.is_some_and(|own| own.privileged == Some(true));
    requested(pod, container)
        .filter(|profile| !is_privileged || matches!(profile, AppArmor::Localhost(_)))
}

/// Reason and message for a pod that demands a profile, on a node with an `obstacle` to all.
pub(crate) fn rejection(pod: &Pod, obstacle: Option<&str>) -> Option<(&'static str, String)> {
    let obstacle = obstacle?;
    containers_of(pod.spec.as_ref()?)
        .filter_map(|(_, container)| requested(pod, container))
        .find(AppArmor::is_demanded)?;

    let message = format!("Pod was rejected: Cannot enforce AppArmor: {obstacle}");
    Some(("AppArmor", message))
}

fn requested(pod: &Pod, container: &Container) -> Option<AppArmor> {
    let own = || {
        container
            .security_context
            .as_ref()?
            .app_armor_profile
            .clone()
    };
    let shared = || {
        pod.spec
            .as_ref()?
            .security_context
            .as_ref()?
            .app_armor_profile
            .clone()
    };
    let Some(field) = own().or_else(|| annotated(pod, container)).or_else(shared) else {
        return Some(AppArmor::DefaultIfAvailable);
    };

    match field.type_.as_str() {
        "Unconfined" => None,
        "Localhost" => {
            // containerd accepts the annotation's prefix in the field too.
            let name = field.localhost_profile.unwrap_or_default();
            let name = name.strip_prefix("localhost/").unwrap_or(&name);
            Some(AppArmor::Localhost(name.to_owned()))
        }
        _ => Some(AppArmor::RuntimeDefault),
    }
}

fn annotated(pod: &Pod, container: &Container) -> Option<AppArmorProfile> {
    let key = format!("{ANNOTATION_PREFIX}{}", container.name);
    let (type_, name) = match pod.annotations().get(&key)?.as_str() {
        "runtime/default" => ("RuntimeDefault", None),
        "unconfined" => ("Unconfined", None),
        other => ("Localhost", Some(other.strip_prefix("localhost/")?)),
    };
    Some(AppArmorProfile {
        type_: type_.to_owned(),
        localhost_profile: name.map(str::to_owned),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;
    use crate::spec::spec_of;

    /// Empty texts are unset.
    fn pod([own, annotation, shared]: [&str; 3]) -> Pod {
        let context =
            |kind: &str| (!kind.is_empty()).then(|| json!({"appArmorProfile": {"type": kind}}));
        let container = json!({"name": "c", "securityContext": context(own)});
        from_value(json!({
            "metadata": {"annotations": {format!("{ANNOTATION_PREFIX}c"): annotation}},
            "spec": {"securityContext": context(shared), "containers": [container]},
        }))
        .unwrap()
    }

    #[test]
    fn the_container_overrides_the_annotation_and_that_the_pod() {
        for (given, expected) in [
            (["", "", ""], Some(AppArmor::DefaultIfAvailable)),
            (["", "", "RuntimeDefault"], Some(AppArmor::RuntimeDefault)),
            (["", "unconfined", "RuntimeDefault"], None),
            (
                ["", "localhost/a", ""],
                Some(AppArmor::Localhost("a".to_owned())),
            ),
            (["Unconfined", "runtime/default", ""], None),
        ] {
            let pod = pod(given);
            let found = profile(&pod, &spec_of(&pod).containers[0]);
            assert_eq!(found, expected, "{given:?}");
        }
    }

    #[test]
    fn a_node_without_apparmor_rejects_only_pods_that_demand_it() {
        let demanding = pod(["", "runtime/default", ""]);
        let message = "Pod was rejected: Cannot enforce AppArmor: off".to_owned();
        assert_eq!(
            rejection(&demanding, Some("off")),
            Some(("AppArmor", message))
        );
        assert_eq!(rejection(&demanding, None), None);

        for own in ["", "Unconfined"] {
            assert_eq!(rejection(&pod([own, "", ""]), Some("off")), None);
        }
    }
}
