//! Limits how long expressions run and how much memory they take.
//!
//! Each step costs one unit, and what handles text or lists costs more the longer these are. A unit
//! is roughly a tenth of a microsecond or a few bytes, so that no expression runs for longer than
//! about a second.

use crate::limits;

/// What several expressions may cost together.
#[derive(Debug)]
pub struct Budget {
    left: u64,
    /// What the current expression may still cost.
    call: u64,
}

/// Why an expression has no value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// No further expression should run.
    #[error("operation cancelled: actual cost limit exceeded")]
    OutOfBudget,
    #[error("{0}")]
    Failed(String),
}

impl Error {
    /// The error of reading `key` from a map that lacks it.
    pub fn no_such_key(key: &str) -> Self {
        Self::Failed(format!("no such key: {key}"))
    }

    pub(super) fn failed(why: impl Into<String>) -> Self {
        Self::Failed(why.into())
    }
}

impl Default for Budget {
    /// Returns the budget for all rules of a custom resource, or all validations of a policy.
    fn default() -> Self {
        Self::new(limits::CEL_COST_MAX)
    }
}

impl Budget {
    pub fn new(cost_max: u64) -> Self {
        Self {
            left: cost_max,
            call: 0,
        }
    }

    /// What expressions may still cost.
    pub fn left(&self) -> u64 {
        self.left
    }

    /// Whether no expression can run any more.
    pub fn is_spent(&self) -> bool {
        self.left == 0
    }

    pub(super) fn start_call(&mut self) {
        self.call = limits::CEL_CALL_COST_MAX;
    }

    pub(super) fn charge(&mut self, cost: usize) -> Result<(), Error> {
        let cost = cost as u64;
        match (self.left.checked_sub(cost), self.call.checked_sub(cost)) {
            (Some(left), Some(call)) => {
                self.left = left;
                self.call = call;
                Ok(())
            }
            (left, _) => {
                self.left = left.unwrap_or(0);
                self.call = 0;
                Err(Error::OutOfBudget)
            }
        }
    }

    /// Charges for handling text of some bytes, before that is done.
    pub(super) fn charge_text(&mut self, size: usize) -> Result<(), Error> {
        self.charge(size / 10 + 1)
    }
}
