//! The keys of the history's records, and which writes get one.
//!
//! A key is `/kontiki/history/1/POOL/MICROSECONDS/SIZE/AUTHOR/RESOURCE/NAMESPACE/NAME`, so that
//! queries and retention need only keys. `AUTHOR` is `auto` or `user`.
//!
//! The value is a `Write` as JSON, encrypted if its object is. Its version is the key's creation
//! revision, which stays when a new encryption key rewrites it.

use kontiki_auth::authentication::user::APISERVER;
use kontiki_kinds::catalog::Kind;
use kontiki_schema::typed;
use serde_json::Value;

use super::{Subject, Verb, is_component};
use crate::known::CoreResource;
use crate::limits;

pub(crate) const PREFIX: &str = "/kontiki/history/1/";
/// The prefix of the next two keys.
pub(crate) const GAPS: &str = "/kontiki/history/1/gaps/";
/// The gaps as a JSON array.
pub(crate) const GAP_LIST: &str = "/kontiki/history/1/gaps/list";
/// Exists unless the history has a gap that the list lacks.
pub(crate) const GAP_LIST_IS_COMPLETE: &str = "/kontiki/history/1/gaps/complete";

/// Each has an equal share of the size, so that churning pods do not displace the history of their
/// Deployment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pool {
    /// Objects that have a controller.
    Owned,
    Secrets,
    Others,
}

impl Pool {
    pub(crate) const ALL: [Self; 3] = [Self::Owned, Self::Secrets, Self::Others];

    pub(crate) fn of(kind: &Kind, object: &Value) -> Self {
        if CoreResource::of(kind) == Some(CoreResource::Secrets) {
            Self::Secrets
        } else if typed::metadata(object)
            .owner_references()
            .iter()
            .any(|owner| owner.controller() == Some(true))
        {
            Self::Owned
        } else {
            Self::Others
        }
    }

    pub(crate) const fn prefix(self) -> &'static str {
        match self {
            Self::Owned => "/kontiki/history/1/owned/",
            Self::Secrets => "/kontiki/history/1/secrets/",
            Self::Others => "/kontiki/history/1/others/",
        }
    }

    /// Sorts after the keys of all earlier records, and before the others.
    pub(crate) fn start(self, unix_us: u64) -> String {
        format!("{}{unix_us:017}", self.prefix())
    }
}

/// Heartbeats, Events, computed endpoints and IPAddresses stay out, and so do the objects that
/// every cluster starts with.
pub(crate) fn is_recorded(kind: &Kind, verb: Verb, user: &str) -> bool {
    match (kind.group.as_str(), kind.resource.as_str()) {
        ("coordination.k8s.io", _) | ("" | "events.k8s.io", "events") => false,
        ("", "endpoints") | ("discovery.k8s.io", "endpointslices") => !is_component(user),
        ("networking.k8s.io", "ipaddresses") => user != APISERVER,
        ("networking.k8s.io", "servicecidrs") if verb == Verb::Updated => user != APISERVER,
        _ => verb != Verb::Created || user != APISERVER,
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RecordKey {
    pub pool: Pool,
    pub unix_us: u64,
    /// The size of the value before encryption.
    pub size: usize,
    pub is_automatic: bool,
    pub subject: Subject,
}

/// A [`RecordKey`] that borrows its text, because a trim reads all keys.
pub(super) struct KeyParts<'a> {
    pub pool: Pool,
    pub unix_us: u64,
    pub size: usize,
    is_automatic: bool,
    pub resource: &'a str,
    pub namespace: &'a str,
    name: &'a str,
}

impl RecordKey {
    pub(crate) fn encode(&self) -> String {
        let Subject {
            resource,
            namespace,
            name,
        } = &self.subject;
        let start = self.pool.start(self.unix_us);
        let size = self.size;
        let author = if self.is_automatic { "auto" } else { "user" };
        format!("{start}/{size}/{author}/{resource}/{namespace}/{name}")
    }

    pub(crate) fn decode(key: &[u8]) -> Option<Self> {
        let parts = KeyParts::decode(key)?;
        Some(Self {
            pool: parts.pool,
            unix_us: parts.unix_us,
            size: parts.size,
            is_automatic: parts.is_automatic,
            subject: Subject {
                resource: parts.resource.to_owned(),
                namespace: parts.namespace.to_owned(),
                name: parts.name.to_owned(),
            },
        })
    }
}

impl<'a> KeyParts<'a> {
    pub(super) fn decode(key: &'a [u8]) -> Option<Self> {
        let key = str::from_utf8(key).ok()?;
        let (pool, rest) = Pool::ALL
            .into_iter()
            .find_map(|pool| Some((pool, key.strip_prefix(pool.prefix())?)))?;
        let mut parts = rest.splitn(6, '/');
        Some(Self {
            pool,
            unix_us: parts.next()?.parse().ok()?,
            size: parts.next()?.parse().ok()?,
            is_automatic: parts.next()? == "auto",
            resource: parts.next()?,
            namespace: parts.next()?,
            name: parts.next()?,
        })
    }
}

/// What a record counts towards the size of the history.
pub(crate) fn weight(size: usize) -> usize {
    size.saturating_add(limits::RECORD_OVERHEAD)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::Write;
    use super::*;

    #[test]
    fn stored_records_stay_readable() {
        let key = "/kontiki/history/1/others/01767268800000000/120/user/deployments.apps/shop/web";
        let decoded = RecordKey::decode(key.as_bytes()).unwrap();
        assert_eq!(
            (decoded.unix_us, decoded.size, &*decoded.subject.name),
            (1_767_268_800_000_000, 120, "web")
        );
        assert_eq!(decoded.encode(), key);

        let value = json!({
            "verb": "updated", "user": "admin", "apiVersion": "apps/v1", "kind": "Deployment", "admissionUs": 7,
            "before": {"spec": {"replicas": 1}}, "after": {"spec": {"replicas": 2}},
        });
        assert_eq!(
            json!(serde_json::from_value::<Write>(value.clone()).unwrap()),
            value
        );
    }

    #[test]
    fn what_undo_needs_is_optional_and_stays_readable() {
        let provenance = json!({"uid": "a", "managers": [{"manager": "helm"}], "isFinished": true, "undoes": [7]});
        let value = json!({"verb": "deleted", "user": "", "apiVersion": "", "kind": "", "admissionUs": 0, "provenance": provenance});
        assert_eq!(
            json!(serde_json::from_value::<Write>(value.clone()).unwrap()),
            value
        );
    }
}
