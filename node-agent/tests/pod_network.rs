//! Pods of several machines reach each other. Each machine has a network of its own: two share a
//! link, and a router that does not know pods leads to the third. Needs root.
//!
//! xtask: root, needs busybox-static iproute2

#![allow(
    clippy::disallowed_methods,
    reason = "tests set up their own environment"
)]
#![allow(clippy::unwrap_used, reason = "a panic is how a test reports")]
#![allow(unreachable_pub, reason = "a program exports nothing")]

#[path = "pod_network/machine.rs"]
mod machine;
#[allow(dead_code, reason = "shared with suites that use other parts")]
mod support;

use std::io::{Read as _, Write as _};
use std::net::{IpAddr, TcpStream, UdpSocket};
use std::time::Duration;

use kontiki_node_agent::config::Mode;
use kontiki_node_agent::network::routes::echo::answers;
use kontiki_rules::network::octets;

use self::machine::{Machine, PORT, Site, busybox};

/// The wait for what should work.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The wait for what should not work.
const SILENCE_TIMEOUT: Duration = Duration::from_millis(400);

/// Sends data that fills the longest packets, and checks that the other pod sees the sender's own
/// address.
fn talk(connection: &mut TcpStream) {
    connection.set_read_timeout(Some(TIMEOUT)).unwrap();
    let data = vec![7; 1 << 20];
    let mut reader = connection.try_clone().unwrap();
    let received = std::thread::spawn(move || {
        let mut received = vec![0; 1 << 20];
        reader.read_exact(&mut received).map(|()| received)
    });
    connection.write_all(&data).unwrap();
    assert!(received.join().unwrap().unwrap() == data);
}

fn connect(from: &Machine, to: &Machine) -> std::io::Result<TcpStream> {
    connect_to(from, to.pod)
}

fn connect_to(from: &Machine, address: IpAddr) -> std::io::Result<TcpStream> {
    let address = (address, PORT).into();
    from.inside_pod(move || {
        let mut connection =
            TcpStream::connect_timeout(&address, TIMEOUT.min(SILENCE_TIMEOUT * 5))?;
        let mut client = [0_u8; 16];
        connection.set_read_timeout(Some(TIMEOUT))?;
        connection.read_exact(&mut client)?;
        assert_eq!(
            IpAddr::from(client).to_canonical(),
            connection.local_addr()?.ip(),
            "the client's address has changed"
        );
        Ok(connection)
    })
}

#[test]
fn pods_reach_each_other_directly_and_through_tunnels() {
    let site = Site::build(Mode::Auto);
    site.route_all();
    for (from, to) in site.pairs() {
        let mut connection = connect(from, to)
            .unwrap_or_else(|error| panic!("{} to {}: {error}", from.name, to.name));
        talk(&mut connection);
        talk(&mut connect_to(from, to.pod_ipv6).unwrap());
        assert_eq!(
            from.routes()
                .contains(&format!("{} via {}", to.range, to.address)),
            from.link.gateway() == to.link.gateway()
        );
    }
}

#[test]
fn connections_survive_a_new_agent_and_a_lost_link() {
    let site = Site::build(Mode::Auto);
    site.route_all();
    let [first, second, third] = &site.machines;
    let mut open = [
        connect(first, second).unwrap(),
        connect(first, third).unwrap(),
    ];

    // As a restarted agent does, with the rules that exist.
    site.route(first, &[second, third]);
    open.iter_mut().for_each(talk);
    let before = first.routes();
    first.flap();
    assert_ne!(
        first.routes(),
        before,
        "the kernel forgets routes over the interface"
    );

    site.route(first, &[second, third]);
    assert_eq!(first.routes(), before);
    open.iter_mut().for_each(talk);
}

#[test]
fn a_new_pod_is_reached_at_an_address_that_another_has_had() {
    let site = Site::build(Mode::Auto);
    let [first, ..] = &site.machines;
    let next = first.range.nth(3);
    first.inside(|| busybox(&format!("arp -i kontiki0 -s {next} 02:00:00:00:00:01")));

    assert_eq!(first.add_pod("successor"), next);

    first.inside(|| busybox(&format!("ping -c 1 -W {} {next}", TIMEOUT.as_secs())));
}

#[test]
fn routes_to_a_node_disappear_with_it() {
    let site = Site::build(Mode::Auto);
    let [first, second, third] = &site.machines;
    let empty = first.routes();
    site.route_all();
    assert!(first.interfaces().contains("-vx"));

    site.route(first, &[second]);
    assert!(
        first.routes().contains(&second.range.to_string())
            && !first.routes().contains(&third.range.to_string())
    );

    site.route(first, &[]);
    assert!(
        !first.interfaces().contains("-vx"),
        "no other node needs tunnels"
    );
    assert_eq!(first.routes(), empty);
    assert!(connect(first, second).is_err());
}

#[test]
fn tunnels_work_on_a_shared_link_as_well() {
    let site = Site::build(Mode::Vxlan);
    site.route_all();
    for (from, to) in site.pairs() {
        talk(&mut connect(from, to).unwrap());
        assert!(!from.routes().contains(&format!("via {}", to.address)));
    }
}

// xtask: left-to-vm
#[test]
fn wireguard_carries_both_families_and_forgets_removed_nodes() {
    let site = Site::build(Mode::WireGuard);
    let [first, second, third] = &site.machines;
    if let Err(error) = first.wireguard_key() {
        return support::skip(&format!("this kernel has no WireGuard: {error}"));
    }
    site.route_all();
    assert!(
        first
            .routes()
            .contains(&format!("{} dev kontiki0-wg", second.range)),
        "{}",
        first.routes()
    );

    let mut open = connect(first, second).unwrap();
    talk(&mut connect_to(third, first.pod_ipv6).unwrap());
    site.route(first, &[second]);
    talk(&mut open);
    let victim = first.inside_pod(|| UdpSocket::bind(("0.0.0.0", 53)).unwrap());
    victim.set_read_timeout(Some(SILENCE_TIMEOUT)).unwrap();
    third.inside_pod(|| {
        UdpSocket::bind("0.0.0.0:0")
            .unwrap()
            .send_to(b"!", (first.pod, 53))
            .unwrap()
    });
    assert_eq!(
        victim.recv(&mut [0]).map_err(|error| error.kind()),
        Err(std::io::ErrorKind::WouldBlock),
        "a removed node still has access"
    );
}

#[test]
fn a_link_that_drops_packets_of_pods_is_noticed() {
    let site = Site::build(Mode::Auto);
    site.route_all();
    let [first, second, _] = &site.machines;
    let reaches =
        |from: IpAddr, to: IpAddr| first.inside(|| answers(from, to, SILENCE_TIMEOUT).unwrap());
    assert!(reaches(first.range.gateway(), second.range.gateway()));
    second.drop_from(first.range);
    assert!(!reaches(first.range.gateway(), second.range.gateway()));
    assert!(reaches(first.address, second.address));
}

#[test]
fn pods_cannot_forge_packets_of_others() {
    let site = Site::build(Mode::Vxlan);
    site.route_all();
    let [first, second, third] = &site.machines;
    let victim = third.inside_pod(|| UdpSocket::bind(("0.0.0.0", 53)).unwrap());
    victim.set_read_timeout(Some(SILENCE_TIMEOUT)).unwrap();
    let forged = wrapped(third, second.pod);
    let address = (third.address, 8472);
    let send = move || {
        UdpSocket::bind("0.0.0.0:0")
            .unwrap()
            .send_to(&forged, address)
            .unwrap()
    };
    let mut received = [0; 8];
    first.inside_pod(send.clone());
    assert_eq!(
        victim.recv(&mut received).map_err(|error| error.kind()),
        Err(std::io::ErrorKind::WouldBlock),
        "a pod has sent a packet as another one"
    );

    third.inside_pod(send.clone());
    assert_eq!(
        victim.recv(&mut received).map_err(|error| error.kind()),
        Err(std::io::ErrorKind::WouldBlock),
        "a pod has sent a packet through its own node"
    );

    // This thread runs on the router.
    send();
    assert_eq!(
        victim.recv(&mut received).map_err(|error| error.kind()),
        Err(std::io::ErrorKind::WouldBlock),
        "a stranger has sent a packet as a pod"
    );

    // The packet is right: nodes may send it.
    first.inside(send);
    assert_eq!(victim.recv(&mut received).unwrap(), 1);
}

/// A datagram from `source` to the machine's pod, as it arrives through a tunnel.
fn wrapped(to: &Machine, source: IpAddr) -> Vec<u8> {
    let [a, b, c, d] = octets(to.range.first()).try_into().unwrap();
    let mut packet = vec![8, 0, 0, 0, a, b, c, 0];
    packet.extend([0x02, 0x6b, a, b, c, d, 2, 0, 0, 0, 0, 1, 8, 0]);
    let mut header = [
        &[0x45, 0, 0, 29, 0, 0, 0, 0, 64, 17, 0, 0][..],
        &octets(source),
        &octets(to.pod),
    ]
    .concat();
    let sum: u32 = header
        .chunks(2)
        .map(|pair| u32::from(u16::from_be_bytes([pair[0], pair[1]])))
        .sum();
    let checksum = !u16::try_from((sum & 0xffff) + (sum >> 16)).unwrap();
    header[10..12].copy_from_slice(&checksum.to_be_bytes());
    packet.extend(header);
    packet.extend([0, 9, 0, 53, 0, 9, 0, 0, b'!']);
    packet
}
