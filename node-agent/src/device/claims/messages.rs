//! The gRPC messages of the services `DRAPlugin` and `DRAResourceHealth`, reduced to the fields that
//! the agent uses. All versions encode them alike.

use std::collections::BTreeMap;

use prost::Message;
use serde::{Deserialize, Serialize};

/// The request of both `NodePrepareResources` and `NodeUnprepareResources`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Request {
    #[prost(message, repeated, tag = "1")]
    pub claims: Vec<Claim>,
}

/// This message is also stored.
#[derive(Clone, PartialEq, Message, Serialize, Deserialize)]
pub(super) struct Claim {
    #[prost(string, tag = "1")]
    pub namespace: String,
    #[prost(string, tag = "2")]
    pub uid: String,
    #[prost(string, tag = "3")]
    pub name: String,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Response {
    /// An encoded [`Prepared`] or [`Unprepared`], by the claim's uid.
    #[prost(btree_map = "string, bytes", tag = "1")]
    pub claims: BTreeMap<String, Vec<u8>>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Prepared {
    #[prost(message, repeated, tag = "1")]
    pub devices: Vec<Device>,
    #[prost(string, tag = "2")]
    pub error: String,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Unprepared {
    #[prost(string, tag = "1")]
    pub error: String,
}

/// This message is also stored.
#[derive(Clone, PartialEq, Message, Serialize, Deserialize)]
pub(crate) struct Device {
    /// Empty if it belongs to all requests of the claim.
    #[prost(string, repeated, tag = "1")]
    pub requests: Vec<String>,
    #[prost(string, tag = "2")]
    pub pool: String,
    #[prost(string, tag = "3")]
    pub name: String,
    #[prost(string, repeated, tag = "4")]
    pub cdi_ids: Vec<String>,
    #[prost(string, optional, tag = "5")]
    pub share_id: Option<String>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct HealthList {
    #[prost(message, repeated, tag = "1")]
    pub devices: Vec<DeviceHealth>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct DeviceHealth {
    #[prost(message, required, tag = "1")]
    pub device: DeviceId,
    /// 1 is healthy, and 2 unhealthy.
    #[prost(int32, tag = "2")]
    pub health: i32,
    #[prost(int64, tag = "4")]
    pub timeout_s: i64,
    #[prost(string, tag = "5")]
    pub message: String,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Message)]
pub(super) struct DeviceId {
    #[prost(string, tag = "1")]
    pub pool: String,
    #[prost(string, tag = "2")]
    pub name: String,
}
