//! A firewall and a node both keep working, whichever of them changes its rules.

use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use serde_json::json;

use super::Debian;
use crate::kubernetes::like_a_kubelet::container;
use crate::support::dev::TIMEOUT;
use crate::support::images::busybox_image;
use crate::support::machines::{Machine, Network};
use crate::support::{await_eq, text, wait_for};

/// No firewall of these tests opens this port, although a program listens on it.
const CLOSED_PORT: u16 = 9999;
const NODE_PORT: u16 = 30080;
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);

/// Two machines with a pod each. The firewall is on `guarded`, which also has the server.
struct Cluster {
    guarded: Machine,
    other: Machine,
    dir: tempfile::TempDir,
    _network: Network,
}

#[test]
fn firewalld_reloads_and_restarts_beside_a_node() {
    let cluster = Cluster::boot();
    let debian = Debian::install(&cluster.guarded);
    debian.succeed("mkdir /run/dbus; dbus-daemon --system --fork");
    let start = || {
        debian.spawn("firewalld", "firewalld --nofork --nopid");
        wait_for("firewalld to run", TIMEOUT, || {
            debian.succeeds("firewall-cmd --state").then_some(())
        });
    };
    start();
    debian.succeed(
        "firewall-cmd --permanent --add-port={6443,2380,10250,30080}/tcp --add-port={8472,51820}/udp
        firewall-cmd --reload",
    );

    cluster.start();
    let condition = r#"get node guarded -o 'jsonpath={.status.conditions[?(@.type=="FirewallBlocksPods")].message}'"#;
    let remedy = wait_for("the Node to name a remedy", TIMEOUT, || {
        let message = cluster.guarded.kubectl(condition);
        Some(message.split_once("Run: ")?.1.to_owned())
    });
    debian.succeed(&remedy);
    cluster.await_service();

    debian.succeed("firewall-cmd --add-port 1234/tcp; firewall-cmd --reload");
    cluster.await_service();
    cluster.guarded.stop("firewalld");
    start();
    cluster.await_service();

    assert!(!cluster.reaches_closed_port());
    cluster.saved_ruleset_loads(&debian);
}

#[test]
fn ufw_reloads_and_restarts_beside_a_node() {
    let cluster = Cluster::boot();
    let debian = Debian::install(&cluster.guarded);
    debian.succeed(
        "ufw allow 6443,2380,10250,30080/tcp; ufw allow 8472,51820/udp; ufw --force enable",
    );

    cluster.start();
    cluster.await_service();
    for change in ["ufw reload", "ufw disable; ufw --force enable"] {
        debian.succeed(change);
        cluster.await_service();
    }

    assert!(!cluster.reaches_closed_port());
    debian.succeed("iptables-save | iptables-restore");
    cluster.await_service();
}

#[test]
fn docker_starts_and_restarts_beside_a_node() {
    let cluster = Cluster::boot();
    let debian = Debian::install(&cluster.guarded);
    // Docker makes `FORWARD` drop only if it has turned forwarding on itself.
    debian.succeed("echo 0 >/proc/sys/net/ipv4/ip_forward");
    let start = || {
        debian.spawn("dockerd", "dockerd --storage-driver vfs");
        wait_for("Docker to listen", TIMEOUT, || {
            let ping = "curl --fail --unix-socket /run/debian/run/docker.sock http://docker/_ping";
            cluster.guarded.run(ping).status.success().then_some(())
        });
    };
    start();
    let rules = debian.succeed("iptables -S FORWARD");
    assert!(rules.contains("-P FORWARD DROP"), "{rules}");

    cluster.start();
    cluster.await_service();
    cluster.guarded.stop("dockerd");
    start();
    cluster.await_service();

    let rules = debian.succeed("iptables -S FORWARD");
    assert!(rules.contains("-j DOCKER-USER"), "{rules}");
    debian.succeed("nft --json list ruleset; iptables-save | iptables-restore");
    cluster.await_service();
}

impl Cluster {
    fn boot() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut network = Network::enter().unwrap();
        let cluster = Self {
            guarded: Machine::boot(&mut network, dir.path(), "guarded"),
            other: Machine::boot(&mut network, dir.path(), "other"),
            dir,
            _network: network,
        };

        let listen = format!("busybox httpd -p {CLOSED_PORT}");
        cluster.guarded.succeed(&listen);
        assert!(cluster.reaches_closed_port());
        cluster
    }

    /// Each pod has a Service with session affinity, and a NetworkPolicy selects both.
    fn start(&self) {
        let server = &self.guarded;
        let join = &server.create_cluster("")[1];
        let image = busybox_image(self.dir.path());

        for (machine, name, node_port) in [
            (server, "guarded", NODE_PORT + 1),
            (&self.other, "other", NODE_PORT),
        ] {
            machine.spawn_agent(&format!("{join} --image busybox={}", image.display()));
            server.await_node(name);

            let metadata = json!({"name": name, "labels": {"app": name}});
            let web = container("c", "hostname > index.html; httpd", json!({}));
            let pod = json!({
                "apiVersion": "v1", "kind": "Pod", "metadata": metadata,
                "spec": {"nodeName": name, "terminationGracePeriodSeconds": 0, "containers": [web]},
            });
            let service = json!({
                "apiVersion": "v1", "kind": "Service", "metadata": metadata,
                "spec": {
                    "type": "NodePort", "sessionAffinity": "ClientIP", "selector": {"app": name},
                    "ports": [{"port": 80, "nodePort": node_port}],
                },
            });
            server.apply(&format!("{pod}{service}"));
        }

        let policy = json!({
            "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "web"},
            "spec": {"podSelector": {}, "ingress": [{"ports": [{"port": 80}]}]},
        });
        server.apply(&policy.to_string());
        server.kubectl("wait --for=condition=Ready --timeout=60s pods --all");
    }

    /// Each pod reaches the other by DNS, and the guarded machine forwards a node port.
    #[track_caller]
    fn await_service(&self) {
        for (from, to) in [("guarded", "other"), ("other", "guarded")] {
            let ask = format!("exec {from} -- timeout 1 wget -qO- http://{to} || true");
            await_eq(|| self.guarded.kubectl(&ask), &format!("{to}\n"));
        }

        let mut curl = std::process::Command::new("curl");
        curl.args(["--silent", "--max-time", "1", "--noproxy", "*"])
            .arg(format!("{}:{NODE_PORT}", self.guarded.address));
        await_eq(|| text(&curl.output().unwrap().stdout), "other\n");
    }

    fn reaches_closed_port(&self) -> bool {
        let address = SocketAddr::from((self.guarded.link.address, CLOSED_PORT));
        TcpStream::connect_timeout(&address, CONNECT_TIMEOUT).is_ok()
    }

    /// An administrator saves the ruleset, and the next boot loads it.
    fn saved_ruleset_loads(&self, debian: &Debian<'_>) {
        let loaded = debian.succeed(
            "nft --json list ruleset >/dev/null; nft list ruleset >/etc/nftables.conf
            unshare --net sh -ec 'nft --file /etc/nftables.conf; nft list tables'",
        );

        assert!(loaded.contains("kontiki_kontiki0_services"), "{loaded}");
        assert!(loaded.contains("kontiki_kontiki0_policies"), "{loaded}");
    }
}
