//! Chooses the proxy for a request from `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY`, by the rules of
//! Go's `net/http`.
//!
//! Go ignores a proxy that it cannot parse. Here the requests that would use it fail, and say why.

use std::fmt;
use std::net::IpAddr;

use http::Uri;
use http::uri::Authority;
use kontiki_rules::network::Network;
use percent_encoding::percent_decode_str;

use crate::url::{Endpoint, is_loopback, split_port};

/// The default uses no proxy.
#[derive(Clone, Debug, Default)]
pub struct Proxies {
    http: Option<Result<Proxy, String>>,
    https: Option<Result<Proxy, String>>,
    no_proxy: String,
}

#[derive(Clone)]
pub(crate) struct Proxy {
    pub(crate) endpoint: Endpoint,
    pub(crate) protocol: Protocol,
    pub(crate) login: Option<Login>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Protocol {
    Http,
    Socks5,
}

#[derive(Clone)]
pub(crate) struct Login {
    pub(crate) username: String,
    pub(crate) password: String,
}

impl Login {
    /// Reads `USER[:PASSWORD]` of a URL.
    fn parse(text: &str) -> Self {
        let (username, password) = text.split_once(':').unwrap_or((text, ""));
        let decoded = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
        Self {
            username: decoded(username),
            password: decoded(password),
        }
    }
}

/// Omits the login.
impl fmt::Debug for Proxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Proxy")
            .field("endpoint", &self.endpoint)
            .finish_non_exhaustive()
    }
}

impl Proxies {
    /// `variable` looks up a name in the environment.
    pub fn new(variable: impl Fn(&str) -> Option<String>) -> Self {
        let find = |name: &str| {
            let value = |name: String| {
                variable(&name)
                    .filter(|value| !value.is_empty())
                    .map(|value| (name, value))
            };
            value(name.to_owned()).or_else(|| value(name.to_ascii_lowercase()))
        };
        let proxy = |name: &str| {
            let (name, value) = find(name)?;
            // Without the value, which may contain a password.
            Some(Proxy::parse(value.trim()).map_err(|what| format!("{name}: {what}")))
        };

        let no_proxy = find("NO_PROXY")
            .map(|(_, value)| value.to_ascii_lowercase())
            .unwrap_or_default();
        Self {
            http: proxy("HTTP_PROXY"),
            https: proxy("HTTPS_PROXY"),
            no_proxy,
        }
    }

    pub fn from_environment() -> Self {
        #[allow(clippy::disallowed_methods)]
        Self::new(|name| std::env::var(name).ok())
    }

    /// What is wrong with the variables.
    pub fn errors(&self) -> impl Iterator<Item = &String> {
        self.http
            .iter()
            .chain(&self.https)
            .filter_map(|proxy| proxy.as_ref().err())
    }

    /// ` (proxy HOST:PORT)` if a proxy applies to the URL, else nothing. A caller that gives up
    /// waiting appends it to its error, because the proxy may be the silent one.
    pub fn mention(&self, url: &Uri) -> String {
        let proxy = Endpoint::of(url).and_then(|target| self.towards(&target).ok()?);
        proxy.map_or_else(String::new, |proxy| {
            format!(" (proxy {})", proxy.endpoint.authority())
        })
    }

    pub(crate) fn towards(&self, target: &Endpoint) -> Result<Option<Proxy>, String> {
        if is_loopback(&target.host)
            || self
                .no_proxy
                .split(',')
                .any(|entry| is_exempt(target, entry.trim()))
        {
            return Ok(None);
        }

        let proxy = if target.is_tls {
            &self.https
        } else {
            &self.http
        };
        proxy.clone().transpose()
    }
}

impl Proxy {
    fn parse(url: &str) -> Result<Self, &'static str> {
        const SYNTAX: &str = "expected [SCHEME://][USER:PASSWORD@]HOST[:PORT]";

        let (scheme, rest) = url.split_once("://").unwrap_or(("http", url));
        let (protocol, is_tls, default_port) = match scheme.to_ascii_lowercase().as_str() {
            "http" => (Protocol::Http, false, 80),
            "https" => (Protocol::Http, true, 443),
            "socks5" | "socks5h" => (Protocol::Socks5, false, 1080),
            _ => return Err("the scheme must be http, https, socks5 or socks5h"),
        };

        // At the last `@`, since a password may contain one.
        let (login, rest) = rest
            .rsplit_once('@')
            .map_or((None, rest), |(login, rest)| (Some(login), rest));
        let (host, port) = split_port(rest.split('/').next().unwrap_or_default());
        if !host
            .parse::<Authority>()
            .is_ok_and(|parsed| parsed.host() == host)
        {
            return Err(SYNTAX);
        }

        let port = port
            .map_or(Ok(default_port), str::parse)
            .map_err(|_| SYNTAX)?;

        Ok(Self {
            endpoint: Endpoint {
                is_tls,
                host: host.to_ascii_lowercase(),
                port,
            },
            protocol,
            login: login.map(Login::parse),
        })
    }
}

/// Whether an entry of `NO_PROXY` covers the target. No name is resolved.
fn is_exempt(target: &Endpoint, entry: &str) -> bool {
    if entry == "*" {
        return true;
    }

    let address = target.host_without_brackets().parse::<IpAddr>().ok();
    if let Some(network) = Network::parse(entry) {
        return address.is_some_and(|address| network.contains(address));
    }

    // The last group of a bare IPv6 address is no port.
    let (host, port) = if entry.parse::<IpAddr>().is_ok() {
        (entry, None)
    } else {
        split_port(entry)
    };
    if host.is_empty() || port.is_some_and(|port| port != target.port.to_string()) {
        return false;
    }

    if address.is_some() {
        return host.trim_matches(['[', ']']).parse().ok() == address;
    }
    match host.strip_prefix("*.").or_else(|| host.strip_prefix('.')) {
        Some(domain) => target.host.ends_with(&format!(".{domain}")),
        None => target.host == host || target.host.ends_with(&format!(".{host}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn towards(variables: &[(&str, &str)], url: &str) -> Result<Option<String>, String> {
        let proxies = Proxies::new(|name| {
            variables
                .iter()
                .find(|each| each.0 == name)
                .map(|each| each.1.to_owned())
        });
        let proxy = proxies.towards(&Endpoint::of(&url.parse().unwrap()).unwrap())?;
        Ok(proxy.map(|proxy| proxy.endpoint.authority()))
    }

    #[test]
    fn each_scheme_has_its_own_variable_in_either_case() {
        let variables = [
            ("HTTPS_PROXY", ""),
            ("https_proxy", "secure:3128"),
            ("HTTP_PROXY", "http://u:p@plain/"),
        ];

        assert_eq!(
            towards(&variables, "https://r.example"),
            Ok(Some("secure:3128".into()))
        );
        assert_eq!(
            towards(&variables, "http://r.example"),
            Ok(Some("plain:80".into()))
        );
        assert_eq!(towards(&variables[..2], "http://r.example"), Ok(None));
        assert_eq!(towards(&variables, "https://localhost:5000"), Ok(None));
    }

    #[test]
    fn no_proxy_has_domains_addresses_networks_and_ports() {
        for (no_proxy, exempt, proxied) in [
            (
                "other, R.example",
                "r.example a.r.example:5000",
                "xr.example example",
            ),
            (
                ".r.example,*.s.example",
                "a.r.example a.s.example",
                "r.example s.example",
            ),
            ("r.example:443,", "r.example", "r.example:5000"),
            (
                "192.0.2.0/24,2001:db8::/32",
                "192.0.2.7 [2001:db8::1]:5000",
                "198.51.100.7 r.example",
            ),
            (
                "192.0.2.7,2001:db8::1,[2001:db8::2]:1",
                "192.0.2.7:1 [2001:db8::1] [2001:db8::2]:1",
                "[2001:db8::2]",
            ),
            ("*", "r.example 192.0.2.7", ""),
        ] {
            let variables = [("HTTPS_PROXY", "proxy"), ("no_proxy", no_proxy)];
            for (hosts, is_exempt) in [(exempt, true), (proxied, false)] {
                for host in hosts.split_whitespace() {
                    let proxy = towards(&variables, &format!("https://{host}")).unwrap();
                    assert_eq!(proxy.is_none(), is_exempt, "{no_proxy}: {host}");
                }
            }
        }
    }

    #[test]
    fn an_invalid_proxy_is_an_error_without_its_password() {
        for value in [
            "ftp://u:secret@proxy",
            "http://u:secret@proxy:port",
            "http://u:secret@",
            "u:secret@a b",
        ] {
            let error = towards(&[("HTTPS_PROXY", value)], "https://r.example").unwrap_err();
            assert!(
                error.starts_with("HTTPS_PROXY: ") && !error.contains("secret"),
                "{error}"
            );
        }
    }

    #[test]
    fn a_proxy_is_mentioned_where_it_applies_and_without_its_password() {
        let proxies = Proxies::new(|name| (name == "HTTPS_PROXY").then(|| "u:p@a:1".to_owned()));
        let mention = |url: &str| proxies.mention(&url.parse().unwrap());

        assert_eq!(mention("https://r.example"), " (proxy a:1)");
        assert_eq!(mention("https://localhost"), "");
    }
}
