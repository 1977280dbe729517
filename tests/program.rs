//! Suites that cover both the store and Kubernetes.

mod alert_rules;
mod bench;
mod bench_failover;
mod bench_faults;
mod bench_report;
mod hostile_clients;
mod memory;
mod python_clients;
mod verify;
