//! `policy`: limits on voluntary disruptions.

pub mod eviction;
pub(crate) mod pod_disruption_budget;
