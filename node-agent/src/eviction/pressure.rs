//! The Node's conditions about shortages. A condition stays for a while after its last shortage, so
//! that a node near a threshold does not attract new pods each time it has evicted one.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Pod, Toleration};
use k8s_openapi::jiff::Timestamp;
use kontiki_rules::keywords::{Keyword, TolerationOperator};

use super::is_critical_or_static;
use crate::limits::PRESSURE_TRANSITION;
use crate::runtime::plan::QosClass;
use crate::spec::resources::qos_class;
use crate::spec::spec_of;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pressure {
    Memory,
    Disk,
    Pid,
}

/// Texts for one state of a condition, which tools may match.
pub struct Texts {
    pub reason: &'static str,
    pub message: &'static str,
    /// Reason of the Event when the condition gets this state.
    pub event: &'static str,
}

impl Pressure {
    pub const ALL: [Self; 3] = [Self::Memory, Self::Disk, Self::Pid];

    pub fn condition(self) -> &'static str {
        match self {
            Self::Memory => "MemoryPressure",
            Self::Disk => "DiskPressure",
            Self::Pid => "PIDPressure",
        }
    }

    pub fn texts(self, is_present: bool) -> Texts {
        let (reason, message, event) = match (self, is_present) {
            (Self::Memory, true) => (
                "KubeletHasInsufficientMemory",
                "kubelet has insufficient memory available",
                "NodeHasInsufficientMemory",
            ),
            (Self::Memory, false) => (
                "KubeletHasSufficientMemory",
                "kubelet has sufficient memory available",
                "NodeHasSufficientMemory",
            ),
            (Self::Disk, true) => (
                "KubeletHasDiskPressure",
                "kubelet has disk pressure",
                "NodeHasDiskPressure",
            ),
            (Self::Disk, false) => (
                "KubeletHasNoDiskPressure",
                "kubelet has no disk pressure",
                "NodeHasNoDiskPressure",
            ),
            (Self::Pid, true) => (
                "KubeletHasInsufficientPID",
                "kubelet has insufficient PID available",
                "NodeHasInsufficientPID",
            ),
            (Self::Pid, false) => (
                "KubeletHasSufficientPID",
                "kubelet has sufficient PID available",
                "NodeHasSufficientPID",
            ),
        };
        Texts {
            reason,
            message,
            event,
        }
    }
}

/// When each pressure was last observed.
#[derive(Debug, Default)]
pub(crate) struct Pressures {
    last_observed: BTreeMap<Pressure, Timestamp>,
}

impl Pressures {
    /// Adds the pressures observed now, and returns all that hold.
    pub(crate) fn observe(
        &mut self,
        found: impl IntoIterator<Item = Pressure>,
        now: Timestamp,
    ) -> Vec<Pressure> {
        self.last_observed
            .extend(found.into_iter().map(|pressure| (pressure, now)));
        // The absolute value keeps a step back of the clock from prolonging a condition.
        self.last_observed
            .retain(|_, at| now.duration_since(*at).unsigned_abs() < PRESSURE_TRANSITION);
        self.last_observed.keys().copied().collect()
    }
}

/// Why a node under pressure refuses a new pod. `None` if it takes it.
pub(crate) fn refusal(pod: &Pod, pressures: &[Pressure]) -> Option<String> {
    if pressures.is_empty() || is_critical_or_static(pod) {
        return None;
    }

    if pressures == [Pressure::Memory] {
        // What such a pod requests is reserved for it. The others are the first to go.
        let is_reserved = qos_class(spec_of(pod)) != QosClass::BestEffort;
        if is_reserved
            || spec_of(pod)
                .tolerations
                .iter()
                .flatten()
                .any(tolerates_memory_pressure)
        {
            return None;
        }
    }

    let conditions: Vec<&str> = pressures
        .iter()
        .map(|pressure| pressure.condition())
        .collect();
    Some(format!(
        "Pod was rejected: The node had condition: [{}]. ",
        conditions.join(" ")
    ))
}

fn tolerates_memory_pressure(toleration: &Toleration) -> bool {
    let text = |field: &Option<String>| field.clone().unwrap_or_default();
    let key = text(&toleration.key);
    let is_any_value = TolerationOperator::Exists.is(&toleration.operator);

    let is_of_effect = matches!(text(&toleration.effect).as_str(), "" | "NoSchedule");
    let is_of_key = key == "node.kubernetes.io/memory-pressure" || (key.is_empty() && is_any_value);
    is_of_effect && is_of_key && (is_any_value || text(&toleration.value).is_empty())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_pressure_ends_after_the_transition_period() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let mut pressures = Pressures::default();
        let steps: [(i64, &[Pressure], &[Pressure]); 6] = [
            (0, &[], &[]),
            (10, &[Pressure::Disk], &[Pressure::Disk]),
            (20, &[Pressure::Memory], &[Pressure::Memory, Pressure::Disk]),
            (309, &[], &[Pressure::Memory, Pressure::Disk]),
            (310, &[], &[Pressure::Memory]),
            (320, &[], &[]),
        ];
        for (second, found, expected) in steps {
            assert_eq!(
                pressures.observe(found.iter().copied(), at(second)),
                expected,
                "after {second} s"
            );
        }
    }

    #[test]
    fn a_node_under_pressure_takes_only_some_pods() {
        use Pressure::{Disk, Memory};
        let plain = json!({"containers": [{"name": "c"}]});
        let with = |field: &str, value: Value| {
            let mut spec = plain.clone();
            spec[field] = value;
            spec
        };
        let reserving =
            json!({"containers": [{"name": "c", "resources": {"requests": {"memory": "1Mi"}}}]});
        let tolerating =
            |key: &str| with("tolerations", json!([{"key": key, "operator": "Exists"}]));
        let cases: [(&str, Value, &[Pressure], bool); 8] = [
            ("no pressure", plain.clone(), &[], true),
            ("best effort", plain.clone(), &[Memory], false),
            ("with a request", reserving.clone(), &[Memory], true),
            (
                "with a request, but no disk",
                reserving,
                &[Memory, Disk],
                false,
            ),
            (
                "critical",
                with("priority", json!(2_000_000_000)),
                &[Memory, Disk],
                true,
            ),
            (
                "tolerating",
                tolerating("node.kubernetes.io/memory-pressure"),
                &[Memory],
                true,
            ),
            (
                "tolerating another one",
                tolerating("node.kubernetes.io/disk-pressure"),
                &[Memory],
                false,
            ),
            (
                "tolerating everything",
                with("tolerations", json!([{"operator": "Exists"}])),
                &[Disk],
                false,
            ),
        ];
        for (name, spec, pressures, is_taken) in cases {
            let pod: Pod = serde_json::from_value(json!({"metadata": {}, "spec": spec})).unwrap();
            assert_eq!(refusal(&pod, pressures).is_none(), is_taken, "{name}");
        }
        let pod: Pod = serde_json::from_value(json!({"metadata": {}, "spec": plain})).unwrap();
        let message = "Pod was rejected: The node had condition: [MemoryPressure DiskPressure]. ";

        assert_eq!(refusal(&pod, &[Memory, Disk]).as_deref(), Some(message));
    }
}
