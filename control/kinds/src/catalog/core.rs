//! Kinds of the core group.

pub mod component_status;
pub(crate) mod config_map;
pub(crate) mod endpoints;
pub(crate) mod event_object;
pub(crate) mod limit_range;
pub mod namespace;
pub(crate) mod node;
pub(crate) mod persistent_volume;
pub(crate) mod persistent_volume_claim;
pub mod pod;
pub(crate) mod pod_template;
pub(crate) mod replication_controller;
pub(crate) mod resource_names;
pub(crate) mod resource_quota;
pub(crate) mod secret;
pub(crate) mod service;
pub(crate) mod service_account;
pub(crate) mod stored_template;
