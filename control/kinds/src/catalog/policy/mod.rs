//! `policy`: limits on voluntary disruptions.

pub mod eviction;
pub mod pod_disruption_budget;
