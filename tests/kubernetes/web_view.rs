//! The web view, in Chromium. The scripts are in `tests/web_view`.
//!
//! xtask: slow, uses browser

use std::process::Command;

use crate::support::dev::Dev;
use crate::support::{KONTIKI, client, succeed, text};

#[test]
fn a_user_follows_a_rollout_reads_a_log_kills_the_leader_and_undoes_a_change() {
    run("journey", Dev::start(3, 2));
}

#[test]
fn each_fault_is_explained_and_undone_and_objects_are_scaled_edited_and_entered() {
    run("repair", Dev::start(1, 1));
}

fn run(script: &str, mut dev: Dev) {
    let python = std::env::var_os("KONTIKI_BROWSER")
        .expect("`cargo xtask test web_view` sets KONTIKI_BROWSER");
    let mut command = Command::new(python);
    command.args([
        "-B",
        &format!("tests/web_view/{script}.py"),
        &dev.ready.to_string(),
        KONTIKI,
    ]);
    let output = succeed(
        command
            .arg(client("kubectl"))
            .arg(dev.kubeconfig_of("ann"))
            .env("HOME", dev.dir.path()),
    );
    assert_eq!(
        text(&output.stdout),
        "finished\n",
        "{}",
        text(&output.stderr)
    );
    dev.stop();
}
