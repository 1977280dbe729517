//! PodSecurity: the Pod Security Standards, chosen by labels of the namespace, or else by the
//! cluster's [`Settings`].
//!
//! `enforce` rejects pods, `warn` adds warnings, also for workloads that would create such pods.
//! `audit` annotates audit events. [`checks`] has the standards themselves.

use std::collections::BTreeMap;
use std::fmt;

use kontiki_rules::keywords;
use kontiki_rules::keywords::Keyword;
use kontiki_schema::status::{ApiError, FieldError};
use kontiki_schema::typed::{self, core_v1};
use serde_json::{Value, json};

use super::{Attributes, Operation, Plugin, View};

mod baseline;
mod checks;
mod metrics;
mod restricted;
mod settings;

pub use metrics::write_metrics;
pub use settings::Settings;

const PREFIX: &str = "pod-security.kubernetes.io/";
const LEVELS: &str = "must be one of privileged, baseline, restricted";
const VERSIONS: &str = "must be \"latest\" or \"v1.x\"";
/// Subresources that do not change what a pod may do.
const HARMLESS: [&str; 8] = [
    "exec",
    "attach",
    "binding",
    "eviction",
    "log",
    "portforward",
    "proxy",
    "status",
];
/// Kinds with a pod template, and where it is.
const WORKLOADS: [(&str, &str, &str); 8] = [
    ("", "podtemplates", "/template"),
    ("", "replicationcontrollers", "/spec/template"),
    ("apps", "daemonsets", "/spec/template"),
    ("apps", "deployments", "/spec/template"),
    ("apps", "replicasets", "/spec/template"),
    ("apps", "statefulsets", "/spec/template"),
    ("batch", "cronjobs", "/spec/jobTemplate/spec/template"),
    ("batch", "jobs", "/spec/template"),
];

keywords! {
    #[derive(PartialOrd, Ord)]
    enum Level {
        Privileged = "privileged",
        Baseline = "baseline",
        Restricted = "restricted",
    }

    /// What a violation leads to. Each mode has a standard, and labels, of its own.
    enum Mode {
        Enforce = "enforce",
        Audit = "audit",
        Warn = "warn",
    }

    enum Decision {
        Allow = "allow",
        Deny = "deny",
    }

    /// By what a write is exempt, in the words of the audit annotation.
    enum Exemption {
        Namespace = "namespace",
        User = "user",
        RuntimeClass = "runtimeClass",
    }
}

/// A standard as of a minor version of Kubernetes; `None` is the latest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Standard {
    level: Level,
    minor: Option<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Policy {
    enforce: Standard,
    warn: Standard,
    audit: Standard,
}

#[derive(Debug)]
pub struct PodSecurity;

impl Plugin for PodSecurity {
    fn name(&self) -> &'static str {
        "PodSecurity"
    }

    fn reads(&self) -> &'static [(&'static str, &'static str)] {
        &[("", "namespaces")]
    }

    fn validate(
        &self,
        write: &Attributes<'_>,
        object: &Value,
        view: &dyn View,
    ) -> Result<(), ApiError> {
        if write.operation == Operation::Delete {
            return Ok(());
        }

        let unconfigured = Settings::default();
        let settings = view.pod_security().unwrap_or(&unconfigured);
        if write.is("", "namespaces") {
            return validate_namespace(write, object, settings, view);
        }

        let is_pod = write.kind.group.is_empty() && write.kind.resource == "pods";
        let template = WORKLOADS
            .into_iter()
            .find(|(group, resource, _)| write.is(group, resource));
        let pod = match template {
            Some((_, _, pointer)) => object.pointer(pointer),
            None if is_pod && !HARMLESS.contains(&write.subresource) => Some(object),
            None => None,
        };
        let Some(pod) = pod else { return Ok(()) };

        let tally = metrics::Tally::new(write, is_pod);
        if let Some(reason) = exemption(write, pod, settings) {
            tally.exemption();
            write.audit.set(format!("{PREFIX}exempt"), reason);
            return Ok(());
        }

        let namespace = view
            .get_shared("", "namespaces", None, write.namespace.unwrap_or_default())
            .unwrap_or_default();
        let (policy, _) = Policy::of(&namespace, settings.defaults);

        // Where every pod is allowed, upstream annotates all updates.
        let is_harmless = |old| !is_significant(core_v1::Pod::of(pod), core_v1::Pod::of(old));
        if is_pod && !policy.allows_all() && write.old.is_some_and(is_harmless) {
            return Ok(());
        }

        if is_pod {
            write.audit.set(
                format!("{PREFIX}enforce-policy"),
                policy.enforce.to_string(),
            );
        }
        if let Some(message) = would_violate(policy.audit, pod) {
            tally.evaluation(Decision::Deny, Mode::Audit, policy.audit);
            write
                .audit
                .set(format!("{PREFIX}audit-violations"), message);
        }

        let enforced = checks::evaluate(policy.enforce, core_v1::Pod::of(pod));
        // A workload is only warned about. Its pods are rejected when they are created.
        if is_pod && !enforced.is_empty() {
            tally.evaluation(Decision::Deny, Mode::Enforce, policy.enforce);
            let why = format!(
                "violates PodSecurity \"{}\": {}",
                policy.enforce,
                details(&enforced)
            );
            return Err(write.forbidden(&why));
        }
        if is_pod {
            tally.evaluation(Decision::Allow, Mode::Enforce, policy.enforce);
        }

        if let Some(message) = would_violate(policy.warn, pod) {
            tally.evaluation(Decision::Deny, Mode::Warn, policy.warn);
            write.warnings.add(message);
        }
        Ok(())
    }
}

fn exemption(write: &Attributes<'_>, pod: &Value, settings: &Settings) -> Option<Exemption> {
    if settings.exempts_namespace(write.namespace.unwrap_or_default()) {
        Some(Exemption::Namespace)
    } else if settings.usernames.contains(&write.user.name) {
        Some(Exemption::User)
    } else {
        settings
            .exempts_runtime_class_of(pod)
            .then_some(Exemption::RuntimeClass)
    }
}

fn would_violate(standard: Standard, pod: &Value) -> Option<String> {
    let violations = checks::evaluate(standard, core_v1::Pod::of(pod));
    (!violations.is_empty()).then(|| {
        format!(
            "would violate PodSecurity \"{standard}\": {}",
            details(&violations)
        )
    })
}

/// Labels must be valid; those of an existing namespace may have been invalid before. A stricter
/// standard does not affect running pods, so that violations are only reported.
fn validate_namespace(
    write: &Attributes<'_>,
    namespace: &Value,
    settings: &Settings,
    view: &dyn View,
) -> Result<(), ApiError> {
    let (policy, errors) = Policy::of(namespace, settings.defaults);
    let (old_policy, old_errors) = write
        .old
        .map(|old| Policy::of(old, settings.defaults))
        .unwrap_or_default();
    if !errors.is_empty() && errors != old_errors {
        return Err(ApiError::invalid("", "Namespace", write.name, &errors));
    }

    let new = policy.enforce;
    let old = old_policy.enforce;
    // Levels of different versions cannot be compared, so a new version counts as stricter.
    let is_laxer = new.minor == old.minor && new.level <= old.level;
    let is_tightened =
        write.operation == Operation::Update && new.level != Level::Privileged && !is_laxer;

    if settings.exempts_namespace(write.name) {
        if (is_tightened || write.operation == Operation::Create) && policy != settings.defaults {
            write
                .warnings
                .extend(ignored_labels(write.name, namespace, policy));
        }
    } else if is_tightened {
        let mut pods = view.list("", "pods", Some(write.name));
        pods.retain(|pod| !settings.exempts_runtime_class_of(pod));
        write.warnings.extend(existing_pods(write.name, new, &pods));
    }
    Ok(())
}

/// The warning for an exempt namespace whose labels ask for a standard.
fn ignored_labels(name: &str, namespace: &Value, policy: Policy) -> Option<String> {
    let has = |key: &str| label(namespace, key).is_some();
    let is_asked = |mode: &&Mode| {
        policy.standard(**mode).level != Level::Privileged
            && (has(mode.name()) || has(mode.version_key()))
    };

    let asked = Mode::ALL
        .iter()
        .filter(is_asked)
        .map(|mode| format!("{}={}", mode.name(), policy.standard(*mode)))
        .collect::<Vec<_>>()
        .join(", ");
    (!asked.is_empty())
        .then(|| format!("namespace {name:?} is exempt from Pod Security, and the policy ({asked}) will be ignored"))
}

fn existing_pods(namespace: &str, standard: Standard, pods: &[Value]) -> Vec<String> {
    let mut by_reason: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for pod in pods {
        let violations = checks::evaluate(standard, core_v1::Pod::of(pod));
        if !violations.is_empty() {
            let reasons: Vec<&str> = violations
                .iter()
                .map(|violation| violation.reason.as_str())
                .collect();
            by_reason
                .entry(reasons.join(", "))
                .or_default()
                .push(typed::metadata(pod).name());
        }
    }

    let describe = |(reasons, pods): (String, Vec<&str>)| {
        let first = pods.iter().min().copied().unwrap_or_default();
        match pods.len() {
            1 => format!("{first}: {reasons}"),
            2 => format!("{first} (and 1 other pod): {reasons}"),
            count => format!("{first} (and {} other pods): {reasons}", count - 1),
        }
    };
    let mut warnings: Vec<String> = by_reason.into_iter().map(describe).collect();
    warnings.sort();
    if !warnings.is_empty() {
        let summary = format!(
            "existing pods in namespace {namespace:?} violate the new PodSecurity enforce level \"{standard}\""
        );
        warnings.insert(0, summary);
    }
    warnings
}

/// Whether an update runs anything new. Other fields cannot weaken a pod.
fn is_significant<'a>(new: core_v1::Pod<'a>, old: core_v1::Pod<'a>) -> bool {
    let images = |pod: core_v1::Pod<'a>| {
        pod.spec()
            .all_containers()
            .map(|container| (container.name(), container.image()))
    };
    !images(new).eq(images(old))
}

fn details(violations: &[checks::Violation]) -> String {
    violations
        .iter()
        .map(|violation| format!("{} ({})", violation.reason, violation.detail))
        .collect::<Vec<_>>()
        .join(", ")
}

impl Default for Policy {
    fn default() -> Self {
        let privileged = Standard {
            level: Level::Privileged,
            minor: None,
        };
        Self {
            enforce: privileged,
            warn: privileged,
            audit: privileged,
        }
    }
}

impl Policy {
    fn standard(self, mode: Mode) -> Standard {
        match mode {
            Mode::Enforce => self.enforce,
            Mode::Audit => self.audit,
            Mode::Warn => self.warn,
        }
    }

    fn allows_all(self) -> bool {
        [self.enforce, self.warn, self.audit]
            .iter()
            .all(|standard| standard.level == Level::Privileged)
    }

    /// Reads the labels of a namespace, and says which of them are malformed.
    fn of(namespace: &Value, defaults: Self) -> (Self, Vec<FieldError>) {
        let labels = typed::metadata(namespace).labels();
        if !labels.keys().any(|key| key.starts_with(PREFIX)) {
            return (defaults, Vec::new());
        }

        let mut errors = Vec::new();
        let mut read = |mode| Standard::of(namespace, mode, defaults.standard(mode), &mut errors);
        let mut policy = Self {
            enforce: read(Mode::Enforce),
            warn: read(Mode::Warn),
            audit: read(Mode::Audit),
        };

        // Warnings follow the enforced level, so that a workload's author hears of its rejected
        // pods.
        let has_enforce = Level::parse(label(namespace, Mode::Enforce.name())).is_some();
        let has_warn = label(namespace, Mode::Warn.name()).is_some();
        if has_enforce && !has_warn && policy.enforce.level > policy.warn.level {
            policy.warn.level = policy.enforce.level;
            if label(namespace, Mode::Warn.version_key()).is_none() {
                policy.warn.minor = policy.enforce.minor;
            }
        }
        (policy, errors)
    }
}

impl Standard {
    /// Reads the two labels of one mode. A malformed level counts as the strictest for `enforce`,
    /// and as none for the others.
    fn of(namespace: &Value, mode: Mode, default: Self, errors: &mut Vec<FieldError>) -> Self {
        let mut standard = default;
        let mut invalid = |key: &str, value: &str, detail: &str| {
            let path = format!("metadata.labels[{PREFIX}{key}]");
            errors.push(FieldError::invalid(path, &json!(value), detail));
        };

        if let Some(value) = label(namespace, mode.name()) {
            standard.level = Level::parse(value).unwrap_or_else(|| {
                invalid(mode.name(), value, LEVELS);
                match mode {
                    Mode::Enforce => Level::Restricted,
                    Mode::Audit | Mode::Warn => Level::Privileged,
                }
            });
        }

        let key = mode.version_key();
        if let Some(value) = label(namespace, key) {
            match parse_version(value) {
                Some(minor) => standard.minor = minor,
                None => invalid(key, value, VERSIONS),
            }
        }
        standard
    }
}

impl Mode {
    /// The key of its version, in labels and in the settings.
    fn version_key(self) -> &'static str {
        match self {
            Self::Enforce => "enforce-version",
            Self::Audit => "audit-version",
            Self::Warn => "warn-version",
        }
    }
}

fn label<'a>(namespace: &'a Value, key: &str) -> Option<&'a str> {
    let mut labels = typed::metadata(namespace).labels().iter();
    labels.find_map(|(name, value)| (name.strip_prefix(PREFIX)? == key).then_some(value))
}

/// The minor version in `v1.25`; `Some(None)` for `latest`.
fn parse_version(text: &str) -> Option<Option<u32>> {
    if text == "latest" {
        return Some(None);
    }
    let minor = text.strip_prefix("v1.")?;
    let is_number = minor.bytes().all(|byte| byte.is_ascii_digit())
        && (minor == "0" || !minor.starts_with('0'));
    if !is_number {
        return None;
    }
    minor.parse().ok().map(Some)
}

impl fmt::Display for Standard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let level = self.level.name();
        match self.minor {
            None => write!(f, "{level}:latest"),
            Some(minor) => write!(f, "{level}:v1.{minor}"),
        }
    }
}

#[cfg(test)]
mod tests;
