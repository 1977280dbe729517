//! Clusters of servers and node agents, as Kubernetes' clients see them.
//!
//! xtask: needs iproute2

mod api_conformance;
mod api_faults;
mod block_volumes;
mod clients;
mod cluster_settings;
mod control_on_etcd;
mod controllers;
mod cut_off;
mod dead_nodes;
mod dev;
mod devices;
mod disabled_parts;
mod envtest;
mod first_hour;
mod guards;
mod history;
mod host_network;
mod ingress;
mod join;
mod kubectl;
mod like_a_kubelet;
mod neighbours;
mod network;
mod node;
mod outside_services;
mod overlayfs;
mod owners;
mod plan;
mod pods;
mod server_flags;
mod service_cidrs;
mod services;
mod several_servers;
mod stale_node;
mod stock_kubelet;
mod storm;
mod streaming;
mod undo;
mod unreadable;
mod volumes;
mod web_view;
mod workloads;
