//! Follows `docs/guide/operations.md` on three machines, from the first `up` to `reset`, while a
//! client writes and a database runs.

use std::path::{Path, PathBuf};

use crate::support::dev::TIMEOUT;
use crate::support::images::busybox_image;
use crate::support::machines::{KUBECONFIG, Machine, Network};
use crate::support::writer::Writer;
use crate::support::{await_eq, text, wait_for};

const NAMES: [&str; 3] = ["first", "second", "third"];
const PASSWORD: &str = "correct-horse-battery";

/// A file with a BOM and CRLF. The disk is shared, and may be almost full.
const CONFIG: &str = "\u{feff}cgroup-parent: CGROUP\r
image: {busybox: IMAGE}\r
manifests: HOME/manifests\r
eviction-hard: memory.available<100Mi\r
image-gc-high-threshold: 100\r
heartbeat-interval: 100\r
election-timeout: 1000\r
";
/// Only the first server gets these.
const CLUSTER_CONFIG: &str = "service-network: 10.200.0.0/16\nnode-grace: 300\n";

/// The database notes each of its starts in its volume. The Widget comes before its definition.
const MANIFEST: &str = r#"
{apiVersion: example.com/v1, kind: Widget, metadata: {name: early}}
---
{apiVersion: v1, kind: Secret, metadata: {name: password}, stringData: {password: PASSWORD}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  selector: {matchLabels: {app: db}}
  volumeClaimTemplates:
  - {metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}}
  template:
    metadata: {labels: {app: db}}
    spec:
      nodeSelector: {kubernetes.io/hostname: first}
      containers:
      - name: c
        image: busybox
        imagePullPolicy: Never
        command: [sh, -c, "echo started >> /data/starts; exec sleep 100000"]
        volumeMounts: [{name: data, mountPath: /data}]
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: widgets.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {plural: widgets, kind: Widget}
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]
---
"#;

struct Cluster {
    dir: PathBuf,
    machines: [Machine; 3],
}

#[test]
fn a_cluster_keeps_its_writes_and_its_database_from_up_to_reset() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let machines = NAMES.map(|name| Machine::boot(&mut network, dir.path(), name));
    let cluster = Cluster {
        dir: dir.path().to_owned(),
        machines,
    };
    let pristine = cluster.machines.each_ref().map(traces);
    cluster.configure(&busybox_image(dir.path()));

    cluster.start_and_join();
    let writer = Writer::start(
        "write",
        NAMES
            .map(|name| cluster.file(name, "lib/kontiki/server/admin.kubeconfig"))
            .into(),
    );
    cluster.apply_manifests();
    cluster.restart_one_at_a_time(&writer);
    cluster.move_a_machine();
    cluster.replace_a_machine(&writer);
    cluster.lock_out_and_rotate();
    cluster.recover_from_lost_quorum(&writer);
    cluster.back_up_and_restore(&writer);

    let first = &cluster.machines[0];
    writer.assert_nothing_lost(&cluster.machines);
    assert_eq!(first.kubectl("exec db-0 -- cat /data/starts"), "started\n");
    assert_eq!(
        first.kubectl("get secret password -o 'go-template={{.data.password | base64decode}}'"),
        PASSWORD
    );

    cluster.reset();
    assert_eq!(cluster.machines.each_ref().map(traces), pristine);
}

/// What Kontiki could leave on a machine.
fn traces(machine: &Machine) -> String {
    machine.succeed(&format!(
        "ip -o link | cut -d: -f2; ip rule; nft list ruleset; cat /proc/sys/net/ipv4/ip_forward; \
         cut -d' ' -f5 /proc/self/mountinfo; \
         find /var/lib /var/log /run -mindepth 1; find /sys/fs/cgroup -maxdepth 2 -name {}; \
         cat /proc/[0-9]*/comm | grep kontiki; true",
        machine.cgroup
    ))
}

/// Waits until these many servers and three nodes are there, without any problem.
#[track_caller]
fn await_health(machine: &Machine, servers: u64) {
    machine.await_status(0, |report| {
        report["voters"] == servers && report["nodes"][2].is_object()
    });
}

#[track_caller]
fn refusal(machine: &Machine, line: &str) -> String {
    let output = machine.run(line);
    assert!(!output.status.success(), "{line}");
    text(&output.stdout) + &text(&output.stderr)
}

impl Cluster {
    fn file(&self, machine: &str, path: &str) -> PathBuf {
        self.dir.join(machine).join(path)
    }

    fn configure(&self, image: &Path) {
        for (name, machine) in NAMES.iter().zip(&self.machines) {
            let home = self.file(name, "home");
            let config = CONFIG
                .replace("CGROUP", &machine.cgroup)
                .replace("IMAGE", image.to_str().unwrap());
            let config = config.replace("HOME", home.to_str().unwrap());
            std::fs::write(
                home.join("config.yaml"),
                config + if *name == "first" { CLUSTER_CONFIG } else { "" },
            )
            .unwrap();
        }
    }

    fn up(&self, at: usize) {
        self.machines[at].spawn("up", "kontiki up --config config.yaml");
    }

    fn join(&self, at: usize) {
        let flags = self.machines[0].succeed("kontiki token create --role server");
        self.machines[at].spawn("up", &format!("{} --config config.yaml", flags.trim()));
    }

    fn start_and_join(&self) {
        let [first, second, third] = &self.machines;
        self.up(0);
        // The third founds a cluster by mistake.
        third.create_cluster("");
        third.stop("server");
        let join = format!("{} --config config.yaml", first.join_commands("up")[0]);
        assert!(refusal(third, &join).contains("run `kontiki reset`"));
        third.succeed("kontiki reset --yes");
        let why = refusal(second, &format!("{join} --service-network 10.96.0.0/16"));
        assert!(
            why.contains("differs from the cluster's 10.200.0.0/16"),
            "{why}"
        );

        second.spawn("up", &join);
        third.spawn("up", &join);
        await_health(first, 3);
        assert_eq!(third.status().1["survivesFailures"], 1);
        let address =
            second.kubectl("create service clusterip web --tcp 80 -o jsonpath={.spec.clusterIP}");
        assert!(address.starts_with("10.200."), "{address}");
        assert!(
            second
                .kubectl("get --raw /metrics")
                .contains("\netcd_server_has_leader 1\n")
        );
    }

    fn apply_manifests(&self) {
        let first = &self.machines[0];
        let file = self.file("first", "home/manifests/db.yaml");
        std::fs::create_dir(file.parent().unwrap()).unwrap();
        std::fs::write(&file, "kind: [").unwrap();
        first.await_status(1, |report| {
            report["problems"].to_string().contains("db.yaml")
        });
        std::fs::write(&file, MANIFEST.replace("PASSWORD", PASSWORD)).unwrap();
        let kubectl = |arguments: &str| {
            text(
                &first
                    .run(&format!("KUBECONFIG={KUBECONFIG} kubectl {arguments}"))
                    .stdout,
            )
        };
        await_eq(|| kubectl("exec db-0 -- cat /data/starts"), "started\n");
        await_eq(
            || kubectl("get --raw /apis/example.com/v1/widgets | grep -o '\"name\":\"early\"'"),
            "\"name\":\"early\"\n",
        );
        let stored = first.succeed(
            ". /var/lib/kontiki/server/etcdctl.env; etcdctl get /registry/secrets/default/password",
        );
        assert!(
            stored.contains("k8s:enc:") && !stored.contains("\"data\""),
            "{stored}"
        );
    }

    /// As for an upgrade.
    fn restart_one_at_a_time(&self, writer: &Writer) {
        for (at, machine) in self.machines.iter().enumerate() {
            machine.stop("up");
            writer.await_write();
            self.up(at);
            await_health(machine, 3);
        }
    }

    fn move_a_machine(&self) {
        let [first, _, third] = &self.machines;
        third.succeed(
            "ip address flush dev eth0 && ip address add 10.0.0.99/24 dev eth0 && ip route add default via 10.0.0.1",
        );
        first.await_status(0, |report| {
            report["members"][2]["peerUrls"][0] == "https://10.0.0.99:2380"
                && report["nodes"][2]["address"] == "10.0.0.99"
        });
    }

    fn replace_a_machine(&self, writer: &Writer) {
        let [first, _, third] = &self.machines;
        third.kill_up();
        first.await_status(1, |report| {
            report["problems"]
                .to_string()
                .contains("kontiki member remove third")
        });
        writer.await_write();
        assert!(
            refusal(first, "kontiki member remove second --yes").contains("since third is down")
        );
        assert!(refusal(first, "kontiki member remove third").contains("nothing was changed"));
        first.succeed("kontiki member remove third --yes");
        first.kubectl("delete node third");
        third.succeed("kontiki reset --yes");
        self.join(2);
        await_health(first, 3);
    }

    fn lock_out_and_rotate(&self) {
        let first = &self.machines[0];
        let as_alice = "kubectl --kubeconfig alice get nodes";
        first
            .succeed("kontiki kubeconfig --user alice --group system:masters --ttl 1h --out alice");
        first.succeed(as_alice);
        first.succeed("kontiki kubeconfig revoke --user alice");
        wait_for("the kubeconfig to be refused", TIMEOUT, || {
            (!first.run(as_alice).status.success()).then_some(())
        });

        let keys = || {
            first.succeed("cd /var/lib/kontiki/server/pki; sha256sum ca.key store-ca.key sa.key encryption.yaml")
        };
        let before = keys();
        first.succeed("kontiki rotate --yes");
        assert!(keys().lines().all(|key| !before.contains(key)), "{before}");
        await_health(first, 3);
    }

    fn recover_from_lost_quorum(&self, writer: &Writer) {
        let [first, second, third] = &self.machines;
        second.stop("up");
        // It needs the first server, which therefore has all earlier writes.
        writer.await_write();
        third.stop("up");
        first.await_status(2, |report| {
            report["problems"][0]
                .to_string()
                .contains("kontiki recover")
        });
        first.stop("up");
        first.succeed("kontiki recover --yes");
        self.up(0);
        writer.await_write();
    }

    fn back_up_and_restore(&self, writer: &Writer) {
        let first = &self.machines[0];
        // A restore undoes what was written after its backup.
        let paused = writer.pause();
        first.succeed("kontiki backup save");
        assert!(first.status().1["lastBackup"].is_string());
        first.kubectl("delete secret password");
        first.stop("up");
        first.succeed("rm -r manifests && kontiki backup restore --yes");
        drop(paused);
        self.up(0);
        writer.await_write();
        for at in [1, 2] {
            self.machines[at].succeed("kontiki reset --server --yes");
            self.join(at);
        }
        await_health(first, 3);
        writer.await_write();
    }

    fn reset(&self) {
        let [first, second, third] = &self.machines;
        third.succeed("kontiki reset --yes");
        second.succeed("kontiki reset --yes");
        // They have left, so the first still has a quorum.
        first.await_status(0, |report| {
            report["voters"] == 1 && report["nodes"][1].is_null()
        });
        let asked = refusal(first, "kontiki reset");
        assert!(
            asked.contains("DELETE THE VOLUME") && asked.contains("DELETE THE CLUSTER"),
            "{asked}"
        );
        first.kubectl("exec db-0 -- true");
        first.succeed("kontiki reset --yes");
    }
}

#[test]
fn a_lock_leads_to_the_holder_of_this_directory_and_not_of_its_path() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let host = Machine::boot(&mut network, dir.path(), "host");
    // As in a container, the path is the same. The lower process ID is found first.
    host.spawn(
        "neighbour",
        "unshare --mount sh -ec 'mount -t tmpfs tmpfs /var/lib; mkdir -p /var/lib/kontiki/server; \
         exec flock --no-fork /var/lib/kontiki/server sh -c \"touch locked; exec sleep 1000\"'",
    );
    host.succeed("until test -e locked; do sleep 0.05; done");
    host.create_cluster("");

    host.succeed("kontiki reset --server --yes");

    assert!(host.runs("neighbour"));
    assert!(!host.runs("server"));
}
