//! The order of groups and versions in discovery, which decides what an ambiguous name means to
//! kubectl.

use kontiki_schema::typed::apiregistration_v1;
use serde_json::Value;

use crate::catalog::metrics;

/// The priorities of an APIService. Higher ones come first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Priority {
    /// A group has the highest of its versions.
    pub group: i64,
    pub version: i64,
}

impl Priority {
    /// Reads the priority from the `spec` of an APIService.
    pub fn of_spec(spec: &Value) -> Self {
        let spec = apiregistration_v1::APIServiceSpec::of(spec);
        Self {
            group: spec.group_priority_minimum(),
            version: spec.version_priority(),
        }
    }

    /// Returns the priority of a group-version that this server serves. The values are upstream's,
    /// because other APIServices are placed by them.
    pub fn of_local(group: &str, version: &str) -> Self {
        let (group, version) = match group {
            "" => (18_000, 1),
            "apiregistration.k8s.io" => (18_000, 15),
            "apps" => (17_800, 15),
            "events.k8s.io" => (17_750, 15),
            "authentication.k8s.io" => (17_700, 15),
            "authorization.k8s.io" => (17_600, 15),
            "autoscaling" => (17_500, if version == "v2" { 30 } else { 15 }),
            "batch" => (17_400, 15),
            "certificates.k8s.io" => (17_300, 15),
            "networking.k8s.io" => (17_200, 15),
            "policy" => (17_100, 15),
            "rbac.authorization.k8s.io" => (17_000, 15),
            "storage.k8s.io" => (16_800, 15),
            "admissionregistration.k8s.io" | "apiextensions.k8s.io" => (16_700, 15),
            "scheduling.k8s.io" => (16_600, 15),
            "coordination.k8s.io" => (16_500, 15),
            "node.k8s.io" => (16_300, 15),
            "discovery.k8s.io" => (16_200, 15),
            "resource.k8s.io" => (16_200, 21),
            "flowcontrol.apiserver.k8s.io" => (16_100, 21),
            "storagemigration.k8s.io" => (15_800, 15),
            metrics::GROUP => (100, 100),
            // Custom resources.
            _ => (1_000, 100),
        };
        Self { group, version }
    }
}
