use std::os::fd::AsFd as _;
use std::os::unix::net::UnixDatagram;

use super::*;
use crate::runtime::sys::attach_socket_filter;

const POD: [u8; 6] = [2, 0, 0, 0, 0, 2];
const NEIGHBOUR: [u8; 6] = [2, 0, 0, 0, 0, 3];
const GATEWAY: [u8; 6] = [2, 0, 0, 0, 0, 1];
const EVERYBODY: [u8; 6] = [0xff; 6];
const OWN: [&str; 2] = ["10.1.0.2", "fd00::2"];

fn with_filter<T>(addresses: &[&str], work: impl FnOnce(PortFilter<'_>) -> T) -> T {
    let addresses: Vec<IpAddr> = addresses.iter().map(|it| it.parse().unwrap()).collect();
    work(PortFilter {
        mac: POD,
        addresses: &addresses,
        gateway_mac: GATEWAY,
    })
}

/// The kernel runs the program on a socket, where its result is the number of bytes to keep.
fn admits(program: &[sock_filter], frame: &[u8]) -> bool {
    let (sender, receiver) = UnixDatagram::pair().unwrap();
    attach_socket_filter(receiver.as_fd(), program).unwrap();
    sender.send(frame).unwrap();
    receiver.recv(&mut [0; 128]).unwrap() == frame.len()
}

fn may_send(frame: &[u8]) -> bool {
    admits(&with_filter(&OWN, |filter| filter.sent()), frame)
}

fn frame(to: [u8; 6], from: [u8; 6], kind: [u8; 2], parts: &[&[u8]]) -> Vec<u8> {
    let mut frame = [&to[..], &from, &kind, &parts.concat()].concat();
    frame.resize(100, 0);
    frame
}

fn address(text: &str) -> Vec<u8> {
    octets(text.parse().unwrap())
}

fn ipv4(to: [u8; 6], from: [u8; 6], source: &str) -> Vec<u8> {
    frame(to, from, IPV4, &[&[0; 12], &address(source)])
}

fn arp(mac: [u8; 6], sender: &str) -> Vec<u8> {
    frame(EVERYBODY, POD, ARP, &[&[0; 8], &mac, &address(sender)])
}

fn ipv6(source: &str, next_header: u8, hop_limit: u8, payload: &[u8]) -> Vec<u8> {
    let start = [0x60, 0, 0, 0, 0, 0, next_header, hop_limit];
    let parts = [&start[..], &address(source), &[0; 16], payload];
    frame(GATEWAY, POD, IPV6, &parts)
}

fn advertisement(target: &str) -> Vec<u8> {
    [&[136, 0, 0, 0, 0, 0, 0, 0][..], &address(target)].concat()
}

#[test]
fn a_pod_sends_only_from_its_own_addresses() {
    assert!(may_send(&ipv4(GATEWAY, POD, "10.1.0.2")));
    assert!(!may_send(&ipv4(GATEWAY, POD, "10.1.0.3")));
    assert!(!may_send(&ipv4(GATEWAY, NEIGHBOUR, "10.1.0.2")));

    assert!(may_send(&ipv6("fd00::2", 17, 64, &[])));
    assert!(!may_send(&ipv6("fd00::3", 17, 64, &[])));
    assert!(!may_send(&ipv6("fe80::2", 17, 64, &[])));
}

#[test]
fn a_pod_announces_only_itself() {
    assert!(may_send(&arp(POD, "10.1.0.2")));
    assert!(!may_send(&arp(POD, "10.1.0.3")));
    assert!(!may_send(&arp(NEIGHBOUR, "10.1.0.2")));

    let announces = |header, payload: &[u8]| may_send(&ipv6("fd00::2", header, 255, payload));
    assert!(announces(ICMPV6, &advertisement("fd00::2")));
    assert!(!announces(ICMPV6, &advertisement("fd00::3")));

    let options = [ICMPV6, 0, 1, 4, 0, 0, 0, 0];
    let hidden = [&options[..], &advertisement("fd00::3")].concat();
    assert!(!announces(60, &hidden));
}

#[test]
fn a_pod_sends_no_other_protocols_and_nothing_past_the_node() {
    let tagged_twice = [0x81, 0x00];
    assert!(!may_send(&frame(GATEWAY, POD, tagged_twice, &[])));
    assert!(!may_send(&ipv4(NEIGHBOUR, POD, "10.1.0.2")));

    let single_stack = with_filter(&OWN[..1], |filter| filter.sent());
    assert!(!admits(&single_stack, &ipv6("fd00::2", 17, 64, &[])));
}

#[test]
fn a_pod_gets_no_flooded_frame_for_its_neighbour() {
    let program = with_filter(&OWN, |filter| filter.received());
    let gets = |to| admits(&program, &ipv4(to, GATEWAY, "192.0.2.1"));
    assert!(gets(POD) && gets(EVERYBODY));
    assert!(!gets(NEIGHBOUR));
}
