//! Limits on objects, each with the effect of reaching it.

/// Total size of an object's annotations.
pub(crate) const ANNOTATIONS_SIZE_MAX: usize = 256 << 10;
/// Lifetime of Events. No other kind expires.
pub(crate) const EVENT_TTL_S: i64 = 3600;
/// Warnings in one response. Clients reject large headers, so further ones are dropped.
pub(crate) const WARNINGS_MAX: usize = 100;
/// Restart rules of a container, as in Kubernetes. With more, the pod is invalid.
pub(crate) const RESTART_RULES_MAX: usize = 20;
/// Files of a volume that are compared with each other. Further ones get no warning if their paths
/// overlap.
pub(crate) const COMPARED_FILES_MAX: usize = 256;

/// Devices in the allocation of a ResourceClaim. Quotas charge as many for `allocationMode: All`.
pub(crate) const CLAIM_DEVICES_MAX: usize = 32;
/// Pods that use one ResourceClaim at a time. Further ones wait.
pub(crate) const CLAIM_CONSUMERS_MAX: usize = 256;
/// Failed validations of policies in one audit event. Further ones are left out. Upstream's value.
pub(crate) const AUDITED_FAILURES_MAX: usize = 50;
/// Cost of all match conditions of a webhook or a policy, which fails beyond it. Upstream's value.
pub(crate) const MATCH_CONDITIONS_COST_MAX: u64 = 2_500_000;
