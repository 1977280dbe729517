//! Reports the panic of a request as an Event on its object.

use kontiki_auth::authentication::user::APISERVER;
use kontiki_kinds::catalog::{Kind, User};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::HttpServer;
use super::route::ResourcePath;
use crate::apiserver::api::{ObjectKey, WriteOptions, core_kind};
use crate::object::AnyObject;
use crate::{clock, limits};

impl HttpServer {
    /// Writes an Event about a panic. Call it only for authorized requests, or strangers could
    /// write Events.
    pub(super) async fn report_panic(&self, path: &ResourcePath) {
        let api = &self.inner.api;
        let Some(kind) = api
            .catalog()
            .find(&path.group, &path.version, &path.resource)
            .cloned()
        else {
            return;
        };

        let namespace = path.namespace.as_deref();
        let options = WriteOptions::of(User::new(APISERVER, Vec::new()));
        let write = async {
            let key = ObjectKey::new(&kind, namespace, path.name.as_deref().unwrap_or_default());
            // Reading the object may be what panics.
            let object = kontiki_informers::panics::contained_async(api.get(key))
                .await
                .and_then(Result::ok)
                .unwrap_or_default();
            let event = event(&kind, path, AnyObject(&object).uid(), &clock::now());
            api.create(
                core_kind("events"),
                namespace.or(Some("default")),
                event,
                &options,
            )
            .await
        };

        // The client gets its 500 whatever becomes of the Event.
        let _ = tokio::time::timeout(
            limits::PANIC_EVENT_TIMEOUT,
            kontiki_informers::panics::contained_async(write),
        )
        .await;
    }
}

/// Makes an Event whose name follows from the object, so that a client that retries adds no further
/// Events.
fn event(kind: &Kind, path: &ResourcePath, uid: &Value, now: &str) -> Value {
    let digest = Sha256::digest(format!(
        "{}/{}/{:?}/{uid}",
        path.group, path.resource, path.name
    ));
    let suffix = u64::from_be_bytes(digest[..8].try_into().expect("a digest has 32 bytes"));
    json!({
        "metadata": {"name": format!("{}.{suffix:x}", path.resource)},
        "involvedObject": {
            "apiVersion": kind.api_version(), "kind": kind.kind, "namespace": path.namespace, "name": path.name, "uid": uid,
        },
        "type": "Warning",
        "reason": kontiki_informers::panics::PANIC_REASON,
        "message": "the API server panicked in a request for this object; this is a bug, see the server's log",
        "source": {"component": "kube-apiserver"},
        "firstTimestamp": now,
        "lastTimestamp": now,
        "count": 1,
    })
}

#[cfg(test)]
mod tests {
    use kontiki_kinds::verbs;

    use super::*;

    #[test]
    fn the_event_is_valid_and_has_one_name_per_object() {
        let name_of = |resource: &str, namespace: Option<&str>, name: Option<&str>| {
            let (own, name) = (namespace.map(str::to_owned), name.map(str::to_owned));
            let path = ResourcePath {
                resource: resource.to_owned(),
                namespace: own,
                name,
                ..ResourcePath::default()
            };
            let ctx = clock::context(&User::default());
            let event = event(core_kind(resource), &path, &Value::Null, &ctx.now);
            let stored = verbs::create(
                core_kind("events"),
                namespace.or(Some("default")),
                event,
                &ctx,
            )
            .unwrap();
            kontiki_kinds::catalog::json_fields::meta(&stored, "name").to_owned()
        };
        assert_eq!(
            name_of("pods", Some("team"), Some("a")),
            name_of("pods", Some("team"), Some("a"))
        );
        assert_ne!(
            name_of("nodes", None, Some("a")),
            name_of("nodes", None, None)
        );
    }
}
