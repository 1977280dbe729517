//! The conditions that the API server itself reads and reports.

use kontiki_schema::typed::core_v1;
use serde_json::Value;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ConditionStatus {
    True,
    False,
    Unknown,
}

impl ConditionStatus {
    pub(super) fn parse(status: &str) -> Self {
        match status {
            "True" => Self::True,
            "False" => Self::False,
            _ => Self::Unknown,
        }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::True => "True",
            Self::False => "False",
            Self::Unknown => "Unknown",
        }
    }
}

#[derive(Clone, Copy)]
pub(super) enum NodeCondition {
    Ready,
    DiskPressure,
    MemoryPressure,
    PidPressure,
    NetworkUnavailable,
}

impl NodeCondition {
    pub(super) const ALL: [Self; 5] = [
        Self::Ready,
        Self::DiskPressure,
        Self::MemoryPressure,
        Self::PidPressure,
        Self::NetworkUnavailable,
    ];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Ready => "Ready",
            Self::DiskPressure => "DiskPressure",
            Self::MemoryPressure => "MemoryPressure",
            Self::PidPressure => "PIDPressure",
            Self::NetworkUnavailable => "NetworkUnavailable",
        }
    }

    pub(super) fn holds_for(self, node: &Value) -> bool {
        let mut conditions = core_v1::Node::of(node).status().conditions().iter();
        conditions.any(|it| {
            it.type_() == self.name()
                && ConditionStatus::parse(it.status()) == ConditionStatus::True
        })
    }
}
