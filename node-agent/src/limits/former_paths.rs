//! What earlier releases exported here, and has moved.

pub use super::{
    COMMAND_OUTPUT_TIMEOUT as COMMAND_OUTPUT_PATIENCE, CSI_ATTACH_TIMEOUT as CSI_ATTACH_PATIENCE,
    DEVICE_WAIT_TIMEOUT as DEVICE_PATIENCE, EVICTION_TIMEOUT as EVICTION_PATIENCE,
    NFS_CALL_TIMEOUT as NFS_PATIENCE, POD_CIDR_TIMEOUT as POD_CIDR_PATIENCE,
};
pub use kontiki_events::limits::{
    EVENT_DELAY, EVENT_QUEUE_MAX as EVENT_QUEUE_LEN, EVENT_SERIES_AGE, EVENT_SERIES_MAX,
};

/// No longer applies: a probe waits for the body until its own timeout.
pub const PROBE_BODY_TIMEOUT: std::time::Duration = std::time::Duration::from_millis(100);
