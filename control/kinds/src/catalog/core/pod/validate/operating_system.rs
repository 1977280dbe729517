//! Validation of `spec.os`, and of the fields that only Linux or only Windows has.

use kontiki_rules::keywords::Keyword;
use kontiki_rules::names;
use kontiki_schema::status::FieldError;
use kontiki_schema::typed::core_v1;
use serde_json::{Value, json};

use crate::catalog::checks;
use crate::catalog::core::pod::types::OperatingSystem;
use crate::catalog::json_fields::items;

/// What Windows lacks, of the security context of a pod.
const LINUX_POD_FIELDS: [&str; 11] = [
    "appArmorProfile",
    "seLinuxOptions",
    "seccompProfile",
    "fsGroup",
    "fsGroupChangePolicy",
    "sysctls",
    "runAsUser",
    "runAsGroup",
    "supplementalGroups",
    "supplementalGroupsPolicy",
    "seLinuxChangePolicy",
];
/// What Windows lacks, of the security context of a container.
const LINUX_CONTAINER_FIELDS: [&str; 10] = [
    "appArmorProfile",
    "seLinuxOptions",
    "seccompProfile",
    "capabilities",
    "readOnlyRootFilesystem",
    "privileged",
    "allowPrivilegeEscalation",
    "procMount",
    "runAsUser",
    "runAsGroup",
];
const LINUX_SPEC_FIELDS: [&str; 4] = ["hostUsers", "hostPID", "hostIPC", "shareProcessNamespace"];

/// Validates the pod spec at `path`.
pub(super) fn pod(spec: core_v1::PodSpec<'_>, path: &str, errors: &mut Vec<FieldError>) {
    let own = (
        spec.security_context().json(),
        format!("{path}.securityContext"),
    );
    let containers = container_contexts(spec.json(), path);
    let all = || [&own].into_iter().chain(&containers);

    for (context, path) in all() {
        windows_options(
            core_v1::SecurityContext::of(context).windows_options(),
            &format!("{path}.windowsOptions"),
            errors,
        );
    }
    host_processes(spec, &containers, path, errors);

    if !spec.os().is_present() {
        return;
    }
    let name = spec.os().name();
    match OperatingSystem::parse(name) {
        None if name.is_empty() => errors.push(FieldError::required(format!("{path}.os.name"), "")),
        Some(OperatingSystem::Linux) => {
            for (context, path) in all() {
                forbid(
                    context,
                    &["windowsOptions"],
                    path,
                    "windows options cannot be set for a linux pod",
                    errors,
                );
            }
        }
        Some(OperatingSystem::Windows) => {
            let detail = "cannot be set for a windows pod";
            forbid(own.0, &LINUX_POD_FIELDS, &own.1, detail, errors);
            forbid(spec.json(), &LINUX_SPEC_FIELDS, path, detail, errors);
            for (context, path) in &containers {
                forbid(context, &LINUX_CONTAINER_FIELDS, path, detail, errors);
            }
        }
        None => errors.push(FieldError::not_supported(
            format!("{path}.os"),
            name,
            OperatingSystem::NAMES,
        )),
    }
}

/// The security context of each container, and its path.
fn container_contexts<'a>(spec: &'a Value, path: &str) -> Vec<(&'a Value, String)> {
    let mut contexts = Vec::new();
    for list in ["initContainers", "containers", "ephemeralContainers"] {
        for (index, container) in items(&spec[list], "").iter().enumerate() {
            contexts.push((
                core_v1::Container::of(container).security_context().json(),
                format!("{path}.{list}[{index}].securityContext"),
            ));
        }
    }
    contexts
}

fn forbid(object: &Value, fields: &[&str], path: &str, detail: &str, errors: &mut Vec<FieldError>) {
    let given = fields.iter().filter(|field| !object[**field].is_null());
    errors.extend(given.map(|field| FieldError::forbidden(format!("{path}.{field}"), detail)));
}

fn windows_options(
    options: core_v1::WindowsSecurityContextOptions<'_>,
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    if let Some(name) = options.gmsa_credential_spec_name() {
        checks::named(
            names::dns1123_subdomain,
            name,
            format!("{path}.gmsaCredentialSpecName"),
            errors,
        );
    }

    let fields = [
        ("gmsaCredentialSpec", options.gmsa_credential_spec()),
        ("runAsUserName", options.run_as_user_name()),
    ];
    for (field, _) in fields.into_iter().filter(|(_, text)| *text == Some("")) {
        let detail = format!("{field} cannot be an empty string");
        errors.push(FieldError::invalid(
            format!("{path}.{field}"),
            &json!(""),
            &detail,
        ));
    }
}

/// A pod runs on its Windows host entirely, or not at all.
fn host_processes(
    spec: core_v1::PodSpec<'_>,
    containers: &[(&Value, String)],
    path: &str,
    errors: &mut Vec<FieldError>,
) {
    let setting = |context: &Value| {
        core_v1::SecurityContext::of(context)
            .windows_options()
            .host_process()
    };
    let inherited = setting(spec.security_context().json());

    let mut count = 0;
    for (context, path) in containers {
        if let (Some(own), Some(inherited)) = (setting(context), inherited)
            && own != inherited
        {
            let detail = format!(
                "pod hostProcess value must be identical if both are specified, was {inherited}"
            );
            errors.push(FieldError::invalid(
                format!("{path}.windowsOptions.hostProcess"),
                &json!(own),
                &detail,
            ));
        }
        count += usize::from(setting(context).or(inherited) == Some(true));
    }

    if count > 0 && count < containers.len() {
        let detail = "If pod contains any hostProcess containers then all containers must be HostProcess containers";
        errors.push(FieldError::invalid(path, &json!(""), detail));
    }
    if count > 0 && !spec.host_network() {
        let detail = "hostNetwork must be true if pod contains any hostProcess containers";
        errors.push(FieldError::invalid(
            format!("{path}.hostNetwork"),
            &json!(false),
            detail,
        ));
    }
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use crate::catalog::kind;
    use crate::catalog::testing::invalid;

    fn errors(spec: &str, context: &str) -> String {
        let containers = format!(
            "[{{name: a, image: i, securityContext: {{{context}}}}}, {{name: b, image: i}}]"
        );
        invalid(
            kind("", "pods"),
            &format!("{{spec: {{{spec}, containers: {containers}}}}}"),
        )
    }

    #[test]
    fn a_pod_has_only_the_fields_of_its_operating_system() {
        assert_eq!(
            errors("os: {name: linux}, hostPID: true", "runAsUser: 0"),
            ""
        );
        assert_eq!(
            errors("os: {name: windows}", "windowsOptions: {runAsUserName: a}"),
            ""
        );

        let all = [
            errors(
                "os: {name: windows}, hostPID: true, securityContext: {fsGroup: 0}",
                "privileged: false",
            ),
            errors("os: {name: linux}", "windowsOptions: {}"),
            errors("os: {name: plan9}", "windowsOptions: {runAsUserName: ''}"),
            errors("os: {name: windows}", "windowsOptions: {hostProcess: true}"),
        ];
        expect![[r#"
            spec.securityContext.fsGroup: Forbidden: cannot be set for a windows pod
            spec.hostPID: Forbidden: cannot be set for a windows pod
            spec.containers[0].securityContext.privileged: Forbidden: cannot be set for a windows pod
            spec.containers[0].securityContext.windowsOptions: Forbidden: windows options cannot be set for a linux pod
            spec.containers[0].securityContext.windowsOptions.runAsUserName: Invalid value: "": runAsUserName cannot be an empty string
            spec.os: Unsupported value: "plan9": supported values: "linux", "windows"
            spec: Invalid value: "": If pod contains any hostProcess containers then all containers must be HostProcess containers
            spec.hostNetwork: Invalid value: false: hostNetwork must be true if pod contains any hostProcess containers"#]]
        .assert_eq(&all.join("\n"));
    }
}
