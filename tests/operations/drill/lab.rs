//! The drill's three machines, their workload, and what must hold after each step.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;

use super::advice::Advice;
use super::clients::{self, APPLICATION, Clients, Gaps, Promise};
use super::clock;
use super::disk::{self, FileSystem};
use super::runs::Runs;
use crate::support::images::busybox_image;
use crate::support::machines::{KUBECONFIG, Machine, Network};
use crate::support::writer::{Writer, assert_stored};
use crate::support::{poll, text, wait_for};

pub const NAMES: [&str; 3] = ["first", "second", "third"];
pub const DATA_DIR: &str = "/var/lib/kontiki";
/// After a restore, a Node's name is taken for 40 s, and its agent retries every 30 s.
pub const TIMEOUT: Duration = Duration::from_secs(150);

const WRITE_PACE: Duration = Duration::from_secs(1);
/// Timing is the default, for which the bounds on gaps are promised.
const FLAGS: &str = "--quota-backend-bytes 12000000";
/// Somebody else's, below [`DATA_DIR`].
const FOREIGN_FILES: &str = "server/notes server/backups/notes node-agent/volumes/notes";

/// One for each machine. It notes each of its starts in its volume, and that it runs in [`Runs`].
const DATABASE: &str = r#"---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: NAME}
spec:
  selector: {matchLabels: {app: NAME}}
  volumeClaimTemplates:
  - {metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}
  template:
    metadata: {labels: {app: NAME}}
    spec:
      nodeSelector: {kubernetes.io/hostname: NAME}
      terminationGracePeriodSeconds: 1
      volumes: [{name: runs, hostPath: {path: RUNS}}]
      containers:
      - name: c
        image: busybox
        imagePullPolicy: Never
        command:
        - sh
        - -c
        - read id < /proc/sys/kernel/random/uuid; echo $id >> /data/starts;
          while echo $id >> /runs/NAME-0; do sleep 1; done
        volumeMounts: [{name: data, mountPath: /data}, {name: runs, mountPath: /runs}]
"#;

/// A backup in [`Lab::share`], and how many writes of each writer it is sure to have.
pub struct Backup {
    pub file: String,
    pub writes: [usize; 3],
}

pub struct Lab {
    /// One at each server, so that servers that diverge both acknowledge something.
    pub writers: [Writer; 3],
    pub machines: [Machine; 3],
    /// A directory that outlives the machines.
    pub share: PathBuf,
    /// The command that each machine runs when it boots.
    pub units: [String; 3],
    pub backups: Vec<Backup>,
    /// The backups from this index on have the claims that exist now.
    pub first_current_backup: usize,
    pub random: StdRng,
    pub runs: Runs,
    /// What the clients have seen during this step.
    pub gaps: Vec<Gaps>,
    /// Broken promises after which the run can go on. They fail it at its end.
    pub violations: Vec<String>,
    clients: Option<Clients>,
    flags: String,
    databases: [Database; 3],
    /// Last, because the thread leaves the bridge's network namespace when this is dropped.
    pub network: Network,
}

#[derive(Default)]
struct Database {
    /// The starts as of the last check.
    starts: String,
    may_restart: bool,
}

/// The two other machines.
pub fn others(at: usize) -> [usize; 2] {
    [1, 2].map(|step| (at + step) % NAMES.len())
}

/// Prints a line with the time as the machines' logs have it.
pub fn note(line: &str) {
    println!("        {:.1} {line}", Timestamp::now());
}

impl Lab {
    pub fn start(dir: &Path, program: &Path, file_system: FileSystem, random: StdRng) -> Self {
        let mut network = Network::enter().unwrap();
        let machines = NAMES.map(|name| Machine::boot(&mut network, dir, name));
        let write = |at: usize| {
            Writer::start_at(WRITE_PACE, NAMES[at], vec![machines[at].path(KUBECONFIG)])
        };
        let mut lab = Self {
            writers: [0, 1, 2].map(write),
            machines,
            share: dir.to_owned(),
            units: NAMES.map(|_| "kontiki up".to_owned()),
            backups: Vec::new(),
            first_current_backup: 0,
            random,
            runs: Runs::new(dir),
            gaps: Vec::new(),
            violations: Vec::new(),
            clients: None,
            network,
            flags: format!("{FLAGS} --image busybox={}", busybox_image(dir).display()),
            databases: NAMES.map(|_| Database {
                may_restart: true,
                ..Database::default()
            }),
        };

        for at in 0..NAMES.len() {
            lab.machines[at].install(program);
            clock::install(&mut lab.machines[at]);
            disk::create(&lab.machines[at], file_system);
            lab.machines[at].succeed(&format!("mkdir {DATA_DIR}"));
            lab.mount(at);
            lab.add_foreign_files(at);
        }

        lab.boot(0);
        let join = lab.machines[0].join_commands("up").swap_remove(0);
        for at in others(0) {
            lab.join(at, join.clone());
        }

        lab.machines[0].kubectl("create secret generic password --from-literal word=horse");
        let databases = NAMES.map(|name| DATABASE.replace("NAME", name)).concat();
        let databases = databases.replace("RUNS", lab.runs.dir.to_str().unwrap());
        lab.machines[0].apply(&(databases + APPLICATION));

        lab.check();
        lab
    }

    pub fn mount(&self, at: usize) {
        self.machines[at].succeed(&format!("mount --bind disk {DATA_DIR}"));
    }

    fn add_foreign_files(&self, at: usize) {
        let folders = "server/backups node-agent/volumes";
        self.machines[at].succeed(&format!(
            "cd {DATA_DIR} && mkdir -p {folders} && touch {FOREIGN_FILES}"
        ));
    }

    pub fn boot(&self, at: usize) {
        self.machines[at].spawn_up(&self.command_line(at));
    }

    pub fn command_line(&self, at: usize) -> String {
        format!("{} {}", self.units[at], self.flags)
    }

    /// Waits until `kontiki up` gives up, and returns why.
    #[track_caller]
    pub fn boot_in_vain(&self, at: usize) -> Advice {
        let machine = &self.machines[at];
        let before = machine.logged("up").len();
        self.boot(at);

        wait_for(
            &format!("{} to refuse to start", NAMES[at]),
            TIMEOUT,
            || (!machine.runs("up")).then_some(()),
        );
        Advice(machine.logged("up").split_off(before))
    }

    pub fn join(&mut self, at: usize, command: String) {
        self.units[at] = command;
        self.boot(at);
        self.await_server(at);
    }

    /// Deletes the machine's server, and joins it to the cluster of `server`.
    #[track_caller]
    pub fn join_again(&mut self, at: usize, server: usize, advice: &Advice) {
        advice.follow(&self.machines[at], "kontiki reset --server");
        self.join(at, advice.join_command(&self.machines[server]));
    }

    #[track_caller]
    pub fn await_server(&self, at: usize) {
        let machine = &self.machines[at];
        let ask = format!("KUBECONFIG={KUBECONFIG} kubectl --request-timeout 5s get --raw /readyz");
        wait_for(
            &format!("the server of {} to be ready", NAMES[at]),
            TIMEOUT,
            || {
                assert!(
                    machine.runs("up"),
                    "`kontiki up` has ended on {}",
                    NAMES[at]
                );
                machine.run(&ask).status.success().then_some(())
            },
        );
    }

    pub fn lose_power(&mut self, at: usize) {
        self.machines[at].lose_power();
        self.databases[at].may_restart = true;
    }

    /// Leaves a machine with the same name and address, and nothing else.
    pub fn reinstall(&mut self, at: usize) {
        self.lose_power(at);
        self.machines[at].succeed(&format!(
            "rm -rf {DATA_DIR}/* {DATA_DIR}.mounted /var/lib/kubelet /var/log/*"
        ));
        self.add_foreign_files(at);
        self.units[at] = "kontiki up".to_owned();
    }

    /// What the runbook says about a local claim whose machine has lost its files.
    pub fn replace_claim(&mut self, at: usize) {
        let (name, machine) = (NAMES[at], &self.machines[at]);
        Advice::of_command(
            machine,
            &format!("kubectl delete --wait=false pvc data-{name}-0"),
        );
        Advice::of_command(
            machine,
            &format!("kubectl delete --wait=false --ignore-not-found pod {name}-0"),
        );

        self.databases[at] = Database {
            starts: String::new(),
            may_restart: true,
        };
        self.first_current_backup = self.backups.len();
    }

    /// Half of the time, starts the command and kills it at some point.
    pub fn perhaps_interrupt(&mut self, at: usize, line: &str) {
        let (is_tried, time_ms) = (self.coin(), self.random.random_range(50..1500));
        if is_tried {
            println!(
                "        {}$ {line}, killed after {time_ms} ms",
                self.machines[at].address
            );
            self.machines[at].run(&format!(
                "timeout -s KILL {}.{:03} {line}",
                time_ms / 1000,
                time_ms % 1000
            ));
        }
    }

    pub fn coin(&mut self) -> bool {
        self.random.random()
    }

    pub fn shuffled_others(&mut self, at: usize) -> [usize; 2] {
        let mut others = others(at);
        others.shuffle(&mut self.random);
        others
    }

    /// Replaces the clients with new ones at these machines.
    pub fn start_clients(&mut self, machines: &[usize], promise: Promise) {
        self.stop_clients();

        let machines = machines.iter().map(|at| &self.machines[*at]);
        self.clients = Some(Clients::start(machines, promise));
    }

    pub fn clients(&self) -> &Clients {
        self.clients.as_ref().expect("every step has clients")
    }

    /// Judges what they have seen.
    pub fn stop_clients(&mut self) {
        let Some(clients) = self.clients.take() else {
            return;
        };

        let gaps = clients.observe(Duration::ZERO);
        if gaps.are_too_long() {
            self.violate(gaps.to_string());
        } else {
            note(&gaps.to_string());
        }
        self.gaps.push(gaps);
    }

    pub fn violate(&mut self, violation: String) {
        note(&format!("VIOLATION: {violation}"));
        self.violations
            .extend(violation.lines().next().map(str::to_owned));
    }

    pub fn write_counts(&self) -> [usize; 3] {
        self.writers.each_ref().map(Writer::count)
    }

    #[track_caller]
    pub fn assert_has_all_writes(&self, servers: &[Machine]) {
        assert_stored(
            &Vec::from_iter(self.writers.iter().flat_map(Writer::acknowledged)),
            servers,
        );
    }

    /// The cluster becomes healthy, has lost nothing that no command has given up, and has run
    /// nothing twice.
    pub fn check(&mut self) {
        for at in 0..NAMES.len() {
            self.await_health(at);
            self.check_database(at);
        }
        self.await_application();

        let before = self.write_counts();
        let have_all_written = || {
            self.write_counts()
                .iter()
                .zip(before)
                .all(|(now, before)| *now > before)
                .then_some(())
        };
        wait_for(
            "each server to acknowledge a write",
            TIMEOUT,
            have_all_written,
        );
        self.assert_has_all_writes(&self.machines);
        self.runs.assert_none_twice();

        for machine in &self.machines {
            assert_eq!(
                machine.kubectl("get secret password -o 'go-template={{base64decode .data.word}}'"),
                "horse"
            );
            machine.succeed(&format!("cd {DATA_DIR} && ls {FOREIGN_FILES}"));
        }
        assert!(
            self.backups
                .iter()
                .all(|backup| Path::new(&backup.file).exists()),
            "a backup is gone"
        );
    }

    /// Each machine reaches each replica, which answers with its pod's name.
    fn await_application(&self) {
        for (name, machine) in NAMES.iter().zip(&self.machines) {
            let mut replicas = BTreeSet::new();
            wait_for(&format!("{name} to reach all replicas"), TIMEOUT, || {
                replicas.extend(clients::call_once(&machine.address));
                (replicas.len() >= NAMES.len()).then_some(())
            });
        }
    }

    pub fn await_health(&self, at: usize) {
        let machine = &self.machines[at];
        let is_healthy = || {
            assert!(
                machine.runs("up"),
                "`kontiki up` has ended on {}",
                NAMES[at]
            );
            let (code, report) = machine.status();
            (code == Some(0) && report["votersUp"] == 3 && report["nodes"][2].is_object())
                .then_some(())
        };
        let is_reached = poll(TIMEOUT, is_healthy).is_some();
        assert!(
            is_reached,
            "{} is not healthy:\n{}",
            NAMES[at],
            text(&machine.run("kontiki status 2>&1").stdout)
        );
    }

    fn check_database(&mut self, at: usize) {
        let (name, machine) = (NAMES[at], &self.machines[at]);
        let kubectl = |words: &str| {
            machine.run(&format!(
                "KUBECONFIG={KUBECONFIG} kubectl --request-timeout 10s {words}"
            ))
        };
        let read = || {
            Some(text(
                &kubectl(&format!("exec {name}-0 -- cat /data/starts")).stdout,
            ))
            .filter(|it| !it.is_empty())
        };
        let Some(starts) = poll(TIMEOUT, read) else {
            panic!(
                "the database of {name} does not run:\n{}",
                text(&kubectl(&format!("describe pod,pvc -l app={name}")).stdout)
            );
        };

        let Database {
            starts: before,
            may_restart,
        } = std::mem::take(&mut self.databases[at]);
        assert!(
            starts.starts_with(&before),
            "the database of {name} has lost its volume"
        );
        assert!(
            may_restart || starts == before,
            "the database of {name} was restarted"
        );
        self.databases[at].starts = starts;
    }
}

impl Drop for Lab {
    /// The machines' own clean-up needs their data directories, which a step may have taken away.
    fn drop(&mut self) {
        self.machines.iter().for_each(switch_off);
    }
}

/// For use in a drop, where a second panic would abort and skip the other machines.
pub fn switch_off(machine: &Machine) {
    let _ = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| machine.lose_power()));
}
