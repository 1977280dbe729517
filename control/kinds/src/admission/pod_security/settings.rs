//! Reads a `PodSecurityConfiguration`: the policy of namespaces without labels, and what is exempt
//! from all policies.

use kontiki_rules::names;
use serde_json::Value;

use super::{LEVELS, Level, Policy, Standard, VERSIONS, parse_version};
use crate::catalog::json_fields::text;

const GROUP: &str = "pod-security.admission.config.k8s.io";

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    pub(super) defaults: Policy,
    pub(super) usernames: Vec<String>,
    pub(super) runtime_classes: Vec<String>,
    pub(super) namespaces: Vec<String>,
}

impl Settings {
    /// # Errors
    /// The wrong field, and what is wrong with it.
    pub fn read(file: &Value) -> Result<Self, String> {
        let api_version = text(file, "/apiVersion");
        let kind = text(file, "/kind");
        let is_known = ["v1", "v1beta1", "v1alpha1"]
            .iter()
            .any(|version| api_version == format!("{GROUP}/{version}"));
        if kind != "PodSecurityConfiguration" || !is_known {
            return Err(format!(
                "{api_version:?} {kind:?} is not a PodSecurityConfiguration of {GROUP}/v1"
            ));
        }

        let defaults = &file["defaults"];
        let exemptions = &file["exemptions"];
        check_keys(file, "", &["apiVersion", "kind", "defaults", "exemptions"])?;
        let modes = [
            "enforce",
            "enforce-version",
            "warn",
            "warn-version",
            "audit",
            "audit-version",
        ];
        check_keys(defaults, "defaults: ", &modes)?;
        check_keys(
            exemptions,
            "exemptions: ",
            &["usernames", "runtimeClasses", "namespaces"],
        )?;

        let [enforce, warn, audit] =
            ["enforce", "warn", "audit"].map(|mode| standard(defaults, mode));
        let not_empty = |name: &str| name.is_empty().then(|| "must not be empty".to_owned());
        Ok(Self {
            defaults: Policy {
                enforce: enforce?,
                warn: warn?,
                audit: audit?,
            },
            usernames: exempt(exemptions, "usernames", not_empty)?,
            runtime_classes: exempt(exemptions, "runtimeClasses", names::dns1123_subdomain)?,
            namespaces: exempt(exemptions, "namespaces", names::dns1123_label)?,
        })
    }

    pub(super) fn exempts_namespace(&self, name: &str) -> bool {
        self.namespaces.iter().any(|exempt| exempt == name)
    }

    pub(super) fn exempts_runtime_class_of(&self, pod: &Value) -> bool {
        self.runtime_classes
            .iter()
            .any(|exempt| exempt == text(pod, "/spec/runtimeClassName"))
    }
}

fn check_keys(section: &Value, prefix: &str, known: &[&str]) -> Result<(), String> {
    match section {
        Value::Null => Ok(()),
        Value::Object(fields) => match fields.keys().find(|key| !known.contains(&key.as_str())) {
            Some(key) => Err(format!(
                "{prefix}unknown field {key:?}, expected one of {}",
                known.join(", ")
            )),
            None => Ok(()),
        },
        _ => Err(format!("{prefix}must be a map")),
    }
}

fn standard(defaults: &Value, mode: &str) -> Result<Standard, String> {
    let version = format!("{mode}-version");
    let read = |key: &str, absent: &'static str| match &defaults[key] {
        value if value.is_null() || value == "" => absent,
        value => value.as_str().unwrap_or_default(),
    };
    let invalid = |key: &str, detail: &str| format!("defaults.{key}: {} {detail}", defaults[key]);
    Ok(Standard {
        level: Level::parse(read(mode, "privileged")).ok_or_else(|| invalid(mode, LEVELS))?,
        minor: parse_version(read(&version, "latest"))
            .ok_or_else(|| invalid(&version, VERSIONS))?,
    })
}

/// `check` returns what is wrong with a name.
fn exempt(
    exemptions: &Value,
    key: &str,
    check: impl Fn(&str) -> Option<String>,
) -> Result<Vec<String>, String> {
    let names: Option<Vec<String>> = serde_json::from_value(exemptions[key].clone())
        .map_err(|error| format!("exemptions.{key}: must be a list of names: {error}"))?;
    let names = names.unwrap_or_default();

    for (index, name) in names.iter().enumerate() {
        let repeated = || {
            names[..index]
                .contains(name)
                .then(|| "is listed twice".to_owned())
        };
        if let Some(why) = check(name).or_else(repeated) {
            return Err(format!("exemptions.{key}[{index}]: {name:?}: {why}"));
        }
    }
    Ok(names)
}
