//! What earlier releases exported here, and has moved.

pub use crate::eviction::{
    Cause, ContainerUse, DiskUse, EVICTED, Eviction, PodUse, images, is_critical, threshold,
};
