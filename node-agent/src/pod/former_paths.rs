//! What earlier releases exported here, and has moved.

pub use crate::spec::{full_name, name_resolution, resources, spec_of};
