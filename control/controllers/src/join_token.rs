//! Deletes expired join tokens.

use k8s_openapi::jiff::Timestamp;
use kontiki_informers::action::Action;
use kontiki_informers::object;
use kontiki_informers::object::Object;
use kontiki_informers::resource::{Key, Resource};

use super::cluster::{Changed, Cluster};
use super::controller::Controller;
use super::limits;
use super::plan::{Attempt, Plan};

#[derive(Debug)]
pub(crate) struct TokenCleaner;

impl Controller for TokenCleaner {
    fn name(&self) -> &'static str {
        "token-cleaner"
    }

    fn affected(&self, _cluster: &Cluster, changed: &Changed, keys: &mut Vec<Key>) {
        if let Changed::JoinToken(change) = changed {
            keys.push(change.object().key());
        }
    }

    fn reconcile(&self, cluster: &Cluster, key: &Key, _attempt: &Attempt, now: Timestamp) -> Plan {
        let Some(secret) = cluster
            .join_tokens
            .get(key)
            .filter(|secret| !secret.is_terminating())
        else {
            return Plan::nothing();
        };
        let expiration = secret.data.as_ref().and_then(|data| data.get("expiration"));
        let Some(expires) =
            expiration.and_then(|text| String::from_utf8_lossy(&text.0).parse().ok())
        else {
            return Plan::nothing();
        };

        let due = object::seconds_after(expires, limits::EXPIRED_TOKEN_KEPT_S);
        if due > now {
            return Plan {
                wake_at: Some(due),
                ..Plan::nothing()
            };
        }

        Plan::one(Action::Delete {
            target: object::target(&Resource::SECRET, secret.as_ref()),
            uid: secret.uid().to_owned(),
            // Someone may just have extended it.
            resource_version: Some(secret.resource_version().to_owned()),
            grace_period_s: None,
            propagation: None,
        })
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::ByteString;
    use kontiki_informers::cache::WatchEvent;
    use kontiki_informers::watched::Watched;
    use serde_json::json;

    use super::*;
    use crate::cluster::fixture::{at, now, stamp};

    #[test]
    fn a_token_is_deleted_an_hour_after_it_expired() {
        for (expiration, deletions, wake_at) in [
            (stamp(-3600), 1, None),
            (stamp(-3599), 0, Some(at(1))),
            ("a typo".to_owned(), 0, None),
        ] {
            let secret = json!({"metadata": {"name": "t"}, "data": {"expiration": ByteString(expiration.into())}});
            let mut cluster = Cluster::default();
            cluster.feed(
                Watched::JoinToken(WatchEvent::Apply(serde_json::from_value(secret).unwrap())),
                now(),
            );
            let plan =
                TokenCleaner.reconcile(&cluster, &Key::cluster("t"), &Attempt::default(), now());
            assert_eq!((plan.actions().count(), plan.wake_at), (deletions, wake_at));
        }
    }
}
