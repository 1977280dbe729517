//! Evaluates the checks of a standard.

use std::collections::BTreeSet;

use kontiki_rules::keywords::Keyword;
use kontiki_schema::typed::{Entries, core_v1};

use super::{Level, Standard, baseline, restricted};
use crate::catalog::core::pod::types::OperatingSystem;

/// Why a pod does not meet a standard.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Violation {
    pub reason: String,
    pub detail: String,
}

impl Violation {
    pub(super) fn new(reason: impl Into<String>, detail: impl Into<String>) -> Self {
        Self {
            reason: reason.into(),
            detail: detail.into(),
        }
    }
}

/// A pod or a pod template, to be judged by the rules of a minor version.
#[derive(Clone, Copy)]
pub(super) struct Subject<'a> {
    pub annotations: Entries<'a, &'a str>,
    pub spec: core_v1::PodSpec<'a>,
    pub minor: u32,
}

type Check = fn(Subject<'_>) -> Option<Violation>;

/// The checks, each with the version in which `restricted` replaces each by a stricter one.
const BASELINE: [(Check, Option<u32>); 12] = [
    (baseline::app_armor, None),
    (baseline::capabilities, Some(22)),
    (baseline::host_namespaces, None),
    (baseline::host_paths, Some(0)),
    (baseline::host_ports, None),
    (baseline::probe_hosts, None),
    (baseline::privileged, None),
    (baseline::proc_mount, Some(35)),
    (baseline::selinux, None),
    (baseline::seccomp, Some(19)),
    (baseline::sysctls, None),
    (baseline::windows_host_process, None),
];
const RESTRICTED: [Check; 7] = [
    restricted::privilege_escalation,
    restricted::capabilities,
    restricted::proc_mount,
    restricted::volumes,
    restricted::non_root,
    restricted::run_as_user,
    restricted::seccomp,
];

pub(super) fn evaluate(standard: Standard, pod: core_v1::Pod<'_>) -> Vec<Violation> {
    // No version means `latest`.
    let minor = standard.minor.unwrap_or(u32::MAX);
    let subject = Subject {
        annotations: pod.metadata().annotations(),
        spec: pod.spec(),
        minor,
    };

    let is_restricted = standard.level == Level::Restricted;
    let is_replaced =
        |since: Option<u32>| is_restricted && since.is_some_and(|since| minor >= since);
    let baseline = BASELINE
        .iter()
        .filter(|(_, replaced)| !is_replaced(*replaced))
        .map(|(check, _)| check);

    let run = |check: &Check| check(subject);
    match standard.level {
        Level::Privileged => Vec::new(),
        Level::Baseline => baseline.filter_map(run).collect(),
        Level::Restricted => baseline.chain(&RESTRICTED).filter_map(run).collect(),
    }
}

impl<'a> Subject<'a> {
    pub(super) fn containers(self) -> impl Iterator<Item = core_v1::Container<'a>> {
        self.spec.all_containers()
    }

    /// Names of the containers for which this holds.
    pub(super) fn containers_that(
        self,
        is_bad: impl FnMut(&core_v1::Container<'a>) -> bool,
    ) -> Vec<&'a str> {
        self.containers()
            .filter(is_bad)
            .map(|container| container.name())
            .collect()
    }

    /// The pod, if its own security context is bad, and the containers with a bad one:
    /// `pod and container "a"`. `None` if there are none. The pod's context is read as a container's,
    /// for the fields that both have.
    pub(super) fn setters(
        self,
        mut is_bad: impl FnMut(core_v1::SecurityContext<'a>) -> bool,
    ) -> Option<String> {
        let mut setters = Vec::new();
        if is_bad(core_v1::SecurityContext::of(
            self.spec.security_context().json(),
        )) {
            setters.push("pod".to_owned());
        }
        let containers = self.containers_that(|container| is_bad(container.security_context()));
        if !containers.is_empty() {
            setters.push(named(&containers));
        }
        (!setters.is_empty()).then(|| setters.join(" and "))
    }

    pub(super) fn is_windows(self) -> bool {
        OperatingSystem::Windows.is(self.spec.os().name())
    }

    /// In a user namespace, root in a container is nobody on the node.
    pub(super) fn has_own_users(self) -> bool {
        self.minor >= 35 && self.spec.host_users() == Some(false)
    }
}

/// `container "a"` or `containers "a", "b"`.
pub(super) fn named(containers: &[&str]) -> String {
    format!(
        "{} {}",
        plural(containers.len(), "container", "containers"),
        quoted(containers.iter().copied())
    )
}

pub(super) fn quoted<'a>(items: impl IntoIterator<Item = &'a str>) -> String {
    items
        .into_iter()
        .map(|item| format!("\"{item}\""))
        .collect::<Vec<_>>()
        .join(", ")
}

pub(super) fn quoted_set(items: &BTreeSet<&str>) -> String {
    quoted(items.iter().copied())
}

pub(super) fn plural<'a>(count: usize, one: &'a str, more: &'a str) -> &'a str {
    if count == 1 { one } else { more }
}
