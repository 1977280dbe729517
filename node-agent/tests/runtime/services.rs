//! The kernel's rules for Services, in a network of their own.

use std::collections::BTreeSet;
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::time::{Duration, Instant};

use kontiki_node_agent::network::routes::Family;
use kontiki_node_agent::network::services::ServiceName;
use kontiki_node_agent::network::services::kernel::ServiceRules;
use kontiki_node_agent::network::services::routes::{NodeView, routes};
use kontiki_node_agent::network::services::table::{Changes, Table};
use kontiki_node_agent::runtime::{Netlink, unshare_network_of_thread};
use serde_json::{Value, json};

const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 96, 0, 7);

/// The rules of one node, on whose loopback interface all endpoints listen.
struct Cluster {
    table: Table,
    rules: ServiceRules,
}

impl Cluster {
    /// Runs `body` on a thread with a network of its own.
    fn run(body: impl FnOnce(Self) + Send + 'static) {
        let thread = std::thread::spawn(move || {
            unshare_network_of_thread().unwrap();
            let mut netlink = Netlink::open().unwrap();
            let loopback = netlink.index("lo").unwrap().unwrap();
            netlink.set_up(loopback).unwrap();
            // Routes the Services' range, as a default route would.
            netlink
                .add_address(loopback, Ipv4Addr::new(10, 96, 0, 1).into(), 16)
                .unwrap();
            let mut rules = ServiceRules::new("br-test", &Family::BOTH);
            rules.replace(&[]).unwrap();
            body(Self {
                table: Table::default(),
                rules,
            });
            crate::nft::assert_readable("br-test");
        });
        thread.join().unwrap();
    }

    fn change(&mut self, name: &str, spec: &Value, endpoints: &[SocketAddr]) -> Changes {
        // Only the API server may be at a loopback address.
        let name = ServiceName {
            namespace: "default".into(),
            name: name.into(),
        };
        let service = serde_json::from_value(json!({"spec": spec})).unwrap();
        let slices: Vec<_> = endpoints
            .iter()
            .map(|endpoint| {
                let ports =
                    json!([{"port": endpoint.port(), "protocol": spec["ports"][0]["protocol"]}]);
                let endpoint = json!({"addresses": [endpoint.ip().to_string()], "nodeName": "n"});
                let slice = json!({"addressType": "IPv4", "ports": ports, "endpoints": [endpoint]});
                serde_json::from_value(slice).unwrap()
            })
            .collect();
        let node = NodeView {
            name: "n".into(),
            ..NodeView::default()
        };
        let routes = routes(&name, &service, slices.iter(), &node);
        self.table.update([(name, routes)])
    }

    fn set(&mut self, spec: &Value, endpoints: &[SocketAddr]) {
        let changes = self.change("kubernetes", spec, endpoints);
        self.rules.change(&changes).unwrap();
    }
}

/// Answers every connection with the first byte it sends and its own letter.
fn server(letter: u8) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for connection in listener.incoming() {
            let mut connection = connection.unwrap();
            std::thread::spawn(move || {
                let mut byte = [0];
                while connection.read_exact(&mut byte).is_ok() {
                    connection.write_all(&[letter]).unwrap();
                }
            });
        }
    });
    address
}

fn ask(connection: &mut TcpStream) -> u8 {
    connection.write_all(b"?").unwrap();
    let mut answer = [0];
    connection.read_exact(&mut answer).unwrap();
    answer[0]
}

fn connect(port: u16) -> std::io::Result<TcpStream> {
    TcpStream::connect_timeout(&(ADDRESS, port).into(), Duration::from_secs(2))
}

/// How many TCP segments the network of this thread has sent again.
fn retransmissions() -> u64 {
    let table = std::fs::read_to_string("/proc/thread-self/net/snmp").unwrap();
    let mut rows = table.lines().filter(|line| line.starts_with("Tcp:"));
    let names = rows.next().unwrap().split(' ');
    let values = rows.next().unwrap().split(' ');

    let counter = names.zip(values).find(|(name, _)| *name == "RetransSegs");
    counter.unwrap().1.parse().unwrap()
}

/// Which servers answer 40 connections.
fn answers(port: u16) -> String {
    let letters: BTreeSet<u8> = (0..40).map(|_| ask(&mut connect(port).unwrap())).collect();
    letters.into_iter().map(char::from).collect()
}

fn spec(more: &Value) -> Value {
    let mut spec = json!({"clusterIP": "10.96.0.7", "ports": [{"port": 80, "protocol": "TCP"}]});
    more.as_object()
        .unwrap()
        .iter()
        .for_each(|(name, value)| spec[name] = value.clone());
    spec
}

#[test]
fn connections_are_spread_over_the_endpoints() {
    Cluster::run(|mut cluster| {
        let (a, b, spec) = (server(b'a'), server(b'b'), spec(&json!({})));
        cluster.set(&spec, &[a, b]);
        assert_eq!(answers(80), "ab");

        let mut open: Vec<TcpStream> = (0..20).map(|_| connect(80).unwrap()).collect();
        cluster.set(&spec, &[b]);
        assert_eq!(answers(80), "b");

        let still: BTreeSet<u8> = open.iter_mut().map(ask).collect();
        assert_eq!(still.len(), 2, "open connections keep their endpoints");

        // As a restarted agent does.
        let mut rules = ServiceRules::new("br-test", &Family::BOTH);
        rules.replace(&cluster.table.elements()).unwrap();
        assert_eq!(
            (
                answers(80).as_str(),
                open.iter_mut().map(ask).collect::<BTreeSet<u8>>()
            ),
            ("b", still)
        );
    });
}

#[test]
fn without_endpoints_connections_are_refused_at_once() {
    Cluster::run(|mut cluster| {
        let spec = spec(&json!({}));
        cluster.set(&spec, &[]);
        assert_eq!(
            connect(80).unwrap_err().kind(),
            ErrorKind::ConnectionRefused
        );
        assert_eq!(retransmissions(), 0, "the first SYN is refused");

        cluster.set(&spec, &[server(b'a')]);
        assert_eq!(answers(80), "a");
        assert_eq!(
            connect(81).unwrap_err().kind(),
            ErrorKind::ConnectionRefused,
            "a port that the Service lacks"
        );
    });
}

#[test]
fn a_client_keeps_its_endpoint() {
    Cluster::run(|mut cluster| {
        let (a, b, spec) = (
            server(b'a'),
            server(b'b'),
            spec(&json!({"sessionAffinity": "ClientIP"})),
        );
        cluster.set(&spec, &[a, b]);
        let first = answers(80);
        assert_eq!(first.len(), 1, "{first}");

        let (other, letter) = if first == "a" { (b, "b") } else { (a, "a") };
        cluster.set(&spec, &[other]);
        assert_eq!(answers(80), letter);

        cluster.set(&spec, &[a, b]);
        assert_eq!(answers(80), letter, "it stays with its new endpoint");
    });
}

#[test]
fn node_ports_are_open_on_all_addresses_of_the_node() {
    Cluster::run(|mut cluster| {
        let spec = spec(
            &json!({"type": "NodePort", "ports": [{"port": 80, "protocol": "TCP", "nodePort": 30080}]}),
        );
        cluster.set(&spec, &[server(b'a')]);
        for address in ["127.0.0.1:30080", "10.96.0.1:30080"] {
            assert_eq!(
                ask(&mut TcpStream::connect(address).unwrap()),
                b'a',
                "{address}"
            );
        }
        cluster.set(&json!({"clusterIP": "None"}), &[]);

        assert_eq!(
            TcpStream::connect("127.0.0.1:30080").unwrap_err().kind(),
            ErrorKind::ConnectionRefused
        );
    });
}

#[test]
fn datagrams_of_one_client_reach_the_endpoint_that_exists() {
    Cluster::run(|mut cluster| {
        let spec = spec(&json!({"ports": [{"port": 53, "protocol": "UDP"}]}));
        let client = UdpSocket::bind("0.0.0.0:0").unwrap();
        client.connect((ADDRESS, 53)).unwrap();
        for _ in 0..2 {
            let endpoint = UdpSocket::bind("127.0.0.1:0").unwrap();
            for socket in [&endpoint, &client] {
                socket
                    .set_read_timeout(Some(Duration::from_secs(5)))
                    .unwrap();
            }
            cluster.set(&spec, &[endpoint.local_addr().unwrap()]);
            client.send(b"question").unwrap();
            let mut buffer = [0; 16];
            let (length, from) = endpoint.recv_from(&mut buffer).unwrap();
            endpoint.send_to(&buffer[..length], from).unwrap();
            assert_eq!(client.recv(&mut buffer).unwrap(), 8);
        }
    });
}

#[test]
fn a_handshake_with_a_dead_endpoint_moves_on_but_an_open_connection_stays() {
    const TIMEOUT: Duration = Duration::from_secs(20);
    const SYN_SENT: &str = " 02 ";

    Cluster::run(|mut cluster| {
        let spec = spec(&json!({}));
        cluster.set(&spec, &[server(b'a')]);
        let mut open = connect(80).unwrap();

        // With a full backlog, it drops each SYN.
        let dead = TcpListener::bind("127.0.0.1:0").unwrap();
        rustix::net::listen(&dead, 0).unwrap();
        let _backlog = TcpStream::connect(dead.local_addr().unwrap()).unwrap();
        cluster.set(&spec, &[dead.local_addr().unwrap()]);

        let stuck =
            std::thread::spawn(|| TcpStream::connect_timeout(&(ADDRESS, 80).into(), TIMEOUT));
        let sent = kontiki_eventually::wait_until("the SYN is sent", || {
            let sockets = std::fs::read_to_string("/proc/thread-self/net/tcp").unwrap();
            sockets.contains(SYN_SENT)
        });
        tokio::runtime::Runtime::new().unwrap().block_on(sent);

        cluster.set(&spec, &[server(b'b')]);
        assert_eq!(ask(&mut stuck.join().unwrap().unwrap()), b'b');
        assert_eq!(ask(&mut open), b'a');
    });
}

// xtask: slow, alone
#[test]
fn one_change_among_thousands_of_services_is_fast() {
    Cluster::run(|mut cluster| {
        let spec = |number: u16| {
            let [high, low] = number.to_be_bytes();
            json!({"clusterIP": format!("10.96.{high}.{low}"), "ports": [{"port": 80, "protocol": "TCP"}]})
        };
        let endpoints = |last: u8| [1, last].map(|last| SocketAddr::from(([10, 0, 0, last], 80)));
        for number in 2..5002 {
            cluster.change(&format!("s{number}"), &spec(number), &endpoints(2));
        }
        let started = Instant::now();
        cluster.rules.replace(&cluster.table.elements()).unwrap();
        let all = started.elapsed();
        let mut single: Vec<Duration> = (0..20)
            .map(|round| {
                let started = Instant::now();
                let changes = cluster.change("s9", &spec(9), &endpoints(round + 3));
                cluster.rules.change(&changes).unwrap();
                started.elapsed()
            })
            .collect();
        single.sort_unstable();
        println!("all at once: {all:?}, one change: {:?}", single[10]);

        assert!(single[10] < Duration::from_millis(50), "{single:?}");
    });
}

// xtask: left-to-vm
#[test]
fn sctp_associations_reach_the_endpoint() {
    use rustix::net::sockopt::{Timeout, set_socket_timeout};
    use rustix::net::{AddressFamily, SocketType, bind, connect, ipproto, listen, socket};
    Cluster::run(|mut cluster| {
        let open = || socket(AddressFamily::INET, SocketType::STREAM, Some(ipproto::SCTP));
        let Ok(listener) = open() else {
            return crate::support::skip("this kernel has no SCTP");
        };
        // SCTP does not associate a loopback address with another one.
        let endpoint = SocketAddr::from(([10, 96, 0, 1], 8080));
        bind(&listener, &endpoint)
            .and_then(|()| listen(&listener, 1))
            .unwrap();
        cluster.set(
            &spec(&json!({"ports": [{"port": 80, "protocol": "SCTP"}]})),
            &[endpoint],
        );
        let client = open().unwrap();
        set_socket_timeout(&client, Timeout::Send, Some(Duration::from_secs(10))).unwrap();
        connect(client, &SocketAddr::from((ADDRESS, 80))).unwrap();
    });
}

#[test]
fn datagrams_leave_a_frontend_that_went_while_no_agent_ran_once_it_is_back() {
    Cluster::run(|mut cluster| {
        let spec = spec(&json!({"ports": [{"port": 53, "protocol": "UDP"}]}));
        let client = UdpSocket::bind("0.0.0.0:0").unwrap();
        client.connect((ADDRESS, 53)).unwrap();
        let endpoints = [(); 2].map(|()| UdpSocket::bind("127.0.0.1:0").unwrap());

        for endpoint in &endpoints {
            // A new agent knows nothing of the frontend.
            cluster.table = Table::default();
            cluster.rules.replace(&[]).unwrap();
            cluster.set(&spec, &[endpoint.local_addr().unwrap()]);

            client.send(b"question").unwrap();
            let timeout = Some(Duration::from_secs(5));
            endpoint.set_read_timeout(timeout).unwrap();
            assert_eq!(endpoint.recv(&mut [0; 16]).unwrap(), 8);
        }
    });
}

#[test]
fn datagrams_leave_an_endpoint_that_went_while_no_agent_ran() {
    Cluster::run(|mut cluster| {
        let spec = spec(&json!({"ports": [{"port": 53, "protocol": "UDP"}]}));
        let client = UdpSocket::bind("0.0.0.0:0").unwrap();
        client.connect((ADDRESS, 53)).unwrap();
        let endpoints = [(); 2].map(|()| UdpSocket::bind("127.0.0.1:0").unwrap());

        for endpoint in &endpoints {
            // A new agent knows only the present endpoints.
            cluster.change("kubernetes", &spec, &[endpoint.local_addr().unwrap()]);
            cluster.rules.replace(&cluster.table.elements()).unwrap();

            client.send(b"question").unwrap();
            let timeout = Some(Duration::from_secs(5));
            endpoint.set_read_timeout(timeout).unwrap();
            assert_eq!(endpoint.recv(&mut [0; 16]).unwrap(), 8);
        }
    });
}

#[test]
fn datagrams_leave_a_service_that_went_while_no_agent_ran() {
    Cluster::run(|mut cluster| {
        let spec = spec(&json!({"ports": [{"port": 5353, "protocol": "UDP"}]}));
        let endpoint = UdpSocket::bind("127.0.0.1:0").unwrap();
        cluster.set(&spec, &[endpoint.local_addr().unwrap()]);
        let client = UdpSocket::bind("0.0.0.0:0").unwrap();
        client.send_to(b"first", (ADDRESS, 5353)).unwrap();

        let mut successor = ServiceRules::new("br-test", &Family::BOTH);
        successor.replace(&[]).unwrap();

        // Without DNAT, the address is one of the loopback interface.
        let unserved = UdpSocket::bind((ADDRESS, 5353)).unwrap();
        let timeout = Some(Duration::from_secs(5));
        unserved.set_read_timeout(timeout).unwrap();
        client.send_to(b"second", (ADDRESS, 5353)).unwrap();
        assert_eq!(unserved.recv(&mut [0; 16]).unwrap(), 6);
    });
}

#[test]
fn a_masqueraded_packet_loses_the_mark_that_a_tunnel_would_inherit() {
    Cluster::run(|mut cluster| {
        cluster.set(&spec(&json!({})), &[server(b'a')]);
        let rules = "table ip carrier {
            chain before { type filter hook output priority 0; tcp flags == syn mark set 0x4001; }
            chain after { type filter hook postrouting priority 200; mark 0x4001 drop; }
        }";
        crate::nft::nft(&["--file", "-"], rules);
        assert_eq!(ask(&mut connect(80).unwrap()), b'a');
    });
}
