//! What befalls the machine `at`, and how it is mended.

use rand::RngExt as _;

use super::advice::Advice;
use super::fault::on_switch;
use super::lab::{DATA_DIR, Lab, NAMES, TIMEOUT, note, others};
use crate::support::machines::KUBECONFIG;
use crate::support::wait_for;

/// Enough of them exceed the quota, and one is below the limit on objects.
const LARGE_OBJECT_BYTES: usize = 900_000;
const LARGE_OBJECTS_MAX: usize = 20;

pub fn lose_power(lab: &mut Lab, at: usize) {
    lab.lose_power(at);
    let [other, _] = others(at);
    Advice::of_status(&lab.machines[other], &format!("server {} at", NAMES[at])).says("start it");
    lab.writers[other].await_write();
    lab.boot(at);
}

pub fn black_out(lab: &mut Lab, at: usize) {
    (0..NAMES.len()).for_each(|each| lab.lose_power(each));
    lab.boot(at);
    Advice::of_status(&lab.machines[at], "no quorum").says("start the others");
    others(at).into_iter().for_each(|other| lab.boot(other));
}

pub fn partition(lab: &mut Lab, at: usize) {
    let [other, _] = others(at);
    lab.machines[at].link.cut().unwrap();
    Advice::of_status(&lab.machines[at], "no quorum");
    Advice::of_status(&lab.machines[other], &format!("not ready: {}", NAMES[at]));
    lab.writers[other].await_write();
    lab.machines[at].link.mend().unwrap();
}

pub fn change_address(lab: &mut Lab, at: usize) {
    let address = std::iter::repeat_with(|| format!("10.0.0.{}", lab.random.random_range(50..200)))
        .find(|address| lab.machines.iter().all(|it| it.address != *address));
    assign_addresses(lab, &[(at, address.unwrap())]);
}

/// Each old address still answers, but as another member.
pub fn swap_addresses(lab: &mut Lab, at: usize) {
    let [other, _] = lab.shuffled_others(at);
    let address = |of: usize| lab.machines[of].address.clone();
    let moves = [(at, address(other)), (other, address(at))];
    assign_addresses(lab, &moves);

    for moved in [at, other] {
        lab.await_health(moved);
        lab.writers[moved].reconnect();
    }
}

/// While the machines run, or across a reboot.
fn assign_addresses(lab: &mut Lab, moves: &[(usize, String)]) {
    let are_off = lab.coin();
    if are_off {
        moves.iter().for_each(|(at, _)| lab.lose_power(*at));
    }

    for (at, address) in moves {
        note(&format!("{} moves to {address}", NAMES[*at]));
        let change = format!("ip address flush dev eth0 && ip address add {address}/24 dev eth0");
        lab.machines[*at].succeed(&format!("{change} && ip route add default via 10.0.0.1"));
        lab.machines[*at].address.clone_from(address);
    }

    // A DHCP client would announce its address.
    on_switch("ip neighbour flush dev bridge");
    for machine in &lab.machines {
        machine.succeed("ip neighbour flush dev eth0");
    }

    if are_off {
        moves.iter().for_each(|(at, _)| lab.boot(*at));
    }
}

/// A start must need no free space, since only a running cluster can say what is wrong.
pub fn fill_disk(lab: &mut Lab, at: usize) {
    let fill = format!("cat /dev/zero >>{DATA_DIR}/filler");
    lab.machines[at].run(&fill);
    lab.lose_power(at);
    lab.machines[at].run(&fill);

    lab.boot(at);
    lab.await_server(at);
    Advice::of_status(&lab.machines[at], "free disk space");
    lab.machines[at].succeed(&format!("rm {DATA_DIR}/filler"));
}

pub fn fill_store(lab: &mut Lab, at: usize) {
    let file = lab.share.join("large");
    std::fs::write(&file, "x".repeat(LARGE_OBJECT_BYTES)).unwrap();
    lab.machines[at].apply("---\n{apiVersion: v1, kind: Namespace, metadata: {name: large}}");
    let create = |n| {
        format!(
            "KUBECONFIG={KUBECONFIG} kubectl -n large create configmap n{n} --from-file {}",
            file.display()
        )
    };
    let refused =
        (0..LARGE_OBJECTS_MAX).find(|n| !lab.machines[at].run(&create(*n)).status.success());
    assert!(refused.is_some(), "the store has no quota");

    // What the servers can free by themselves may be enough to end the alarm, but not the warning.
    let advice = Advice::of_status(&lab.machines[at], "of its quota");
    lab.machines[at].stop("up");
    lab.boot(at);
    lab.await_server(at);

    advice.says("delete objects");
    Advice::of_command(
        &lab.machines[at],
        "kubectl -n large delete configmaps --all --wait=false",
    );
    if advice.0.contains("etcdctl alarm disarm") {
        Advice::of_command(
            &lab.machines[at],
            &format!(". {DATA_DIR}/server/etcdctl.env && etcdctl alarm disarm"),
        );
    }
}

/// As for a machine that was off for a year. A server issues its own certificates at each start.
pub fn expire_certificate(lab: &mut Lab, at: usize) {
    let machine = &lab.machines[at];
    machine.succeed(&format!(
        "kontiki kubeconfig --node {} --ttl 1s --out expiring",
        NAMES[at]
    ));
    let is_expired = || {
        (!machine
            .run("kubectl --kubeconfig expiring get --raw /api")
            .status
            .success())
        .then_some(())
    };
    wait_for("the certificate to expire", TIMEOUT, is_expired);

    // With the others off too, nobody has marked its Node as not ready.
    let off = if lab.coin() {
        Vec::from_iter(0..NAMES.len())
    } else {
        vec![at]
    };
    off.iter().for_each(|each| lab.lose_power(*each));
    lab.machines[at].succeed(&format!(
        "cp expiring {DATA_DIR}/node-agent/agent.kubeconfig"
    ));
    off.iter().for_each(|each| lab.boot(*each));
}

pub fn unmount_disk(lab: &mut Lab, at: usize) {
    lab.lose_power(at);
    lab.machines[at].succeed(&format!("umount --lazy {DATA_DIR}"));

    lab.boot_in_vain(at).says("mount it");
    lab.mount(at);
    lab.boot(at);
}

pub fn lose_store(lab: &mut Lab, at: usize) {
    let lost = ["member", "member/log"][usize::from(lab.coin())];
    lab.machines[at].stop("up");
    lab.machines[at].succeed(&format!("rm -r {DATA_DIR}/server/{lost}"));

    let (advice, [other, _]) = (lab.boot_in_vain(at), others(at));
    lab.writers[other].await_write();
    advice.follow(
        &lab.machines[other],
        &format!("kontiki member remove {}", NAMES[at]),
    );
    lab.join_again(at, other, &advice);
}

pub fn reinstall(lab: &mut Lab, at: usize) {
    let (name, [other, _]) = (NAMES[at], others(at));
    lab.reinstall(at);
    let is_started = lab.coin();
    if is_started {
        found_by_mistake(lab, at);
    }

    let server = &lab.machines[other];
    lab.writers[other].await_write();
    let remove = format!("kontiki member remove {name}");
    let removed = Advice::of_status(server, &remove).follow(server, &remove);
    removed.follow(server, &format!("kubectl delete node {name}"));
    lab.units[at] = Advice::of_status(server, "two servers").join_command(server);

    if is_started {
        lab.boot_in_vain(at)
            .follow(&lab.machines[at], "kontiki reset");
    }
    lab.boot(at);
    lab.await_server(at);
    lab.replace_claim(at);
}

/// A reinstalled machine boots before anybody has told it of its cluster, and is stopped again.
pub fn found_by_mistake(lab: &Lab, at: usize) {
    // What this cluster acknowledges is not the other one's to keep.
    let _paused = lab.writers[at].pause();
    lab.boot(at);
    lab.await_server(at);
    lab.machines[at].await_node(NAMES[at]);
    lab.machines[at].stop("up");
}
