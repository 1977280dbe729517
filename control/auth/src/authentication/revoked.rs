//! Which certificates the cluster no longer accepts, although they have not expired.
//!
//! The name of a node has an epoch, which is 0 until its Node is first deleted. A certificate
//! carries the epoch in which it was issued, and is valid in no later one. So it covers all of a
//! node's certificates without knowing them, and compares no clocks.

use std::collections::HashMap;

use kontiki_schema::status::ApiError;
use serde::{Deserialize, Serialize};

use super::certificate::{Certificate, Mark};

/// What a record ends the access of.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// A certificate, named by [`Certificate::id`].
    Certificate(String),
    Node(String),
    Member(u64),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The epoch of a node's name.
    #[serde(default)]
    pub epoch: u64,
    /// The Unix time by which all certificates that it covers have expired.
    pub expires_s: u64,
}

/// The epoch that a deletion starts. Counting would be enough, but a restore rewinds the count,
/// while certificates keep theirs. The time of day carries on.
pub fn next_epoch(previous: u64, now_ms: u64) -> u64 {
    now_ms.max(previous.saturating_add(1))
}

impl Target {
    /// The key of its record, below their common prefix.
    pub fn key(&self) -> String {
        match self {
            Self::Certificate(id) => format!("certificates/{id}"),
            Self::Node(name) => format!("nodes/{name}"),
            Self::Member(id) => format!("members/{id:x}"),
        }
    }
}

/// All records.
#[derive(Debug, Default)]
pub struct Revoked {
    certificates: HashMap<String, Record>,
    nodes: HashMap<String, Record>,
    /// The records of members, by hexadecimal ID.
    members: HashMap<String, Record>,
}

impl Revoked {
    /// Sets or removes the record with this [`Target::key`]. Ignores those of kinds that only a
    /// newer release knows.
    pub fn set(&mut self, key: &str, record: Option<Record>) {
        let (records, name) = match key.split_once('/') {
            Some(("certificates", id)) => (&mut self.certificates, id),
            Some(("nodes", name)) => (&mut self.nodes, name),
            Some(("members", id)) => (&mut self.members, id),
            _ => return,
        };
        match record {
            Some(record) => records.insert(name.to_owned(), record),
            None => records.remove(name),
        };
    }

    /// The current epoch of a node's name.
    pub fn epoch(&self, node: &str) -> u64 {
        self.nodes.get(node).map_or(0, |record| record.epoch)
    }

    /// # Errors
    /// 401 with the cause. Node agents act on its reason.
    pub fn check(&self, certificate: &Certificate) -> Result<(), ApiError> {
        let epoch = match certificate.mark {
            Some(Mark::Epoch(epoch)) => epoch,
            _ => 0,
        };

        if let Some(node) = certificate.node_name()
            && epoch < self.epoch(node)
        {
            let why = format!("the Node {node} was deleted, which has revoked its certificates");
            return Err(ApiError::new(401, kontiki_rules::NODE_DELETED, why));
        }

        let revoked = |why: String| Err(ApiError::new(401, kontiki_rules::REVOKED, why));
        if self.certificates.contains_key(&certificate.id) {
            return revoked(format!(
                "the certificate {} has been revoked",
                certificate.id
            ));
        }

        match certificate.mark {
            // Testing for emptiness first saves formatting the ID on every request.
            Some(Mark::Member(id))
                if !self.members.is_empty() && self.members.contains_key(&format!("{id:x}")) =>
            {
                revoked(format!(
                    "this is the admin.kubeconfig of the member {id:x}, which was removed from the cluster"
                ))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_covers_its_target_and_nothing_else() {
        let mut revoked = Revoked::default();
        for target in [
            Target::Certificate("lost".into()),
            Target::Node("n".into()),
            Target::Member(26),
        ] {
            revoked.set(
                &target.key(),
                Some(Record {
                    epoch: 7,
                    expires_s: 0,
                }),
            );
        }
        for (id, user, mark, reason) in [
            ("a", "system:node:n", None, Some("NodeDeleted")),
            (
                "a",
                "system:node:n",
                Some(Mark::Epoch(6)),
                Some("NodeDeleted"),
            ),
            ("a", "system:node:n", Some(Mark::Epoch(7)), None),
            // After a restore, from the history that was lost.
            ("a", "system:node:n", Some(Mark::Epoch(8)), None),
            ("a", "system:node:m", None, None),
            ("a", "n", None, None),
            (
                "lost",
                "system:node:n",
                Some(Mark::Epoch(7)),
                Some("Revoked"),
            ),
            (
                "a",
                "kubernetes-admin",
                Some(Mark::Member(26)),
                Some("Revoked"),
            ),
            ("a", "kubernetes-admin", Some(Mark::Member(27)), None),
        ] {
            let certificate = Certificate {
                id: id.into(),
                user: user.into(),
                groups: Vec::new(),
                expires_s: 0,
                mark,
            };
            let found = revoked
                .check(&certificate)
                .err()
                .map(|error| error.reason.to_string());
            assert_eq!(found.as_deref(), reason, "{certificate:?}");
        }
    }

    #[test]
    fn epochs_grow_whatever_the_clock_says() {
        assert_eq!(
            [next_epoch(0, 500), next_epoch(500, 500), next_epoch(500, 3)],
            [500, 501, 501]
        );
    }
}
