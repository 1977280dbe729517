//! `cargo xtask integration` runs Kubernetes' integration tests against Kontiki.
//!
//! The work is done in `tests/integration`, which also reads the arguments.

use crate::process::{Failure, on_path};
use crate::{conformance, setup};

pub fn test(rest: &[String]) -> Result<(), Failure> {
    if !setup::is_root() || on_path("go").is_none() {
        return Err(Failure::new("integration needs root and Go 1.26"));
    }
    setup::ensure(setup::CONFORMANCE)?;

    conformance::run_suite("integration", rest)
}
