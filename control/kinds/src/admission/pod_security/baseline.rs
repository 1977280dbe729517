//! The standard `baseline`: prevents known ways to take over the node.

use std::collections::BTreeSet;

use kontiki_rules::keywords::Keyword;
use kontiki_rules::sysctls::SAFE_SYSCTLS;

use super::checks::{Subject, Violation, named, plural, quoted, quoted_set};
use crate::catalog::core::pod::types::ProfileType;

const CAPABILITIES: [&str; 13] = [
    "AUDIT_WRITE",
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "MKNOD",
    "NET_BIND_SERVICE",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
];
const SELINUX_TYPES: [(&str, u32); 5] = [
    ("", 0),
    ("container_t", 0),
    ("container_init_t", 0),
    ("container_kvm_t", 0),
    ("container_engine_t", 31),
];
const APP_ARMOR_PREFIX: &str = "container.apparmor.security.beta.kubernetes.io/";
const SECCOMP_POD: &str = "seccomp.security.alpha.kubernetes.io/pod";
const SECCOMP_PREFIX: &str = "container.seccomp.security.alpha.kubernetes.io/";

pub(super) fn is_safe_profile(kind: &str) -> bool {
    matches!(
        ProfileType::parse(kind),
        Some(ProfileType::RuntimeDefault | ProfileType::Localhost)
    )
}

pub(super) fn app_armor(pod: Subject<'_>) -> Option<Violation> {
    let mut values = BTreeSet::new();
    let mut setters: Vec<String> = pod
        .setters(|context| {
            let kind = context
                .app_armor_profile()
                .present()
                .map(|profile| profile.type_());
            let unsafe_kind = kind.filter(|kind| !is_safe_profile(kind));
            values.extend(unsafe_kind);
            unsafe_kind.is_some()
        })
        .into_iter()
        .collect();
    let mut values: Vec<String> = values.into_iter().map(str::to_owned).collect();

    let is_bad =
        |value: &str| !matches!(value, "" | "runtime/default") && !value.starts_with("localhost/");
    let annotations = pod
        .annotations
        .iter()
        .filter(|(key, _)| key.starts_with(APP_ARMOR_PREFIX));
    let mut annotations: Vec<String> = annotations
        .filter(|(_, value)| is_bad(value))
        .map(|(key, value)| format!("{key}={value:?}"))
        .collect();
    if !annotations.is_empty() {
        annotations.sort();
        setters.push(plural(annotations.len(), "annotation", "annotations").to_owned());
        values.extend(annotations);
    }

    if setters.is_empty() {
        return None;
    }

    let reason = plural(
        values.len(),
        "forbidden AppArmor profile",
        "forbidden AppArmor profiles",
    );
    let values = quoted(values.iter().map(String::as_str));
    Some(Violation::new(
        reason,
        format!(
            "{} must not set AppArmor profile type to {values}",
            setters.join(" and ")
        ),
    ))
}

pub(super) fn capabilities(pod: Subject<'_>) -> Option<Violation> {
    let mut added = BTreeSet::new();
    let containers = pod.containers_that(|container| {
        let more = container.security_context().capabilities().add().iter();
        let more: Vec<&str> = more
            .filter(|capability| !CAPABILITIES.contains(capability))
            .collect();
        added.extend(&more);
        !more.is_empty()
    });

    (!containers.is_empty()).then(|| {
        let detail = "in securityContext.capabilities.add";
        let detail = format!(
            "{} must not include {} {detail}",
            named(&containers),
            quoted_set(&added)
        );
        Violation::new("non-default capabilities", detail)
    })
}

pub(super) fn host_namespaces(pod: Subject<'_>) -> Option<Violation> {
    let fields = [
        ("hostNetwork", pod.spec.host_network()),
        ("hostPID", pod.spec.host_pid()),
        ("hostIPC", pod.spec.host_ipc()),
    ];
    let shared: Vec<String> = fields
        .into_iter()
        .filter(|(_, is_shared)| *is_shared)
        .map(|(field, _)| format!("{field}=true"))
        .collect();
    (!shared.is_empty()).then(|| Violation::new("host namespaces", shared.join(", ")))
}

pub(super) fn host_paths(pod: Subject<'_>) -> Option<Violation> {
    let volumes = pod
        .spec
        .volumes()
        .iter()
        .filter(|volume| volume.host_path().is_present());
    let names: Vec<&str> = volumes.map(|volume| volume.name()).collect();
    let detail = || {
        format!(
            "{} {}",
            plural(names.len(), "volume", "volumes"),
            quoted(names.iter().copied())
        )
    };
    (!names.is_empty()).then(|| Violation::new("hostPath volumes", detail()))
}

pub(super) fn host_ports(pod: Subject<'_>) -> Option<Violation> {
    let mut ports = BTreeSet::new();
    let containers = pod.containers_that(|container| {
        let used = container.ports().iter().map(|port| port.host_port());
        let used: Vec<String> = used
            .filter(|port| *port != 0)
            .map(|port| port.to_string())
            .collect();
        let is_bad = !used.is_empty();
        ports.extend(used);
        is_bad
    });

    (!containers.is_empty()).then(|| {
        let uses = plural(containers.len(), "uses", "use");
        let what = plural(ports.len(), "hostPort", "hostPorts");
        let ports = ports.into_iter().collect::<Vec<_>>().join(", ");
        Violation::new(
            "hostPort",
            format!("{} {uses} {what} {ports}", named(&containers)),
        )
    })
}

/// Probes could reach hosts that the pod cannot.
pub(super) fn probe_hosts(pod: Subject<'_>) -> Option<Violation> {
    // The standard has this check since v1.34.
    if pod.minor < 34 {
        return None;
    }

    let mut hosts = BTreeSet::new();
    let containers = pod.containers_that(|container| {
        let probes = [
            container.liveness_probe(),
            container.readiness_probe(),
            container.startup_probe(),
        ];
        let hooks = [
            container.lifecycle().post_start(),
            container.lifecycle().pre_stop(),
        ];
        let probed = probes.map(|probe| [probe.http_get().host(), probe.tcp_socket().host()]);
        let hooked = hooks.map(|hook| [hook.http_get().host(), hook.tcp_socket().host()]);

        let found: Vec<&str> = probed
            .into_iter()
            .chain(hooked)
            .flatten()
            .filter(|host| !host.is_empty())
            .collect();
        hosts.extend(&found);
        !found.is_empty()
    });

    (!containers.is_empty()).then(|| {
        let uses = plural(containers.len(), "uses", "use");
        let what = plural(
            hosts.len(),
            "probe or lifecycle host",
            "probe or lifecycle hosts",
        );
        let mut containers = containers;
        containers.sort_unstable();
        Violation::new(
            "probe or lifecycle host",
            format!(
                "{} {uses} {what} {}",
                named(&containers),
                quoted_set(&hosts)
            ),
        )
    })
}

pub(super) fn privileged(pod: Subject<'_>) -> Option<Violation> {
    let containers =
        pod.containers_that(|container| container.security_context().privileged().unwrap_or(false));
    let detail = || {
        format!(
            "{} must not set securityContext.privileged=true",
            named(&containers)
        )
    };
    (!containers.is_empty()).then(|| Violation::new("privileged", detail()))
}

pub(super) fn proc_mount(pod: Subject<'_>) -> Option<Violation> {
    if pod.has_own_users() {
        None
    } else {
        any_proc_mount(pod)
    }
}

pub(super) fn any_proc_mount(pod: Subject<'_>) -> Option<Violation> {
    let mut types = BTreeSet::new();
    let containers = pod.containers_that(|container| {
        match container
            .security_context()
            .proc_mount()
            .unwrap_or_default()
        {
            "" | "Default" => false,
            other => {
                types.insert(other);
                true
            }
        }
    });

    let detail = || {
        format!(
            "{} must not set securityContext.procMount to {}",
            named(&containers),
            quoted_set(&types)
        )
    };
    (!containers.is_empty()).then(|| Violation::new("procMount", detail()))
}

pub(super) fn selinux(pod: Subject<'_>) -> Option<Violation> {
    let mut types = BTreeSet::new();
    let mut has_user = false;
    let mut has_role = false;
    let setters = pod.setters(|context| {
        let Some(options) = context.se_linux_options().present() else {
            return false;
        };
        let kind = options.type_();
        let is_allowed = SELINUX_TYPES
            .iter()
            .any(|(name, since)| *name == kind && *since <= pod.minor);
        let user = !options.user().is_empty();
        let role = !options.role().is_empty();
        if !is_allowed {
            types.insert(kind);
        }
        has_user |= user;
        has_role |= role;
        !is_allowed || user || role
    })?;

    let mut data = Vec::new();
    if !types.is_empty() {
        data.push(format!(
            "{} {}",
            plural(types.len(), "type", "types"),
            quoted_set(&types)
        ));
    }
    for (is_set, field) in [(has_user, "user"), (has_role, "role")] {
        if is_set {
            data.push(format!("{field} may not be set"));
        }
    }

    let detail = format!(
        "{setters} set forbidden securityContext.seLinuxOptions: {}",
        data.join("; ")
    );
    Some(Violation::new("seLinuxOptions", detail))
}

pub(super) fn seccomp(pod: Subject<'_>) -> Option<Violation> {
    // Before v1.19, the profile was set by annotations.
    if pod.minor < 19 {
        return seccomp_annotations(pod);
    }

    let mut types = BTreeSet::new();
    let setters = pod.setters(|context| {
        let kind = context
            .seccomp_profile()
            .present()
            .map(|profile| profile.type_());
        let unsafe_kind = kind.filter(|kind| !is_safe_profile(kind));
        types.extend(unsafe_kind);
        unsafe_kind.is_some()
    })?;

    let detail = format!(
        "{setters} must not set securityContext.seccompProfile.type to {}",
        quoted_set(&types)
    );
    Some(Violation::new("seccompProfile", detail))
}

fn seccomp_annotations(pod: Subject<'_>) -> Option<Violation> {
    let keys = pod
        .containers()
        .map(|container| format!("{SECCOMP_PREFIX}{}", container.name()));
    let is_bad = |value: &str| {
        !matches!(value, "runtime/default" | "docker/default") && !value.starts_with("localhost/")
    };
    let values = keys
        .chain([SECCOMP_POD.to_owned()])
        .filter_map(|key| Some((pod.annotations.get(&key)?, key)));
    let bad: BTreeSet<String> = values
        .filter(|(value, _)| is_bad(value))
        .map(|(value, key)| format!("{key}={value:?}"))
        .collect();

    (!bad.is_empty()).then(|| {
        let what = plural(bad.len(), "annotation", "annotations");
        let bad = bad.into_iter().collect::<Vec<_>>().join(", ");
        Violation::new("seccompProfile", format!("forbidden {what} {bad}"))
    })
}

pub(super) fn sysctls(pod: Subject<'_>) -> Option<Violation> {
    let is_allowed = |name: &str| {
        SAFE_SYSCTLS
            .iter()
            .any(|(safe, since)| *safe == name && *since <= pod.minor)
    };
    let set = pod
        .spec
        .security_context()
        .sysctls()
        .iter()
        .map(|sysctl| sysctl.name());
    let forbidden: Vec<&str> = set.filter(|name| !is_allowed(name)).collect();
    (!forbidden.is_empty()).then(|| Violation::new("forbidden sysctls", forbidden.join(", ")))
}

pub(super) fn windows_host_process(pod: Subject<'_>) -> Option<Violation> {
    let setters = pod.setters(|context| context.windows_options().host_process() == Some(true))?;
    let detail = format!("{setters} must not set securityContext.windowsOptions.hostProcess=true");
    Some(Violation::new("hostProcess", detail))
}
