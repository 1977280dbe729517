//! What the standard `restricted` adds to `baseline`: current best practice for hardened pods.

use std::collections::BTreeSet;

use serde_json::Value;

use super::baseline::{any_proc_mount, is_safe_profile};
use super::checks::{Subject, Violation, named, plural, quoted, quoted_set};

const VOLUMES: [&str; 9] = [
    "configMap",
    "csi",
    "downwardAPI",
    "emptyDir",
    "ephemeral",
    "image",
    "persistentVolumeClaim",
    "projected",
    "secret",
];

/// Some rules have no meaning on Windows, which versions before 1.25 did not know.
fn is_exempt(pod: Subject<'_>) -> bool {
    pod.minor >= 25 && pod.is_windows()
}

pub(super) fn privilege_escalation(pod: Subject<'_>) -> Option<Violation> {
    if pod.minor < 8 || is_exempt(pod) {
        return None;
    }

    let containers = pod.containers_that(|container| {
        container.security_context().allow_privilege_escalation() != Some(false)
    });
    let detail = || {
        format!(
            "{} must set securityContext.allowPrivilegeEscalation=false",
            named(&containers)
        )
    };
    (!containers.is_empty()).then(|| Violation::new("allowPrivilegeEscalation != false", detail()))
}

pub(super) fn capabilities(pod: Subject<'_>) -> Option<Violation> {
    if pod.minor < 22 || is_exempt(pod) {
        return None;
    }

    let keeping = pod.containers_that(|container| {
        !container
            .security_context()
            .capabilities()
            .drop()
            .contains("ALL")
    });
    let mut added = BTreeSet::new();
    let adding = pod.containers_that(|container| {
        let more = container.security_context().capabilities().add().iter();
        let more: Vec<&str> = more
            .filter(|capability| *capability != "NET_BIND_SERVICE")
            .collect();
        let is_bad = !more.is_empty();
        added.extend(more);
        is_bad
    });

    let mut details = Vec::new();
    if !keeping.is_empty() {
        details.push(format!(
            "{} must set securityContext.capabilities.drop=[\"ALL\"]",
            named(&keeping)
        ));
    }
    if !adding.is_empty() {
        let added = quoted_set(&added);
        details.push(format!(
            "{} must not include {added} in securityContext.capabilities.add",
            named(&adding)
        ));
    }
    (!details.is_empty()).then(|| Violation::new("unrestricted capabilities", details.join("; ")))
}

pub(super) fn proc_mount(pod: Subject<'_>) -> Option<Violation> {
    if pod.minor < 35 {
        None
    } else {
        any_proc_mount(pod)
    }
}

pub(super) fn volumes(pod: Subject<'_>) -> Option<Violation> {
    let source = |volume: &Value| {
        let mut keys = volume
            .as_object()
            .into_iter()
            .flat_map(|volume| volume.keys());
        keys.find(|key| *key != "name")
            .cloned()
            .unwrap_or_else(|| "unknown".to_owned())
    };
    let all = pod
        .spec
        .volumes()
        .iter()
        .map(|volume| (volume.name(), source(volume.json())));
    let bad: Vec<(&str, String)> = all
        .filter(|(_, source)| !VOLUMES.contains(&source.as_str()))
        .collect();
    if bad.is_empty() {
        return None;
    }

    let types: BTreeSet<&str> = bad.iter().map(|(_, source)| source.as_str()).collect();
    let detail = format!(
        "{} {} {} {} {}",
        plural(bad.len(), "volume", "volumes"),
        quoted(bad.iter().map(|(name, _)| *name)),
        plural(bad.len(), "uses", "use"),
        plural(
            types.len(),
            "restricted volume type",
            "restricted volume types"
        ),
        quoted_set(&types),
    );
    Some(Violation::new("restricted volume types", detail))
}

pub(super) fn non_root(pod: Subject<'_>) -> Option<Violation> {
    // Root in a user namespace is not root on the node.
    if pod.has_own_users() {
        return None;
    }

    let reason = "runAsNonRoot != true";
    if let Some(setters) = pod.setters(|context| context.run_as_non_root() == Some(false)) {
        return Some(Violation::new(
            reason,
            format!("{setters} must not set securityContext.runAsNonRoot=false"),
        ));
    }

    let is_set = pod.spec.security_context().run_as_non_root() == Some(true);
    let containers = pod.containers_that(|container| {
        !is_set && container.security_context().run_as_non_root() != Some(true)
    });
    let detail = || {
        format!(
            "pod or {} must set securityContext.runAsNonRoot=true",
            named(&containers)
        )
    };
    (!containers.is_empty()).then(|| Violation::new(reason, detail()))
}

pub(super) fn run_as_user(pod: Subject<'_>) -> Option<Violation> {
    if pod.minor < 23 || pod.has_own_users() {
        return None;
    }
    let setters = pod.setters(|context| context.run_as_user() == Some(0))?;
    Some(Violation::new(
        "runAsUser=0",
        format!("{setters} must not set runAsUser=0"),
    ))
}

pub(super) fn seccomp(pod: Subject<'_>) -> Option<Violation> {
    if pod.minor < 19 || is_exempt(pod) {
        return None;
    }
    if let Some(violation) = super::baseline::seccomp(pod) {
        return Some(violation);
    }

    let is_set = is_safe_profile(pod.spec.security_context().seccomp_profile().type_());
    let containers = pod.containers_that(|container| {
        !is_set && !is_safe_profile(container.security_context().seccomp_profile().type_())
    });
    (!containers.is_empty()).then(|| {
        let what =
            "must set securityContext.seccompProfile.type to \"RuntimeDefault\" or \"Localhost\"";
        Violation::new(
            "seccompProfile",
            format!("pod or {} {what}", named(&containers)),
        )
    })
}
