//! Follows `docs/guide/kubelet.md` with a real kubelet, kube-proxy and containerd.
//! `cargo xtask kubelet-test` runs it.
//!
//! xtask: on-request, needs containernetworking-plugins go, uses kubelet

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::support::images::image_of;
use crate::support::machines::{KUBECONFIG, Machine, Network};
use crate::support::{poll, text, variable, wait_for};

const GUIDE: &str = include_str!("../../docs/guide/kubelet.md");
/// A kubelet reports a change within a minute.
const TIMEOUT: Duration = Duration::from_secs(120);
/// Two renewals of its Lease, and many times an agent's grace period.
const WATCHED: Duration = Duration::from_secs(20);

/// Gives the machine its own `/etc`, and hides the host's settings that a kubelet would overwrite.
const PREPARE: &str = r#"set -e
mkdir /run/etc /run/work
mount -t overlay overlay -o lowerdir=/etc,upperdir=/run/etc,workdir=/run/work /etc
mkdir -p /etc/kubernetes
for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
    kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
  file=$(mktemp -p /run); echo ${setting#*=} > $file; mount --bind $file /proc/sys/${setting%=*}
done
for hierarchy in $(findmnt -nl -t cgroup,cgroup2 -o target); do
  mkdir $hierarchy/$CGROUP
  for file in cpuset.cpus cpuset.mems; do
    if test -e $hierarchy/$file; then cat $hierarchy/$file > $hierarchy/$CGROUP/$file; fi
  done
done"#;

const CONTAINERD_CONFIG: &str = r#"version = 2
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "pause"
restrict_oom_score_adj = true
cni = {bin_dir = "PLUGINS"}
"#;

/// `web-NODE` serves its name, behind a Service of that name.
const WEB: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: web-NODE, labels: {app: web-NODE}}
spec:
  nodeName: NODE
  containers:
  - name: c
    image: busybox
    imagePullPolicy: Never
    command: [sh, -c, "echo started; hostname > /tmp/index.html; exec httpd -f -p 8080 -h /tmp"]
---
apiVersion: v1
kind: Service
metadata: {name: web-NODE}
spec: {selector: {app: web-NODE}, ports: [{port: 80, targetPort: 8080}]}
"#;

/// The machine of the kubelet. Its cgroups lie outside its namespaces.
struct Stock(Machine);

impl Stock {
    /// Has containerd with the images, and programs that keep to the machine's cgroup and ignore
    /// the shared disk.
    fn boot(network: &mut Network, dir: &Path, images: &[PathBuf]) -> Self {
        let stock = Self(Machine::boot(network, dir, "stock"));
        let Self(machine) = &stock;
        machine.succeed(&format!("CGROUP={}; {PREPARE}", machine.cgroup));

        let kubelet_flags = format!(
            "--cgroup-root /{} --volume-plugin-dir /var/lib/plugins --eviction-hard 'memory.available<1Mi' \
             --image-gc-high-threshold 100 --fail-swap-on=false --node-ip {}",
            machine.cgroup, machine.address
        );
        for (name, flags) in [
            ("kubelet", kubelet_flags.as_str()),
            ("kube-proxy", "--conntrack-max-per-core 0"),
        ] {
            let (script, program) = (
                dir.join("stock/bin").join(name),
                variable("KONTIKI_KUBELET").join(name),
            );
            let log = dir.join(format!("stock/{name}.err"));
            fs::write(
                &script,
                format!("#!/bin/sh\nexec {program:?} {flags} \"$@\" >>{log:?} 2>&1\n"),
            )
            .unwrap();
            fs::set_permissions(script, fs::Permissions::from_mode(0o755)).unwrap();
        }

        let config = CONTAINERD_CONFIG.replace("PLUGINS", crate::support::programs::cni_plugins());
        fs::write(machine.path("/run/containerd.toml"), config).unwrap();
        machine.spawn("containerd", "containerd --config /run/containerd.toml");
        for image in images {
            eventually(
                machine,
                &format!("ctr --namespace k8s.io images import {image:?}"),
            );
        }
        stock
    }
}

impl Drop for Stock {
    fn drop(&mut self) {
        let Self(machine) = self;
        let cgroups = format!(
            "$(findmnt -nl -t cgroup,cgroup2 -o target | sed 's,$,/{},')",
            machine.cgroup
        );
        // Only a process that has entered the machine's PID namespace has no parent there.
        machine.run("test $PPID = 0 && kill -KILL -1");
        let remove = format!(
            "for top in {cgroups}; do ! test -e $top || find $top -depth -type d -delete || exit; done"
        );
        poll(WATCHED, || {
            machine.run(&remove).status.success().then_some(())
        });
    }
}

/// Repeats a command until it succeeds, and returns its output.
#[track_caller]
fn eventually(machine: &Machine, line: &str) -> String {
    let line = format!("export KUBECONFIG={KUBECONFIG}; {line}");
    let output = poll(TIMEOUT, || {
        Some(machine.run(&line)).filter(|output| output.status.success())
    });
    output.map_or_else(|| machine.succeed(&line), |output| text(&output.stdout))
}

fn await_readiness(server: &Machine, expected: &str) {
    wait_for(
        &format!("the kubelet's Ready to be {expected}"),
        TIMEOUT,
        || (readiness(server) == expected).then_some(()),
    );
}

fn readiness(server: &Machine) -> String {
    server.kubectl(r#"get node stock --ignore-not-found -o 'jsonpath={.status.conditions[?(@.type=="Ready")].status}'"#)
}

/// The commands of the guide's four steps.
fn steps() -> [String; 4] {
    let blocks = GUIDE
        .split("```sh\n")
        .skip(1)
        .map(|block| format!("set -e\n{}", block.split("```").next().unwrap()));
    Vec::from_iter(blocks).try_into().unwrap()
}

#[test]
fn a_kubelet_joins_by_the_guide_and_is_a_node_like_others() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let [server, agent] =
        ["server", "agent"].map(|name| Machine::boot(&mut network, dir.path(), name));
    let pause = dir.path().join("pause.sh");
    fs::write(&pause, "#!/bin/sh\nexec sleep 100000\n").unwrap();
    fs::set_permissions(&pause, fs::Permissions::from_mode(0o755)).unwrap();
    let image = image_of(
        dir.path(),
        &["busybox:latest", "pause:latest"],
        &[("pause", pause)],
    );

    agent.succeed(&format!("kontiki image import {image:?}"));
    agent.spawn_agent(&server.create_cluster("")[1]);
    server.await_node("agent");

    let stock = Stock::boot(&mut network, dir.path(), &[image]);
    join(&server, &stock.0);
    reach_pods(&server);
    run_a_webhook(&server);
    renew(&server, &stock.0);

    assert_eq!(
        poll(WATCHED, || Some(readiness(&server))
            .filter(|ready| ready != "True")),
        None
    );
    stock.0.link.cut().unwrap();
    await_readiness(&server, "Unknown");
}

fn join(server: &Machine, stock: &Machine) {
    let [credentials, start, approve, connect] = steps();

    server.succeed(&format!(
        "export KUBECONFIG={KUBECONFIG} SERVER={}; cd /run; {credentials}",
        server.address
    ));
    for file in ["ca.crt", "bootstrap.kubeconfig", "kube-proxy.kubeconfig"] {
        fs::copy(
            server.path("/run").join(file),
            stock.path("/etc/kubernetes").join(file),
        )
        .unwrap();
    }
    stock.succeed(&start);
    await_readiness(server, "False");

    eventually(
        server,
        "kubectl get --raw /api/v1/nodes/stock/proxy/healthz 2>&1 | grep serverTLSBootstrap",
    );
    eventually(server, &approve);

    stock.succeed(&connect);
    server.await_node("stock");
}

fn reach_pods(server: &Machine) {
    server.apply(&[WEB.replace("NODE", "stock"), WEB.replace("NODE", "agent")].join("---"));
    server.kubectl("wait --for=condition=Ready pod --all --timeout=120s");

    assert_eq!(
        eventually(server, "kubectl logs web-stock | grep ."),
        "started\n"
    );
    assert_eq!(
        server.kubectl("exec -i web-stock -- cat <<END\ntyped\nEND"),
        "typed\n"
    );
    for (from, to) in [("web-stock", "web-agent"), ("web-agent", "web-stock")] {
        assert_eq!(
            eventually(
                server,
                &format!("kubectl exec {from} -- timeout 5 wget -qO- {to}")
            ),
            format!("{to}\n")
        );
    }

    for target in ["pods/web-stock:8080", "services/web-stock:80"] {
        assert_eq!(
            server.kubectl(&format!(
                "get --raw /api/v1/namespaces/default/{target}/proxy/"
            )),
            "web-stock\n"
        );
    }
    let closed = server
        .kubectl("get --raw /api/v1/namespaces/default/pods/web-stock:81/proxy/ 2>&1 || true");
    assert!(closed.contains("ServiceUnavailable"), "{closed}");

    server.spawn(
        "forward",
        &format!("KUBECONFIG={KUBECONFIG} kubectl port-forward web-stock 8000:8080"),
    );
    assert_eq!(eventually(server, "curl -sf 127.0.0.1:8000"), "web-stock\n");
    eventually(
        server,
        "kubectl top node stock | grep Mi && kubectl top pod web-stock",
    );
}

/// The operator also reaches the API through kube-proxy, with a token that the kubelet has
/// requested.
fn run_a_webhook(server: &Machine) {
    let (clients, chart) = (
        variable("KONTIKI_CLIENTS"),
        std::path::absolute("tests/kubernetes/clients/chart").unwrap(),
    );
    let (helm, operator) = (clients.join("helm4"), clients.join("operator"));
    server.kubectl("cordon agent");
    server.succeed(&format!(
        "KUBECONFIG={KUBECONFIG} {helm:?} install sites {chart:?} --set=program={operator:?} --wait"
    ));

    server.apply("apiVersion: example.com/v1\nkind: Site\nmetadata: {name: home}");
    assert_eq!(
        eventually(
            server,
            "kubectl get configmap home -o 'jsonpath={.data.title}'"
        ),
        "by kubernetes-admin"
    );
}

/// Renews without a token, and with a certificate that is about to expire.
fn renew(server: &Machine, stock: &Machine) {
    stock.succeed(
        "pkill -x kubelet; while pgrep -x kubelet; do sleep 0.1; done; rm /var/lib/kubelet/pki/kubelet-client-*",
    );
    let expiring = server.succeed(&format!(
        "kontiki kubeconfig --node stock --ttl 30s --servers https://{}:6443",
        server.address
    ));
    fs::write(stock.path("/etc/kubernetes/kubelet.kubeconfig"), expiring).unwrap();
    stock.succeed(
        "cd /etc/kubernetes; kubelet --config kubelet.yaml --kubeconfig kubelet.kubeconfig &",
    );

    eventually(
        server,
        "kubectl get csr | grep 'client-kubelet .* system:node:stock .* Approved,Issued'",
    );
    eventually(
        stock,
        "test -e /var/lib/kubelet/pki/kubelet-client-current.pem",
    );
    await_readiness(server, "True");
}
