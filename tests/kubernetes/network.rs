//! The pod network across machines: routes and tunnels, dual stack, load balancers, policies and
//! CNI plugins.
//!
//! xtask: slow, needs containernetworking-plugins curl nftables redis-tools

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

use crate::support::dev::{Dev, TIMEOUT};
use crate::support::images::{busybox_image, image_of};
use crate::support::machines::{Machine, Network};
use crate::support::{KONTIKI, await_eq, client, succeed, text, wait_for};

const DUAL_STACK: [&str; 2] = [
    "--pod-network=10.244.0.0/16,fd00:244::/56",
    "--service-network=10.96.0.0/16,fd00:96::/112",
];
const BOOK: &str = "http://10.0.0.201/cgi-bin/book";

/// The test's thread is the router. `far` is behind it, and the other machines share a link.
struct Site {
    left: Machine,
    right: Machine,
    far: Machine,
    server: Machine,
}

#[test]
fn a_guestbook_runs_across_a_router_behind_a_load_balancer() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let site = Site::build(&mut network, dir.path());
    site.server.apply(include_str!("network/guestbook.yaml"));
    site.await_page(&format!("{BOOK}?ada"), "ada\n");
    site.replication_survives_faults();
    site.only_source_ranges_get_in();
    site.the_address_moves_to_the_node_with_the_pod();
}

impl Site {
    fn build(network: &mut Network, dir: &Path) -> Self {
        let [server, left, right, far] =
            ["server", "left", "right", "far"].map(|name| Machine::boot(network, dir, name));
        router(
            "ip address add 10.0.1.1/24 dev bridge; cd /proc/sys/net/ipv4; echo 1 > ip_forward; echo 0 | tee conf/*/send_redirects",
        );
        far.succeed(
            "ip address flush eth0 && ip address add 10.0.1.2/24 dev eth0 && ip route add default via 10.0.1.1",
        );
        let image = image_of(
            dir,
            &["redis:7"],
            &[
                ("redis-server", client("redis-check-rdb")),
                ("redis-cli", client("redis-cli")),
            ],
        );
        let flags = format!(
            "{} --load-balancer-pool=10.0.0.200/30 --node-grace=60",
            DUAL_STACK.join(" ")
        );
        let join = format!(
            "{} --image redis:7={}",
            server.create_cluster(&flags)[1],
            image.display()
        );
        [&left, &right, &far]
            .into_iter()
            .for_each(|node| node.spawn_agent(&join));
        ["left", "right", "far"]
            .into_iter()
            .for_each(|node| server.await_node(node));
        Self {
            left,
            right,
            far,
            server,
        }
    }

    /// The server's machine has no agent, so it is an ordinary client.
    #[track_caller]
    fn await_page(&self, url: &str, expected: &str) {
        await_eq(
            || {
                text(
                    &self
                        .server
                        .run(&format!(
                            "curl --silent --connect-timeout 1 --max-time 10 '{url}'"
                        ))
                        .stdout,
                )
            },
            expected,
        );
    }

    fn patch_frontend(&self, spec: &serde_json::Value) {
        self.server.kubectl(&format!(
            "patch service frontend -p '{}'",
            json!({"spec": spec})
        ));
    }

    /// The follower's one connection passes a Service, a tunnel and the router.
    fn replication_survives_faults(&self) {
        let connection = || {
            self.server
                .kubectl("exec leader -- redis-cli client list type replica | cut -d ' ' -f 1,2")
        };
        let before = connection();
        assert!(before.contains("addr=10.244."), "{before}");
        router(
            "/usr/sbin/nft 'add table loss; add chain loss c { type filter hook forward priority 0; numgen random mod 10 0 drop; }'",
        );
        self.await_page(&format!("{BOOK}?bob"), "ada\nbob\n");
        router("/usr/sbin/nft delete table loss");
        self.far.link.cut().unwrap();
        assert!(
            !self
                .server
                .run(&format!("curl --max-time 2 '{BOOK}?cy'"))
                .status
                .success()
        );
        self.await_page(BOOK, "ada\nbob\n");
        self.far.link.mend().unwrap();
        for node in [&self.right, &self.far] {
            node.stop("agent");
            node.spawn_agent("kontiki node-agent");
        }
        // Only a running agent answers.
        for pod in ["follower", "leader"] {
            await_eq(
                || {
                    self.server
                        .kubectl(&format!("exec {pod} -- redis-cli -h leader ping || true"))
                },
                "PONG\n",
            );
        }
        self.await_page(&format!("{BOOK}?cy"), "ada\nbob\ncy\n");
        assert_eq!(connection(), before);
    }

    fn only_source_ranges_get_in(&self) {
        self.patch_frontend(&json!({"loadBalancerSourceRanges": ["10.0.0.1/32", "192.0.2.0/24"]}));
        self.await_page(BOOK, "");
        router(&format!("curl --fail --max-time 30 {BOOK}"));
        self.patch_frontend(&json!({"loadBalancerSourceRanges": null}));
    }

    fn the_address_moves_to_the_node_with_the_pod(&self) {
        let announcer = || {
            self.server
                .kubectl("get service frontend -o jsonpath={.status.conditions[0].message}")
        };
        self.server
            .kubectl("label node left node.kubernetes.io/exclude-from-external-load-balancers=");
        await_eq(announcer, "node right answers ARP for the address");
        let url = "http://10.0.0.201/cgi-bin/client";
        self.await_page(url, &format!("[::ffff:{}]\n", self.right.address));
        self.server
            .kubectl("label node left node.kubernetes.io/exclude-from-external-load-balancers-");
        self.patch_frontend(
            &json!({"externalTrafficPolicy": "Local", "healthCheckNodePort": 30000}),
        );
        self.await_page(url, &format!("[::ffff:{}]\n", self.server.address));
        for (node, status) in [(&self.left, "200"), (&self.right, "503")] {
            let check = format!(
                "curl --silent --output /dev/null --write-out %{{http_code}} {}:30000",
                node.address
            );
            await_eq(|| text(&self.server.run(&check).stdout), status);
        }
    }
}

fn router(script: &str) {
    succeed(Command::new("sh").args(["-ec", script]));
}

/// A row for each source, and a column for each destination: whether its ports 80 and 81 answer.
/// The pods `a` to `d` are on the first node.
const VERDICTS: &str = "
       a  b  c  d  e  f  g  h
    a  ++ +- ++ ++ ++ ++ ++ ++
    b  -- ++ ++ ++ ++ ++ ++ ++
    c  -- -- ++ ++ ++ ++ ++ ++
    d  -- -- -+ ++ -+ -+ -+ -+
    e  -- -- -- -- ++ -- -- --
    f  -- +- -- ++ ++ ++ ++ ++
    g  -- -- -- ++ ++ ++ ++ ++
    h  -- -- -- ++ ++ ++ ++ ++";

// xtask: guard
#[test]
fn policies_give_the_same_verdicts_for_both_families() {
    let mut dev = Dev::start_by(Command::new(KONTIKI), 1, 2, &DUAL_STACK);
    let kubectl = dev.kubectl();
    let range = |index| kubectl.field("node/node-2", &format!(".spec.podCIDRs[{index}]"));
    kubectl.file(
        "create",
        &include_str!("network/policies.yaml")
            .replace("SECOND_IPV4", &range(0))
            .replace("SECOND_IPV6", &range(1)),
    );
    let pods = ('a'..='h').map(|name| {
        web_server(
            &name.to_string(),
            if name <= 'd' { "node-1" } else { "node-2" },
        )
    });
    kubectl.file("create", &pods.collect::<String>());
    kubectl.run(&[
        "wait",
        "--for=condition=Ready",
        "--timeout=60s",
        "pods",
        "--all",
    ]);
    let addresses = [0, 1]
        .map(|family| kubectl.field("pods", &format!(".items[*].status.podIPs[{family}].ip")))
        .join(" ");
    let probe = format!(
        "n=10; for ip in {addresses}; do for port in 80 81; do n=$((n + 1))
             (nc -w 1 $ip $port </dev/null >/dev/null 2>&1 && printf + || printf -) > /tmp/$n &
         done; done; wait; cat /tmp/??"
    );
    for row in VERDICTS.lines().skip(2) {
        let (source, expected) = row.trim().split_at(1);
        let verdicts = || {
            format!(
                "{source} {}",
                kubectl.run(&["exec", source, "--", "sh", "-c", &probe])
            )
        };
        await_eq(
            verdicts,
            &format!("{source} {}", expected.replace(' ', "").repeat(2)),
        );
    }
    dev.stop();
}

#[test]
fn cni_plugins_connect_pods_that_services_and_dns_still_work_for() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let node = Machine::boot(&mut network, dir.path(), "node");
    let (join, image, here) = (
        &node.create_cluster("")[1],
        busybox_image(dir.path()),
        dir.path().display(),
    );
    let agent = format!(
        "{join} --image busybox={} --network cni --cni-conf-dir {here} --cni-bin-dir {}",
        image.display(),
        crate::support::programs::cni_plugins()
    );
    node.spawn_agent(&agent);
    let ready =
        r#"get nodes -o 'jsonpath={.items[*].status.conditions[?(@.type=="Ready")].reason}'"#;
    await_eq(|| node.kubectl(ready), "KubeletNotReady");

    node.apply(
        &["web", "client"]
            .map(|name| web_server(name, "node"))
            .concat(),
    );
    wait_for("an event", TIMEOUT, || {
        node.kubectl("get events")
            .contains("has no configuration")
            .then_some(())
    });
    node.kubectl("annotate pod client kubernetes.io/ingress-bandwidth=10M");
    let ipam = json!({"type": "host-local", "routes": [{"dst": "0.0.0.0/0"}]});
    let plugins = json!([{"type": "ptp", "ipam": ipam, "capabilities": {"ipRanges": true}}, {"type": "tuning", "mtu": 1300},
        {"type": "bandwidth", "capabilities": {"bandwidth": true}}]);
    let configuration = json!({"cniVersion": "0.4.0", "name": "pods", "plugins": plugins});
    std::fs::write(dir.path().join("pods.conflist"), configuration.to_string()).unwrap();
    node.await_node("node");
    node.kubectl("expose pod web --port 80");
    await_eq(
        || {
            node.kubectl("exec client -- sh -c 'timeout 5 wget -qO- web && cat /sys/class/net/eth0/mtu' || true")
        },
        "web\n1300\n",
    );
    let queues = node.succeed("tc qdisc");
    assert_eq!(queues.matches("rate 10Mbit").count(), 1, "{queues}");

    let leases = || {
        node.succeed("ls /var/lib/cni/networks/pods")
            .matches("10.244.")
            .count()
            .to_string()
    };
    assert_eq!(leases(), "2");
    node.kubectl("delete pod client");
    await_eq(leases, "1");

    // With another data directory, this removes the sandbox but knows nothing of its address.
    node.kill("agent");
    node.succeed(&format!(
        "kontiki node-agent --only-remove-pods --data-dir /run/none --cgroup-parent {}",
        node.cgroup
    ));
    node.kubectl("delete pod web --force");
    assert_eq!(leases(), "1");
    node.spawn_agent(&agent);
    await_eq(leases, "0");
}

#[test]
fn a_cni_plugin_gets_what_containerd_would_give_it() {
    const PLUGIN: &str = r#"#!/bin/sh
cat > /run/$CNI_COMMAND.json
echo "$CNI_NETNS $(stat -Lc %i "$CNI_NETNS")" > /run/$CNI_COMMAND.netns
echo '{"cniVersion": "0.4.0", "ips": [{"version": "4", "address": "10.244.0.9/24"}]}'
"#;
    const ANNOTATIONS: &str = "io.kubernetes.cri.pod-annotations";

    let dir = tempfile::tempdir().unwrap();
    let plugin = dir.path().join("recorder");
    std::fs::write(&plugin, PLUGIN).unwrap();
    std::fs::set_permissions(&plugin, std::fs::Permissions::from_mode(0o755)).unwrap();
    let capabilities = json!({"dns": true, "cgroupPath": true, ANNOTATIONS: true});
    let configuration = json!({"cniVersion": "0.4.0", "name": "pods", "type": "recorder", "capabilities": capabilities});
    std::fs::write(dir.path().join("pods.conf"), configuration.to_string()).unwrap();

    let mut network = Network::enter().unwrap();
    let node = Machine::boot(&mut network, dir.path(), "node");
    let join = &node.create_cluster("")[1];
    node.spawn_agent(&format!(
        "{join} --image busybox={} --network cni --cni-conf-dir {here} --cni-bin-dir {here}",
        busybox_image(dir.path()).display(),
        here = dir.path().display(),
    ));
    node.await_node("node");

    let mut pod: Value = serde_json::from_str(&web_server("web", "node")).unwrap();
    // A key that the agent reserves must reach the plugin like any other, and nothing else.
    pod["metadata"]["annotations"] = json!({"kontiki/dns": "[]"});
    node.apply(&pod.to_string());
    node.kubectl("wait --for condition=Ready pod/web --timeout 60s");

    let input: Value = serde_json::from_str(&node.succeed("cat /run/ADD.json")).unwrap();
    let given = &input["runtimeConfig"];
    let uid = node.kubectl("get pod web -o jsonpath={.metadata.uid}");
    assert_eq!(given[ANNOTATIONS]["kontiki/dns"], "[]");
    assert_eq!(given["dns"]["Servers"], json!(["10.96.0.10"]));
    assert_eq!(given["dns"]["Searches"][0], "default.svc.cluster.local");
    let cgroup = given["cgroupPath"].as_str().unwrap();
    assert!(
        cgroup.starts_with('/') && cgroup.ends_with(&format!("/pod{uid}")),
        "{cgroup}"
    );

    let inode = node.kubectl("exec web -- stat -Lc %i /proc/self/ns/net");
    let named = format!("/var/run/netns/cni-{uid} {inode}");
    assert_eq!(node.succeed("cat /run/ADD.netns"), named);

    node.kubectl("delete pod web");
    await_eq(|| node.succeed("ls /var/run/netns"), "");
    assert_eq!(node.succeed("cat /run/DEL.netns"), named);
}

fn web_server(name: &str, node: &str) -> String {
    let container = json!({
        "name": "c", "image": "busybox", "imagePullPolicy": "Never", "ports": [{"name": "http", "containerPort": 80}],
        "command": ["sh", "-c", "hostname > index.html; httpd -p 81; httpd -f"],
    });
    let spec =
        json!({"nodeName": node, "terminationGracePeriodSeconds": 0, "containers": [container]});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"app": name}}, "spec": spec})
        .to_string()
}
