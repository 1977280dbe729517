//! What an operator does on the machine `at`: also interrupted, twice, or where it must be refused.

use std::path::Path;
use std::slice;

use rand::RngExt as _;

use super::accidents::found_by_mistake;
use super::advice::Advice;
use super::lab::{Backup, Lab, NAMES, note, others};
use crate::support::visits::{self, Visitor};

pub fn upgrade(lab: &mut Lab, program: &Path) {
    for at in 0..NAMES.len() {
        lab.machines[at].install(program);
        lab.machines[at].stop("up");
        lab.boot(at);
        lab.await_server(at);
    }
}

/// Each machine in turn. `examples/visits` must not notice.
pub fn restart_all(lab: &mut Lab, at: usize) {
    visits::deploy_in("visits", &lab.machines);
    let visitor = Visitor::start(&lab.machines);

    for each in others(at).into_iter().chain([at]) {
        lab.machines[each].stop("up");
        lab.boot(each);
        lab.await_health(each);
        visitor.await_visits();
    }
    note(&visitor.assert_none_failed());

    visits::remove_from("visits", &lab.machines[0]);
}

pub fn back_up(lab: &mut Lab, at: usize) {
    let file = lab
        .share
        .join(format!("{}.backup", lab.backups.len()))
        .display()
        .to_string();
    let (save, writes) = (
        format!("kontiki backup save {file} --yes"),
        lab.write_counts(),
    );
    lab.perhaps_interrupt(at, &save);
    Advice::of_command(&lab.machines[at], &save);

    // On a machine whose server runs, these must change nothing.
    let [other, _] = others(at);
    for command in [
        format!("kontiki backup restore {file} --yes"),
        "kontiki recover --yes".to_owned(),
    ] {
        Advice::of_refusal(&lab.machines[other], &command).says("stop it first");
    }
    lab.backups.push(Backup { file, writes });
}

/// Restores from a backup of any age, on a machine in any state, and perhaps against the warning
/// that the others still run.
pub fn restore(lab: &mut Lab, at: usize) {
    if lab.first_current_backup == lab.backups.len() {
        back_up(lab, at);
    }
    let chosen = lab
        .random
        .random_range(lab.first_current_backup..lab.backups.len());
    let (line, writes) = (
        format!("kontiki backup restore {} --yes", lab.backups[chosen].file),
        lab.backups[chosen].writes,
    );
    let (is_reinstalled, is_started, others_run) = (lab.coin(), lab.coin(), lab.coin());

    if !others_run {
        others(at)
            .into_iter()
            .for_each(|other| lab.machines[other].stop("up"));
    }
    lab.machines[at].stop("up");
    if is_reinstalled {
        lab.reinstall(at);
    }
    if is_reinstalled && is_started {
        found_by_mistake(lab, at);
    }

    lab.perhaps_interrupt(at, &line);
    let advice = Advice::of_command(&lab.machines[at], &line);
    advice.says("Later changes are lost");
    lab.writers[at].give_up_after(writes[at]);
    lab.boot(at);
    lab.await_server(at);
    if others_run {
        advice.says("STILL RUNNING");
        Advice::of_status(&lab.machines[others(at)[0]], NAMES[at]);
    }

    gather(lab, at, &advice, writes);
    // Later backups have writes that are no longer counted.
    lab.backups.truncate(chosen + 1);
    if is_reinstalled {
        lab.replace_claim(at);
    }
}

pub fn recover(lab: &mut Lab, at: usize) {
    let writes = lab.write_counts();
    lab.assert_has_all_writes(slice::from_ref(&lab.machines[at]));
    others(at)
        .into_iter()
        .for_each(|other| lab.lose_power(other));

    let advice = Advice::of_status(&lab.machines[at], "no quorum");
    lab.machines[at].stop("up");
    lab.perhaps_interrupt(at, "kontiki recover --yes");
    advice.follow(&lab.machines[at], "kontiki recover");
    lab.boot(at);
    lab.await_server(at);

    // The servers that were taken for lost come back, and have a quorum of their own.
    others(at).into_iter().for_each(|other| lab.boot(other));
    let advice = Advice::of_status(&lab.machines[others(at)[0]], "kontiki reset --server");
    gather(lab, at, &advice, writes);
}

/// Joins the other servers to the one at `at`. What they have acknowledged beyond `writes` is given
/// up.
fn gather(lab: &mut Lab, at: usize, advice: &Advice, writes: [usize; 3]) {
    for other in others(at) {
        advice.follow(&lab.machines[other], "kontiki reset --server");
        lab.writers[other].give_up_after(writes[other]);
    }
    for other in others(at) {
        lab.join(other, advice.join_command(&lab.machines[at]));
    }
}

pub fn remove(lab: &mut Lab, at: usize) {
    let (line, [other, _]) = (
        format!("kontiki member remove {} --yes", NAMES[at]),
        others(at),
    );
    lab.perhaps_interrupt(other, &line);
    // It fails if the first attempt got far enough.
    lab.machines[other].run(&line);

    let advice = Advice::of_status(&lab.machines[at], "no longer a member");
    lab.join_again(at, other, &advice);
}

pub fn reset(lab: &mut Lab, at: usize) {
    let [other, _] = others(at);
    Advice::of_refusal(&lab.machines[at], "kontiki reset").says("DELETE THE VOLUME");
    lab.perhaps_interrupt(at, "kontiki reset --yes");
    Advice::of_command(&lab.machines[at], "kontiki reset --yes");

    let server = &lab.machines[other];
    lab.join(
        at,
        Advice::of_status(server, "two servers").join_command(server),
    );
    lab.replace_claim(at);
}

pub fn rotate(lab: &mut Lab, at: usize) {
    // So that a later restore meets machines with other keys.
    back_up(lab, at);
    lab.perhaps_interrupt(at, "kontiki rotate --yes");
    Advice::of_command(
        &lab.machines[others(at)[0]],
        "timeout 300 kontiki rotate --yes",
    );
}
