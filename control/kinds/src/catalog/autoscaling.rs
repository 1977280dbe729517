//! `autoscaling`: controllers that adapt workloads to their load.

pub(crate) mod horizontal_pod_autoscaler;
