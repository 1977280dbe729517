//! Builds clusters and objects for table tests.

use kontiki_schema::typed::meta_v1;
use serde_json::Value;

use super::*;

/// The time in all table tests.
pub(crate) const NOW: &str = "2026-01-01T12:00:00Z";

pub(crate) fn now() -> Timestamp {
    NOW.parse().unwrap()
}

/// Seconds after [`now`].
pub(crate) fn at(seconds: i64) -> Timestamp {
    Timestamp::from_second(now().as_second() + seconds).unwrap()
}

/// [`at`] as RFC 3339.
pub(crate) fn stamp(seconds: i64) -> String {
    at(seconds).to_string()
}

/// Writes the metadata of an object of any kind.
pub(crate) fn edit_metadata(object: &mut Value) -> meta_v1::ObjectMetaSetter<'_> {
    meta_v1::ObjectMeta::edit(&mut object["metadata"]).create()
}

impl Cluster {
    /// Adds objects, with a default uid and resourceVersion 1.
    pub(crate) fn with(mut self, objects: impl IntoIterator<Item = Value>) -> Self {
        for object in objects {
            self.put(object, now());
        }
        self.listed()
    }

    /// Marks all kinds as listed.
    fn listed(mut self) -> Self {
        macro_rules! list {
            ($($variant:ident, $field:ident, $type:ty, $resource:expr;)*) => {
                $(let objects: Vec<_> = self.$field.iter().cloned().collect();
                self.$field.feed(WatchEvent::Init);
                objects.into_iter().for_each(|o| drop(self.$field.feed(WatchEvent::InitApply(o))));
                self.$field.feed(WatchEvent::InitDone);)*
            };
        }
        with_caches!(list);
        self.namespaced_kinds.get_or_insert_default();
        self
    }

    /// Lets time pass without events, as the driver does.
    pub(crate) fn idle_until(&mut self, end: Timestamp) {
        while let Some(due) = self.next_expiry().filter(|due| *due <= end) {
            self.expire_unconfirmed(due);
        }
    }

    pub(crate) fn put(&mut self, mut object: Value, now: Timestamp) {
        let kind = object["kind"].as_str().unwrap().to_owned();
        let mut metadata = edit_metadata(&mut object);
        let uid = format!("uid-{}", metadata.view().name());
        metadata.uid().set_default(uid);
        metadata.resource_version().set_default("1");

        macro_rules! dispatch {
            ($($variant:ident, $field:ident, $type:ty, $resource:expr;)*) => {
                match kind.as_str() {
                    $(stringify!($variant) => {
                        Watched::$variant(WatchEvent::Apply(compact(serde_json::from_value(object).unwrap())))
                    })*
                    "ConfigMap" => Watched::RootCa(WatchEvent::Apply(Arc::new(serde_json::from_value(object).unwrap()))),
                    "Secret" => Watched::TokenSecret(WatchEvent::Apply(Arc::new(serde_json::from_value(object).unwrap()))),
                    other => panic!("unsupported kind {other}"),
                }
            };
        }
        self.feed(with_kinds!(dispatch), now);
    }
}
