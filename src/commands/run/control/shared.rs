//! The flags that all servers of a cluster share through the store.

use std::net::Ipv4Addr;
use std::ops::RangeInclusive;
use std::str::FromStr;
use std::time::Duration;

use clap::builder::NonEmptyStringValueParser;
use kontiki_auth::authentication::token::Issuer;
use kontiki_control::cluster_settings::{
    CLUSTER_DOMAIN, DISABLE, Flags, NODE_PORT_RANGE, POD_NETWORK, SERVICE_NETWORK, text_of,
};
use kontiki_control::server::{ControlConfig, PodNetwork};
use kontiki_encodings::{duration, names};
use kontiki_rules::network::{Network, Networks};
use kontiki_rules::parts::{Disabled, Part};

use crate::process::spellings::whole_seconds;

const API_ADDRESS: &str = "api-address";
const POOL: &str = "load-balancer-pool";
const NODE_GRACE: &str = "node-grace";
const TOLERATION: &str = "unreachable-toleration";
const HISTORY_SIZE: &str = "history-size";
const HISTORY_RETENTION: &str = "history-retention";
const ISSUER: &str = "service-account-issuer";
const AUDIENCES: &str = "api-audiences";
const KUBELET_INSECURE_TLS: &str = "kubelet-insecure-tls";
const NODE_GRACE_S: u64 = 4;

const HEADING: &str = "For the whole cluster; servers that join adopt them";

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub struct Settings {
    /// Addresses of all pods. Each node gets 256 of them. Must not contain addresses of machines.
    /// For dual stack, add an IPv6 network: 10.244.0.0/16,fd00:244::/56 [default: 10.244.0.0/16].
    #[arg(long, value_name = "RANGE", help_heading = HEADING)]
    pod_network: Option<PodNetwork>,
    /// Cluster IPs of Services, fixed at the first start. For dual stack, add an IPv6 network:
    /// 10.96.0.0/16,fd00:96::/112 [default: 10.96.0.0/16].
    #[arg(long, value_name = "RANGE", help_heading = HEADING)]
    service_network: Option<Networks>,
    /// Ports that Services get on all nodes. A Service keeps a port outside a new range [default:
    /// 30000-32767].
    #[arg(long, value_name = "FIRST-LAST", value_parser = port_range, help_heading = HEADING)]
    service_node_port_range: Option<RangeInclusive<u16>>,
    /// DNS domain of Services and pods. After a change, restart the node agents, and then replace
    /// the pods [default: cluster.local].
    #[arg(long, value_name = "DOMAIN", value_parser = domain, help_heading = HEADING)]
    cluster_domain: Option<String>,
    /// Unused IPv4 address on the link of the servers. The leading server holds it, so kubectl
    /// reaches the cluster there whichever server fails. Not for `kontiki control`.
    #[arg(long, value_name = "IP", help_heading = HEADING)]
    api_address: Option<Ipv4Addr>,
    /// Unused IPv4 networks on the link of the nodes, such as 192.168.1.224/28. Each Service of
    /// type LoadBalancer gets one address [default: they share the addresses of the nodes].
    #[arg(long, value_name = "RANGE", value_delimiter = ',', value_parser = ipv4_network, help_heading = HEADING)]
    load_balancer_pool: Vec<Network>,
    /// Comma-separated built-in parts to turn off, for other programs to replace: dns, ingress,
    /// load-balancer, local-storage, metrics, network-policy, service-proxy.
    #[arg(long, value_name = "PART", value_delimiter = ',', help_heading = HEADING)]
    disable: Vec<Part>,
    /// Seconds without a heartbeat after which a node becomes NotReady. After a start or an outage
    /// of the servers, nodes get at least 40 to return [default: 4, and up to 40 with more than 100
    /// nodes].
    #[arg(long, help_heading = HEADING, value_parser = whole_seconds::<u64>)]
    node_grace: Option<u64>,
    /// Seconds before pods without their own toleration are evicted from a node that is NotReady.
    /// Pods with local volumes stay [default: 0 for replicas that another node can take, 300 for
    /// all other pods].
    #[arg(long, help_heading = HEADING, value_parser = whole_seconds::<i64>)]
    unreachable_toleration: Option<i64>,
    /// MiB of the store for the changes that `kontiki history` shows, up to a sixteenth of its
    /// quota. 0 keeps none [default: 96].
    #[arg(long, value_name = "MIB", help_heading = HEADING)]
    history_size: Option<u16>,
    /// How long `kontiki history` and `kontiki undo` reach back, if --history-size allows [default:
    /// 24h].
    #[arg(long, value_name = "DURATION", value_parser = retention, help_heading = HEADING)]
    history_retention: Option<Duration>,
    /// Comma-separated issuers of ServiceAccount tokens. New tokens name the first [default:
    /// `https://kubernetes.default.svc.cluster.local`].
    #[arg(long, value_name = "URL", value_delimiter = ',', value_parser = NonEmptyStringValueParser::new(), help_heading = HEADING)]
    service_account_issuer: Vec<String>,
    /// Comma-separated audiences, of which a token needs one for this API [default: the issuers].
    #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = NonEmptyStringValueParser::new(), help_heading = HEADING)]
    api_audiences: Vec<String>,
    /// Do not verify the certificates of stock kubelets, as kubeadm does not. A node can then
    /// divert requests for logs and `exec`. Those of agents are still verified.
    #[arg(long, help_heading = HEADING)]
    kubelet_insecure_tls: bool,
}

fn retention(text: &str) -> Result<Duration, String> {
    match duration::parse(text)? {
        Duration::ZERO => {
            Err("must be positive; --history-size 0 turns the history off".to_owned())
        }
        retention => Ok(retention),
    }
}

/// Takes kube-apiserver's forms: `30000-32767`, `30000+2767`, or a single port.
fn port_range(text: &str) -> Result<RangeInclusive<u16>, &'static str> {
    let port = |text: &str| text.trim().parse::<u16>().ok();
    let (first, last) = match (text.split_once('-'), text.split_once('+')) {
        (Some((first, last)), _) => (port(first), port(last)),
        (None, Some((first, more))) => {
            let last = port(first).zip(port(more));
            (
                port(first),
                last.and_then(|(first, more)| first.checked_add(more)),
            )
        }
        (None, None) => (port(text), port(text)),
    };

    match first.zip(last) {
        Some((first, last)) if 0 < first && first <= last => Ok(first..=last),
        _ => Err("must be two ports from 1 to 65535, the lower one first, such as 30000-32767"),
    }
}

fn domain(text: &str) -> Result<String, String> {
    let domain = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
    names::dns1123_subdomain(&domain).map_or(Ok(domain), Err)
}

fn ipv4_network(text: &str) -> Result<Network, &'static str> {
    Network::parse(text)
        .filter(|network| network.first().is_ipv4())
        .ok_or("not an IPv4 network")
}

impl Settings {
    /// Returns the flags that are given.
    pub fn flags(&self) -> Flags {
        let pool = self
            .load_balancer_pool
            .iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>()
            .join(",");
        let disabled: Disabled = self.disable.iter().copied().collect();
        let joined = |items: &[String]| Some(items.join(",")).filter(|text| !text.is_empty());
        let node_ports = self.service_node_port_range.as_ref();
        let all = [
            (
                DISABLE,
                (!disabled.is_empty()).then(|| disabled.to_string()),
            ),
            (
                POD_NETWORK,
                self.pod_network.map(|network| text_of(network.0)),
            ),
            (SERVICE_NETWORK, self.service_network.map(text_of)),
            (
                NODE_PORT_RANGE,
                node_ports.map(|ports| format!("{}-{}", ports.start(), ports.end())),
            ),
            (CLUSTER_DOMAIN, self.cluster_domain.clone()),
            (
                API_ADDRESS,
                self.api_address.map(|address| address.to_string()),
            ),
            (POOL, Some(pool).filter(|pool| !pool.is_empty())),
            (
                NODE_GRACE,
                self.node_grace.map(|seconds| seconds.to_string()),
            ),
            (
                TOLERATION,
                self.unreachable_toleration
                    .map(|seconds| seconds.to_string()),
            ),
            (HISTORY_SIZE, self.history_size.map(|size| size.to_string())),
            (
                HISTORY_RETENTION,
                self.history_retention.map(duration::format),
            ),
            (ISSUER, joined(&self.service_account_issuer)),
            (AUDIENCES, joined(&self.api_audiences)),
            (
                KUBELET_INSECURE_TLS,
                self.kubelet_insecure_tls.then(|| true.to_string()),
            ),
        ];

        all.into_iter()
            .filter_map(|(flag, value)| Some((flag.to_owned(), value?)))
            .collect()
    }
}

/// Why the cluster's settings cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    #[error("the cluster's --{0} cannot be read: give the flag")]
    Unreadable(&'static str),
    #[error("--pod-network and --service-network overlap: {pods} and {services}")]
    NetworksOverlap { pods: String, services: String },
    #[error("--service-network has an IPv6 network, so --pod-network needs one too")]
    NoIpv6ForPods,
    #[error("--{POOL} is for the load balancer that --{DISABLE} turns off")]
    UnusedPool,
    #[error("--{API_ADDRESS} {address} {reason}")]
    ApiAddress {
        address: Ipv4Addr,
        reason: &'static str,
    },
}

/// Sets the cluster's settings in a configuration that has the defaults.
pub fn apply(flags: &Flags, config: &mut ControlConfig) -> Result<(), SettingsError> {
    let pods: PodNetwork = parse(flags, POD_NETWORK)?.unwrap_or_default();
    let services = parse(flags, SERVICE_NETWORK)?.unwrap_or(config.ranges.services);
    if pods
        .0
        .iter()
        .zip(services.iter())
        .any(|(pods, services)| pods.overlaps(services))
    {
        return Err(SettingsError::NetworksOverlap {
            pods: text_of(pods.0),
            services: text_of(services),
        });
    }
    if services.ipv6.is_some() && pods.0.ipv6.is_none() {
        return Err(SettingsError::NoIpv6ForPods);
    }

    let pool = flags
        .get(POOL)
        .into_iter()
        .flat_map(|pool| pool.split(','))
        .map(ipv4_network);
    let pool: Vec<Network> = pool
        .collect::<Result<_, _>>()
        .map_err(|_| SettingsError::Unreadable(POOL))?;
    let disabled = Disabled::from_text(flags.get(DISABLE).map_or("", String::as_str));
    if disabled.contains(Part::LoadBalancer) && !pool.is_empty() {
        return Err(SettingsError::UnusedPool);
    }
    config.controllers.disabled = disabled;

    let grace = Duration::from_secs(parse(flags, NODE_GRACE)?.unwrap_or(NODE_GRACE_S));
    config.ranges.pods = Some(pods);
    config.ranges.services = services;
    config.ranges.load_balancers.clone_from(&pool);
    config.api_address = parse(flags, API_ADDRESS)?;
    if let Some(address) = config.api_address {
        check_api_address(address, config)
            .map_err(|reason| SettingsError::ApiAddress { address, reason })?;
    }

    if let Some(text) = flags.get(NODE_PORT_RANGE) {
        config.ranges.node_ports =
            port_range(text).map_err(|_| SettingsError::Unreadable(NODE_PORT_RANGE))?;
    }
    if let Some(domain) = flags.get(CLUSTER_DOMAIN) {
        config
            .names
            .push(format!("kubernetes.default.svc.{domain}"));
    }

    config.controllers.load_balancer_pool = pool;
    config.controllers.node_grace = grace;
    config.controllers.force_remove_after = Some(grace);
    config.stretches_heartbeats = !flags.contains_key(NODE_GRACE);
    config.controllers.unreachable_toleration_s = parse(flags, TOLERATION)?;

    if let Some(size) = parse::<u16>(flags, HISTORY_SIZE)? {
        config.history_size_max = usize::from(size) << 20;
    }
    if let Some(text) = flags.get(HISTORY_RETENTION) {
        config.history_retention =
            retention(text).map_err(|_| SettingsError::Unreadable(HISTORY_RETENTION))?;
    }

    let list = |flag: &str| {
        let items = flags.get(flag).into_iter().flat_map(|text| text.split(','));
        items.map(str::to_owned).collect()
    };
    config.issuer = Issuer::new(list(ISSUER), list(AUDIENCES));
    config.verifies_kubelets = parse(flags, KUBELET_INSECURE_TLS)? != Some(true);
    Ok(())
}

fn check_api_address(address: Ipv4Addr, config: &ControlConfig) -> Result<(), &'static str> {
    let pods = config.ranges.pods.unwrap_or_default().0;
    let mut taken = pods
        .iter()
        .chain(config.ranges.services.iter())
        .chain(config.ranges.load_balancers.clone());

    if config.member.is_none() {
        Err("needs `kontiki server` or `kontiki up`, whose leader holds it")
    } else if !config.listen.ip().is_unspecified() {
        Err("needs an --api-listen on all addresses, such as 0.0.0.0:6443")
    } else if address.is_loopback()
        || address.is_unspecified()
        || address.is_multicast()
        || address.is_broadcast()
    {
        Err("is not the address of a host")
    } else if config.address == address {
        Err("is this machine's own: choose an unused one on its link")
    } else if taken.any(|network| network.contains(address.into())) {
        Err("lies in --pod-network, --service-network or --load-balancer-pool")
    } else {
        Ok(())
    }
}

fn parse<T: FromStr>(flags: &Flags, flag: &'static str) -> Result<Option<T>, SettingsError> {
    flags
        .get(flag)
        .map(|text| text.parse().map_err(|_| SettingsError::Unreadable(flag)))
        .transpose()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_of_ports_has_the_forms_of_kube_apiserver() {
        assert_eq!(port_range("80-32767"), Ok(80..=32_767));
        assert_eq!(port_range("30000+100"), Ok(30_000..=30_100));
        assert_eq!(port_range("443"), Ok(443..=443));

        for text in ["", "0-5", "9-8", "1-65536", "65535+1", "a-b", "1-2-3"] {
            assert!(port_range(text).is_err(), "{text}");
        }
    }
}
