//! The audit log: who did what, and when.
//!
//! A [`Policy`] chooses how much of a request is recorded, and an [`Event`] is one line of the log.
//! Both have the format of `audit.k8s.io/v1`. This module is pure: [`super::http`] follows
//! requests, and the program owns the file.

mod event;
mod policy;

use std::sync::Arc;

pub use event::{Event, object_reference};
pub use policy::{Level, Policy, Recording, Stage};

/// What to record, and where.
#[derive(Clone, Debug)]
pub struct AuditLog {
    pub policy: Policy,
    pub sink: Arc<dyn Sink>,
}

/// Receives the lines of the audit log.
pub trait Sink: std::fmt::Debug + Send + Sync {
    /// `line` ends in a newline. The request waits for the call, so a slow disk never loses events.
    fn write(&self, line: &[u8]);
}

/// The prefix of the annotations that hold the patches of webhooks.
pub(crate) const PATCH_ANNOTATION: &str = "patch.webhook.admission.k8s.io";
