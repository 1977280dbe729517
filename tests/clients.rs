//! Clients in Java, old clients of etcd, and Patroni. `cargo xtask clients` installs and runs them.

mod etcd_go;
mod java;
mod patroni;
