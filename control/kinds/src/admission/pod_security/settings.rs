//! Reads a `PodSecurityConfiguration`: the policy of namespaces without labels, and what is exempt
//! from all policies.

use kontiki_encodings::invalid::Invalid;
use kontiki_rules::keywords::Keyword;
use kontiki_rules::names;
use kontiki_schema::typed::{TypeMeta, core_v1};
use serde_json::Value;

use super::{LEVELS, Level, Mode, Policy, Standard, VERSIONS, parse_version};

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
        Ok(Self::parse(file)?)
    }

    pub(in crate::admission) fn parse(file: &Value) -> Result<Self, Invalid> {
        let api_version = TypeMeta::of(file).api_version();
        let kind = TypeMeta::of(file).kind();
        let is_known = ["v1", "v1beta1", "v1alpha1"]
            .iter()
            .any(|version| api_version == format!("{GROUP}/{version}"));
        if kind != "PodSecurityConfiguration" || !is_known {
            return Err(Invalid::new(format!(
                "{api_version:?} {kind:?} is not a PodSecurityConfiguration of {GROUP}/v1"
            )));
        }

        let defaults = &file["defaults"];
        let exemptions = &file["exemptions"];
        check_keys(file, &["apiVersion", "kind", "defaults", "exemptions"])?;
        let modes = [
            "enforce",
            "enforce-version",
            "warn",
            "warn-version",
            "audit",
            "audit-version",
        ];
        let lists = ["usernames", "runtimeClasses", "namespaces"];
        check_keys(defaults, &modes).map_err(|error| error.within("defaults"))?;
        check_keys(exemptions, &lists).map_err(|error| error.within("exemptions"))?;

        let standard = |mode| standard(defaults, mode).map_err(|error| error.within("defaults"));
        let not_empty = |name: &str| name.is_empty().then(|| "must not be empty".to_owned());
        Ok(Self {
            defaults: Policy {
                enforce: standard(Mode::Enforce)?,
                warn: standard(Mode::Warn)?,
                audit: standard(Mode::Audit)?,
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
        let class = core_v1::Pod::of(pod).spec().runtime_class_name();
        let class = class.unwrap_or_default();
        self.runtime_classes.iter().any(|exempt| exempt == class)
    }
}

fn check_keys(section: &Value, known: &[&str]) -> Result<(), Invalid> {
    match section {
        Value::Null => Ok(()),
        Value::Object(fields) => match fields.keys().find(|key| !known.contains(&key.as_str())) {
            Some(key) => Err(Invalid::new(format!(
                "unknown field {key:?}, expected one of {}",
                known.join(", ")
            ))),
            None => Ok(()),
        },
        _ => Err(Invalid::new("must be a map")),
    }
}

fn standard(defaults: &Value, mode: Mode) -> Result<Standard, Invalid> {
    let version = mode.version_key();
    let mode = mode.name();
    let read = |key: &str, absent: &'static str| match &defaults[key] {
        Value::Null => absent,
        Value::String(text) if text.is_empty() => absent,
        value => value.as_str().unwrap_or_default(),
    };
    let invalid = |key: &str, detail: &str| Invalid::at(key, format!("{} {detail}", defaults[key]));
    Ok(Standard {
        level: Level::parse(read(mode, Level::Privileged.name()))
            .ok_or_else(|| invalid(mode, LEVELS))?,
        minor: parse_version(read(version, "latest")).ok_or_else(|| invalid(version, VERSIONS))?,
    })
}

/// `check` returns what is wrong with a name.
fn exempt(
    exemptions: &Value,
    key: &str,
    check: impl Fn(&str) -> Option<String>,
) -> Result<Vec<String>, Invalid> {
    let names: Option<Vec<String>> =
        serde_json::from_value(exemptions[key].clone()).map_err(|error| {
            Invalid::at(key, format!("must be a list of names: {error}")).within("exemptions")
        })?;
    let names = names.unwrap_or_default();

    for (index, name) in names.iter().enumerate() {
        let repeated = || {
            names[..index]
                .contains(name)
                .then(|| "is listed twice".to_owned())
        };
        if let Some(why) = check(name).or_else(repeated) {
            let error = Invalid::new(format!("{name:?}: {why}"));
            return Err(error.within_item(key, index).within("exemptions"));
        }
    }
    Ok(names)
}
