//! A node with a pod, between a client outside and another node's pod. Each is a network namespace.

#![allow(clippy::disallowed_methods)]

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::process::Command;
use std::time::Duration;

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::*;
use crate::runtime::unshare_network_of_thread;

/// A node port for the other node's pod and one for its own, a `hostPort`, a load balancer with the
/// same port number on another address, and a cluster IP. The pod is isolated.
const RULES: &str = "table ip services {
    chain translate {
        tcp dport 30001 dnat to 10.244.2.2:80
        tcp dport { 30002, 8080 } dnat to 10.244.1.2:80
        ip daddr 192.0.2.96 dnat to 10.244.2.2
    }
    chain arriving { type nat hook prerouting priority -100; jump translate; }
    chain own { type nat hook output priority -100; jump translate; }
    chain marked { type filter hook prerouting priority 300; ip daddr 10.244.1.2 mark set 0x1000; }
}";

fn shell(script: &str) -> String {
    let output = Command::new("sh").args(["-ec", script]).output().unwrap();
    assert!(output.status.success(), "{script}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

struct Neighbour {
    namespace: File,
    listener: TcpListener,
}

impl Neighbour {
    /// The node gets the first address of the network, and the neighbour the second.
    fn connect(link: &str, network: &str) -> Self {
        let create = || {
            unshare_network_of_thread().unwrap();
            Self {
                namespace: File::open("/proc/thread-self/ns/net").unwrap(),
                listener: TcpListener::bind("0.0.0.0:80").unwrap(),
            }
        };
        let new = std::thread::spawn(create).join().unwrap();

        let path = format!(
            "/proc/{}/fd/{}",
            std::process::id(),
            new.namespace.as_raw_fd()
        );
        shell(&format!(
            "ip link add {link} up type veth peer name eth0 netns {path}
             ip address add {network}.1/24 dev {link}"
        ));
        new.inside(|| {
            shell(&format!(
                "ip link set eth0 up; ip address add {network}.2/24 dev eth0
                 ip route add default via {network}.1"
            ))
        });
        new
    }

    fn inside<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        let enter = || {
            let kind = Some(LinkNameSpaceType::Network);
            move_into_link_name_space(self.namespace.as_fd(), kind).unwrap();
            work()
        };
        std::thread::scope(|scope| scope.spawn(enter).join().unwrap())
    }
}

fn connect(address: &str) -> Option<TcpStream> {
    match TcpStream::connect_timeout(&address.parse().unwrap(), Duration::from_secs(10)) {
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => None,
        result => Some(result.unwrap()),
    }
}

fn rules(extent: Extent) -> Rules {
    let range = |text| BTreeSet::from([Network::parse(text).unwrap()]);
    let tcp = |address: &str, number| Port {
        protocol: Protocol::Tcp,
        number,
        address: address.parse().unwrap(),
    };
    Rules {
        extent,
        own: range("10.244.1.0/24"),
        others: range("10.244.2.0/24"),
        service_ports: [
            tcp("0.0.0.0", 30001),
            tcp("0.0.0.0", 30002),
            tcp("198.51.100.1", 8080),
        ]
        .into(),
    }
}

#[test]
fn a_stale_node_refuses_only_what_may_have_changed_hands() {
    if unshare_network_of_thread().is_err() {
        return eprintln!("skipped: needs root");
    }
    let client = Neighbour::connect("lan", "192.0.2");
    let pod = Neighbour::connect("br0", "10.244.1");
    let other = Neighbour::connect("far", "10.244.2");
    shell("ip link set lo up; echo 1 >/proc/sys/net/ipv4/ip_forward");
    shell(&format!("nft '{RULES}'"));

    let paths = [
        ("remote-node-port", Some(&client), "192.0.2.1:30001"),
        ("local-node-port", Some(&client), "192.0.2.1:30002"),
        ("load-balancer", Some(&client), "198.51.100.1:8080"),
        ("host-port", Some(&client), "192.0.2.1:8080"),
        ("cluster-ip", Some(&pod), "192.0.2.96:80"),
        ("other-pod", Some(&pod), "10.244.2.2:80"),
        ("world", Some(&pod), "192.0.2.2:80"),
        ("isolated-pod", Some(&other), "10.244.1.2:80"),
        ("node-to-cluster-ip", None, "192.0.2.96:80"),
        ("node-to-other-pod", None, "10.244.2.2:80"),
    ];
    let open_paths = || {
        let open = paths.iter().filter(|(_, from, to)| match from {
            Some(from) => from.inside(|| connect(to)).is_some(),
            None => connect(to).is_some(),
        });
        open.map(|(name, ..)| *name).collect::<Vec<_>>().join(" ")
    };
    let mut earlier = pod.inside(|| connect("192.0.2.96:80")).unwrap();
    let (mut accepted, _) = other.listener.accept().unwrap();
    let all = paths.map(|(name, ..)| name).join(" ");
    assert_eq!(open_paths(), all);

    let mut quarantine = Quarantine::new("br0");
    quarantine
        .keep(Some(rules(Extent::OutsideClients)))
        .unwrap();
    assert_eq!(open_paths(), all[all.find("host-port").unwrap()..]);

    quarantine.keep(Some(rules(Extent::OtherNodes))).unwrap();
    assert_eq!(open_paths(), "host-port world node-to-other-pod");
    earlier.write_all(b"?").unwrap();
    accepted.read_exact(&mut [0]).unwrap();

    // Another program deletes the table, and brings it back later.
    let saved = shell("nft list table ip kontiki_br0_quarantine");
    shell("nft delete table ip kontiki_br0_quarantine");
    quarantine.keep(Some(rules(Extent::OtherNodes))).unwrap();
    assert_eq!(open_paths(), "host-port world node-to-other-pod");

    quarantine.keep(None).unwrap();
    shell(&format!("nft '{saved}'"));
    quarantine.keep(None).unwrap();
    assert_eq!(open_paths(), all);
}
