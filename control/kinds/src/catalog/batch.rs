//! `batch`: pods that run to completion.

pub(crate) mod cron_job;
pub(crate) mod job;
mod job_policies;
mod job_spec;
pub mod schedule;
