//! `batch`: pods that run to completion.

pub mod cron_job;
pub mod job;
mod job_policies;
mod job_spec;
pub mod schedule;
