//! Machines with a pod each, in networks of their own, which are removed on drop.

use std::fs::File;
use std::io::Write as _;
use std::net::{IpAddr, TcpListener};
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

use kontiki_bench::netns::{self, Link};
use kontiki_node_agent::config::Mode;
use kontiki_node_agent::network::routes::kernel::{Links, PodRoutes};
use kontiki_node_agent::network::routes::table::{Node, OwnNode, routes};
use kontiki_node_agent::network::routes::{Network, Networks};
use kontiki_node_agent::runtime::plan::Sandbox;
use kontiki_node_agent::runtime::{Runtime, RuntimeConfig};

use crate::support::sandbox;

/// Where pods listen. They send the client's address, and then what it sends.
pub const PORT: u16 = 7000;

static NEXT: AtomicU32 = AtomicU32::new(0);

/// Three machines and a router. The test's thread runs on the router.
pub struct Site {
    pub machines: [Machine; 3],
    mode: Mode,
    _router: netns::Network,
}

pub struct Machine {
    pub name: &'static str,
    pub link: Link,
    pub address: IpAddr,
    pub range: Network,
    ranges: Networks,
    pub pod: IpAddr,
    pub pod_ipv6: IpAddr,
    sandbox: Sandbox,
    config: RuntimeConfig,
    executor: Option<tokio::runtime::Runtime>,
}

impl Site {
    pub fn build(mode: Mode) -> Self {
        let mut router = netns::Network::enter().unwrap();
        std::fs::write("/proc/sys/net/ipv4/ip_forward", "1").unwrap();

        let machines = [
            Machine::boot("first", router.link().unwrap()),
            Machine::boot("second", router.link().unwrap()),
            Machine::boot("third", router.distant_link().unwrap()),
        ];
        Self {
            machines,
            mode,
            _router: router,
        }
    }

    /// Does what the machine's agent does when it sees these other nodes.
    pub fn route(&self, machine: &Machine, others: &[&Machine]) {
        let node = |machine: &Machine| Node {
            address: machine.address,
            pods: machine.ranges,
            key: (self.mode == Mode::WireGuard).then(|| machine.wireguard_key().unwrap()),
            link: Network::new(machine.address, 24).filter(|_| self.mode != Mode::Vxlan),
        };
        let (others, own): (Vec<Node>, Node) = (
            others.iter().map(|other| node(other)).collect(),
            node(machine),
        );
        machine.inside(|| {
            let addresses = Links::read().unwrap().addresses();
            let own = OwnNode {
                mode: self.mode,
                node: own,
                addresses,
            };
            PodRoutes::new(&machine.config.bridge)
                .replace(&own, &routes(&own, &others))
                .unwrap();
        });
    }

    pub fn route_all(&self) {
        let [first, second, third] = &self.machines;
        for (machine, others) in [
            (first, [second, third]),
            (second, [first, third]),
            (third, [first, second]),
        ] {
            self.route(machine, &others);
        }
    }

    pub fn pairs(&self) -> impl Iterator<Item = (&Machine, &Machine)> {
        let pairs = self
            .machines
            .iter()
            .flat_map(|from| self.machines.iter().map(move |to| (from, to)));
        pairs.filter(|(from, to)| from.name != to.name)
    }
}

impl Machine {
    fn boot(name: &'static str, link: Link) -> Self {
        let [.., host] = link.address.octets();
        let ranges: Networks = format!("10.244.{host}.0/24,fd00:{host}::/64")
            .parse()
            .unwrap();
        let tag = format!(
            "{}-net{}",
            std::process::id(),
            NEXT.fetch_add(1, Ordering::Relaxed)
        );
        let config = RuntimeConfig {
            run_dir: PathBuf::from(format!("/run/kontiki-test-{tag}")),
            cgroup_parent: PathBuf::from(format!("kontiki-test-{tag}")),
            bridge: "kontiki0".to_owned(),
            cni: None,
            shim_command: Some(vec![env!("CARGO_BIN_EXE_kontiki-shim").to_owned()]),
        };

        let start_pod = || {
            // As strict as some distributions are.
            std::fs::write("/proc/sys/net/ipv4/conf/all/rp_filter", "1").unwrap();
            add_default_route(&link);

            // Its threads stay in this network.
            let executor = tokio::runtime::Builder::new_multi_thread()
                .worker_threads(1)
                .enable_all()
                .build()
                .unwrap();
            let sandbox = executor.block_on(async {
                let runtime = Runtime::open(config.clone()).await.unwrap();
                runtime.set_pod_cidr(ranges).await.unwrap();
                runtime.create_sandbox(sandbox(name)).await.unwrap()
            });
            Ok((executor, sandbox))
        };
        let (executor, sandbox) = link.inside(start_pod).unwrap();

        let machine = Self {
            name,
            address: link.address.into(),
            link,
            range: ranges.ipv4,
            ranges,
            pod: sandbox.ip.unwrap(),
            pod_ipv6: sandbox.second_ip.unwrap(),
            sandbox,
            config,
            executor: Some(executor),
        };
        machine.listen();
        machine
    }

    fn listen(&self) {
        let listener = self.inside_pod(|| TcpListener::bind(("::", PORT)).unwrap());
        std::thread::spawn(move || {
            for connection in listener.incoming() {
                let mut connection = connection.unwrap();
                std::thread::spawn(move || {
                    let IpAddr::V6(client) = connection.peer_addr()?.ip() else {
                        panic!("the socket is for IPv6")
                    };
                    connection.write_all(&client.octets())?;
                    std::io::copy(&mut connection.try_clone()?, &mut connection)
                });
            }
        });
    }

    pub fn inside<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        self.link.inside(|| Ok(work())).unwrap()
    }

    pub fn inside_pod<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        let namespace = File::open(format!("/proc/{}/ns/net", self.sandbox.shim_pid)).unwrap();
        netns::inside(namespace, work).unwrap()
    }

    pub fn wireguard_key(&self) -> std::io::Result<[u8; 32]> {
        self.inside(|| PodRoutes::new(&self.config.bridge).wireguard_key())
    }

    pub fn routes(&self) -> String {
        self.inside(|| busybox("ip route"))
    }

    pub fn interfaces(&self) -> String {
        self.inside(|| busybox("ip link"))
    }

    /// Ignores packets with these sources, as virtual networks of some clouds do.
    pub fn drop_from(&self, range: Network) {
        self.inside(|| busybox(&format!("ip route replace blackhole {range} metric 1")));
    }

    /// Starts another pod, as a restarted agent does, and returns its address.
    pub fn add_pod(&self, name: &str) -> IpAddr {
        let start = async {
            let runtime = Runtime::open(self.config.clone()).await.unwrap();
            runtime.recover().await.unwrap();
            runtime.set_pod_cidr(self.ranges).await.unwrap();
            runtime.create_sandbox(sandbox(name)).await.unwrap()
        };
        let executor = self.executor.as_ref().unwrap();
        self.inside(|| executor.block_on(start)).ip.unwrap()
    }

    /// Takes the machine's interface down and up again.
    pub fn flap(&self) {
        self.inside(|| {
            busybox("ip link set eth0 down");
            busybox("ip link set eth0 up");
            add_default_route(&self.link);
        });
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        let executor = self.executor.take();
        let config = self.config.clone();
        let has_failed = std::thread::panicking();

        self.inside(|| {
            executor.unwrap().block_on(async {
                let runtime = Runtime::open(config).await.unwrap();
                for pod in runtime.recover().await.unwrap() {
                    runtime.remove_sandbox(&pod.plan.pod_uid).await.unwrap();
                }
                runtime.tear_down().await.unwrap();
            });
            let left = busybox("ip link");
            // A second panic would end the process, and leave the other machines behind.
            assert!(has_failed || !left.contains("kontiki0"), "{left}");
        });
    }
}

fn add_default_route(link: &Link) {
    busybox(&format!("ip route add default via {}", link.gateway()));
}

pub fn busybox(arguments: &str) -> String {
    let output = Command::new("/bin/busybox")
        .args(arguments.split(' '))
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "{arguments}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8(output.stdout).unwrap()
}
