//! This machine's addresses, and timers that follow its wall clock.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs as _, UdpSocket};
use std::ops::Range;
use std::time::{Duration, SystemTime};

use kontiki_control::polling;

use anyhow::{Context, Result};

/// Documentation addresses (RFC 5737, RFC 3849): no network has them, so they take the default
/// route.
const ELSEWHERE: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)),
    IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1)),
];

/// Timers notice neither a suspend nor a step of the wall clock, so that is checked this often.
const CLOCK_INTERVAL: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// The source address of the default route.
pub fn routed_address() -> Option<IpAddr> {
    ELSEWHERE
        .iter()
        .find_map(|address| source_address(SocketAddr::new(*address, 9)).ok())
}

/// Whether other machines can reach this one at `address`. Binding to it would also succeed with
/// `ip_nonlocal_bind`.
pub fn is_own(address: IpAddr) -> bool {
    let to = SocketAddr::new(address, 9);
    let source = match address {
        // The route to a secondary address names the primary one as its source. IPv4 checks a
        // chosen source when it connects; IPv6 does not.
        IpAddr::V4(_) => connect(address, to),
        IpAddr::V6(_) => source_address(to),
    };
    !address.is_loopback() && source.is_ok_and(|source| source == address)
}

/// The source address of the default route, or loopback without one.
pub fn primary_address() -> IpAddr {
    routed_address().unwrap_or_else(|| {
        tracing::warn!("no default route: using loopback until there is one, or set --address");
        Ipv4Addr::LOCALHOST.into()
    })
}

/// The source address of connections to the host of a URL.
pub fn address_towards(url: &str) -> Result<IpAddr> {
    let uri: http::Uri = url
        .parse()
        .with_context(|| format!("{url:?} is not a URL"))?;
    let host = uri
        .host()
        .with_context(|| format!("{url:?} has no host"))?
        .trim_matches(['[', ']']);

    let mut addresses = (host, uri.port_u16().unwrap_or(443))
        .to_socket_addrs()
        .with_context(|| format!("cannot resolve {host}"))?;
    let address = addresses
        .next()
        .with_context(|| format!("{host} has no address"))?;
    source_address(address).with_context(|| format!("no route to {address}"))
}

fn source_address(to: SocketAddr) -> io::Result<IpAddr> {
    let any: IpAddr = if to.is_ipv4() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    };
    connect(any, to)
}

/// Connecting a datagram socket looks up the route without sending anything. Returns the source.
fn connect(from: IpAddr, to: SocketAddr) -> io::Result<IpAddr> {
    let socket = UdpSocket::bind((from, 0))?;
    socket.connect(to)?;
    Ok(socket.local_addr()?.ip())
}

/// Waits until the wall clock reaches `time`.
pub async fn wait_until(time: SystemTime) {
    wait_during(SystemTime::UNIX_EPOCH..time).await;
}

/// Waits until the wall clock reaches the end of `period`, or is set back to before its start.
pub async fn wait_during(period: Range<SystemTime>) {
    loop {
        let now = SystemTime::now();
        if !period.contains(&now) {
            return;
        }

        let left = period.end.duration_since(now).unwrap_or_default();
        if left > CLOCK_INTERVAL {
            polling::tick(CLOCK_INTERVAL).await;
        } else {
            tokio::time::sleep(left + Duration::from_millis(1)).await;
        }
    }
}

/// Like [`keep_renewed_outside`], for something that has just been issued.
pub async fn keep_renewed(what: &str, due: SystemTime, renew: impl Fn() -> Result<SystemTime>) {
    keep_renewed_outside(what, SystemTime::now()..due, renew).await;
}

/// Calls `renew` whenever it is due, forever; it returns the next due time. `fresh` begins with the
/// last issue: what a clock that ran ahead has issued is not valid yet once that is corrected.
pub async fn keep_renewed_outside(
    what: &str,
    mut fresh: Range<SystemTime>,
    renew: impl Fn() -> Result<SystemTime>,
) {
    loop {
        wait_during(fresh).await;

        let now = SystemTime::now();
        let due = renew().unwrap_or_else(|error| {
            tracing::error!("cannot renew {what}: {error:#}");
            now + RETRY_INTERVAL
        });
        fresh = now..due;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn what_is_due_or_comes_from_the_future_is_renewed_once() {
        const DAY: Duration = Duration::from_hours(24);
        let now = SystemTime::now();

        for (fresh, expected) in [
            (now - 2 * DAY..now - DAY, 1),
            (now - DAY..now + DAY, 0),
            (now + DAY..now + 2 * DAY, 1),
        ] {
            let renewals = Cell::new(0);
            let renew = || {
                renewals.update(|count| count + 1);
                Ok(now + DAY)
            };

            keep_renewed_outside("it", fresh.clone(), renew).now_or_never();
            assert_eq!(renewals.get(), expected, "{fresh:?}");
        }
    }

    #[test]
    fn connections_to_loopback_come_from_loopback() {
        assert_eq!(
            address_towards("https://127.0.0.1:6443").unwrap(),
            Ipv4Addr::LOCALHOST
        );
        let refusal = address_towards("a b").unwrap_err();
        assert_eq!(refusal.to_string(), r#""a b" is not a URL"#);
    }
}
