//! `autoscaling`: controllers that adapt workloads to their load.

pub mod horizontal_pod_autoscaler;
