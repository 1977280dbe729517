//! The address of `--join`, which the cluster may not know: that of a load balancer, or of a server
//! that has moved.
//!
//! The agent prefers it while it answers, and falls back to the addresses that the servers have
//! registered.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use kontiki_control::join::client::API_PORT;
use kontiki_data_dir::durable;

/// This file is in the data directory, for starts without `--join`.
const FILE: &str = "join-url";

pub struct Front(pub String);

impl Front {
    /// The URL that is `given`, or else the one that was last.
    pub fn open(data_dir: &Path, given: Option<&str>) -> Option<Self> {
        let kept = std::fs::read_to_string(data_dir.join(FILE)).ok();
        let Some(given) = given.and_then(normal) else {
            return kept.as_deref().and_then(normal).map(Self);
        };
        if kept.as_ref() != Some(&given)
            && let Err(error) = durable::write(&data_dir.join(FILE), given.as_bytes())
        {
            tracing::warn!(%error, "cannot record the address of --join");
        }
        Some(Self(given))
    }

    /// The servers in the order in which they are tried.
    pub fn arrange(&self, mut servers: Vec<String>, answers: bool) -> Vec<String> {
        if !servers
            .iter()
            .any(|url| url.trim_end_matches('/') == self.0)
        {
            servers.insert(if answers { 0 } else { servers.len() }, self.0.clone());
        }
        servers
    }

    /// Moves the server at the node's `address` to the end, if the front is that same server. An
    /// agent that leaves the front because it hangs would otherwise wait for it a second time.
    pub fn put_alias_last(&self, servers: &mut [String], address: IpAddr) {
        if !self.is_local() {
            return;
        }

        servers.sort_by_key(|url| {
            let authority = url.trim_start_matches("https://").trim_end_matches('/');
            let socket = authority.parse::<SocketAddr>();
            socket.is_ok_and(|socket| socket.ip() == address)
        });
    }

    /// Whether it stands for all servers, as far as one can tell.
    pub fn is_balancer(&self, registered: &[String]) -> bool {
        !registered.contains(&self.0) && !self.is_local()
    }

    /// Whether it is the server on this machine, as under `kontiki up`.
    fn is_local(&self) -> bool {
        self.0.starts_with("https://127.0.0.1:")
    }
}

/// Returns the URL with the port, which a kubeconfig would take for 443.
fn normal(url: &str) -> Option<String> {
    let url = url
        .trim()
        .parse::<http::Uri>()
        .ok()
        .filter(|url| url.scheme_str() == Some("https"))?;
    Some(format!(
        "https://{}:{}",
        url.host()?,
        url.port_u16().unwrap_or(API_PORT)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_is_first_while_it_answers_and_is_remembered() {
        let dir = tempfile::tempdir().unwrap();
        Front::open(dir.path(), Some("https://balancer/")).unwrap();
        let front = Front::open(dir.path(), None).unwrap();
        let arranged = |servers: &str, answers| {
            front.arrange(servers.split(' ').map(Into::into).collect(), answers)
        };
        assert_eq!(arranged("a b", true), ["https://balancer:6443", "a", "b"]);
        assert_eq!(arranged("a b", false), ["a", "b", "https://balancer:6443"]);
        assert_eq!(
            arranged("a https://balancer:6443/", true),
            ["a", "https://balancer:6443/"]
        );
    }

    #[test]
    fn the_machines_own_server_comes_last_only_behind_a_local_front() {
        let [own, second, third] = [
            "https://10.0.0.1:6443",
            "https://10.0.0.12:6443",
            "https://[fd00::3]:6443",
        ];
        let sorted = |front: &str| {
            let mut servers = [own, second, third].map(str::to_owned);
            Front(front.to_owned()).put_alias_last(&mut servers, [10, 0, 0, 1].into());
            servers
        };

        assert_eq!(sorted("https://127.0.0.1:6443"), [second, third, own]);
        assert_eq!(sorted("https://balancer:6443"), [own, second, third]);
    }
}
