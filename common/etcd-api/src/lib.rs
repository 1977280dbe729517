//! The etcd v3 gRPC types and services, generated from `proto/` by `generator/`.
//!
//! Keys and values are [`bytes::Bytes`], so decoding a request slices the receive buffer instead of
//! copying.

pub mod outcome;

/// The compiled `.proto` files as a `FileDescriptorSet`, from which the JSON gateway translates.
pub const DESCRIPTORS: &[u8] = include_bytes!("generated/descriptors.bin");

/// Stored keys, values and their events (`mvccpb`).
pub mod mvccpb {
    #![allow(missing_docs, clippy::all, clippy::pedantic)]
    include!("generated/mvccpb.rs");
}

/// Users, roles and permissions (`authpb`).
pub mod authpb {
    #![allow(missing_docs, clippy::all, clippy::pedantic)]
    include!("generated/authpb.rs");
}

/// Requests, responses and services (`etcdserverpb`).
pub mod etcdserverpb {
    #![allow(missing_docs, clippy::all, clippy::pedantic)]
    include!("generated/etcdserverpb.rs");
}

/// The lock service (`v3lockpb`).
pub mod v3lockpb {
    #![allow(missing_docs, clippy::all, clippy::pedantic)]
    include!("generated/v3lockpb.rs");
}

/// The election service (`v3electionpb`).
pub mod v3electionpb {
    #![allow(missing_docs, clippy::all, clippy::pedantic)]
    include!("generated/v3electionpb.rs");
}
