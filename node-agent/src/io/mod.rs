//! The agent's I/O apart from the runtime: Kubernetes API, files and volumes, the kubelet's API, the Ingress proxy, machine
//! information.

#![allow(clippy::disallowed_methods, reason = "this is the edge")]

pub mod api;
pub mod availability;
pub mod confined;
pub mod directory;
pub mod disk_usage;
pub mod dns;
pub mod echo;
pub mod failover;
pub mod files;
pub mod grpc_probe;
pub mod health_ports;
pub mod http_probe;
pub mod ingress;
pub mod kubelet_api;
pub mod log_file;
mod log_links;
pub mod machine;
pub mod node_ports;
pub mod pinned_images;
pub mod recorder;
pub mod removal;
mod unverified_tls;
pub mod usage;
pub mod volumes;
