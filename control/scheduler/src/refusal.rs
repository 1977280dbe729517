//! Why a node cannot run a pod.

use std::borrow::Cow;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// The reasons are in upstream's words.
    pub reasons: Vec<Cow<'static, str>>,
    /// Whether the reasons remain if other pods leave the node.
    pub is_final: bool,
}

impl Refusal {
    pub fn always(reason: &'static str) -> Self {
        Self {
            reasons: vec![reason.into()],
            is_final: true,
        }
    }

    pub fn for_now(reason: &'static str) -> Self {
        Self {
            reasons: vec![reason.into()],
            is_final: false,
        }
    }
}
