//! Validation of security contexts.

use std::collections::HashSet;

use kontiki_rules::keywords::Keyword;
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::core_v1;
use serde_json::{Value, json};

use super::volumes::relative_path;
use crate::catalog::checks;
use crate::catalog::core::pod::types::ProfileType;
use crate::catalog::field_rules::required;

const SYSCTL_NAME_MAX: usize = 253;

/// A seccomp or an AppArmor profile, which have the same fields.
struct Profile<'a> {
    field: &'static str,
    /// How messages name it.
    word: &'static str,
    kind: &'a str,
    file: Option<&'a str>,
}

/// Validates the security context of a pod, which is at `path`.
pub(super) fn pod(spec: core_v1::PodSpec<'_>, path: &str, errors: &mut Vec<FieldError>) {
    let context = spec.security_context();
    ids(
        context.json(),
        &["runAsUser", "runAsGroup", "fsGroup"],
        path,
        errors,
    );
    for (index, group) in context.supplemental_groups().iter().enumerate() {
        errors.extend(id(
            &json!(group),
            format!("{path}.supplementalGroups[{index}]"),
        ));
    }

    for (field, policy, policies) in [
        (
            "fsGroupChangePolicy",
            context.fs_group_change_policy(),
            ["Always", "OnRootMismatch"],
        ),
        (
            "supplementalGroupsPolicy",
            context.supplemental_groups_policy(),
            ["Merge", "Strict"],
        ),
    ] {
        checks::optional_one_of(policy, &policies, format_args!("{path}.{field}"), errors);
    }

    profiles(
        context.seccomp_profile(),
        context.app_armor_profile(),
        path,
        errors,
    );
    shared_with_node(spec, path.trim_end_matches(".securityContext"), errors);

    let mut seen = HashSet::new();
    for (index, sysctl) in context.sysctls().iter().enumerate() {
        let path = format!("{path}.sysctls[{index}]");
        required(sysctl.name(), format_args!("{path}.name"), errors);
        let name = sysctl.name();
        if name.is_empty() {
            continue;
        }

        if !is_sysctl_name(name) {
            let rule = r"^([a-z0-9]([-_a-z0-9]*[a-z0-9])?[\./])*[a-z0-9]([-_a-z0-9]*[a-z0-9])?$";
            let detail =
                format!("must have at most {SYSCTL_NAME_MAX} characters and match regex {rule}");
            errors.push(FieldError::invalid(
                format!("{path}.name"),
                &json!(name),
                &detail,
            ));
        } else if !seen.insert(name) {
            errors.push(FieldError::duplicate(format!("{path}.name"), &json!(name)));
        }
        if let Some(field) = shared_namespace(spec, name) {
            let detail = format!("may not be specified when '{field}' is true");
            errors.push(FieldError::invalid(
                format!("{path}.name"),
                &json!(name),
                &detail,
            ));
        }
    }
}

/// Validates the security context of a container.
pub(super) fn container(
    context: core_v1::SecurityContext<'_>,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    ids(context.json(), &["runAsUser", "runAsGroup"], path, errors);
    profiles(
        context.seccomp_profile(),
        context.app_armor_profile(),
        path,
        errors,
    );

    if context.allow_privilege_escalation() == Some(false) {
        let detail = "cannot set `allowPrivilegeEscalation` to false and ";
        if context.privileged().unwrap_or(false) {
            errors.push(FieldError::invalid(
                path,
                context.json(),
                &format!("{detail}`privileged` to true"),
            ));
        }
        // As upstream, only this spelling is refused, not `SYS_ADMIN`.
        if context.capabilities().add().contains("CAP_SYS_ADMIN") {
            errors.push(FieldError::invalid(
                path,
                context.json(),
                &format!("{detail}`capabilities.Add` CAP_SYS_ADMIN"),
            ));
        }
    }
}

/// Without the masks on `/proc`, root in a container can set the program that the kernel runs on
/// the node after a crash. Root in a user namespace cannot.
pub(super) fn proc_mount(
    spec: core_v1::PodSpec<'_>,
    container: core_v1::Container<'_>,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    const KINDS: [&str; 2] = ["Default", "Unmasked"];
    let field = format!("{path}.securityContext.procMount");
    let value = container.security_context().proc_mount();
    match value {
        None | Some("Default") => {}
        Some("Unmasked") if spec.host_users() == Some(false) => {}
        Some("Unmasked") => {
            errors.push(FieldError::invalid(
                field,
                &json!(value),
                "`hostUsers` must be false to use `Unmasked`",
            ));
        }
        Some(other) => errors.push(FieldError::not_supported(field, other, &KINDS)),
    }
}

/// User and group ids must be valid on Linux.
fn ids(context: &Value, names: &[&str], path: &str, errors: &mut Vec<FieldError>) {
    errors.extend(
        names
            .iter()
            .filter_map(|field| id(context.get(*field)?, format!("{path}.{field}"))),
    );
}

fn id(id: &Value, path: String) -> Option<FieldError> {
    let detail = "must be between 0 and 2147483647, inclusive";
    id.as_i64()
        .filter(|id| !(0..=i64::from(i32::MAX)).contains(id))
        .map(|_| FieldError::invalid(path, id, detail))
}

/// Validates the seccomp and AppArmor profiles of a security context.
fn profiles(
    seccomp: core_v1::SeccompProfile<'_>,
    app_armor: core_v1::AppArmorProfile<'_>,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    if seccomp.is_present() {
        let given = Profile {
            field: "seccompProfile",
            word: "seccomp",
            kind: seccomp.type_(),
            file: seccomp.localhost_profile(),
        };
        profile(&given, path, errors);
        if let Some(file) = given.file.filter(|_| ProfileType::Localhost.is(given.kind)) {
            relative_path(
                file,
                format_args!("{path}.seccompProfile.localhostProfile"),
                errors,
            );
        }
    }

    if app_armor.is_present() {
        let given = Profile {
            field: "appArmorProfile",
            word: "AppArmor",
            kind: app_armor.type_(),
            file: app_armor.localhost_profile(),
        };
        profile(&given, path, errors);
    }
}

fn profile(profile: &Profile<'_>, path: &str, errors: &mut Vec<FieldError>) {
    let Profile {
        field,
        word,
        kind,
        file,
    } = *profile;
    let path = format!("{path}.{field}");
    if kind.is_empty() {
        let detail = format!("type is required when {field} is set");
        errors.push(FieldError::required(format!("{path}.type"), &detail));
    } else {
        checks::one_of(kind, ProfileType::NAMES, format!("{path}.type"), errors);
    }

    let path = format!("{path}.localhostProfile");
    let is_local = ProfileType::Localhost.is(kind);
    if is_local && file.is_none() {
        let detail = format!("must be set when {word} type is Localhost");
        errors.push(FieldError::required(path, &detail));
    } else if !is_local && file.is_some() {
        let detail = format!("can only be set when {word} type is Localhost");
        errors.push(FieldError::invalid(path, &json!(file), &detail));
    }
}

/// A pod with its own users must not share the node's other linux namespaces, which belong to the
/// node's users.
fn shared_with_node(spec: core_v1::PodSpec<'_>, path: &str, errors: &mut Vec<FieldError>) {
    let fields = [
        ("hostNetwork", spec.host_network()),
        ("hostPID", spec.host_pid()),
        ("hostIPC", spec.host_ipc()),
    ];
    let shared = fields.into_iter().filter(|(_, is_shared)| *is_shared);
    if spec.host_users() == Some(false) {
        errors.extend(shared.map(|(field, _)| {
            FieldError::forbidden(format!("{path}.{field}"), "when `hostUsers` is false")
        }));
    }
}

/// A sysctl of a linux namespace that the pod shares with the node would change the node. Returns
/// the field that shares it.
fn shared_namespace(spec: core_v1::PodSpec<'_>, name: &str) -> Option<&'static str> {
    let name = name.replace('/', ".");
    let is_in = |prefixes: &[&str]| prefixes.iter().any(|prefix| name.starts_with(prefix));
    if is_in(&["net."]) && spec.host_network() {
        return Some("hostNetwork");
    }
    let is_ipc = is_in(&["kernel.shm", "kernel.msg", "kernel.sem", "fs.mqueue."]);
    (is_ipc && spec.host_ipc()).then_some("hostIPC")
}

fn is_sysctl_name(name: &str) -> bool {
    let is_valid = |part: &str| {
        let inner = part
            .bytes()
            .all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-' || b == b'_');
        let ends = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
        inner && part.starts_with(ends) && part.ends_with(ends)
    };
    name.len() <= SYSCTL_NAME_MAX && name.split(['.', '/']).all(is_valid)
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use crate::catalog::kind;
    use crate::catalog::testing::invalid;

    #[test]
    fn security_contexts_are_validated() {
        expect![[r#"
            spec.containers[0].securityContext.runAsGroup: Invalid value: -2: must be between 0 and 2147483647, inclusive
            spec.containers[0].securityContext: Invalid value: {"runAsGroup":-2,"privileged":true,"allowPrivilegeEscalation":false}: cannot set `allowPrivilegeEscalation` to false and `privileged` to true
            spec.securityContext.runAsUser: Invalid value: -1: must be between 0 and 2147483647, inclusive
            spec.securityContext.sysctls[1].name: Duplicate value: "net.core.somaxconn"
            spec.securityContext.sysctls[2].name: Invalid value: "Net": must have at most 253 characters and match regex ^([a-z0-9]([-_a-z0-9]*[a-z0-9])?[\./])*[a-z0-9]([-_a-z0-9]*[a-z0-9])?$
            spec.securityContext.sysctls[3].name: Required value"#]].assert_eq(&invalid(
            kind("", "pods"),
            "{spec: {securityContext: {runAsUser: -1, sysctls: [{name: net.core.somaxconn}, {name: net.core.somaxconn},
              {name: Net}, {}]}, containers: [{name: a, image: b, securityContext: {runAsGroup: -2, privileged: true,
              allowPrivilegeEscalation: false}}]}}",
        ));
    }

    #[test]
    fn sysctls_of_shared_namespaces_are_rejected() {
        let spec = |shared: &str| {
            format!(
                "{{spec: {{{shared} securityContext: {{sysctls: [{{name: net.core.somaxconn}}, {{name: net/ipv4/ip_forward}},
                  {{name: kernel.shmmax}}, {{name: kernel.sem}}, {{name: fs.mqueue.msg_max}}]}}, containers: [{{name: a, image: b}}]}}}}"
            )
        };
        expect![[r#"
            spec.securityContext.sysctls[0].name: Invalid value: "net.core.somaxconn": may not be specified when 'hostNetwork' is true
            spec.securityContext.sysctls[1].name: Invalid value: "net/ipv4/ip_forward": may not be specified when 'hostNetwork' is true"#]]
        .assert_eq(&invalid(kind("", "pods"), &spec("hostNetwork: true,")));
        expect![[r#"
            spec.securityContext.sysctls[2].name: Invalid value: "kernel.shmmax": may not be specified when 'hostIPC' is true
            spec.securityContext.sysctls[3].name: Invalid value: "kernel.sem": may not be specified when 'hostIPC' is true
            spec.securityContext.sysctls[4].name: Invalid value: "fs.mqueue.msg_max": may not be specified when 'hostIPC' is true"#]]
        .assert_eq(&invalid(kind("", "pods"), &spec("hostIPC: true,")));
    }

    #[test]
    fn unmasked_proc_requires_a_user_namespace() {
        let spec = |host_users: &str| {
            format!(
                "{{spec: {{{host_users} containers: [{{name: a, image: b, securityContext: {{procMount: Unmasked}}}},
                  {{name: c, image: b, securityContext: {{procMount: Open}}}}]}}}}"
            )
        };
        let unsupported = r#"spec.containers[1].securityContext.procMount: Unsupported value: "Open": supported values: "Default", "Unmasked""#;
        assert_eq!(
            invalid(kind("", "pods"), &spec("hostUsers: false,")),
            unsupported
        );

        let refused = r#"spec.containers[0].securityContext.procMount: Invalid value: "Unmasked": `hostUsers` must be false to use `Unmasked`"#;
        assert_eq!(
            invalid(kind("", "pods"), &spec("")),
            format!("{refused}\n{unsupported}")
        );
    }

    #[test]
    fn profiles_groups_and_shared_namespaces_are_validated() {
        expect![[r#"
            spec.containers[0].securityContext.seccompProfile.localhostProfile: Invalid value: "p": can only be set when seccomp type is Localhost
            spec.securityContext.supplementalGroups[1]: Invalid value: -1: must be between 0 and 2147483647, inclusive
            spec.securityContext.fsGroupChangePolicy: Unsupported value: "Never": supported values: "Always", "OnRootMismatch"
            spec.securityContext.seccompProfile.localhostProfile: Required value: must be set when seccomp type is Localhost
            spec.securityContext.appArmorProfile.type: Unsupported value: "Own": supported values: "Localhost", "RuntimeDefault", "Unconfined"
            spec.hostNetwork: Forbidden: when `hostUsers` is false
            spec.hostPID: Forbidden: when `hostUsers` is false"#]].assert_eq(&invalid(
            kind("", "pods"),
            "{spec: {hostUsers: false, hostNetwork: true, hostPID: true, containers: [{name: a, image: b,
              securityContext: {seccompProfile: {type: RuntimeDefault, localhostProfile: p}}}],
              securityContext: {supplementalGroups: [1, -1], fsGroupChangePolicy: Never, supplementalGroupsPolicy: Strict,
              seccompProfile: {type: Localhost}, appArmorProfile: {type: Own}}}}",
        ));
    }
}
