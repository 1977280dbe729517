//! The web view, in Chromium. The scripts are in `tests/web_view`.

use std::process::Command;

use crate::support::dev::Dev;
use crate::support::{KONTIKI, client, succeed, text};

#[test]
fn a_user_follows_a_rollout_reads_a_log_kills_the_leader_and_undoes_a_change() {
    let python = std::env::var_os("KONTIKI_BROWSER")
        .expect("`cargo xtask test web_view` sets KONTIKI_BROWSER");
    let mut dev = Dev::start(3, 2);
    let mut command = Command::new(python);
    command.args([
        "-B",
        "tests/web_view/journey.py",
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
