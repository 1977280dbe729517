//! Who the client is when a load balancer or another proxy stands in front.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use http::HeaderMap;
use kontiki_rules::network::Network;

use super::forwarding::Client;

/// The proxies whose `X-Forwarded-For` and `X-Forwarded-Proto` are believed.
#[derive(Debug, Clone, Default)]
pub(crate) struct TrustedProxies(pub Vec<Network>);

impl TrustedProxies {
    pub(crate) fn include(&self, address: IpAddr) -> bool {
        self.0.iter().any(|range| range.contains(address))
    }

    /// Each proxy appends its peer to `X-Forwarded-For`, so all that is left of the last untrusted
    /// address may be forged.
    pub(crate) fn client(&self, peer: Client, headers: &HeaderMap) -> Client {
        if !self.include(peer.address) {
            return peer;
        }

        let items = |name: &'static str| {
            let lines = headers.get_all(name).into_iter();
            lines
                .flat_map(|line| line.as_bytes().split(|byte| *byte == b','))
                .map(<[u8]>::trim_ascii)
        };

        let mut address = peer.address;
        for hop in items("x-forwarded-for").rev() {
            // An unknown client must not pass for the proxy, which allow-lists often include.
            address = parse(hop).unwrap_or(Ipv4Addr::UNSPECIFIED.into());
            if !self.include(address) {
                break;
            }
        }

        let scheme = items("x-forwarded-proto").next();
        Client {
            address,
            is_encrypted: scheme.map_or(peer.is_encrypted, |name| {
                name.eq_ignore_ascii_case(b"https")
            }),
        }
    }
}

/// Some load balancers add the port.
fn parse(hop: &[u8]) -> Option<IpAddr> {
    let text = str::from_utf8(hop).ok()?;
    let address = text
        .parse()
        .or_else(|_| text.parse().map(|socket: SocketAddr| socket.ip()));
    address.ok().map(|address: IpAddr| address.to_canonical())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_trusted_proxies_are_believed() {
        let trusted = TrustedProxies(vec![Network::ipv4([10, 0, 0, 0], 8)]);
        for (peer, lines, expected) in [
            ("192.0.2.1", &["10.0.0.2"][..], "http 192.0.2.1"),
            ("10.0.0.1", &[], "https 10.0.0.1"),
            ("10.0.0.1", &["192.0.2.1"], "https 192.0.2.1"),
            (
                "10.0.0.1",
                &["198.51.100.1, 192.0.2.1, 10.0.0.2"],
                "https 192.0.2.1",
            ),
            (
                "10.0.0.1",
                &["198.51.100.1", "192.0.2.1:4711"],
                "https 192.0.2.1",
            ),
            ("10.0.0.1", &["ä, [2001:db8::1]:80"], "https 2001:db8::1"),
            ("10.0.0.1", &["10.0.0.3, unknown"], "https 0.0.0.0"),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert("x-forwarded-proto", "https".parse().unwrap());
            for line in lines {
                headers.append("x-forwarded-for", line.as_bytes().try_into().unwrap());
            }
            let client = trusted.client(
                Client {
                    address: peer.parse().unwrap(),
                    is_encrypted: false,
                },
                &headers,
            );
            assert_eq!(
                format!("{} {}", client.scheme(), client.address),
                expected,
                "{lines:?} from {peer}"
            );
        }
    }
}
