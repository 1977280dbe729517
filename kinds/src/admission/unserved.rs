//! Warns of kinds and fields that are stored, but that no controller or agent acts on yet. `docs/kubernetes.md` lists them
//! as well.

use kontiki_schema::status::ApiError;
use serde_json::Value;

use super::{Attributes, Operation, Plugin, View};

/// API group, resource, and what is missing.
pub const UNSERVED: &[(&str, &str, &str)] = &[
    ("certificates.k8s.io", "podcertificaterequests", "nothing signs it"),
    ("flowcontrol.apiserver.k8s.io", "flowschemas", "requests are limited by fixed levels"),
    ("flowcontrol.apiserver.k8s.io", "prioritylevelconfigurations", "requests are limited by fixed levels"),
    ("networking.k8s.io", "servicecidrs", "the range of Service addresses is fixed"),
    ("node.k8s.io", "runtimeclasses", "its handler is ignored"),
    ("resource.k8s.io", "resourceclaims", "no device is allocated to it"),
    ("resource.k8s.io", "resourceclaimtemplates", "no claim is created from it"),
    ("storage.k8s.io", "csidrivers", "volumes of CSI drivers are not mounted"),
    ("storage.k8s.io", "volumeattachments", "no volume is attached"),
    ("storagemigration.k8s.io", "storageversionmigrations", "nothing is migrated"),
];

/// Fields of Services, and what is missing.
pub const UNSERVED_SERVICE_FIELDS: &[(&str, &str)] = &[
    ("healthCheckNodePort", "nothing answers on it"),
    ("loadBalancerIP", "load balancers have the addresses of nodes"),
    ("loadBalancerSourceRanges", "clients are not filtered"),
    ("trafficDistribution", "near endpoints are not preferred"),
];

#[derive(Debug)]
pub struct Unserved;

impl Plugin for Unserved {
    fn name(&self) -> &'static str {
        "Unserved"
    }

    fn validate(&self, write: &Attributes<'_>, object: &Value, _view: &dyn View) -> Result<(), ApiError> {
        let is_unserved =
            |(group, resource, _): &&(&str, &str, &str)| *group == write.kind.group && *resource == write.kind.resource;
        if write.operation == Operation::Create
            && let Some((_, _, missing)) = UNSERVED.iter().find(is_unserved)
        {
            write.warnings.add(format!("{} {:?} has no effect yet: {missing}", write.kind.kind, write.name));
        }
        if write.operation == Operation::Create && (&*write.kind.group, &*write.kind.resource) == ("", "services") {
            let is_set = |field: &&(&str, &str)| {
                let value = &object["spec"][field.0];
                !value.is_null() && *value != 0 && *value != "" && value.as_array().is_none_or(|list| !list.is_empty())
            };
            for (field, missing) in UNSERVED_SERVICE_FIELDS.iter().filter(is_set) {
                write.warnings.add(format!("spec.{field} has no effect yet: {missing}"));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::kind;

    const DOCUMENT: &str = include_str!("../../../docs/kubernetes.md");

    #[test]
    fn the_documentation_lists_every_kind_and_what_is_missing() {
        for known in crate::catalog::kinds().iter().filter(|kind| kind.is_stored()) {
            assert!(
                DOCUMENT.contains(&format!("`{}`", known.kind)),
                "docs/kubernetes.md does not mention {}",
                known.kind
            );
        }
        for (group, resource, missing) in UNSERVED {
            let row = format!("| `{}` | {missing} |", kind(group, resource).kind);
            assert!(DOCUMENT.contains(&row), "docs/kubernetes.md lacks the row {row}");
        }
        for (field, missing) in UNSERVED_SERVICE_FIELDS {
            let row = format!("| `{field}` | {missing} |");
            assert!(DOCUMENT.contains(&row), "docs/kubernetes.md lacks the row {row}");
        }
    }
}
