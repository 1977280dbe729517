//! Steps in which the next trouble comes before the cluster is over that of the machine `at`.

use rand::seq::{IndexedRandom as _, SliceRandom as _};

use super::advice::Advice;
use super::clients::Promise;
use super::fault::{DURATION, Fault};
use super::lab::{Lab, NAMES, TIMEOUT, others};
use super::runs::await_phase;
use super::status;
use crate::support::machines::Machine;
use crate::support::wait_for;

/// Injects faults on two machines, so the quorum may be lost. It must be back once the first fault
/// has ended.
pub fn two_faults(lab: &mut Lab, at: usize) {
    let mut faults = Fault::ALL;
    faults.shuffle(&mut lab.random);
    let [next, spared] = lab.shuffled_others(at);

    let first = faults[0].begin(lab, at);
    lab.clients().observe(DURATION / 4);
    let second = faults[1].begin(lab, next);
    lab.clients().observe(DURATION);

    // Processes that wait for a frozen disk cannot be killed.
    let victim = if faults[0] == Fault::HungDisk {
        next
    } else {
        at
    };
    status::check_claim(lab, spared, victim);

    first.end(lab);
    lab.await_server(at);
    lab.start_clients(&[spared], Promise::Writes);
    lab.clients().observe(DURATION / 4);
    second.end(lab);
}

pub fn fault_in_rotation(lab: &mut Lab, at: usize) {
    let fault = *Fault::ALL.choose(&mut lab.random).unwrap();
    let [other, _] = lab.shuffled_others(at);

    let operator = &lab.machines[other];
    operator.spawn("rotate", "kontiki rotate --yes");
    wait_for("the rotation to begin", TIMEOUT, || {
        (is_rotating(operator) || !operator.runs("rotate")).then_some(())
    });

    let ongoing = fault.begin(lab, at);
    lab.clients().observe(DURATION);
    ongoing.end(lab);
    lab.await_server(at);

    // The command may give up, if `status` then says how to go on.
    let operator = &lab.machines[other];
    wait_for("`kontiki rotate` to end", TIMEOUT, || {
        (!operator.runs("rotate")).then_some(())
    });
    if is_rotating(operator) {
        Advice::of_command(operator, "timeout 300 kontiki rotate --yes");
    }
}

fn is_rotating(server: &Machine) -> bool {
    let (_, report) = server.status();
    report["problems"].to_string().contains("kontiki rotate")
}

/// A pod starts while its node cannot report that, and then the machine reboots.
pub fn reboot_in_partition(lab: &mut Lab, at: usize) {
    let pod = lab.runs.create_held_pod(&lab.machines[at], NAMES[at]);
    let partition = Fault::Partition.begin(lab, at);
    // A leader would put the pod's status into its log, and might commit that after the reboot.
    lab.clients().observe(DURATION / 4);
    lab.runs.release(&pod);

    lab.lose_power(at);
    forget_connections(&lab.machines[at]);
    lab.boot(at);
    partition.end(lab);

    lab.await_server(at);
    await_phase(&lab.machines[at], &pod, &["Running", "Failed"]);
}

/// The kernel outlives a simulated power loss, and would still deliver what the agent has sent.
fn forget_connections(machine: &Machine) {
    machine.succeed("echo 1 > /proc/sys/net/ipv4/tcp_orphan_retries");
    wait_for("the kernel to give up its connections", TIMEOUT, || {
        let closing = machine.succeed("ss -Htn state fin-wait-1 dport = :6443 or dport = :2380");
        closing.is_empty().then_some(())
    });
}

/// A node uses another server while its own starts. That one dies when all seems well again.
pub fn death_after_reboot(lab: &mut Lab, at: usize) {
    let death = Fault::Death.begin(lab, at);
    lab.clients().observe(DURATION / 4);
    death.end(lab);
    lab.check();
    lab.clients().observe(DURATION);

    let connections = lab.machines[at].succeed("ss -Htn state established dport = :6443");
    let victim = lab.shuffled_others(at).into_iter().max_by_key(|other| {
        let server = format!("{}:6443", lab.machines[*other].address);
        connections.matches(&server).count()
    });
    let victim = victim.unwrap();

    lab.start_clients(&others(victim), Promise::Everything);
    status::kill_in_health(lab, victim);
}
