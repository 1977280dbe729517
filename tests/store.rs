//! The store, as etcd's clients and operators see it.

mod bad_input;
mod conformance;
mod corruption;
mod etcd_client_suite;
mod etcd_process;
mod etcdctl;
mod etcdctl_auth;
mod etcdctl_commands;
mod failover;
mod full_disk;
mod gateway;
mod heavy_requests;
mod kube_pattern;
mod large_store;
mod lost_log;
mod membership;
mod peer_authentication;
mod quota;
mod range_stream;
mod restart;
mod rolling_restart;
mod snapshots;
mod stalls;
mod store_survives_kills;
mod tls;
mod watch_guarantees;
