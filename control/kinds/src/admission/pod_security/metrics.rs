//! Counts the decisions of PodSecurity, with upstream's names and labels.

use kontiki_encodings::metrics::{Metric, Page};
use kontiki_rules::keywords::Keyword;

use super::{Decision, Level, Mode, PREFIX, Standard};
use crate::admission::{Attributes, Operation};

/// Versions after 1.37 share a label, because each owner of a namespace can choose any.
const MINOR_MAX: u32 = 37;

static EVALUATIONS: Metric<7> = Metric::counter(
    "pod_security_evaluations_total",
    "Decisions of the enforced standard, and violations of those that warn or audit.",
    [
        "decision",
        "mode",
        "policy_level",
        "policy_version",
        "request_operation",
        "resource",
        "subresource",
    ],
);
static EXEMPTIONS: Metric<3> = Metric::counter(
    "pod_security_exemptions_total",
    "Writes of pods and workloads that were exempt from the standards.",
    ["request_operation", "resource", "subresource"],
);

/// Adds the counters to a page. The usual series are there from the start.
pub fn write_metrics(page: &mut Page) {
    for operation in ["create", "update"] {
        EVALUATIONS.add(
            [
                Decision::Allow.name(),
                Mode::Enforce.name(),
                Level::Privileged.name(),
                "latest",
                operation,
                "pod",
                "",
            ],
            0.0,
        );
        EXEMPTIONS.add([operation, "pod", ""], 0.0);
        EXEMPTIONS.add([operation, "controller", ""], 0.0);
    }
    EVALUATIONS.write(page);
    EXEMPTIONS.write(page);
}

/// Counts for one request.
pub(super) struct Tally<'a> {
    /// Operation, resource and subresource. `None` if the request has been counted.
    labels: Option<[&'a str; 3]>,
}

impl<'a> Tally<'a> {
    pub(super) fn new(write: &Attributes<'a>, is_pod: bool) -> Self {
        // A plugin that refuses a pod runs a second time, and then finds its own annotation.
        let is_repeated = write.audit.contains(&format!("{PREFIX}enforce-policy"));
        let operation = if write.operation == Operation::Create {
            "create"
        } else {
            "update"
        };
        let resource = if is_pod { "pod" } else { "controller" };

        Self {
            labels: (!is_repeated).then_some([operation, resource, write.subresource]),
        }
    }

    pub(super) fn exemption(&self) {
        if let Some(labels) = self.labels {
            EXEMPTIONS.add(labels, 1.0);
        }
    }

    pub(super) fn evaluation(&self, decision: Decision, mode: Mode, standard: Standard) {
        let Some([operation, resource, subresource]) = self.labels else {
            return;
        };

        let version = match standard
            .minor
            .filter(|_| standard.level != Level::Privileged)
        {
            None => "latest",
            Some(minor) if minor > MINOR_MAX => "future",
            Some(minor) => &format!("v1.{minor}"),
        };
        let level = standard.level.name();
        EVALUATIONS.add(
            [
                decision.name(),
                mode.name(),
                level,
                version,
                operation,
                resource,
                subresource,
            ],
            1.0,
        );
    }
}
