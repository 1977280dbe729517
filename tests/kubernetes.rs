//! Clusters of servers and node agents, as Kubernetes' clients see them.

mod api_conformance;
mod clients;
mod control_on_etcd;
mod dead_nodes;
mod devices;
mod failover;
mod history;
mod host_network;
mod ingress;
mod join;
mod kubectl;
mod like_a_kubelet;
mod network;
mod node;
mod plan;
mod pods;
mod server_flags;
mod services;
mod several_servers;
mod stock_kubelet;
mod storm;
mod streaming;
mod unreadable;
mod volumes;
mod web_view;
mod workloads;
