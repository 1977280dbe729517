//! The operator's control over an upgrade: which machines, for how long, by whom, and back.

use std::path::PathBuf;

use super::programs::{self, assert_runs, await_trial, staging_dir};
use super::{Site, assert_says, await_end, command, found, found_three, refusal};
use crate::support::dev::TIMEOUT;
use crate::support::machines::{KUBECONFIG, Machine};
use crate::support::writer::Writer;
use crate::support::{KONTIKI, wait_for};

/// Starts `first` with `kontiki up` and the others as nodes, and returns a new release.
fn start_with_workers<const N: usize>(site: &Site<N>, names: [&str; N]) -> PathBuf {
    let first = &site.machines[0];
    let join = found(first, names[0]).swap_remove(1);
    for (machine, name) in site.machines.iter().zip(names).skip(1) {
        machine.spawn_agent(&join);
        first.await_node(name);
    }

    let new = site.dir().join("new");
    programs::rebuild(KONTIKI.as_ref(), &new, "new");
    new
}

fn await_printed(machine: &Machine, words: &str) {
    wait_for(words, 3 * TIMEOUT, || {
        machine.printed("upgrade").contains(words).then_some(())
    });
}

fn await_problem(machine: &Machine, words: &str) {
    machine.await_status(1, |report| report["problems"].to_string().contains(words));
}

#[test]
fn a_downgrade_is_named_before_the_question_and_a_no_leaves_nothing() {
    let site = Site::boot(["first"]);
    let [first] = &site.machines;
    first.create_cluster("");
    let edit = r#"s/"version":"[^"]*"/"version":"0.0.7"/"#;
    let older = programs::script(site.dir().join("older"), edit, "exit 1");

    let printed = refusal(
        first,
        &format!("echo n | kontiki upgrade {}", older.display()),
    );

    let (plan, answer) = printed.split_once("Continue?").unwrap();
    assert_says(plan, "0.0.7  DOWNGRADE");
    assert_says(answer, "cancelled");
    assert!(!staging_dir(first).exists());
    assert_eq!(first.status().0, Some(0));
    assert_says(
        &refusal(first, "kontiki upgrade --rollback --yes"),
        "no machine has kept a previous program",
    );
}

#[test]
fn chosen_machines_are_upgraded_beside_a_dead_one_and_rolled_back() {
    let names = ["first", "worker", "dead"];
    let site = Site::boot(names);
    let [first, worker, dead] = &site.machines;
    let new = start_with_workers(&site, names);
    dead.kill("agent");
    await_problem(first, "not ready: dead");

    assert_says(
        &refusal(first, &command(&new, "--only wroker")),
        r#"no server or node is named "wroker""#,
    );
    assert_says(
        &first.succeed(&command(&new, "--only worker")),
        "1 of 3 machines",
    );
    assert_runs(worker, &["agent"], &new);
    assert_runs(first, &["up"], KONTIKI.as_ref());

    assert_says(
        &first.succeed(&command(&new, "--skip dead")),
        "2 of 3 machines",
    );
    assert_runs(first, &["up"], &new);

    let printed = first.succeed("kontiki upgrade --rollback --yes");
    assert_says(&printed, "leave out: it does not answer");
    assert_runs(first, &["up"], KONTIKI.as_ref());
    assert_runs(worker, &["agent"], KONTIKI.as_ref());

    let again = first.succeed("kontiki upgrade --rollback --yes");
    assert!(!again.contains("restarting"), "{again}");
}

#[test]
fn a_rollback_is_refused_if_the_previous_program_cannot_read_the_data() {
    let site = Site::boot(["first"]);
    let [first] = &site.machines;
    let new = start_with_workers(&site, ["first"]);
    first.succeed(&command(&new, ""));

    // The kept program becomes that of a release which knows only format 2.
    let edit = r#"s/"newestFormat":[0-9]*/"newestFormat":2/"#;
    let older = programs::script(site.dir().join("older"), edit, "exit 1");
    first.succeed(&format!(
        "cd {}/*; rm kontiki; cp {} kontiki; sum=$(sha256sum kontiki | cut -c -64); \
         sed -i -E \"s/[0-9a-f]{{64}}/$sum/\" record",
        first
            .program()
            .with_file_name(".kontiki-previous")
            .display(),
        older.display(),
    ));

    let printed = refusal(first, "kontiki upgrade --rollback --yes");
    assert_says(&printed, "first: its data has format 3, but");
    assert_runs(first, &["up"], &new);
}

#[test]
fn a_crash_while_the_first_machine_is_watched_stops_the_upgrade() {
    let site = Site::boot(["first"]);
    let [first] = &site.machines;
    let new = start_with_workers(&site, ["first"]);

    first.spawn("upgrade", &command(&new, "--watch 10m"));
    await_printed(first, "watching it for 600s");
    first.succeed(&format!(
        "kill -KILL {}",
        first.pids("node-agent").join(" ")
    ));

    assert_says(&await_end(first), "node first has crashed after");
    assert_runs(first, &["up"], KONTIKI.as_ref());
    first.await_status(0, |_| true);
}

#[test]
fn one_upgrade_runs_at_a_time_and_status_follows_it_until_it_is_finished() {
    let site = Site::boot(["first", "second", "third"]);
    let [first, second, _] = &site.machines;
    found_three(&site.machines);
    let new = site.dir().join("new");
    programs::rebuild(KONTIKI.as_ref(), &new, "new");

    first.spawn("upgrade", &command(&new, "--watch 10m"));
    await_printed(first, "watching it");
    for machine in [first, second] {
        let printed = refusal(machine, &command(&new, "--dry-run"));
        assert_says(&printed, "another upgrade is under way, run by ");
        assert_says(&printed, " on first (process ");
    }
    await_problem(second, "is under way");

    // Only the machine on trial keeps its files.
    let staged = || site.machines.iter().filter(|it| staging_dir(it).exists());
    assert_eq!(staged().count(), 3);
    first.stop("upgrade");
    assert_eq!(staged().count(), 1);

    second.succeed(&command(&new, "--dry-run"));
    await_problem(second, "was abandoned at");

    assert_says(&second.succeed(&command(&new, "")), "3 of 3 machines");
    first.await_status(0, |_| true);
}

#[test]
fn an_abandoned_trial_is_watched_anew_and_its_rollback_spares_the_upgrade_before_it() {
    let site = Site::boot(["first"]);
    let [first] = &site.machines;
    let good = start_with_workers(&site, ["first"]);
    first.succeed(&command(&good, ""));
    let next = site.dir().join("next");
    programs::rebuild(KONTIKI.as_ref(), &next, "next");

    for watches in 1..=2 {
        first.spawn("upgrade", &command(&next, "--watch 10m"));
        wait_for("the watch", 2 * TIMEOUT, || {
            (first.printed("upgrade").matches("watching it").count() == watches).then_some(())
        });
        first.kill("upgrade");
    }

    let printed = first.succeed("kontiki upgrade --rollback --yes");
    assert_says(&printed, "The abandoned upgrade has installed nothing");
    assert_runs(first, &["up"], &good);
    first.await_status(0, |_| true);
}

#[test]
fn a_machine_removes_what_a_killed_command_has_staged() {
    let site = Site::boot(["first"]);
    let [first] = &site.machines;
    first.create_cluster("");
    let release = programs::script(site.dir().join("release"), "", "exit 1");
    first.succeed("mkfifo silence");
    first.spawn(
        "upgrade",
        &format!("kontiki upgrade {} <>silence", release.display()),
    );
    await_printed(first, "Continue?");
    first.kill("upgrade");
    assert!(staging_dir(first).exists());

    first.stop("server");
    first.succeed("touch --date '16 minutes ago' /var/lib/kontiki/server/upgrade/order");
    first.spawn("server", "kontiki server");

    wait_for("the staged program to go", TIMEOUT, || {
        (!staging_dir(first).exists()).then_some(())
    });
}

#[test]
fn a_server_on_trial_is_not_restarted_while_the_quorum_depends_on_it() {
    let site = Site::boot(["first", "second", "third"]);
    let [first, second, third] = &site.machines;
    found_three(&site.machines);
    let new = site.dir().join("new");
    programs::rebuild(KONTIKI.as_ref(), &new, "new");
    let writer = Writer::start("written", vec![first.path(KUBECONFIG)]);

    first.spawn(
        "upgrade",
        &command(&new, "--only second --watch 10m --timeout 20s"),
    );
    await_printed(first, "watching it");
    let on_trial = second.pids("server");
    third.kill_up();

    let printed = await_end(first);
    assert_says(
        &printed,
        "proves nothing while server third does not answer",
    );
    assert_says(&printed, "its restart would cost the quorum");
    assert_eq!(second.pids("server"), on_trial);
    await_trial(second, "up");
    writer.await_write();

    assert_says(
        &refusal(first, &command(&new, "--skip third")),
        "a restart of server first would cost the quorum",
    );

    third.spawn_up("kontiki up");
    wait_for("the old program", TIMEOUT, || {
        (programs::executable(second, "up") == second.program()).then_some(())
    });
    assert_runs(second, &["up"], KONTIKI.as_ref());
}
