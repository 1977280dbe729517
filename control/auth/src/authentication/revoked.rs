//! Which certificates and tokens the cluster no longer accepts, although they have not expired.
//!
//! The name of a node or a user has an epoch, which is 0 until it is first locked out. A credential
//! carries the epoch in which it was issued, and is valid in no later one. So one record covers all
//! credentials of a name without knowing them, and compares no clocks.

use std::collections::HashMap;

use kontiki_encodings::jwt;
use kontiki_schema::status::ApiError;
use serde::{Deserialize, Serialize};

use super::certificate::{Certificate, Mark};
use super::lineage::Lineage;

/// What a record ends the access of.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Target {
    /// A certificate, named by [`Certificate::id`].
    Certificate(String),
    Node(String),
    User(String),
    Member(u64),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The epoch of a node's or a user's name.
    #[serde(default)]
    pub epoch: u64,
    /// The Unix time by which all credentials that it covers have expired.
    pub expires_s: u64,
}

/// The epoch that a lock-out starts. Counting would be enough, but a restore rewinds the count,
/// while credentials keep theirs. The time of day carries on.
pub fn next_epoch(previous: u64, now_ms: u64) -> u64 {
    now_ms.max(previous.saturating_add(1))
}

impl Target {
    /// The key of its record, below their common prefix.
    pub fn key(&self) -> String {
        match self {
            Self::Certificate(id) => format!("certificates/{id}"),
            Self::Node(name) => format!("nodes/{name}"),
            Self::User(name) => format!("users/{name}"),
            Self::Member(id) => format!("members/{id:x}"),
        }
    }
}

/// All records.
#[derive(Debug, Default)]
pub struct Revoked {
    certificates: HashMap<String, Record>,
    nodes: HashMap<String, Record>,
    users: HashMap<String, Record>,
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
            Some(("users", name)) => (&mut self.users, name),
            Some(("members", id)) => (&mut self.members, id),
            _ => return,
        };
        match record {
            Some(record) => records.insert(name.to_owned(), record),
            None => records.remove(name),
        };
    }

    /// The current epoch of a node's name.
    pub fn node_epoch(&self, node: &str) -> u64 {
        self.nodes.get(node).map_or(0, |record| record.epoch)
    }

    /// The current epoch of a user's name.
    pub fn user_epoch(&self, user: &str) -> u64 {
        self.users.get(user).map_or(0, |record| record.epoch)
    }

    /// # Errors
    /// 401 with the cause. Node agents act on its reason.
    pub fn check(&self, certificate: &Certificate) -> Result<(), ApiError> {
        let epoch = match certificate.mark {
            Some(Mark::Epoch(epoch)) => epoch,
            _ => 0,
        };

        if let Some(node) = certificate.node_name()
            && epoch < self.node_epoch(node)
        {
            let why = format!("the Node {node} was deleted, which has revoked its certificates");
            return Err(ApiError::new(401, kontiki_rules::NODE_DELETED, why));
        }

        self.check_certificate_id(&certificate.id)?;
        self.check_lineage(&certificate.lineage)?;

        match certificate.mark {
            // Testing for emptiness first saves formatting the ID on every request.
            Some(Mark::Member(id))
                if !self.members.is_empty() && self.members.contains_key(&format!("{id:x}")) =>
            {
                Err(refusal(format!(
                    "this is the admin.kubeconfig of the member {id:x}, which was removed from the cluster"
                )))
            }
            _ => Ok(()),
        }
    }

    /// # Errors
    /// 401 if a certificate or a user behind the credential has been revoked.
    pub fn check_lineage(&self, lineage: &Lineage) -> Result<(), ApiError> {
        for id in &lineage.certificates {
            self.check_certificate_id(id)?;
        }

        let mut users = lineage.users.iter();
        match users.find(|(name, epoch)| **epoch < self.user_epoch(name)) {
            Some((name, _)) => Err(refusal(format!(
                "the user {name} has been revoked, with all that it had requested"
            ))),
            None => Ok(()),
        }
    }

    /// The lineage of a token that a provider or a webhook has accepted. It has no epoch, so its
    /// time of issue stands in for one. Without that, only its issuer can revoke it.
    ///
    /// # Errors
    /// 401 if the user was revoked after that time.
    pub fn check_foreign_token(&self, user: &str, token: &str) -> Result<Lineage, ApiError> {
        let issued_s = jwt::unverified_claims(token).and_then(|claims| claims["iat"].as_f64());
        let epoch = match issued_s {
            Some(issued_s) => (issued_s * 1000.0) as u64,
            None => self.user_epoch(user),
        };

        let lineage = Lineage::NONE.with_user(user, epoch);
        self.check_lineage(&lineage)?;
        Ok(lineage)
    }

    fn check_certificate_id(&self, id: &str) -> Result<(), ApiError> {
        if self.certificates.contains_key(id) {
            return Err(refusal(format!("the certificate {id} has been revoked")));
        }
        Ok(())
    }
}

fn refusal(why: String) -> ApiError {
    ApiError::new(401, kontiki_rules::REVOKED, why)
}

#[cfg(test)]
mod tests {
    use base64::Engine as _;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD;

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
                lineage: Lineage::NONE,
            };
            let found = revoked
                .check(&certificate)
                .err()
                .map(|error| error.reason.to_string());
            assert_eq!(found.as_deref(), reason, "{certificate:?}");
        }
    }

    #[test]
    fn a_credential_ends_with_anybody_in_its_lineage() {
        let record = Record {
            epoch: 7,
            expires_s: 0,
        };
        let mut revoked = Revoked::default();
        revoked.set(&Target::User("oidc/ann".into()).key(), Some(record));
        revoked.set(&Target::Certificate("lost".into()).key(), Some(record));

        let robot = || Lineage::NONE.with_user("robot", 0);
        for (lineage, is_valid) in [
            (robot(), true),
            (robot().with_user("oidc/ann", 6), false),
            (robot().with_user("oidc/ann", 7), true),
            (robot().with_certificate("lost"), false),
            (robot().with_certificate("other"), true),
        ] {
            let verdict = revoked.check_lineage(&lineage);
            assert_eq!(verdict.is_ok(), is_valid, "{lineage:?}");
        }
    }

    #[test]
    fn a_foreign_token_is_judged_by_its_time_of_issue() {
        let record = Record {
            epoch: 7500,
            expires_s: 0,
        };
        let mut revoked = Revoked::default();
        revoked.set(&Target::User("ann".into()).key(), Some(record));

        let jwt = |claims: &str| format!("e30.{}.e30", URL_SAFE_NO_PAD.encode(claims));
        for (token, epoch) in [
            (jwt(r#"{"iat": 7}"#), None),
            (jwt(r#"{"iat": 7.25}"#), None),
            (jwt(r#"{"iat": 8}"#), Some(8000)),
            ("opaque".to_owned(), Some(7500)),
        ] {
            let lineage = revoked.check_foreign_token("ann", &token).ok();
            assert_eq!(lineage.map(|it| it.epoch_of("ann")), epoch, "{token}");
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
