//! IP addresses, networks and URLs.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::rc::Rc;

use super::super::budget::{Budget, Error};
use super::super::value::Value;
use super::Called;
use crate::structural::formats;

pub(super) fn call<'v>(function: &str, args: &[Value<'v>], _: &mut Budget) -> Called<'v> {
    match (function, args) {
        ("ip", [Value::String(text)]) => Some(parse_ip(text).map(Value::Ip)),
        ("isIP", [Value::String(text)]) => Some(Ok(Value::Bool(parse_ip(text).is_ok()))),
        ("ip.isCanonical", [Value::String(text)]) => {
            Some(parse_ip(text).map(|ip| Value::Bool(ip.to_string() == **text)))
        }
        ("cidr", [Value::String(text)]) => {
            Some(parse_cidr(text).map(|(ip, length)| Value::Cidr(ip, length)))
        }
        ("isCIDR", [Value::String(text)]) => Some(Ok(Value::Bool(parse_cidr(text).is_ok()))),
        ("url", [Value::String(text)]) => {
            Some(Url::parse(text).map(|url| Value::Url(Rc::new(url))))
        }
        ("isURL", [Value::String(text)]) => Some(Ok(Value::Bool(Url::parse(text).is_ok()))),
        (_, [Value::Ip(ip)]) => of_ip(function, *ip).map(Ok),
        (_, [Value::Cidr(ip, length), rest @ ..]) => of_cidr(function, *ip, *length, rest),
        (_, [Value::Url(url)]) => of_url(function, url).map(Ok),
        _ => None,
    }
}

fn parse_ip(text: &str) -> Result<IpAddr, Error> {
    let failed = |why: &str| {
        Error::failed(format!(
            "IP Address {text:?} parse error during conversion from string: ParseAddr({text:?}): {why}"
        ))
    };
    match text.parse::<IpAddr>() {
        Ok(IpAddr::V6(ip)) if ip.to_ipv4_mapped().is_some() => Err(Error::failed(format!(
            "IPv4-mapped IPv6 address {text:?} is not allowed"
        ))),
        Ok(ip) => Ok(ip),
        Err(_)
            if text.split('.').count() < 4
                && text.bytes().all(|b| b.is_ascii_digit() || b == b'.') =>
        {
            Err(failed("IPv4 address too short"))
        }
        Err(_) => Err(failed("unable to parse IP")),
    }
}

fn parse_cidr(text: &str) -> Result<(IpAddr, u8), Error> {
    let parsed = text
        .split_once('/')
        .and_then(|(ip, length)| Some((parse_ip(ip).ok()?, length.parse::<u8>().ok()?)));
    let fits = |(ip, length): &(IpAddr, u8)| *length <= if ip.is_ipv4() { 32 } else { 128 };
    let failed = || {
        format!(
            "network address parse error during conversion from string: network address {text:?}"
        )
    };
    parsed.filter(fits).ok_or_else(|| Error::failed(failed()))
}

fn of_ip<'v>(function: &str, ip: IpAddr) -> Option<Value<'v>> {
    let is_link_local = match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    };
    let is_link_local_multicast = match ip {
        IpAddr::V4(ip) => ip.octets()[..3] == [224, 0, 0],
        // The mask ignores the flags of a multicast address, and keeps its scope.
        IpAddr::V6(ip) => ip.segments()[0] & 0xff0f == 0xff02,
    };

    Some(match function {
        "family" => Value::Int(if ip.is_ipv4() { 4 } else { 6 }),
        "isUnspecified" => Value::Bool(ip.is_unspecified()),
        "isLoopback" => Value::Bool(ip.is_loopback()),
        "isLinkLocalMulticast" => Value::Bool(is_link_local_multicast),
        "isLinkLocalUnicast" => Value::Bool(is_link_local),
        "isGlobalUnicast" => {
            let is_broadcast = matches!(ip, IpAddr::V4(ip) if ip.is_broadcast());
            Value::Bool(
                !ip.is_unspecified()
                    && !ip.is_loopback()
                    && !ip.is_multicast()
                    && !is_link_local
                    && !is_broadcast,
            )
        }
        _ => return None,
    })
}

/// The address without the bits of its host.
fn masked(ip: IpAddr, length: u8) -> IpAddr {
    match ip {
        IpAddr::V4(ip) => {
            let mask = u32::MAX.checked_shl(32 - u32::from(length)).unwrap_or(0);
            IpAddr::V4((u32::from(ip) & mask).into())
        }
        IpAddr::V6(ip) => {
            let mask = u128::MAX.checked_shl(128 - u32::from(length)).unwrap_or(0);
            IpAddr::V6((u128::from(ip) & mask).into())
        }
    }
}

fn of_cidr<'v>(function: &str, ip: IpAddr, length: u8, rest: &[Value<'v>]) -> Called<'v> {
    let contains = |other: IpAddr| {
        other.is_ipv4() == ip.is_ipv4() && masked(other, length) == masked(ip, length)
    };
    Some(match (function, rest) {
        ("containsIP", [Value::Ip(other)]) => Ok(Value::Bool(contains(*other))),
        ("containsIP", [Value::String(other)]) => {
            parse_ip(other).map(|other| Value::Bool(contains(other)))
        }
        ("containsCIDR", [Value::Cidr(other, longer)]) => {
            Ok(Value::Bool(*longer >= length && contains(*other)))
        }
        ("containsCIDR", [Value::String(other)]) => parse_cidr(other)
            .map(|(other, longer)| Value::Bool(longer >= length && contains(other))),
        ("ip", []) => Ok(Value::Ip(ip)),
        ("prefixLength", []) => Ok(Value::Int(length.into())),
        ("masked", []) => Ok(Value::Cidr(masked(ip, length), length)),
        _ => return None,
    })
}

/// An absolute URL or path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Url {
    scheme: String,
    host: String,
    path: String,
    query: String,
}

impl Url {
    fn parse(text: &str) -> Result<Self, Error> {
        if !formats::is_uri(text) {
            let why = if text.contains(|c: char| c.is_ascii_control()) {
                "net/url: invalid control character in URL"
            } else {
                "invalid URI for request"
            };
            let why = format!("parse {text:?}: {why}");
            return Err(Error::failed(format!(
                "URL parse error during conversion from string: {why}"
            )));
        }

        let (text, _fragment) = text.split_once('#').unwrap_or((text, ""));
        let (rest, query) = text.split_once('?').unwrap_or((text, ""));
        let (scheme, rest) = rest.split_once("://").unwrap_or(("", rest));
        let (authority, path) = match rest.find('/') {
            _ if scheme.is_empty() => ("", rest),
            Some(at) => rest.split_at(at),
            None => (rest, ""),
        };
        let host = authority
            .rsplit_once('@')
            .map_or(authority, |(_, host)| host);

        Ok(Self {
            scheme: scheme.to_lowercase(),
            host: host.to_owned(),
            path: path.to_owned(),
            query: query.to_owned(),
        })
    }

    pub(crate) fn size(&self) -> usize {
        self.scheme.len() + self.host.len() + self.path.len() + self.query.len()
    }

    /// Returns the host and the port, without brackets around an IPv6 address.
    fn host_and_port(&self) -> (&str, &str) {
        if let Some((host, port)) = self
            .host
            .strip_prefix('[')
            .and_then(|host| host.split_once(']'))
        {
            return (host, port.trim_start_matches(':'));
        }
        self.host.rsplit_once(':').unwrap_or((&self.host, ""))
    }
}

fn of_url<'v>(function: &str, url: &Url) -> Option<Value<'v>> {
    Some(match function {
        "getScheme" => url.scheme.clone().into(),
        "getHost" => url.host.clone().into(),
        "getHostname" => url.host_and_port().0.to_owned().into(),
        "getPort" => url.host_and_port().1.to_owned().into(),
        "getEscapedPath" => url.path.clone().into(),
        "getQuery" => {
            let mut values = BTreeMap::<String, Vec<Value<'v>>>::new();
            for pair in url.query.split('&').filter(|pair| !pair.is_empty()) {
                let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
                let name = decoded(name);
                let value = decoded(value).into();
                values.entry(name).or_default().push(value);
            }

            Value::map(
                values
                    .into_iter()
                    .map(|(name, values)| (name, values.into_iter().collect())),
            )
        }
        _ => return None,
    })
}

/// Decodes `%20` and `+`.
fn decoded(text: &str) -> String {
    let mut bytes = Vec::new();
    let mut rest = text.bytes();
    while let Some(byte) = rest.next() {
        let hex = text
            .as_bytes()
            .get(text.len() - rest.len()..)
            .and_then(|rest| std::str::from_utf8(rest.get(..2)?).ok());
        match (byte, hex.and_then(|hex| u8::from_str_radix(hex, 16).ok())) {
            (b'%', Some(decoded)) => {
                bytes.push(decoded);
                rest.nth(1);
            }
            (b'+', _) => bytes.push(b' '),
            _ => bytes.push(byte),
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
}
