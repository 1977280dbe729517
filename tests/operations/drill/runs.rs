//! Finds pods that have run twice, from what they write to a directory that all machines share.
//!
//! Each run of a container appends an ID of its own to its pod's file. A pod with
//! `restartPolicy: Never` has one run. A StatefulSet's pod may have many and appends every second,
//! so two runs at once show as IDs that alternate.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use super::lab::TIMEOUT;
use crate::support::machines::{KUBECONFIG, Machine};
use crate::support::{text, wait_for};

const PREFIX: &str = "once-";

/// This pod starts once the directory `GATE` exists.
const POD: &str = r#"---
apiVersion: v1
kind: Pod
metadata: {name: NAME}
spec:
  nodeName: NODE
  restartPolicy: Never
  automountServiceAccountToken: false
  terminationGracePeriodSeconds: 1
  volumes:
  - {name: runs, hostPath: {path: RUNS}}
  - {name: gate, hostPath: {path: GATE, type: Directory}}
  containers:
  - name: c
    image: busybox
    imagePullPolicy: Never
    command: [sh, -c, "cat /proc/sys/kernel/random/uuid >> /runs/NAME; exec sleep 100000"]
    volumeMounts: [{name: runs, mountPath: /runs}, {name: gate, mountPath: /gate}]
"#;

pub struct Runs {
    pub dir: PathBuf,
    pods: usize,
}

impl Runs {
    pub fn new(share: &Path) -> Self {
        let dir = share.join("runs");
        std::fs::create_dir(&dir).unwrap();
        Self { dir, pods: 0 }
    }

    /// Starts a pod that must never run again.
    pub fn start_pod(&mut self, server: &Machine, node: &str) {
        let pod = self.next_name();
        std::fs::create_dir(self.gate(&pod)).unwrap();

        self.create(server, node, &pod);
        await_phase(server, &pod, &["Running"]);
    }

    /// Returns the name of such a pod, which its node knows but cannot start yet.
    pub fn create_held_pod(&mut self, server: &Machine, node: &str) -> String {
        let pod = self.next_name();
        self.create(server, node, &pod);

        let events = format!("get events --field-selector involvedObject.name={pod}");
        wait_for(&format!("{pod} to wait for its volume"), TIMEOUT, || {
            server
                .kubectl(&events)
                .contains("FailedMount")
                .then_some(())
        });
        pod
    }

    /// Lets a held pod start, and waits for that without asking the cluster.
    pub fn release(&self, pod: &str) {
        std::fs::create_dir(self.gate(pod)).unwrap();
        wait_for(&format!("{pod} to start"), TIMEOUT, || {
            std::fs::read(self.dir.join(pod))
                .ok()
                .filter(|ids| !ids.is_empty())
        });
    }

    pub fn assert_none_twice(&self) {
        for file in std::fs::read_dir(&self.dir).unwrap() {
            let pod = file.unwrap().file_name().into_string().unwrap();
            let ids = std::fs::read_to_string(self.dir.join(&pod)).unwrap();

            let mut turns: Vec<&str> = ids.lines().collect();
            turns.dedup();
            let runs = turns.iter().collect::<BTreeSet<_>>().len();

            assert!(runs == turns.len(), "{pod} has run twice at the same time");
            assert!(
                runs <= 1 || !pod.starts_with(PREFIX),
                "{pod} has run {runs} times despite `restartPolicy: Never`"
            );
        }
    }

    fn next_name(&mut self) -> String {
        self.pods += 1;
        format!("{PREFIX}{}", self.pods)
    }

    fn gate(&self, pod: &str) -> PathBuf {
        self.dir.with_file_name(pod)
    }

    fn create(&self, server: &Machine, node: &str, pod: &str) {
        let manifest = POD
            .replace("NAME", pod)
            .replace("NODE", node)
            .replace("RUNS", self.dir.to_str().unwrap())
            .replace("GATE", self.gate(pod).to_str().unwrap());
        server.apply(&manifest);
    }
}

pub fn await_phase(server: &Machine, pod: &str, phases: &[&str]) {
    let get = format!(
        "KUBECONFIG={KUBECONFIG} kubectl --request-timeout 10s get pod {pod} -o jsonpath={{.status.phase}}"
    );
    wait_for(&format!("{pod} to be one of {phases:?}"), TIMEOUT, || {
        phases
            .contains(&text(&server.run(&get).stdout).as_str())
            .then_some(())
    });
}
