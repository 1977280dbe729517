//! The server's address, and its member's peer URLs when that address changes.
//!
//! The file `address` in the data directory holds the address and the name under which the cluster
//! knows this server. Only URLs that were derived from them are changed, never those that an
//! administrator has chosen, as for NAT.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use kontiki_admin::layout::{ADDRESS_FILE, PEER_PORT};
use kontiki_admin::machine;
use kontiki_data_dir::durable;
use kontiki_store::error::StoreError;
use kontiki_store::member::Member;
use tokio_util::sync::CancellationToken;

use crate::process::address::{LostAddress, restart_on_move};

const MOVE_RETRY_PAUSE: Duration = Duration::from_secs(3);

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub struct Flags {
    /// Address at which other machines reach this one [default: source address of connections to
    /// --join, or of the default route; a change is followed].
    #[arg(long, value_name = "IP")]
    address: Option<IpAddr>,
    /// DNS name by which other servers, node agents and kubectl reach this server [default: none,
    /// they use --address].
    #[arg(long, value_name = "NAME", value_parser = dns_name)]
    advertise_name: Option<String>,
}

fn dns_name(text: &str) -> Result<String, &'static str> {
    let name = text.trim_end_matches('.').to_lowercase();
    let is_valid =
        name.parse::<IpAddr>().is_err() && kontiki_rules::names::dns1123_subdomain(&name).is_none();
    if is_valid {
        Ok(name)
    } else {
        Err("not a DNS name; an IP address belongs in --address")
    }
}

#[derive(Clone, Debug)]
pub struct AdvertisedAddress {
    pub address: IpAddr,
    pub name: Option<String>,
    /// The address and the name in the file.
    earlier: Vec<String>,
    file: PathBuf,
    join_url: Option<String>,
}

impl AdvertisedAddress {
    /// Finds the address, and arranges for a restart when it changes.
    pub fn find(
        flags: &Flags,
        join_url: Option<&str>,
        data_dir: &Path,
        shutdown: &CancellationToken,
    ) -> Result<Self> {
        let file = data_dir.join(ADDRESS_FILE);
        let earlier = std::fs::read_to_string(&file).unwrap_or_default();
        let mut earlier: Vec<_> = earlier.split_whitespace().map(str::to_owned).collect();

        // The default route may have moved to a VPN, or may not be there yet.
        let kept = earlier.first().and_then(|address| address.parse().ok());
        let mut lost = LostAddress::open(data_dir);
        let known = lost
            .returned()
            .or(kept.filter(|kept| machine::is_own(*kept)));

        let address = match (flags.address.or(known), join_url) {
            (Some(address), _) => address,
            (None, Some(url)) if earlier.is_empty() => {
                machine::address_towards(url).context("--join")?
            }
            (None, url) => url
                .and_then(|url| machine::address_towards(url).ok())
                .unwrap_or_else(machine::primary_address),
        };

        // The cluster may learn of this address, and the machine move on, before `settle` ends.
        if kept.is_some() && !address.is_loopback() && !earlier.contains(&address.to_string()) {
            earlier.push(address.to_string());
            if let Err(error) = durable::write(&file, earlier.join("\n").as_bytes()) {
                tracing::warn!(%error, "cannot record this server's address");
            }
        }

        let join_url = join_url.map(str::to_owned);
        if flags.address.is_none() {
            let url = join_url.clone();
            let towards_cluster = move || {
                url.as_deref()
                    .and_then(|url| machine::address_towards(url).ok())
            };
            let find = move || {
                kept.filter(|kept| machine::is_own(*kept))
                    .or_else(&towards_cluster)
                    .or_else(machine::routed_address)
            };
            if let Some(kept) = kept {
                lost.record(kept, address);
            }
            restart_on_move(address, lost, find, shutdown.clone())?;
        } else {
            lost.forget();
        }

        Ok(Self {
            address,
            name: flags.advertise_name.clone(),
            earlier,
            file,
            join_url,
        })
    }

    /// The host and the port in a URL.
    pub fn authority(&self, port: u16) -> String {
        match &self.name {
            Some(name) => format!("{name}:{port}"),
            None => SocketAddr::new(self.address, port).to_string(),
        }
    }

    /// Tells the cluster if the member has moved to the `wanted` peer URLs, and keeps it there.
    pub async fn settle(self, member: Member, wanted: Vec<String>) {
        let listed = member.peer_urls();
        if self.has_moved(&listed, &wanted) {
            tracing::warn!(
                old = listed.join(","),
                new = wanted.join(","),
                "this server has moved: telling the others"
            );
            let seed = self
                .join_url
                .as_deref()
                .and_then(host)
                .map(|host| format!("https://{host}:{PEER_PORT}"));

            loop {
                match member.move_to(&wanted, seed.as_slice()).await {
                    Ok(()) => break,
                    Err(StoreError::PeerUrlExists) => tracing::warn!(
                        "another server still has this address: waiting until it moves or is removed"
                    ),
                    Err(error) => {
                        return tracing::error!(%error, "cannot change this server's peer URLs");
                    }
                }
                tokio::time::sleep(MOVE_RETRY_PAUSE).await;
            }
            tracing::info!("the cluster has recorded this server's new address");
        }

        let now: Vec<_> = [self.address.to_string()]
            .into_iter()
            .chain(self.name)
            .collect();
        if now != self.earlier
            && !self.address.is_loopback()
            && let Err(error) = durable::write(&self.file, now.join("\n").as_bytes())
        {
            tracing::warn!(%error, "cannot record this server's address");
        }

        if !self.address.is_loopback() {
            member.stay_at(&wanted).await;
        }
    }

    fn has_moved(&self, listed: &[String], wanted: &[String]) -> bool {
        let bare = |url: &String| host(url).map(|host| host.trim_matches(['[', ']']).to_owned());
        let is_local = |host: &str| {
            host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
        };
        // A member has a placeholder under `.invalid` while it swaps addresses with another.
        let is_derived = |host: String| {
            is_local(&host)
                || host.ends_with(".invalid")
                || self.earlier.contains(&host)
                || self.name.is_some()
        };
        let is_reachable = |url: &String| bare(url).is_some_and(|host| !is_local(&host));
        // Nothing is listed before a new member has caught up.
        let differs = !listed.is_empty() && listed != wanted;
        differs
            && wanted.iter().all(is_reachable)
            && listed.iter().all(|url| bare(url).is_some_and(is_derived))
    }
}

fn host(url: &str) -> Option<String> {
    let url = url
        .parse::<http::Uri>()
        .ok()
        .filter(|url| matches!(url.scheme_str(), Some("http" | "https")))?;
    url.host().map(str::to_owned)
}

#[cfg(test)]
impl AdvertisedAddress {
    pub fn at(address: &str) -> Self {
        let address = address.parse().unwrap();
        Self {
            address,
            name: None,
            earlier: Vec::new(),
            file: PathBuf::new(),
            join_url: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_urls_that_came_from_the_earlier_address_follow_it() {
        let place = AdvertisedAddress {
            earlier: vec!["10.0.0.1".to_owned(), "fd00::1".to_owned()],
            ..AdvertisedAddress::at("10.0.0.2")
        };
        for (listed, wanted, has_moved) in [
            ("https://10.0.0.1:2380", "https://10.0.0.2:2380", true),
            ("https://[fd00::1]:2380", "https://10.0.0.2:2380", true),
            ("https://m.invalid:2380", "https://10.0.0.2:2380", true),
            // Restored with etcd's default, or founded before the machine had a route.
            ("http://localhost:2380", "https://10.0.0.2:2380", true),
            ("https://127.0.0.1:2380", "https://10.0.0.2:2380", true),
            ("https://10.0.0.1:2380", "https://10.0.0.1:2380", false),
            ("https://10.0.0.1:2380", "https://127.0.0.1:2380", false),
            ("https://203.0.113.7:2380", "https://10.0.0.2:2380", false),
        ] {
            assert_eq!(
                place.has_moved(&[listed.to_owned()], &[wanted.to_owned()]),
                has_moved,
                "{listed} {wanted}"
            );
        }
    }
}
