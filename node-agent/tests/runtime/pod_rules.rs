//! The kernel's rules for NetworkPolicies and `hostPort`, between the pods of a node.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::time::Duration;

use kontiki_node_agent::network::policies::kernel::PolicyRules;
use kontiki_node_agent::network::policies::objects::{Pod, Policy};
use kontiki_node_agent::network::policies::table::Table;
use kontiki_node_agent::network::routes::{Family, Network};
use kontiki_node_agent::network::services::host_ports::host_ports;
use kontiki_node_agent::network::services::kernel::ServiceRules;
use kontiki_node_agent::network::services::routes::{NodeView, Route, routes};
use kontiki_node_agent::network::services::{Frontend, ServiceName};
use kontiki_node_agent::runtime::Netlink;
use kontiki_node_agent::runtime::plan::Sandbox;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use serde_json::{Value, json};

use crate::support::{Node, on_a_node, sandbox};

const PORT: u16 = 5432;
/// The wait for what should work.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The wait for what should not work.
const SILENCE_TIMEOUT: Duration = Duration::from_millis(400);

/// Pods without containers. Threads of the test use their networks.
struct Cluster {
    pods: BTreeMap<&'static str, Sandbox>,
    table: Table,
    rules: PolicyRules,
    bridge: String,
}

impl Cluster {
    /// Runs `body` on a node with the pods `web`, `api` and `db`, all of which listen.
    fn run(body: impl FnOnce(Self) + Send + 'static) {
        on_a_node(|node: Node| async move {
            let mut pods = BTreeMap::new();
            for name in ["web", "api", "db"] {
                pods.insert(name, node.create(sandbox(name)).await);
            }
            let bridge = node.config.bridge.clone();
            let mut cluster = Self {
                pods,
                table: Table::default(),
                rules: PolicyRules::new(&bridge),
                bridge,
            };
            let work = move || {
                for name in ["web", "api", "db"] {
                    cluster.listen(name);
                    let labels =
                        json!({"metadata": {"namespace": "default", "labels": {"app": name}}});
                    let pod = Pod::with_addresses(
                        &serde_json::from_value(labels).unwrap(),
                        vec![cluster.address(name)],
                    );
                    cluster.table.set_pod(name, pod, true);
                }
                cluster.table.update();
                cluster.rules.replace(&cluster.table.contents()).unwrap();
                body(cluster);
                crate::nft::assert_readable(&node.config.bridge);
            };
            tokio::task::spawn_blocking(work).await.unwrap();
        });
    }

    fn address(&self, pod: &str) -> IpAddr {
        self.pods[pod].ip.unwrap()
    }

    /// Runs `work` on a thread in the pod's network.
    fn inside<T: Send + 'static>(&self, pod: &str, work: impl FnOnce() -> T + Send + 'static) -> T {
        let network =
            std::fs::File::open(format!("/proc/{}/ns/net", self.pods[pod].shim_pid)).unwrap();
        let thread = std::thread::spawn(move || {
            move_into_link_name_space(
                std::os::fd::AsFd::as_fd(&network),
                Some(LinkNameSpaceType::Network),
            )
            .unwrap();
            work()
        });
        thread.join().unwrap()
    }

    /// Returns everything that it receives.
    fn listen(&self, pod: &str) {
        let (listener, datagrams) = self.inside(pod, || {
            (
                TcpListener::bind(("0.0.0.0", PORT)).unwrap(),
                UdpSocket::bind(("0.0.0.0", PORT)).unwrap(),
            )
        });
        std::thread::spawn(move || {
            for connection in listener.incoming() {
                let mut connection = connection.unwrap();
                std::thread::spawn(move || {
                    std::io::copy(&mut connection.try_clone().unwrap(), &mut connection)
                });
            }
        });
        std::thread::spawn(move || {
            let mut buffer = [0; 16];
            while let Ok((length, from)) = datagrams.recv_from(&mut buffer) {
                let _ = datagrams.send_to(&buffer[..length], from);
            }
        });
    }

    fn connect(
        &self,
        from: &str,
        to: impl Into<IpAddr>,
        port: u16,
        time_limit: Duration,
    ) -> std::io::Result<TcpStream> {
        let address = SocketAddr::new(to.into(), port);
        self.inside(from, move || {
            TcpStream::connect_timeout(&address, time_limit)
        })
    }

    fn reaches(&self, from: &str, to: &str) -> TcpStream {
        self.connect(from, self.address(to), PORT, TIMEOUT)
            .unwrap_or_else(|error| panic!("{from} to {to}: {error}"))
    }

    fn is_cut_off(&self, from: &str, to: &str) {
        self.is_dropped(from, self.address(to), PORT);
    }

    fn is_dropped(&self, from: &str, to: impl Into<IpAddr>, port: u16) {
        let error = self.connect(from, to, port, SILENCE_TIMEOUT).unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::TimedOut, "{from}");
    }

    fn datagram_returns(&self, from: &str, to: &str, time_limit: Duration) -> bool {
        let address = self.address(to);
        self.inside(from, move || {
            let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
            socket.set_read_timeout(Some(time_limit)).unwrap();
            socket.send_to(b"?", (address, PORT)).unwrap();
            socket.recv(&mut [0; 16]).is_ok()
        })
    }

    fn set(&mut self, name: &str, spec: Option<&Value>) {
        let policy = |spec: &Value| json!({"metadata": {"namespace": "default", "name": name}, "spec": spec});
        let policy = spec.map(|spec| Policy::new(&serde_json::from_value(policy(spec)).unwrap()));
        self.table.set_policy(&format!("default/{name}"), policy);
        self.write();
    }

    fn route(&self, name: ServiceName, routes: BTreeMap<Frontend, Route>) {
        let mut table = kontiki_node_agent::network::services::table::Table::default();
        table.update([(name, routes)]);
        ServiceRules::new(&self.bridge, &Family::BOTH)
            .replace(&table.elements())
            .unwrap();
    }

    fn write(&mut self) {
        let changes = self.table.update();
        assert!(!changes.is_empty());
        self.rules.change(&changes).unwrap();
    }
}

fn answers(connection: &mut TcpStream, time_limit: Duration) -> bool {
    connection.set_read_timeout(Some(time_limit)).unwrap();
    connection.write_all(b"?").unwrap();
    connection.read_exact(&mut [0]).is_ok()
}

/// Lets only one app reach the database.
fn only(app: &str) -> Value {
    let from = json!([{"podSelector": {"matchLabels": {"app": app}}}]);
    let ports = json!([{"port": 5000, "endPort": 5500}, {"port": PORT, "protocol": "UDP"}]);
    json!({"podSelector": {"matchLabels": {"app": "db"}}, "ingress": [{"from": from, "ports": ports}]})
}

#[test]
fn policies_decide_about_connections_between_pods() {
    Cluster::run(|mut cluster| {
        let mut open = cluster.reaches("api", "db");
        cluster.set("db", Some(&only("web")));
        cluster.reaches("web", "db");
        assert!(cluster.datagram_returns("web", "db", TIMEOUT));

        cluster.is_cut_off("api", "db");
        assert!(!cluster.datagram_returns("api", "db", SILENCE_TIMEOUT));
        assert!(
            !answers(&mut open, SILENCE_TIMEOUT),
            "a connection that is no longer allowed"
        );

        // Answers return, although nobody may connect to the database from there.
        cluster.reaches("db", "api");
        cluster.reaches("web", "api");

        // The pod itself and its node are always free.
        cluster
            .connect("db", IpAddr::from([127, 0, 0, 1]), PORT, TIMEOUT)
            .unwrap();
        cluster.reaches("db", "db");
        TcpStream::connect_timeout(&(cluster.address("db"), PORT).into(), TIMEOUT).unwrap();
        cluster.set(
            "web",
            Some(
                &json!({"podSelector": {"matchLabels": {"app": "web"}}, "policyTypes": ["Egress"]}),
            ),
        );
        cluster.is_cut_off("web", "db");
        cluster.is_cut_off("web", "api");
        cluster.reaches("api", "web");
        cluster.set("web", None);
        cluster.reaches("web", "db");
    });
}

#[test]
fn connections_survive_changes_that_do_not_concern_them() {
    Cluster::run(|mut cluster| {
        cluster.set("db", Some(&only("web")));
        let mut open = cluster.reaches("web", "db");
        let mut survives = |what: &str| assert!(answers(&mut open, TIMEOUT), "{what}");
        cluster.set(
            "api",
            Some(&json!({"podSelector": {"matchLabels": {"app": "api"}}})),
        );
        survives("another pod is isolated");
        let labels = json!({"metadata": {"namespace": "default", "labels": {"app": "web"}}});
        let elsewhere = Pod::with_addresses(
            &serde_json::from_value(labels).unwrap(),
            vec![IpAddr::from([192, 0, 2, 1])],
        );
        cluster.table.set_pod("elsewhere", elsewhere, false);
        cluster.write();
        survives("a new pod elsewhere");
        let block = json!([{"ipBlock": {"cidr": "192.0.2.0/24", "except": ["192.0.2.0/28"]}}]);
        let office =
            json!({"podSelector": {}, "ingress": [{"from": block, "ports": [{"port": "sql"}]}]});
        cluster.set("office", Some(&office));
        survives("another policy for the same pod");
        cluster.rules.replace(&cluster.table.contents()).unwrap();
        survives("a new agent");
        cluster.set("office", None);
        cluster.set("api", None);
        survives("fewer policies");
        cluster.set("db", Some(&only("api")));
        assert!(!answers(&mut open, SILENCE_TIMEOUT));

        cluster.set("db", None);
        cluster.rules.remove().unwrap();
        cluster.reaches("api", "db");
    });
}

#[test]
fn the_kernel_takes_thousands_of_peers_ports_and_exceptions() {
    Cluster::run(|mut cluster| {
        let hosts = || (0..2000).map(|n| format!("198.18.{}.{}/32", n / 256, n % 256));
        let except = Value::from_iter(hosts().chain([format!("{}/32", cluster.address("api"))]));
        let blocks = hosts()
            .map(|cidr| json!({"cidr": cidr}))
            .chain([json!({"cidr": "0.0.0.0/0", "except": except})]);
        let from = Value::from_iter(blocks.map(|block| json!({"ipBlock": block})));
        let policy = |first: u16| {
            let ports = Value::from_iter((0..2000).map(|n| json!({"port": first + 2 * n})));
            json!({"podSelector": {"matchLabels": {"app": "db"}}, "ingress": [{"from": from, "ports": ports}]})
        };
        cluster.set("db", Some(&policy(PORT - 100)));
        cluster.reaches("web", "db");
        cluster.is_cut_off("api", "db");
        cluster.set("db", Some(&policy(PORT - 101)));
        cluster.is_cut_off("web", "db");
    });
}

#[test]
fn policies_see_the_pods_behind_services() {
    Cluster::run(|mut cluster| {
        cluster.set("db", Some(&only("web")));
        let frontend = IpAddr::from([198, 18, 0, 7]);
        let name = ServiceName {
            namespace: "default".into(),
            name: "sql".into(),
        };
        let service = json!({"spec": {"clusterIP": frontend.to_string(), "ports": [{"port": 80}]}});
        let endpoint = json!({"addresses": [cluster.address("db").to_string()], "nodeName": "n"});
        let slice =
            json!({"addressType": "IPv4", "ports": [{"port": PORT}], "endpoints": [endpoint]});
        let slice = serde_json::from_value(slice).unwrap();
        let node = NodeView {
            name: "n".into(),
            ..NodeView::default()
        };
        let routes = routes(
            &name,
            &serde_json::from_value(service).unwrap(),
            [&slice].into_iter(),
            &node,
        );
        cluster.route(name, routes);
        cluster.connect("web", frontend, 80, TIMEOUT).unwrap();
        cluster
            .connect("db", frontend, 80, TIMEOUT)
            .expect("a pod reaches itself");
        cluster.is_dropped("api", frontend, 80);
    });
}

#[test]
fn host_ports_lead_to_the_pod_from_everywhere() {
    Cluster::run(|mut cluster| {
        // Free, because the node has just chosen it.
        let port = TcpListener::bind("127.0.0.1:0")
            .unwrap()
            .local_addr()
            .unwrap()
            .port();
        let ports = json!([{"containerPort": PORT, "hostPort": port}]);
        let pod = serde_json::from_value(
            json!({"spec": {"containers": [{"name": "c", "ports": ports}]}}),
        )
        .unwrap();
        let name = ServiceName {
            namespace: String::new(),
            name: "pod".into(),
        };
        cluster.route(name, host_ports(&pod, cluster.address("db")));
        let node = Network::new(cluster.address("db"), 24).unwrap().gateway();
        for address in [IpAddr::from([127, 0, 0, 1]), node] {
            let mut connection =
                TcpStream::connect_timeout(&(address, port).into(), TIMEOUT).unwrap();
            assert!(answers(&mut connection, TIMEOUT), "{address}");
        }
        for pod in ["web", "db"] {
            assert!(
                answers(
                    &mut cluster.connect(pod, node, port, TIMEOUT).unwrap(),
                    TIMEOUT
                ),
                "{pod}"
            );
        }
        cluster.set("db", Some(&only("web")));
        cluster.connect("web", node, port, TIMEOUT).unwrap();
        cluster.is_dropped("api", node, port);
    });
}

#[test]
fn pods_do_not_reach_their_neighbours_without_the_node() {
    Cluster::run(|cluster| {
        let neighbour = cluster.address("db").to_string();
        cluster.inside("api", move || {
            let mut command = std::process::Command::new("/bin/busybox");
            assert!(
                command
                    .args(["ip", "route", "add", &neighbour, "dev", "eth0"])
                    .status()
                    .unwrap()
                    .success()
            );
        });
        cluster.is_cut_off("api", "db");
        cluster.reaches("web", "db");
    });
}

#[test]
fn a_pod_cannot_pass_a_policy_with_the_address_of_its_neighbour() {
    Cluster::run(|mut cluster| {
        let mut policy = only("web");
        policy["ingress"][0]["ports"] = json!([]);
        cluster.set("db", Some(&policy));
        let victim = cluster.inside("db", || UdpSocket::bind(("0.0.0.0", 5000)).unwrap());
        let target = SocketAddr::new(cluster.address("db"), 5000);
        let allowed = cluster.address("web");

        cluster.inside("api", move || {
            let mut netlink = Netlink::open().unwrap();
            let interface = netlink.index("eth0").unwrap().unwrap();
            netlink.add_address(interface, allowed, 32).unwrap();
        });
        // The first datagram makes the pod find its gateway under its own address.
        assert!(!cluster.datagram_returns("api", "db", SILENCE_TIMEOUT));

        for pod in ["api", "web"] {
            let socket = cluster.inside(pod, move || UdpSocket::bind((allowed, 0)).unwrap());
            socket.send_to(pod.as_bytes(), target).unwrap();
        }
        let mut sender = [0; 3];
        victim.set_read_timeout(Some(TIMEOUT)).unwrap();
        victim.recv(&mut sender).unwrap();
        assert_eq!(&sender, b"web");
    });
}

#[test]
fn isolated_pods_stay_closed_without_their_rules() {
    Cluster::run(|mut cluster| {
        let silent =
            json!({"podSelector": {"matchLabels": {"app": "db"}}, "policyTypes": ["Egress"]});
        cluster.set("db", Some(&only("web")));
        cluster.set("silent", Some(&silent));

        // The tables of other tests stay.
        let prefix = format!("kontiki_{}", cluster.bridge.replace('-', "_"));
        let tables = ["policies", "interlock"].map(|it| format!("table ip {prefix}_{it}"));
        let flush = tables
            .each_ref()
            .map(|it| format!("delete {it}\n"))
            .concat();
        crate::nft::nft(&["--file", "-"], &flush);

        cluster.is_cut_off("api", "db");
        cluster.is_cut_off("db", "api");
        cluster.reaches("api", "web");
        TcpStream::connect_timeout(&(cluster.address("db"), PORT).into(), TIMEOUT).unwrap();
        let mut services = ServiceRules::new(&cluster.bridge, &Family::BOTH);
        assert!(services.replace(&[]).is_err(), "a Service would lead there");

        // A new agent restores the rules, and another finds no policy left.
        let mut rules = PolicyRules::new(&cluster.bridge);
        rules.replace(&cluster.table.contents()).unwrap();
        services.replace(&[]).unwrap();
        cluster.reaches("web", "db");
        PolicyRules::new(&cluster.bridge).remove().unwrap();
        cluster.reaches("api", "db");
    });
}
