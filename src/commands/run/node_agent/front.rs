//! The address of `--join`, which the cluster may not know: that of a load balancer, or of a server
//! that has moved.
//!
//! The agent prefers it while it answers, and falls back to the addresses that the servers have
//! registered.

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

    /// Whether it stands for all servers, as far as one can tell.
    pub fn is_balancer(&self, registered: &[String]) -> bool {
        !registered.contains(&self.0) && !self.0.starts_with("https://127.0.0.1:")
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
}
