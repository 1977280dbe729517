//! A volume on the machine `at` moves away, or is deleted and brought back: also with a power loss
//! in the middle.

use rand::RngExt as _;

use super::advice::Advice;
use super::lab::{DATA_DIR, Lab, NAMES, TIMEOUT, note, others};
use crate::support::machines::{KUBECONFIG, Machine};
use crate::support::{text, wait_for};

/// The application's claim begins on the node `NODE`. With a StatefulSet, a claim that is missing
/// for a moment is replaced by an empty claim.
const APPLICATION: &str = "---
{apiVersion: v1, kind: Namespace, metadata: {name: cargo}}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data-db-0, namespace: cargo, annotations: {volume.kubernetes.io/selected-node: NODE}}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db, namespace: cargo}
spec:
  selector: {matchLabels: {app: db}}
  volumeClaimTemplates:
  - {metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}}
  template:
    metadata: {labels: {app: db}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
      - {name: c, image: busybox, imagePullPolicy: Never, command: [sleep, '100000'], volumeMounts: [{name: data, mountPath: /data}]}
";
/// Writes many files, so that the copy takes long enough to be interrupted.
const FILL: &str = "cd /data && head -c 8000000 /dev/urandom > large && \
                    for n in $(seq 3000); do echo $n > f$n; done";
const SUM: &str = "cd /data && cat * | md5sum";
const CONFIG_MAPS_MAX: usize = 8;
const UNDO: &str = "kontiki undo namespace/cargo --yes";

#[derive(Clone, Copy, PartialEq)]
pub enum Power {
    Stays,
    Fails,
}

pub fn move_away(lab: &mut Lab, at: usize, power: Power) {
    let [target, third] = lab.shuffled_others(at);
    let sum = create(lab, at);
    let removal = format!("kontiki member remove {}", NAMES[at]);
    Advice::of_refusal(&lab.machines[third], &removal).says("cargo/data-db-0");
    let line = format!(
        "kontiki volume move -n cargo data-db-0 --to {} --yes",
        NAMES[target]
    );

    if power == Power::Fails {
        // The third machine runs the command, and its server relays the copy.
        let victim = [at, target, third][lab.random.random_range(0..NAMES.len())];
        lab.machines[third].spawn("move", &line);
        spin(
            &lab.machines[target],
            &format!("ls {DATA_DIR}/node-agent/volumes/*.arriving/f1"),
        );
        cut_power(lab, victim);
        await_end(&lab.machines[third], "move");
        note(lab.machines[third].logged("move").trim());
        reboot(lab, victim);
    } else {
        lab.perhaps_interrupt(third, &line);
    }
    // Nobody has to mend anything for the pod to run again.
    assert_eq!(in_pod(&lab.machines[third], SUM), sum);

    Advice::of_command(&lab.machines[third], &line);
    assert_eq!(in_pod(&lab.machines[third], SUM), sum);
    let node = lab.machines[third].kubectl("-n cargo get pod db-0 -o jsonpath={.spec.nodeName}");
    assert_eq!(node, NAMES[target]);

    await_single_copy(lab, third);
    remove(&lab.machines[third]);
}

/// Waits until only one machine has the claim's volume, apart from kept copies. The machine `at` runs
/// kubectl.
fn await_single_copy(lab: &Lab, at: usize) {
    let volume =
        lab.machines[at].kubectl("-n cargo get pvc data-db-0 -o jsonpath={.spec.volumeName}");
    let list = |machine: &Machine| machine.succeed(&format!("ls {DATA_DIR}/node-agent/volumes"));
    let is_copy = |name: &&str| {
        let is_kept_or_note = name.contains('.') && !name.ends_with(".arriving");
        name.starts_with(&volume) && !is_kept_or_note
    };

    wait_for("one copy to be left", TIMEOUT, || {
        let names: String = lab.machines.iter().map(list).collect();
        (names.lines().filter(is_copy).count() == 1).then_some(())
    });
}

pub fn undo(lab: &mut Lab, at: usize, power: Power) {
    let [other, _] = others(at);
    let sum = create(lab, at);
    // ConfigMaps are restored before the claim, so their number decides which step an interruption
    // meets.
    for number in 0..lab.random.random_range(1..CONFIG_MAPS_MAX) {
        lab.machines[other].kubectl(&format!("-n cargo create configmap c{number}"));
    }
    lab.machines[other].kubectl("delete namespace cargo");

    if power == Power::Fails {
        // The victim has the volume, or its server carries out the undo.
        let victim = if lab.coin() { at } else { other };
        let log = format!("undo-{}", lab.random.random::<u32>());
        lab.machines[other].spawn("undo", &format!("{{ {UNDO} >{log}; }}"));
        spin(&lab.machines[other], &format!("grep -q is.restored {log}"));
        cut_power(lab, victim);
        await_end(&lab.machines[other], "undo");
        note(
            lab.machines[other]
                .succeed(&format!("tail -1 {log}"))
                .trim(),
        );
        reboot(lab, victim);
    } else {
        lab.perhaps_interrupt(other, UNDO);
    }

    Advice::of_command(&lab.machines[other], UNDO);
    assert_eq!(in_pod(&lab.machines[other], SUM), sum);
    remove(&lab.machines[other]);
}

/// Starts the application on the machine `at`, and returns the sum of the volume's files.
fn create(lab: &Lab, at: usize) -> String {
    let machine = &lab.machines[at];
    machine.apply(&APPLICATION.replace("NODE", NAMES[at]));
    in_pod(machine, &format!("{FILL} && {SUM}"))
}

/// Leaves no claim for later steps, which know only the lab's own.
fn remove(machine: &Machine) {
    machine.kubectl("delete namespace cargo");
    wait_for("the volume to be deleted", TIMEOUT, || {
        (!machine.kubectl("get pv").contains("cargo/")).then_some(())
    });
}

/// Runs `script` in the application's pod, as soon as the pod runs.
#[track_caller]
fn in_pod(machine: &Machine, script: &str) -> String {
    let line = format!(
        "KUBECONFIG={KUBECONFIG} timeout 30 kubectl -n cargo exec db-0 -- sh -c '{script}'"
    );
    wait_for("the pod of the volume to run", TIMEOUT, || {
        let output = machine.run(&line);
        output.status.success().then(|| text(&output.stdout))
    })
}

/// Waits without a pause, since the moment is short.
#[track_caller]
fn spin(machine: &Machine, condition: &str) {
    let seconds = TIMEOUT.as_secs();
    machine.succeed(&format!(
        "timeout {seconds} sh -c 'until {condition}; do :; done' 2>/dev/null"
    ));
}

fn cut_power(lab: &mut Lab, at: usize) {
    lab.lose_power(at);
    note(&format!("{} has lost power", NAMES[at]));
}

fn await_end(machine: &Machine, command: &str) {
    wait_for(&format!("the {command} to end"), TIMEOUT, || {
        (!machine.runs(command)).then_some(())
    });
}

fn reboot(lab: &Lab, at: usize) {
    lab.boot(at);
    (0..NAMES.len()).for_each(|each| lab.await_health(each));
}
