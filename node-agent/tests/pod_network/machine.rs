//! Machines with a pod each, in networks of their own, which are removed on drop.

use std::fs::File;
use std::io::Write as _;
use std::net::{IpAddr, TcpListener};
use std::os::fd::AsFd as _;
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

use kontiki_node_agent::config::Mode;
use kontiki_node_agent::network::routes::kernel::{Links, PodRoutes};
use kontiki_node_agent::network::routes::table::{Node, OwnNode, routes};
use kontiki_node_agent::network::routes::{Network, Networks};
use kontiki_node_agent::runtime::plan::Sandbox;
use kontiki_node_agent::runtime::{Netlink, Runtime, RuntimeConfig, unshare_network_of_thread};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::support::sandbox;

/// Where pods listen. They send the client's address, and then what it sends.
pub const PORT: u16 = 7000;

static NEXT: AtomicU32 = AtomicU32::new(0);

/// Three machines and a router.
pub struct Site {
    pub machines: [Machine; 3],
    router: File,
    mode: Mode,
}

pub struct Machine {
    pub name: &'static str,
    /// Number of the link to which the machine is connected.
    pub link: u8,
    pub address: IpAddr,
    pub range: Network,
    ranges: Networks,
    pub pod: IpAddr,
    pub pod_ipv6: IpAddr,
    sandbox: Sandbox,
    network: File,
    config: RuntimeConfig,
    executor: Option<tokio::runtime::Runtime>,
}

impl Site {
    pub fn build(mode: Mode) -> Self {
        let router = new_network();
        in_network(&router, || {
            std::fs::write("/proc/sys/net/ipv4/ip_forward", "1").unwrap();
            for link in [1, 2] {
                let mut netlink = Netlink::open().unwrap();
                netlink
                    .create_bridge(&format!("link{link}"), [2, 0, 0, 0, 0, link])
                    .unwrap();
                let index = netlink.index(&format!("link{link}")).unwrap().unwrap();
                netlink
                    .add_address(index, IpAddr::from([192, 168, link, 1]), 24)
                    .unwrap();
                netlink.set_up(index).unwrap();
            }
        });
        let machine = |name, link, host| Machine::connect(&router, name, link, host);
        let machines = [
            machine("first", 1, 2),
            machine("second", 1, 3),
            machine("third", 2, 4),
        ];
        Self {
            machines,
            router,
            mode,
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

    pub fn inside_router<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        in_network(&self.router, work)
    }
}

impl Machine {
    fn connect(router: &File, name: &'static str, link: u8, host: u8) -> Self {
        let (network, address) = (new_network(), IpAddr::from([192, 168, link, host]));
        in_network(router, || {
            let mut netlink = Netlink::open().unwrap();
            let bridge = netlink.index(&format!("link{link}")).unwrap().unwrap();
            netlink
                .create_veth(name, bridge, "eth0", network.as_fd())
                .unwrap();
            let port = netlink.index(name).unwrap().unwrap();
            netlink.set_up(port).unwrap();
        });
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
        let (executor, sandbox) = in_network(&network, || {
            // As strict as some distributions are.
            std::fs::write("/proc/sys/net/ipv4/conf/all/rp_filter", "1").unwrap();
            let mut netlink = Netlink::open().unwrap();
            let interface = netlink.index("eth0").unwrap().unwrap();
            netlink.add_address(interface, address, 24).unwrap();
            netlink.set_up(interface).unwrap();
            busybox(&format!("ip route add default via 192.168.{link}.1"));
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
            (executor, sandbox)
        });
        let (range, pod, pod_ipv6) = (ranges.ipv4, sandbox.ip.unwrap(), sandbox.second_ip.unwrap());
        let machine = Self {
            name,
            link,
            address,
            range,
            ranges,
            pod,
            pod_ipv6,
            sandbox,
            network,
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
        in_network(&self.network, work)
    }

    pub fn inside_pod<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        in_network(
            &File::open(format!("/proc/{}/ns/net", self.sandbox.shim_pid)).unwrap(),
            work,
        )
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

    /// Takes the machine's interface down and up again.
    pub fn flap(&self) {
        self.inside(|| {
            let mut netlink = Netlink::open().unwrap();
            let interface = netlink.index("eth0").unwrap().unwrap();
            netlink.set_down(interface).unwrap();
            netlink.set_up(interface).unwrap();
            busybox(&format!("ip route add default via 192.168.{}.1", self.link));
        });
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        let (executor, config, has_failed) = (
            self.executor.take(),
            self.config.clone(),
            std::thread::panicking(),
        );
        in_network(&self.network, || {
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

fn new_network() -> File {
    let create = || {
        unshare_network_of_thread().unwrap();
        let mut netlink = Netlink::open().unwrap();
        let loopback = netlink.index("lo").unwrap().unwrap();
        netlink.set_up(loopback).unwrap();
        File::open("/proc/thread-self/ns/net").unwrap()
    };
    std::thread::spawn(create).join().unwrap()
}

fn in_network<T: Send>(network: &File, work: impl FnOnce() -> T + Send) -> T {
    let enter = || {
        move_into_link_name_space(network.as_fd(), Some(LinkNameSpaceType::Network)).unwrap();
        work()
    };
    std::thread::scope(|scope| {
        scope
            .spawn(enter)
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

fn busybox(arguments: &str) -> String {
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
