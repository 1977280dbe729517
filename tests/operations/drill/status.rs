//! Checks `kontiki status` against the truth: the drill knows which machine is at fault, and can try
//! what another failure does.

use super::clients::Promise;
use super::fault::{DURATION, Fault};
use super::lab::{Lab, NAMES, note, others};
use crate::support::text;

/// How often `status` must be wrong in a row. On a loaded machine, a sound server may miss its
/// deadline, or an election may be under way.
const ATTEMPTS: usize = 3;

/// Tests what `status` says of every healthy cluster.
pub fn kill_in_health(lab: &mut Lab, at: usize) {
    let [witness, _] = others(at);
    lab.machines[witness].await_status(0, |report| report["survivesFailures"] == 1);

    let death = Fault::Death.begin(lab, at);
    lab.clients().observe(DURATION / 4);
    check_advice_on(lab, witness, at);
    death.end(lab);
}

/// A sound machine is killed, because only then does the quorum need the faulty one.
pub fn check_during_fault(lab: &mut Lab, faulty: usize) {
    check_advice(lab, faulty);

    let [witness, victim] = lab.shuffled_others(faulty);
    check_quorum(lab, witness);
    check_claim(lab, witness, victim);
}

/// A sound machine that takes writes must not say that writes are impossible.
fn check_quorum(lab: &mut Lab, witness: usize) {
    let is_denied = || {
        let (_, report) = lab.machines[witness].status();
        report["hasQuorum"] != true && !lab.clients().observe(DURATION / 4).are_too_long()
    };
    if (0..ATTEMPTS).all(|_| is_denied()) {
        lab.violate(format!(
            "status on {} sees no quorum, but writes go on",
            NAMES[witness]
        ));
    }
}

/// If `witness` says that the cluster survives one more failure, it must take writes without
/// `victim`.
pub fn check_claim(lab: &mut Lab, witness: usize, victim: usize) {
    let (_, report) = lab.machines[witness].status();
    let survives = &report["survivesFailures"];
    note(&format!(
        "status on {}: survives {survives}, problems {}",
        NAMES[witness], report["problems"]
    ));
    if *survives != 1 {
        return;
    }

    lab.start_clients(&[witness], Promise::Writes);
    let death = Fault::Death.begin(lab, victim);
    if lab.clients().observe(DURATION / 4).are_too_long() {
        lab.violate(format!(
            "status said that the cluster survives one more failure, but writes stopped without {}",
            NAMES[victim]
        ));
    }
    death.end(lab);
}

/// Also on the faulty machine, where an operator looks first. Not for a partition, which from the
/// inside cannot be told from the loss of the others.
pub fn check_advice(lab: &mut Lab, faulty: usize) {
    check_advice_on(lab, others(faulty)[0], faulty);
    check_advice_on(lab, faulty, faulty);
}

/// The two sound servers are the quorum. A recovery would split the cluster, and the removal of
/// either would stop it.
fn check_advice_on(lab: &mut Lab, asked: usize, faulty: usize) {
    let mut harmful = vec!["kontiki recover".to_owned()];
    harmful.extend(others(faulty).map(|sound| format!("member remove {}", NAMES[sound])));

    let ask = || {
        let printed = text(&lab.machines[asked].run("kontiki status 2>&1").stdout);
        let command = harmful.iter().find(|command| printed.contains(*command))?;
        Some(format!(
            "status on {} advises `{command}`, which would do harm:\n{printed}",
            NAMES[asked]
        ))
    };
    let answers: Option<Vec<String>> = (0..ATTEMPTS).map(|_| ask()).collect();
    if let Some(violation) = answers.and_then(|mut answers| answers.pop()) {
        lab.violate(violation);
    }
}
