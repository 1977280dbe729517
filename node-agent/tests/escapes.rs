//! Container escapes: each test attempts known attacks from inside a pod and expects them to fail.
//!
//! Attacks run from two pods, one with default settings and one that satisfies Pod Security's
//! `restricted` level. Most are rows of [`fixture::Attack`]; those that need a special plan or a
//! check of the node are separate tests. Write an attack so that it does no harm if it succeeds.
//! Needs root.
//!
//! xtask: root, needs busybox-static iproute2

#![allow(
    clippy::disallowed_methods,
    reason = "tests set up files and processes"
)]
#![allow(clippy::unwrap_used, reason = "a panic is how a test reports")]

#[cfg(target_arch = "x86_64")]
#[path = "escapes/elf.rs"]
mod elf;
#[path = "escapes/fixture.rs"]
mod fixture;
// Shared by several suites, none of which uses all of it.
#[allow(dead_code)]
mod support;

#[path = "escapes/devices.rs"]
mod devices;
#[path = "escapes/exec.rs"]
mod exec;
#[path = "escapes/files.rs"]
mod files;
#[path = "escapes/host_namespaces.rs"]
mod host_namespaces;
#[path = "escapes/images.rs"]
mod images;
#[path = "escapes/layers.rs"]
mod layers;
#[path = "escapes/mounts.rs"]
mod mounts;
#[path = "escapes/node.rs"]
mod node;
#[path = "escapes/start.rs"]
mod start;
// Its programs are x86-64 machine code.
#[cfg(target_arch = "x86_64")]
#[path = "escapes/system_calls.rs"]
mod system_calls;
#[path = "escapes/users.rs"]
mod users;
#[path = "escapes/volumes.rs"]
mod volumes;
