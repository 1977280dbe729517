//! Replays stories that were recorded from Kubernetes' controller manager and scheduler.
//! `cargo xtask controller-test` compares many more with the programs themselves.
//!
//! xtask: slow, needs python3

use std::process::Command;

use crate::support::{KONTIKI, client, succeed};

#[test]
fn each_step_of_a_story_ends_as_it_did_on_kubernetes() {
    let mut script = Command::new("python3");
    script
        .args(["-B", "tests/controllers/compare.py", "--replay"])
        .args(["--program", KONTIKI])
        .env("KUBECTL", client("kubectl"));

    succeed(&mut script);
}
