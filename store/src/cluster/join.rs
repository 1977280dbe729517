//! Finds a joining member's id by its peer URLs in the cluster's member list.
//!
//! URLs match if their host names are equal or resolve to a common address.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::ids::{ClusterId, MemberId};

/// The member list, as sent to a joining member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberList {
    pub cluster: ClusterId,
    pub members: Vec<ListedMember>,
}

/// One member of a [`MemberList`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedMember {
    pub id: MemberId,
    /// Empty until the member has started.
    pub name: String,
    pub peer_urls: Vec<String>,
}

/// Reasons for which a member cannot join, in etcd's words where it has them.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum JoinError {
    #[error("member count is unequal: the cluster has {cluster} members, --initial-cluster {flag}")]
    Count { cluster: usize, flag: usize },
    #[error("PeerURLs: no match found for existing member ({0}, {urls})", urls = .1.join(","))]
    Unmatched(MemberId, Vec<String>),
    /// The URLs differ, and some host names could not be resolved.
    #[error("{0}; cannot resolve {reasons}", reasons = .1.join(", "))]
    Unresolved(Box<JoinError>, Vec<String>),
    /// The member has lost its data directory and could vote twice in a term.
    #[error(
        "member {0} has already been bootstrapped, but its data directory is empty: remove it from the cluster and add \
         it again as a new member"
    )]
    JoinedBefore(MemberId),
}

/// Resolved host names.
pub type Addresses = BTreeMap<String, BTreeSet<IpAddr>>;

/// All host names in the URLs that [`find`] compares.
pub fn host_names(list: &MemberList, initial_cluster: &[Vec<String>]) -> BTreeSet<String> {
    let listed = list.members.iter().map(|member| &member.peer_urls);
    let urls = listed.chain(initial_cluster).flatten();
    urls.filter_map(|url| Some(Endpoint::of(url)?.host))
        .filter(|host| host.parse::<IpAddr>().is_err())
        .collect()
}

#[derive(PartialEq, Eq)]
struct Endpoint {
    scheme: String,
    host: String,
    port: String,
}

impl Endpoint {
    fn of(url: &str) -> Option<Self> {
        let (scheme, rest) = url.trim_end_matches('/').split_once("://")?;
        if !matches!(scheme, "http" | "https") {
            return None;
        }

        let (host, port) = rest.rsplit_once(':')?;
        let host = host.trim_matches(['[', ']']).to_ascii_lowercase();
        Some(Self {
            scheme: scheme.to_owned(),
            host,
            port: port.to_owned(),
        })
    }

    fn addresses(&self, known: &Addresses) -> BTreeSet<IpAddr> {
        match self.host.parse() {
            Ok(address) => BTreeSet::from([address]),
            Err(_) => known.get(&self.host).cloned().unwrap_or_default(),
        }
    }
}

fn is_same(one: &str, other: &str, known: &Addresses) -> bool {
    match (Endpoint::of(one), Endpoint::of(other)) {
        (Some(one), Some(other)) => {
            let together = || !one.addresses(known).is_disjoint(&other.addresses(known));
            (&one.scheme, &one.port) == (&other.scheme, &other.port)
                && (one.host == other.host || together())
        }
        _ => one == other,
    }
}

/// Whether both lists contain the same URLs, in any order.
fn are_same(some: &[String], others: &[String], known: &Addresses) -> bool {
    let holds =
        |urls: &[String], wanted: &String| urls.iter().any(|url| is_same(url, wanted, known));
    some.iter().all(|url| holds(others, url)) && others.iter().all(|url| holds(some, url))
}

/// Returns the id of the member with the peer URLs `own`. Both lists must contain the same members.
///
/// # Errors
/// When they do not, or the member has joined before.
pub fn find(
    list: &MemberList,
    initial_cluster: &[Vec<String>],
    own: &[String],
    known: &Addresses,
) -> Result<MemberId, JoinError> {
    if list.members.len() != initial_cluster.len() {
        return Err(JoinError::Count {
            cluster: list.members.len(),
            flag: initial_cluster.len(),
        });
    }

    let unmatched =
        |member: &ListedMember| JoinError::Unmatched(member.id, member.peer_urls.clone());
    let mut found = None;
    for member in &list.members {
        if !initial_cluster
            .iter()
            .any(|listed| are_same(listed, &member.peer_urls, known))
        {
            return Err(unmatched(member));
        }
        if are_same(own, &member.peer_urls, known) {
            found = Some(member);
        }
    }

    match found {
        Some(member) if !member.name.is_empty() => Err(JoinError::JoinedBefore(member.id)),
        Some(member) => Ok(member.id),
        // Every member matches an entry of `initial_cluster`, but none matches `own`: an entry is
        // there twice.
        None => Err(list.members.first().map_or(
            JoinError::Count {
                cluster: 0,
                flag: 0,
            },
            unmatched,
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn find(
        list: &MemberList,
        initial_cluster: &[Vec<String>],
        own: &[String],
    ) -> Result<MemberId, JoinError> {
        super::find(list, initial_cluster, own, &Addresses::new())
    }

    fn urls(ports: &[u16]) -> Vec<String> {
        ports
            .iter()
            .map(|port| format!("http://h:{port}"))
            .collect()
    }

    fn list(members: &[(u64, &str, &[u16])]) -> MemberList {
        let members = members.iter().map(|(id, name, ports)| ListedMember {
            id: MemberId(*id),
            name: (*name).to_owned(),
            peer_urls: urls(ports),
        });
        MemberList {
            cluster: ClusterId(1),
            members: members.collect(),
        }
    }

    #[test]
    fn a_joiner_is_found_by_its_urls() {
        let list = list(&[(1, "a", &[1]), (2, "", &[2, 3])]);
        assert_eq!(
            find(&list, &[urls(&[1]), urls(&[3, 2])], &urls(&[3, 2])),
            Ok(MemberId(2))
        );
    }

    #[test]
    fn different_lists_are_rejected() {
        let list = list(&[(1, "a", &[1]), (2, "", &[2])]);
        assert_eq!(
            find(&list, &[urls(&[2])], &urls(&[2])),
            Err(JoinError::Count {
                cluster: 2,
                flag: 1
            })
        );

        let other = find(&list, &[urls(&[9]), urls(&[2])], &urls(&[2]));
        assert_eq!(other, Err(JoinError::Unmatched(MemberId(1), urls(&[1]))));
        assert!(
            other
                .unwrap_err()
                .to_string()
                .starts_with("PeerURLs: no match found for existing member (1, http")
        );
    }

    #[test]
    fn a_member_that_has_joined_before_is_rejected() {
        let list = list(&[(1, "a", &[1]), (2, "b", &[2])]);
        let again = find(&list, &[urls(&[1]), urls(&[2])], &urls(&[2]));
        assert_eq!(again, Err(JoinError::JoinedBefore(MemberId(2))));
    }

    #[test]
    fn a_host_name_matches_its_address() {
        let texts = |texts: &[&str]| {
            texts
                .iter()
                .map(|text| (*text).to_owned())
                .collect::<Vec<_>>()
        };
        let listed = |id, urls| ListedMember {
            id: MemberId(id),
            name: String::new(),
            peer_urls: texts(urls),
        };
        let members = vec![
            listed(1, &["http://10.0.0.1:2380"]),
            listed(2, &["https://b:2380", "http://[fd00::2]:1"]),
        ];
        let list = MemberList {
            cluster: ClusterId(1),
            members,
        };
        let own = texts(&["http://b.example:1", "https://10.0.0.2:2380/"]);
        let flag = [texts(&["http://A.example:2380"]), own.clone()];
        let names: Vec<String> = host_names(&list, &flag).into_iter().collect();
        assert_eq!(names, ["a.example", "b", "b.example"]);

        let mut known = Addresses::new();
        let mut know = |name: &str, addresses: &[&str]| {
            known.insert(
                name.to_owned(),
                addresses
                    .iter()
                    .map(|address| address.parse().unwrap())
                    .collect(),
            );
            super::find(&list, &flag, &own, &known)
        };
        let unmatched = |id: usize| {
            Err(JoinError::Unmatched(
                MemberId(id as u64),
                list.members[id - 1].peer_urls.clone(),
            ))
        };
        assert_eq!(know("b", &["10.0.0.2"]), unmatched(1));
        assert_eq!(know("a.example", &["10.0.0.9", "10.0.0.1"]), unmatched(2));
        assert_eq!(know("b.example", &["fd00::3"]), unmatched(2));
        assert_eq!(know("b.example", &["fd00::2"]), Ok(MemberId(2)));

        let other_port = [
            flag[0].clone(),
            texts(&["http://b.example:2", "https://10.0.0.2:2380"]),
        ];
        assert_eq!(
            super::find(&list, &other_port, &other_port[1], &known),
            unmatched(2)
        );
    }

    #[test]
    fn unresolved_names_are_reported() {
        let unmatched = JoinError::Unmatched(MemberId(1), urls(&[1]));
        let text = JoinError::Unresolved(Box::new(unmatched), vec!["h (no such host)".to_owned()])
            .to_string();
        let expected = "PeerURLs: no match found for existing member (1, http://h:1); cannot resolve h (no such host)";
        assert_eq!(text, expected);
    }
}
