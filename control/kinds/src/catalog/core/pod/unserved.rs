//! Fields of pods that are stored, but that no controller or agent acts on yet.
//! `docs/reference/pods.md` lists them, with all others.

use std::fmt::Display;

use kontiki_schema::table::{Element, Field, Message, Table};
use serde_json::Value;

use crate::catalog::json_fields::is_set;
use crate::limits;

const RETIRED: &str = "Kubernetes has retired the driver of this type, and the pod does not start";
const NO_OWNER: &str = "the files belong to root";
const NO_SELINUX: &str = "labels are not set";

/// Message, field, and what is missing.
const UNSERVED: &[(&str, &str, &str)] = &[
    ("PodSpec", "evictionResponders", "nothing asks them"),
    (
        "PodSpec",
        "schedulingGroup",
        "each pod is scheduled by itself",
    ),
    ("PodSecurityContext", "seLinuxChangePolicy", NO_SELINUX),
    ("PodSecurityContext", "seLinuxOptions", NO_SELINUX),
    ("SecurityContext", "seLinuxOptions", NO_SELINUX),
    (
        "VolumeMount",
        "bindMountOptions",
        "volumes are mounted with nosuid, unless the container is privileged",
    ),
    ("HTTPGetAction", "protocol", "probes use HTTP/1.1"),
    ("GRPCAction", "mode", "probes do not use TLS"),
    ("EmptyDirVolumeSource", "mode", "the mode is 0777"),
    ("ConfigMapVolumeSource", "defaultUser", NO_OWNER),
    ("DownwardAPIVolumeSource", "defaultUser", NO_OWNER),
    ("ProjectedVolumeSource", "defaultUser", NO_OWNER),
    ("SecretVolumeSource", "defaultUser", NO_OWNER),
    ("KeyToPath", "user", NO_OWNER),
    ("DownwardAPIVolumeFile", "user", NO_OWNER),
    ("ServiceAccountTokenProjection", "user", NO_OWNER),
    ("Volume", "awsElasticBlockStore", RETIRED),
    ("Volume", "azureDisk", RETIRED),
    ("Volume", "azureFile", RETIRED),
    ("Volume", "cephfs", RETIRED),
    ("Volume", "cinder", RETIRED),
    ("Volume", "flocker", RETIRED),
    ("Volume", "gcePersistentDisk", RETIRED),
    ("Volume", "gitRepo", RETIRED),
    ("Volume", "glusterfs", RETIRED),
    ("Volume", "photonPersistentDisk", RETIRED),
    ("Volume", "portworxVolume", RETIRED),
    ("Volume", "quobyte", RETIRED),
    ("Volume", "rbd", RETIRED),
    ("Volume", "scaleIO", RETIRED),
    ("Volume", "storageos", RETIRED),
    ("Volume", "vsphereVolume", RETIRED),
];

/// Adds a warning for each of these fields that is set in the pod spec at `path`.
pub(crate) fn warn(spec: &Value, path: &str, warnings: &mut Vec<String>) {
    let message = Table::get()
        .named("core.v1.PodSpec")
        .expect("invariant: the schema has pods");
    in_message(message, spec, &path, warnings);
}

fn in_message(message: &Message, object: &Value, path: &dyn Display, warnings: &mut Vec<String>) {
    for (name, value) in object
        .as_object()
        .into_iter()
        .flatten()
        .filter(|(_, value)| is_set(value, ""))
    {
        // A hostile pod has thousands of such fields.
        if warnings.len() >= limits::WARNINGS_MAX {
            return;
        }

        let Some(field) = message.field(name) else {
            continue;
        };
        if let Some(missing) =
            missing(message, field).or_else(|| missing_for_value(message, field, value))
        {
            warnings.push(format!("{path}.{name} has no effect yet: {missing}"));
            continue;
        }

        let Element::Message(inner) = field.element else {
            continue;
        };
        let inner = Table::get().message(inner);
        match value {
            Value::Array(items) => {
                for (index, item) in items.iter().enumerate() {
                    in_message(
                        inner,
                        item,
                        &format_args!("{path}.{name}[{index}]"),
                        warnings,
                    );
                }
            }
            value => in_message(inner, value, &format_args!("{path}.{name}"), warnings),
        }
    }
}

fn missing(message: &Message, field: &Field) -> Option<&'static str> {
    let found = UNSERVED
        .iter()
        .find(|(of, name, _)| *name == field.name && *of == message.short_name());
    found.map(|(.., missing)| *missing)
}

/// For fields of which only some values work.
fn missing_for_value(message: &Message, field: &Field, value: &Value) -> Option<&'static str> {
    let is_medium = field.name == "medium" && message.short_name() == "EmptyDirVolumeSource";
    let medium = value.as_str().filter(|_| is_medium)?;
    let is_known = matches!(medium, "Memory" | "HugePages") || medium.starts_with("HugePages-");
    (!is_known).then_some("the volume is on the disk")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    const DOCUMENT: &str = include_str!("../../../../../../docs/reference/pods.md");

    /// The rows below each heading that names a message in backticks: field and text.
    fn rows() -> BTreeMap<&'static str, Vec<(&'static str, &'static str)>> {
        let mut sections = BTreeMap::new();
        for section in DOCUMENT.split("\n## ").skip(1) {
            let Some(message) = section
                .lines()
                .next()
                .and_then(|heading| heading.split('`').nth(1))
            else {
                continue;
            };
            let row = |line: &'static str| {
                line.strip_prefix("| `")?
                    .strip_suffix(" |")?
                    .split_once("` | ")
            };
            let rows = section.lines().filter_map(row);
            let fields =
                rows.flat_map(|(names, text)| names.split("`, `").map(move |name| (name, text)));
            sections.insert(message, fields.collect::<Vec<_>>());
        }
        sections
    }

    #[test]
    fn the_documentation_lists_every_field_of_a_pod() {
        let sections = rows();
        assert!(sections.len() > 8, "{:?}", sections.keys());
        for (message, rows) in &sections {
            let schema = Table::get()
                .named(&format!("core.v1.{message}"))
                .expect("a message of the schema");
            let mut documented: Vec<&str> = rows.iter().map(|(field, _)| *field).collect();
            documented.sort_unstable();
            let fields: Vec<&str> = schema.fields().iter().map(|field| field.name).collect();
            assert_eq!(documented, fields, "docs/reference/pods.md, {message}");
            for (name, text) in rows {
                let expected = missing(schema, schema.field(name).expect("compared above"));
                let found = text
                    .split_once("Not supported: ")
                    .map(|(_, missing)| missing);
                assert_eq!(found, expected, "docs/reference/pods.md, {message}.{name}");
            }
        }
        for (message, field, missing) in UNSERVED
            .iter()
            .filter(|(message, ..)| !sections.contains_key(message))
        {
            if *message != "EphemeralContainer" {
                let row = format!("| `{message}.{field}` | Not supported: {missing} |");
                assert!(
                    DOCUMENT.contains(&row),
                    "docs/reference/pods.md lacks {row}"
                );
            }
        }
    }

    #[test]
    fn every_entry_is_a_field_of_the_schema() {
        for (message, field, _) in UNSERVED {
            let schema = Table::get().named(&format!("core.v1.{message}"));
            assert!(
                schema.is_some_and(|schema| schema.field(field).is_some()),
                "{message}.{field}"
            );
        }
    }

    #[test]
    fn an_unknown_medium_gets_a_warning() {
        let volumes = ["", "Memory", "Tape", "HugePages", "HugePages-2Mi"]
            .map(|medium| serde_json::json!({"emptyDir": {"medium": medium}}));
        let mut warnings = Vec::new();
        warn(
            &serde_json::json!({"volumes": volumes}),
            "spec",
            &mut warnings,
        );
        assert_eq!(
            warnings,
            ["spec.volumes[2].emptyDir.medium has no effect yet: the volume is on the disk"]
        );
    }
}
