//! Cluster membership. Pure: the member table, the checks of a change, and the steps by which Raft
//! follows.
//!
//! A membership change is an ordinary command that updates the [`MemberTable`], which clients see.
//! The leader then reconciles Raft's configuration with the table in safe steps ([`raft_config`]).
//! So a new voter counts for the quorum only once it runs and has caught up with the log (Raft
//! thesis, 4.2.1), which keeps a growing cluster available. If a leader fails halfway, the next one
//! continues.

pub mod activity;
pub mod join;
pub mod raft_config;
pub(crate) mod recent_commits;
pub mod reconfig_check;
pub mod table;
pub mod versions;
pub mod voters;

use serde::{Deserialize, Serialize};

pub use self::table::MemberTable;
use crate::error::StoreError;
use crate::limits::MAX_LEARNERS;

/// etcd's flags for membership changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MembershipOptions {
    /// Reject changes that would endanger the quorum.
    pub strict_reconfig_check: bool,
    pub max_learners: u32,
}

impl Default for MembershipOptions {
    fn default() -> Self {
        Self {
            strict_reconfig_check: true,
            max_learners: MAX_LEARNERS,
        }
    }
}

/// Validates and sorts the peer URLs of a request by etcd's rules.
///
/// # Errors
/// `MemberUrlsInvalid` when there is none, or one is invalid.
pub fn peer_urls(given: &[String]) -> Result<Vec<String>, StoreError> {
    let is_valid = |url: &str| match url.split_once("://") {
        Some(("http" | "https", host)) => match host.rsplit_once(':') {
            Some((host, port)) => {
                !host.contains(['/', '?', '#']) && port.bytes().all(|digit| digit.is_ascii_digit())
            }
            None => false,
        },
        Some(("unix" | "unixs", path)) => !path.is_empty(),
        _ => false,
    };

    let mut urls: Vec<String> = given.iter().map(|url| url.trim().to_owned()).collect();
    urls.sort();
    if !urls.is_empty() && urls.iter().all(|url| is_valid(url)) {
        Ok(urls)
    } else {
        Err(StoreError::MemberUrlsInvalid)
    }
}

/// A member's address in Raft's configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Address {
    pub peer_urls: Vec<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_urls_are_validated_and_sorted() {
        let check = |given: &[&str]| {
            peer_urls(
                &given
                    .iter()
                    .map(|url| (*url).to_owned())
                    .collect::<Vec<_>>(),
            )
        };
        assert_eq!(
            check(&["http://b:1 ", "https://a:2"]).unwrap(),
            ["http://b:1", "https://a:2"]
        );
        assert_eq!(
            check(&["http://[::1]:2380"]).unwrap(),
            ["http://[::1]:2380"]
        );

        for bad in [
            &[][..],
            &[""],
            &["h:1"],
            &["ftp://h:1"],
            &["http://h"],
            &["http://h:1/x"],
            &["http://h:p"],
        ] {
            assert_eq!(check(bad), Err(StoreError::MemberUrlsInvalid), "{bad:?}");
        }
    }
}
