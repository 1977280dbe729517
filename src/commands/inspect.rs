//! Commands that only look.
pub mod check;
pub mod history;
pub mod plan;
pub mod status;
pub mod trace;
pub mod why;
