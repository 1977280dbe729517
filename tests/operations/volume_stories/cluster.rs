//! The machines of a story, and what an administrator and a tenant can do with them.

use std::path::Path;
use std::time::Duration;

use crate::support::images::busybox_image;
use crate::support::machines::{KUBECONFIG, Machine, Network};
use crate::support::{text, wait_for};

pub const NODES: [&str; 2] = ["one", "two"];
/// This node has its volumes on a small disk of their own.
pub const WITH_DISK: usize = 0;
pub const WITHOUT_DISK: usize = 1;
/// A failed mount is retried after up to two minutes.
pub const TIMEOUT: Duration = Duration::from_secs(180);

const CLAIM: &str = "---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: NAME, annotations: {volume.kubernetes.io/selected-node: NODE}}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
";
const DEPLOYMENT: &str = "---
apiVersion: apps/v1
kind: Deployment
metadata: {name: NAME}
spec:
  selector: {matchLabels: {app: NAME}}
  template:
    metadata: {labels: {app: NAME}}
    spec:
      terminationGracePeriodSeconds: 1
      volumes: [{name: data, persistentVolumeClaim: {claimName: NAME}}]
      containers:
      - name: c
        image: busybox
        imagePullPolicy: Never
        command: [sleep, '100000']
        volumeMounts: [{name: data, mountPath: /data}]
";

pub struct Cluster {
    server: Machine,
    nodes: [Machine; 2],
    data_dirs: [String; 2],
    /// The command of an agent.
    agent: String,
    /// Last, because the thread leaves the bridge's network namespace when this is dropped.
    _network: Network,
}

impl Cluster {
    pub fn start(dir: &Path, program: &Path) -> Self {
        let mut network = Network::enter().unwrap();
        let server = Machine::boot(&mut network, dir, "server");
        let nodes = NODES.map(|name| Machine::boot(&mut network, dir, name));
        nodes
            .iter()
            .chain([&server])
            .for_each(|it| it.install(program));

        let join = server.create_cluster("").swap_remove(1);
        let cluster = Self {
            server,
            nodes,
            data_dirs: NODES.map(|_| "/var/lib/kontiki/node-agent".to_owned()),
            agent: format!("{join} --image busybox={}", busybox_image(dir).display()),
            _network: network,
        };

        let volumes = cluster.volumes_dir(WITH_DISK);
        cluster.nodes[WITH_DISK].succeed(&format!(
            "mkdir -p disk {volumes} && mount -t tmpfs -o size=8m,mode=700 disk disk && mount --bind disk {volumes}"
        ));
        (0..NODES.len()).for_each(|at| cluster.power_on(at));
        cluster
    }

    fn volumes_dir(&self, at: usize) -> String {
        format!("{}/volumes", self.data_dirs[at])
    }

    /// Runs `kontiki` on the server. Returns whether it has succeeded, and what it has printed.
    pub fn kontiki(&self, line: &str) -> (bool, String) {
        self.kontiki_within("300", line)
    }

    pub fn kontiki_within(&self, seconds: &str, line: &str) -> (bool, String) {
        let output = self
            .server
            .run(&format!("timeout -s KILL {seconds} kontiki {line}"));
        (
            output.status.success(),
            text(&output.stdout) + &text(&output.stderr),
        )
    }

    #[track_caller]
    pub fn succeed(&self, line: &str) {
        let (has_succeeded, printed) = self.kontiki(line);
        println!("    $ kontiki {line}\n{printed}");
        assert!(has_succeeded, "{line}");
    }

    fn try_kubectl(&self, line: &str) -> Option<String> {
        let output = self.server.run(&format!(
            "KUBECONFIG={KUBECONFIG} timeout 20 kubectl {line}"
        ));
        output.status.success().then(|| text(&output.stdout))
    }

    pub fn create_claim(&self, claim: &str, node: &str) {
        self.server
            .apply(&CLAIM.replace("NAME", claim).replace("NODE", node));
    }

    pub fn deploy(&self, claim: &str) {
        self.server.apply(&DEPLOYMENT.replace("NAME", claim));
    }

    pub fn delete(&self, claim: &str) {
        let volume = self.claim_field(claim, ".spec.volumeName");
        self.server
            .kubectl(&format!("delete deployment/{claim} pvc/{claim}"));
        wait_for("the volume to be deleted", TIMEOUT, || {
            (!self.server.kubectl("get pv").contains(&volume)).then_some(())
        });
    }

    pub fn has_claim(&self, claim: &str) -> bool {
        !self.claim_field(claim, ".metadata.name").is_empty()
    }

    fn claim_field(&self, claim: &str, path: &str) -> String {
        self.server.kubectl(&format!(
            "get pvc {claim} --ignore-not-found -o 'jsonpath={{{path}}}'"
        ))
    }

    pub fn node_of(&self, claim: &str) -> usize {
        let volume = self.claim_field(claim, ".spec.volumeName");
        let host = self
            .server
            .kubectl(&format!("get pv {volume} -o 'jsonpath={{..values[0]}}'"));
        NODES.iter().position(|name| *name == host).unwrap()
    }

    /// What the claim's pod finds in its volume, if it runs.
    pub fn read(&self, claim: &str) -> Option<String> {
        self.in_pod(claim, "cat /data/file 2>/dev/null; true")
    }

    #[track_caller]
    pub fn await_reading(&self, claim: &str, expected: &str) {
        wait_for(&format!("{claim} to read {expected:?}"), TIMEOUT, || {
            self.read(claim).filter(|found| found == expected)
        });
    }

    pub fn write(&self, claim: &str, text: &str) {
        let script = format!("echo -n {text} > /data/file");
        wait_for("the write", TIMEOUT, || self.in_pod(claim, &script));

        // Until then, a backup would have a volume that may still be created empty.
        let volume = self.claim_field(claim, ".spec.volumeName");
        wait_for("the volume to be marked as used", TIMEOUT, || {
            let object = self.server.kubectl(&format!("get pv {volume} -o yaml"));
            object.contains("kontiki/used").then_some(())
        });
    }

    fn in_pod(&self, claim: &str, script: &str) -> Option<String> {
        let exec = format!("exec --pod-running-timeout=2s deployment/{claim}");
        self.try_kubectl(&format!("{exec} -- sh -c '{script}'"))
    }

    /// The directories that have this write, each as `NODE/DIRECTORY`.
    pub fn copies_with(&self, write: &str) -> Vec<String> {
        let mut copies = Vec::new();
        for (at, machine) in self.nodes.iter().enumerate() {
            let grep = format!("cd {} && grep -lx {write} */file", self.volumes_dir(at));
            let files = text(&machine.run(&grep).stdout);
            let directories = files.lines().filter_map(|file| file.strip_suffix("/file"));
            copies.extend(directories.map(|directory| format!("{}/{directory}", NODES[at])));
        }
        copies
    }

    pub fn directories(&self, at: usize) -> String {
        self.nodes[at].succeed(&format!("ls {}", self.volumes_dir(at)))
    }

    /// Runs a command on the server's machine while the server is down.
    pub fn restart_server(&self, meanwhile: &str) {
        self.server.kill("server");
        self.server.succeed(meanwhile);
        self.server.spawn("server", "kontiki server");

        wait_for("the server", TIMEOUT, || {
            self.try_kubectl("get --raw /readyz")
        });
        (0..NODES.len()).for_each(|at| self.await_agent(at));
    }

    pub fn upgrade(&self, program: &Path) {
        self.server.install(program);
        self.restart_server("true");

        for (at, machine) in self.nodes.iter().enumerate() {
            machine.install(program);
            machine.stop("agent");
            self.power_on(at);
        }
    }

    /// Waits until the control plane has noticed.
    pub fn power_off(&self, at: usize) {
        self.nodes[at].lose_power();
        let node = NODES[at];
        self.server.kubectl(&format!(
            "wait --for=condition=Ready=Unknown --timeout=90s node/{node}"
        ));
    }

    pub fn power_on(&self, at: usize) {
        let data_dir = &self.data_dirs[at];
        self.nodes[at].spawn_agent(&format!("{} --data-dir {data_dir}", self.agent));
        self.await_agent(at);
    }

    fn await_agent(&self, at: usize) {
        let health = format!("get --raw /api/v1/nodes/{}/proxy/healthz", NODES[at]);
        wait_for("the agent", TIMEOUT, || self.try_kubectl(&health));
        self.server.await_node(NODES[at]);
    }

    pub fn reboot(&self, at: usize) {
        self.nodes[at].lose_power();
        self.power_on(at);
    }

    /// `program` is `mv` or `cp -a`.
    pub fn move_data_dir(&mut self, at: usize, program: &str) {
        self.nodes[at].lose_power();
        let new = format!("{}-next", self.data_dirs[at]);
        self.nodes[at].succeed(&format!("{program} {} {new}", self.data_dirs[at]));

        self.data_dirs[at] = new;
        self.power_on(at);
    }

    /// The disk is mounted again while the agent runs.
    pub fn without_disk(&self, meanwhile: impl FnOnce(&Self)) {
        let (machine, volumes) = (&self.nodes[WITH_DISK], self.volumes_dir(WITH_DISK));
        machine.lose_power();
        machine.succeed(&format!("umount {volumes}"));
        self.power_on(WITH_DISK);

        meanwhile(self);
        machine.succeed(&format!("mount --bind disk {volumes}"));
    }

    pub fn with_full_disk(&self, meanwhile: impl FnOnce(&Self)) {
        let machine = &self.nodes[WITH_DISK];
        machine.run("cat /dev/zero > disk/filler");
        meanwhile(self);
        machine.succeed("rm disk/filler");
    }

    /// Lets a day pass for the kept copies, whose names have their time.
    pub fn age_kept_copies(&self) {
        for (at, machine) in self.nodes.iter().enumerate() {
            let older = "${it%.kept-*}.kept-$((${it##*.kept-} - 86400))";
            let volumes = self.volumes_dir(at);
            machine.run(&format!(
                "cd {volumes} && for it in *.kept-*; do mv -T $it {older}; done"
            ));
        }
    }

    /// Waits until the nodes have no copy that they call kept and due.
    pub fn await_sweep(&self) {
        let is_due = |row: &str| row.contains("kept for") && !row.contains(" h after");
        wait_for("the kept copies to be deleted", TIMEOUT, || {
            let (has_listed, list) = self.kontiki("volume list");
            (has_listed && !list.lines().any(is_due)).then_some(())
        });
    }
}
