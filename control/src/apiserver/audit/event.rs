//! Audit events.

use std::collections::BTreeMap;

use k8s_openapi::jiff::Timestamp;
use kontiki_auth::authorization::ResourceRequest;
use kontiki_kinds::catalog::User;
use kontiki_schema::typed;
use serde_json::{Value, json};

use super::{Level, PATCH_ANNOTATION, Recording, Stage};

/// What is known about a request so far. Unknown values are `null`.
#[derive(Debug, Default)]
pub struct Event {
    pub id: String,
    pub received: Timestamp,
    pub uri: String,
    pub verb: String,
    pub user: User,
    pub impersonated: Option<User>,
    /// What proxies claim, followed by the peer's address.
    pub source_ips: Vec<String>,
    pub user_agent: String,
    pub object_reference: Value,
    pub status: Value,
    pub request: Value,
    pub response: Value,
    pub annotations: BTreeMap<String, String>,
}

impl Event {
    /// The line of the log, with only those objects that the level allows.
    pub fn line(&self, recording: &Recording, stage: Stage, now: Timestamp) -> Vec<u8> {
        self.constrained_line(None, recording, stage, now)
    }

    /// [`Self::line`], with the constraint under which the user has impersonated another.
    pub(crate) fn constrained_line(
        &self,
        constraint: Option<&str>,
        recording: &Recording,
        stage: Stage,
        now: Timestamp,
    ) -> Vec<u8> {
        let shown = |level: Level, object: &Value| {
            let mut object = if recording.level >= level {
                object.clone()
            } else {
                Value::Null
            };
            if recording.omit_managed_fields {
                remove_managed_fields(&mut object);
            }
            object
        };

        let mut reference = self.object_reference.clone();
        // The path of a create has no name.
        if reference.is_object()
            && reference["name"].is_null()
            && !typed::metadata(&self.request).name().is_empty()
        {
            reference["name"] = typed::metadata(&self.request).name().into();
        }

        // A patch shows parts of the object, which may be a Secret.
        let mut annotations = self.annotations.clone();
        if recording.level < Level::Request {
            annotations.retain(|key, _| !key.starts_with(PATCH_ANNOTATION));
        }

        let event = without_empty(json!({
            "kind": "Event",
            "apiVersion": "audit.k8s.io/v1",
            "level": recording.level,
            "auditID": self.id,
            "stage": stage,
            "requestURI": self.uri,
            "verb": self.verb,
            "user": self.user.info(),
            "impersonatedUser": self.impersonated.as_ref().map(User::info),
            "authenticationMetadata": constraint.map(|name| json!({"impersonationConstraint": name})),
            "sourceIPs": self.source_ips,
            "userAgent": self.user_agent,
            "objectRef": reference,
            "responseStatus": self.status,
            "requestObject": shown(Level::Request, &self.request),
            "responseObject": shown(Level::RequestResponse, &self.response),
            "requestReceivedTimestamp": format!("{:.6}", self.received),
            "stageTimestamp": format!("{now:.6}"),
            "annotations": Some(annotations).filter(|annotations| !annotations.is_empty()),
        }));
        format!("{event}\n").into_bytes()
    }
}

/// The `objectRef` of an event.
pub fn object_reference(request: &ResourceRequest<'_>) -> Value {
    let ResourceRequest {
        group,
        version,
        resource,
        subresource,
        namespace,
        name,
        ..
    } = request;
    without_empty(json!({
        "resource": resource, "namespace": namespace, "name": name,
        "apiGroup": group, "apiVersion": version, "subresource": subresource,
    }))
}

fn without_empty(mut object: Value) -> Value {
    if let Value::Object(fields) = &mut object {
        fields.retain(|_, value| !value.is_null() && value != "");
    }
    object
}

fn remove_managed_fields(object: &mut Value) {
    if let Some(Value::Object(metadata)) = object.get_mut("metadata") {
        metadata.shift_remove("managedFields");
    }
    if let Some(Value::Array(items)) = object.get_mut("items") {
        items.iter_mut().for_each(remove_managed_fields);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_patch_of_a_webhook_is_only_logged_with_the_request() {
        let key = format!("{PATCH_ANNOTATION}/round_0_index_0");
        let event = Event {
            annotations: [(key, "password".to_owned())].into(),
            ..Event::default()
        };
        let is_shown = |level| {
            let recording = Recording {
                level,
                omit_stages: Vec::new(),
                omit_managed_fields: false,
            };
            let line = event.line(&recording, Stage::ResponseComplete, Timestamp::UNIX_EPOCH);
            String::from_utf8(line).unwrap().contains("password")
        };

        assert!(is_shown(Level::Request));
        assert!(!is_shown(Level::Metadata));
    }
}
