//! The statuses that the controller writes, and the reasons that the Gateway API defines for them.

use k8s_openapi::jiff::Timestamp;
use kontiki_informers::object;
use kontiki_rules::keywords::{ConditionStatus, Keyword};
use serde::Serialize;
use serde_json::{Value, json};

use super::api::StoredStatus;

#[derive(Serialize)]
pub(super) struct GatewayStatus<'a> {
    pub addresses: Vec<Address<'a>>,
    pub conditions: [Condition; 2],
    pub listeners: Vec<ListenerStatus<'a>>,
}

#[derive(Serialize)]
#[serde(tag = "type", content = "value")]
pub(super) enum Address<'a> {
    #[serde(rename = "IPAddress")]
    Ip(&'a str),
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ListenerStatus<'a> {
    pub name: Option<&'a str>,
    pub supported_kinds: Vec<RouteKind>,
    pub attached_routes: usize,
    pub conditions: [Condition; 3],
}

#[derive(Serialize)]
pub(super) struct RouteKind {
    pub group: &'static str,
    pub kind: &'static str,
}

/// What a route's status says about one of its parents.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ParentStatus<'a> {
    pub parent_ref: &'a Value,
    pub controller_name: &'static str,
    pub conditions: [Condition; 2],
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Condition {
    #[serde(rename = "type")]
    type_: &'static str,
    status: ConditionStatus,
    pub reason: Reason,
    message: String,
    observed_generation: Option<i64>,
    last_transition_time: Value,
}

#[derive(Clone, Copy)]
pub(super) enum ConditionType {
    Accepted,
    Programmed,
    ResolvedRefs,
}

impl ConditionType {
    fn name(self) -> &'static str {
        match self {
            Self::Accepted => "Accepted",
            Self::Programmed => "Programmed",
            Self::ResolvedRefs => "ResolvedRefs",
        }
    }

    fn reason_if_true(self) -> Reason {
        match self {
            Self::Accepted => Reason::Accepted,
            Self::Programmed => Reason::Programmed,
            Self::ResolvedRefs => Reason::ResolvedRefs,
        }
    }
}

#[derive(Clone, Copy, Serialize)]
pub(super) enum Reason {
    Accepted,
    Programmed,
    ResolvedRefs,

    AddressNotAssigned,
    BackendNotFound,
    Invalid,
    InvalidCertificateRef,
    InvalidKind,
    InvalidParameters,
    InvalidRouteKinds,
    ListenersNotValid,
    NoMatchingListenerHostname,
    NoMatchingParent,
    NoResources,
    NotAllowedByListeners,
    ProtocolConflict,
    RefNotPermitted,
    UnsupportedAddress,
    UnsupportedProtocol,
    UnsupportedValue,
}

/// Why a condition is false.
#[derive(Clone)]
pub(super) struct Problem {
    pub reason: Reason,
    pub message: String,
}

pub(super) type Verdict = Result<(), Problem>;

impl Reason {
    pub(super) fn because(self, message: impl Into<String>) -> Problem {
        Problem {
            reason: self,
            message: message.into(),
        }
    }
}

/// Writes the conditions of one object.
#[derive(Clone, Copy)]
pub(super) struct Report {
    pub generation: Option<i64>,
    pub now: Timestamp,
}

impl Report {
    /// The time of the last transition is taken from `old` unless the status has changed.
    pub(super) fn condition(
        self,
        old: Option<StoredStatus<'_>>,
        type_: ConditionType,
        verdict: Verdict,
    ) -> Condition {
        let status = ConditionStatus::from(verdict.is_ok());
        let (reason, message) = match verdict {
            Ok(()) => (type_.reason_if_true(), String::new()),
            Err(Problem { reason, message }) => (reason, message),
        };

        let mut stored = old.into_iter().flat_map(StoredStatus::conditions);
        let since =
            match stored.find(|old| old.type_() == type_.name() && old.status() == status.name()) {
                Some(same) => json!(same.last_transition_time()),
                None => json!(object::time(self.now)),
            };

        Condition {
            type_: type_.name(),
            status,
            reason,
            message,
            observed_generation: self.generation,
            last_transition_time: since,
        }
    }
}
