//! Pods on a machine that they share with firewalls, udev and an administrator.
//!
//! xtask: slow, needs curl iptables nftables

use serde_json::json;

use crate::support::dev::TIMEOUT;
use crate::support::images::busybox_image;
use crate::support::machines::{Machine, Network};
use crate::support::{await_eq, text, wait_for};

/// What Docker and ufw leave.
const CLOSE: &str = "iptables-nft -A INPUT -i lo -j ACCEPT; iptables-nft -A INPUT -m conntrack --ctstate ESTABLISHED -j ACCEPT; \
                     iptables-nft -P INPUT DROP; iptables-nft -P FORWARD DROP";

/// One machine with the pods `client`, `web` and `private`, which a policy isolates.
struct Host(Machine);

#[test]
fn pods_keep_their_network_whatever_else_changes_it() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let host = Host(Machine::boot(&mut network, dir.path(), "node"));
    host.administer(&format!("ip link set eth0 mtu 1400; {CLOSE}"));
    let join = &host
        .0
        .create_cluster("--pod-network=10.244.0.0/16,fd00:244::/56")[1];
    host.0.spawn_agent(&format!(
        "{join} --image busybox={}",
        busybox_image(dir.path()).display()
    ));
    host.start_pods();
    assert_eq!(host.in_client("cat /sys/class/net/eth0/mtu"), "1340\n");

    host.await_health();
    host.damage_is_repaired();
    host.a_closed_ruleset_gets_a_condition_with_its_remedy();
    host.a_host_port_stays_with_its_pod_through_a_restart();
    host.0.lose_pods();
    assert!(
        !host
            .administer("iptables-nft -S; iptables-legacy -S")
            .contains("kontiki")
    );
}

impl Host {
    fn administer(&self, script: &str) -> String {
        self.0
            .succeed(&format!("set -e; PATH=$PATH:/usr/sbin; {script}"))
    }

    fn in_client(&self, script: &str) -> String {
        self.0
            .kubectl(&format!("exec client -- sh -c '{script}' || true"))
    }

    fn start_pods(&self) {
        self.0.await_node("node");
        // Older than the pod whose port it will ask for.
        self.0.kubectl("create service clusterip rival --tcp 8080");
        let policy = json!({
            "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": "private"},
            "spec": {"podSelector": {"matchLabels": {"app": "private"}}},
        });
        let pods = [pod("client", 0), pod("web", 8080), pod("private", 0)];
        self.0.apply(&format!("{policy}{}", pods.concat()));
        self.0.kubectl("expose pod web --port 80");
        self.0
            .kubectl("wait --for=condition=Ready --timeout=60s pods --all");
        // The client's frames for `private` go straight to it, as those of a packet socket can.
        let mac = self
            .0
            .kubectl("exec private -- cat /sys/class/net/eth0/address");
        let address = self.address("private", 0);
        self.0.kubectl(&format!(
            "exec client -- sh -ec 'ip route add {address} dev eth0; arp -s {address} {mac}'"
        ));
    }

    fn address(&self, pod: &str, index: usize) -> String {
        self.0.kubectl(&format!(
            "get pod {pod} -o jsonpath={{.status.podIPs[{index}].ip}}"
        ))
    }

    /// The client reaches `web` by DNS and its Service, and by IPv6; and it does not reach
    /// `private`.
    #[track_caller]
    fn await_health(&self) {
        let (web, private) = (self.address("web", 1), self.address("private", 0));
        let ask =
            format!("for to in web [{web}] {private}; do timeout 1 wget -qO- http://$to; done");
        await_eq(|| self.in_client(&ask), "web\nweb\n");
    }

    fn damage_is_repaired(&self) {
        for damage in [
            &format!("nft flush ruleset; {CLOSE}"),
            "iptables-nft -F FORWARD; iptables-legacy -P FORWARD DROP; ip6tables-nft -A FORWARD -j REJECT",
            "nft flush table ip kontiki_kontiki0_policies; echo 0 > /proc/sys/net/ipv4/ip_forward",
            "ip link delete kontiki0",
            "for on in /proc/sys/net/bridge/bridge-nf-call-ip*; do ! test -e $on || echo $((1 - $(cat $on))) > $on; done",
            "ip route delete 10.244.0.0/24; for port in $(ip -o link | grep -o 'kp[0-9a-f]*'); do ip link set $port down; done",
        ] {
            println!("after {damage}");
            self.administer(damage);
            self.await_health();
        }
    }

    fn a_closed_ruleset_gets_a_condition_with_its_remedy(&self) {
        let condition = |field| {
            self.0.kubectl(&format!(
                "get node node -o 'jsonpath={{.status.conditions[?(@.type==\"FirewallBlocksPods\")].{field}}}'"
            ))
        };
        self.administer(
            "nft 'add table inet wall; add chain inet wall out { type filter hook forward priority 0; policy drop; }'",
        );
        await_eq(|| condition("status"), "True");
        let (message, check) = (condition("message"), self.0.run("kontiki check"));
        assert!(
            !check.status.success() && text(&check.stdout).contains(&message),
            "{}",
            text(&check.stdout)
        );
        self.administer(message.split_once("Run: ").unwrap().1);
        await_eq(|| condition("status"), "False");
        self.await_health();
        assert!(!text(&self.0.run("kontiki check").stdout).contains("modprobe"));
    }

    fn a_host_port_stays_with_its_pod_through_a_restart(&self) {
        let address = &self.0.address;
        self.0.kubectl(&format!(
            "patch service rival -p '{}'",
            json!({"spec": {"externalIPs": [address]}})
        ));
        let await_conflict = |from: usize| {
            wait_for("a conflict", TIMEOUT, || {
                self.0.logged("agent")[from..].find("8080/TCP is not served")
            });
        };
        await_conflict(0);
        self.0.stop("agent");
        let before = self.0.logged("agent").len();
        self.0.spawn_agent("kontiki node-agent");
        await_conflict(before);
        assert!(
            !self
                .0
                .logged("agent")
                .contains("0.0.0.0:8080/TCP is not served")
        );
        await_eq(
            || {
                text(
                    &self
                        .0
                        .run(&format!("curl --silent --max-time 1 {address}:8080"))
                        .stdout,
                )
            },
            "web\n",
        );
    }
}

fn pod(name: &str, host_port: u16) -> String {
    let container = json!({
        "name": "c", "image": "busybox", "imagePullPolicy": "Never", "ports": [{"containerPort": 80, "hostPort": host_port}],
        "command": ["sh", "-c", "hostname > index.html; httpd -f"],
        "securityContext": {"capabilities": {"add": ["NET_ADMIN"]}},
    });
    let spec = json!({"terminationGracePeriodSeconds": 0, "containers": [container]});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"app": name}}, "spec": spec})
        .to_string()
}
