//! Adds the store member of a joining server to the cluster.

use std::collections::BTreeMap;
use std::time::Instant;

use crate::limits::{MEMBERS_MAX, UNSTARTED_MEMBER_GRACE};

/// A member in the store's member list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Member {
    pub id: u64,
    /// Empty until the member has started for the first time.
    pub name: String,
    pub peer_urls: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Add,
    /// Added by an earlier attempt, but never started.
    AlreadyAdded,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Refusal {
    #[error(
        "the name {name} is taken by the member at {urls}: choose another with --name, or if that one is lost, run \
         `kontiki member remove {name}` on another server"
    )]
    Name { name: String, urls: String },
    #[error(
        "the member {name} at {urls} has run before, but its data is gone: run `kontiki member remove {name}` on \
         another server, then join again"
    )]
    Lost { name: String, urls: String },
    #[error("the cluster already has {MEMBERS_MAX} servers; more would only slow down writes")]
    Full,
}

/// The next step for a server that joins with this name and these peer URLs.
///
/// # Errors
/// When the member cannot join.
pub(crate) fn step(members: &[Member], name: &str, peer_urls: &[String]) -> Result<Step, Refusal> {
    let has_same_url =
        |member: &&Member| member.peer_urls.iter().any(|url| peer_urls.contains(url));
    if let Some(member) = members.iter().find(has_same_url) {
        // A member has no name until it has started, so this is a retry of the join.
        return if member.name.is_empty() {
            Ok(Step::AlreadyAdded)
        } else {
            Err(Refusal::Lost {
                name: member.name.clone(),
                urls: member.peer_urls.join(","),
            })
        };
    }

    if let Some(member) = members.iter().find(|member| member.name == name) {
        return Err(Refusal::Name {
            name: name.to_owned(),
            urls: member.peer_urls.join(","),
        });
    }
    if members.len() >= MEMBERS_MAX {
        Err(Refusal::Full)
    } else {
        Ok(Step::Add)
    }
}

/// The members that have never started, and since when they have been in the way of a join.
#[derive(Debug, Default)]
pub(crate) struct Unstarted(BTreeMap<u64, Instant>);

impl Unstarted {
    /// Returns the `members` that have had time enough to start. They have no data and no vote, so
    /// removing them is safe.
    pub(crate) fn abandoned(&mut self, members: &[Member], now: Instant) -> Vec<u64> {
        let unstarted = members.iter().filter(|member| member.name.is_empty());
        self.0 = unstarted
            .map(|member| (member.id, self.0.get(&member.id).copied().unwrap_or(now)))
            .collect();
        self.0
            .iter()
            .filter(|(_, since)| now - **since >= UNSTARTED_MEMBER_GRACE)
            .map(|(id, _)| *id)
            .collect()
    }
}

/// Value of `--initial-cluster` for the member with these URLs. Members that have no name yet
/// appear by id.
pub(crate) fn initial_cluster(members: &[Member], name: &str, peer_urls: &[String]) -> String {
    let entries = members.iter().flat_map(|member| {
        let name = match member.name.as_str() {
            _ if member.peer_urls.iter().any(|url| peer_urls.contains(url)) => name.to_owned(),
            "" => format!("{:x}", member.id),
            name => name.to_owned(),
        };
        member
            .peer_urls
            .iter()
            .map(move |url| format!("{name}={url}"))
    });
    entries.collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64, name: &str, url: &str) -> Member {
        Member {
            id,
            name: name.to_owned(),
            peer_urls: vec![url.to_owned()],
        }
    }

    fn urls(url: &str) -> Vec<String> {
        vec![url.to_owned()]
    }

    #[test]
    fn repeated_joins_add_a_member_once() {
        let first = member(1, "a", "https://10.0.0.1:2380");
        assert_eq!(
            step(
                std::slice::from_ref(&first),
                "b",
                &urls("https://10.0.0.2:2380")
            ),
            Ok(Step::Add)
        );

        let both = [first, member(0xb, "", "https://10.0.0.2:2380")];
        assert_eq!(
            step(&both, "b", &urls("https://10.0.0.2:2380")),
            Ok(Step::AlreadyAdded)
        );

        let cluster = initial_cluster(&both, "b", &urls("https://10.0.0.2:2380"));
        assert_eq!(cluster, "a=https://10.0.0.1:2380,b=https://10.0.0.2:2380");
        let cluster = initial_cluster(&both, "a", &urls("https://10.0.0.1:2380"));
        assert_eq!(cluster, "a=https://10.0.0.1:2380,b=https://10.0.0.2:2380");
    }

    #[test]
    fn only_a_member_that_stays_unstarted_is_abandoned() {
        let (mut unstarted, begun) = (Unstarted::default(), Instant::now());
        assert!(
            unstarted
                .abandoned(
                    &[member(1, "a", "a"), member(2, "", "b"), member(3, "", "c")],
                    begun
                )
                .is_empty()
        );

        let later = [
            member(1, "a", "a"),
            member(2, "b", "b"),
            member(3, "", "c"),
            member(4, "", "d"),
        ];
        assert_eq!(
            unstarted.abandoned(&later, begun + UNSTARTED_MEMBER_GRACE),
            [3]
        );
    }

    #[test]
    fn taken_names_and_addresses_are_rejected() {
        let members = [member(1, "a", "https://10.0.0.1:2380")];
        let refused = step(&members, "a", &urls("https://10.0.0.2:2380"))
            .unwrap_err()
            .to_string();
        assert!(
            refused.starts_with("the name a is taken by the member at https://10.0.0.1:2380"),
            "{refused}"
        );

        let refused = step(&members, "c", &urls("https://10.0.0.1:2380")).unwrap_err();
        assert!(
            refused
                .to_string()
                .contains("run `kontiki member remove a`"),
            "{refused}"
        );

        let seven: Vec<Member> = (0..7)
            .map(|n| member(n, &format!("m{n}"), &format!("https://h{n}:1")))
            .collect();
        assert_eq!(step(&seven, "x", &urls("https://x:1")), Err(Refusal::Full));
    }
}
