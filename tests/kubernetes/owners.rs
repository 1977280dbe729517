//! A seeded story on a real machine: while `shop` and a program of the machine come and go, and the
//! agent restarts, `other` tries to take their ports and their host. The agent's own tests play many
//! more such stories on a model.
//!
//! xtask: slow, needs busybox-static curl

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::json;

use crate::support::dev::TIMEOUT;
use crate::support::images::busybox_image;
use crate::support::machines::{Machine, Network};
use crate::support::{await_eq, text, wait_for};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Holder {
    Program,
    HostPort,
    LoadBalancer,
    Ingress,
}

impl Holder {
    const ALL: [Self; 4] = [
        Self::Program,
        Self::HostPort,
        Self::LoadBalancer,
        Self::Ingress,
    ];

    fn port(self) -> u16 {
        match self {
            Self::Program => 22,
            Self::HostPort => 8080,
            Self::LoadBalancer => 8081,
            Self::Ingress => 80,
        }
    }
}

struct Node(Machine);

#[test]
fn a_port_or_a_host_passes_to_another_tenant_only_when_an_administrator_releases_it() {
    let dir = tempfile::tempdir().unwrap();
    let mut network = Network::enter().unwrap();
    let node = Node(Machine::boot(&mut network, dir.path(), "node"));
    let join = &node.0.create_cluster("")[1];
    let image = busybox_image(dir.path());
    node.0
        .spawn_agent(&format!("{join} --image busybox={}", image.display()));
    node.0.await_node("node");
    node.start_tenants();

    for holder in Holder::ALL {
        node.arrive(holder);
        let port = holder.port();
        node.0.kubectl(&format!(
            "-n other expose pod site --name waits-{port} --type LoadBalancer --port {port} --target-port 80"
        ));
    }
    node.0.kubectl(
        "-n other create ingress rest --rule 'other.example/=site:80' --default-backend site:80",
    );
    // A program counts as an owner once the agent has seen it.
    wait_for("the program's entry", TIMEOUT, || {
        node.0.kubectl("get node node -o yaml").find(":22/TCP")
    });

    let mut present = Holder::ALL.to_vec();
    for seed in 0..3 {
        let mut random = StdRng::seed_from_u64(seed);
        for _ in 0..6 {
            let holder = *Holder::ALL.choose(&mut random).unwrap();
            println!("seed {seed}: {holder:?} changes, of {present:?}");
            if present.contains(&holder) {
                node.leave(holder);
                present.retain(|other| *other != holder);
            } else {
                node.arrive(holder);
                present.push(holder);
            }
            if random.random_ratio(1, 4) {
                node.0.stop("agent");
                node.0.spawn_agent("kontiki node-agent");
            }

            node.grab(holder);
            for holder in Holder::ALL {
                assert_ne!(node.answer(holder), "other\n", "{holder:?}");
            }
        }
    }

    for holder in present {
        node.leave(holder);
    }
    node.0.kubectl("-n other delete service waits-80");
    for holder in Holder::ALL {
        let release_and_ask = || {
            node.0
                .kubectl("annotate nodes --all --overwrite kontiki/owners=release");
            node.answer(holder)
        };
        await_eq(release_and_ask, "other\n");
    }
    node.0.lose_pods();
}

impl Node {
    fn start_tenants(&self) {
        for tenant in ["shop", "other"] {
            self.0.kubectl(&format!("create namespace {tenant}"));
            self.0.apply(&pod(tenant, "site", 0));
            self.0
                .kubectl(&format!("-n {tenant} expose pod site --port 80"));
        }
        self.0
            .kubectl("wait --for=condition=Ready --timeout=60s pods --all -A");
    }

    fn arrive(&self, holder: Holder) {
        match holder {
            Holder::Program => {
                self.0.succeed("echo shop > ~/index.html");
                self.0.spawn("program", "busybox httpd -f -p 0.0.0.0:22 -h ~");
            }
            Holder::HostPort => self.0.apply(&pod("shop", "ported", holder.port())),
            Holder::LoadBalancer => drop(self.0.kubectl(
                "-n shop expose pod site --name balanced --type LoadBalancer --port 8081 --target-port 80",
            )),
            Holder::Ingress => drop(self.0.kubectl("-n shop create ingress site --rule 'shop.example/*=site:80'")),
        }
        await_eq(|| self.answer(holder), "shop\n");
    }

    fn leave(&self, holder: Holder) {
        match holder {
            Holder::Program => self.0.kill("program"),
            Holder::HostPort => drop(self.0.kubectl("-n shop delete pod ported")),
            Holder::LoadBalancer => drop(self.0.kubectl("-n shop delete service balanced")),
            Holder::Ingress => drop(self.0.kubectl("-n shop delete ingress site")),
        }
        wait_for("the holder to go", TIMEOUT, || {
            (self.answer(holder) != "shop\n").then_some(())
        });
    }

    /// The API may refuse the claim, or leave that to the node.
    fn grab(&self, holder: Holder) {
        let port = holder.port();
        let claim = match holder {
            Holder::Ingress => "create ingress grabs --rule 'shop.example/*=site:80'".to_owned(),
            _ => format!(
                "expose pod site --name grabs-{port} --external-ip {} --port {port} --target-port 80",
                self.0.address
            ),
        };
        self.0.kubectl(&format!("-n other {claim} || true"));
    }

    fn answer(&self, holder: Holder) -> String {
        let url = format!("{}:{}", self.0.address, holder.port());
        let curl = format!("curl --silent --max-time 1 --header 'Host: shop.example' {url}");
        text(&self.0.run(&curl).stdout)
    }
}

fn pod(tenant: &str, name: &str, host_port: u16) -> String {
    let container = json!({
        "name": "c", "image": "busybox", "imagePullPolicy": "Never", "ports": [{"containerPort": 80, "hostPort": host_port}],
        "command": ["sh", "-c", format!("echo {tenant} > index.html; exec httpd -f")],
    });
    let metadata = json!({"namespace": tenant, "name": name, "labels": {"app": name}});
    let spec = json!({"terminationGracePeriodSeconds": 1, "containers": [container]});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}).to_string()
}
