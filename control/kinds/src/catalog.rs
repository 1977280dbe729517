//! The served kinds: names, scope, defaults, validation, update rules, table columns and selectable
//! fields.
//!
//! A kind is data ([`Kind`], for built-in ones from `kinds.txt`) and behaviour ([`Strategy`], one
//! file per kind in the folder of its API group). A [`Catalog`] is a snapshot of all kinds;
//! requests hold one. Everything here is pure: no clock, no store.

mod builtin;
#[expect(
    clippy::module_inception,
    reason = "a catalog is what this module is about"
)]
mod catalog;
mod claims;
mod columns;
mod definition;
mod strategy;
mod user;

// One folder per API group.
pub(crate) mod admissionregistration;
mod apiextensions;
pub mod apiregistration;
pub(crate) mod apps;
mod autoscaling;
pub mod batch;
pub mod certificates;
mod coordination;
pub mod core;
pub mod custom;
mod discovery;
mod events;
mod flowcontrol;
pub mod metrics;
pub mod networking;
mod node;
pub mod policy;
mod rbac;
mod resource;
pub mod scheduling;
pub mod storage;
mod storagemigration;

// Shared by several kinds.
pub mod addresses;
mod age;
pub(crate) mod checks;
mod expressions;
mod field_rules;
mod int_or_percent;
pub mod json_fields;
pub mod label_selector;
mod pod_network;
mod scale;
pub mod service_ranges;

pub(crate) mod metadata;
pub(crate) mod pod_resources;
mod target;
#[cfg(test)]
pub(crate) mod testing;
#[cfg(test)]
mod tests;

use kontiki_rules::network::{Network, Networks};
pub use kontiki_schema::selector;

pub use self::builtin::{kind, kinds};
pub use self::catalog::Catalog;
pub use self::claims::{Claim, Claims, Taken};
pub use self::columns::{
    AGE_COLUMN, CREATED_AT_COLUMNS, Column, DEFAULT_COLUMNS, NAME_COLUMN, age_cell,
    created_at_cells, name_cell, published,
};
pub use self::definition::{Kind, Subresource};
pub use self::pod_network::PodNetwork;
pub use self::scale::SCALE;
pub use self::strategy::Strategy;
pub use self::target::Target;
pub use self::user::User;

/// What a verb needs to know about a request besides the object. The HTTP edge supplies time and
/// random values.
#[derive(Clone, Debug)]
pub struct Context {
    /// RFC 3339 UTC with seconds: `2026-01-31T12:00:00Z`.
    pub now: String,
    /// Uid for the object, if the request creates one.
    pub uid: String,
    /// Random suffix for `generateName`, five characters.
    pub name_suffix: String,
    pub user: User,
}

/// Ranges that addresses and ports are allocated from.
#[derive(Clone, Debug)]
pub struct Ranges {
    /// Cluster IPs.
    pub services: Networks,
    pub node_ports: std::ops::RangeInclusive<u16>,
    /// Where nodes get the ranges of their pods from. Without it, another program assigns them.
    pub pods: Option<PodNetwork>,
    /// The pool of the load balancer controller.
    pub load_balancers: Vec<Network>,
}

impl Default for Ranges {
    fn default() -> Self {
        Self {
            services: Networks {
                ipv4: Network::ipv4([10, 96, 0, 0], 16),
                ipv6: None,
            },
            node_ports: 30_000..=32_767,
            pods: Some(PodNetwork::default()),
            load_balancers: Vec::new(),
        }
    }
}

/// `v1` or `coordination.k8s.io/v1`.
pub fn group_version(group: &str, version: &str) -> String {
    if group.is_empty() {
        version.to_owned()
    } else {
        format!("{group}/{version}")
    }
}
