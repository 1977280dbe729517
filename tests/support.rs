//! What only the end-to-end tests need, and the harness under the same path.

pub mod footprint;
pub mod machines;
pub mod memory;
pub mod pki;
pub mod visits;
pub mod writer;

use std::path::PathBuf;

pub use kontiki_harness::*;

/// The program under test.
pub const KONTIKI: &str = env!("CARGO_BIN_EXE_kontiki");

/// Where xtask has installed third-party programs for this test.
pub fn variable(name: &str) -> PathBuf {
    std::env::var_os(name)
        .unwrap_or_else(|| panic!("{name} is not set; run this test with `cargo xtask test NAME`"))
        .into()
}

/// The path of a client program. Fails the test if it is missing; `cargo xtask test` installs it.
#[track_caller]
pub fn client(name: &str) -> PathBuf {
    if ["kubectl", "etcd", "etcdctl"].contains(&name) {
        return programs::pinned(name);
    }
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path)
        .map(|dir| dir.join(name))
        .find(|file| file.is_file())
        .unwrap_or_else(|| panic!("{name} is not on PATH; `cargo xtask setup` installs it"))
}

/// Runs calls that share a cluster, because one for each would take too long. A failure does not
/// hide the calls after it.
macro_rules! stories {
    ($($story:expr),+ $(,)?) => {{
        let mut failed = Vec::new();
        $(if std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| $story)).is_err() {
            failed.push(stringify!($story));
        })+
        assert!(failed.is_empty(), "these have failed: {failed:#?}");
    }};
}
pub(crate) use stories;
