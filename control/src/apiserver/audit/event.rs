//! Audit events.

use std::collections::BTreeMap;

use k8s_openapi::jiff::Timestamp;
use kontiki_auth::authorization::ResourceRequest;
use kontiki_kinds::catalog::User;
use kontiki_schema::typed::{self, core_v1};
use serde::Serialize;
use serde_json::{Map, Value, json};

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

/// An `Event` of `audit.k8s.io/v1`, as it is logged.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Line<'a> {
    kind: &'static str,
    api_version: &'static str,
    level: Level,
    #[serde(rename = "auditID", skip_serializing_if = "str::is_empty")]
    audit_id: &'a str,
    stage: Stage,
    #[serde(rename = "requestURI", skip_serializing_if = "str::is_empty")]
    request_uri: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    verb: &'a str,
    user: Map<String, Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    impersonated_user: Option<Map<String, Value>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    authentication_metadata: Option<AuthenticationMetadata<'a>>,
    #[serde(rename = "sourceIPs")]
    source_ips: &'a [String],
    #[serde(skip_serializing_if = "str::is_empty")]
    user_agent: &'a str,
    #[serde(skip_serializing_if = "is_blank")]
    object_ref: Value,
    #[serde(skip_serializing_if = "is_blank")]
    response_status: &'a Value,
    #[serde(skip_serializing_if = "is_blank")]
    request_object: Value,
    #[serde(skip_serializing_if = "is_blank")]
    response_object: Value,
    request_received_timestamp: String,
    stage_timestamp: String,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    annotations: BTreeMap<String, String>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct AuthenticationMetadata<'a> {
    impersonation_constraint: &'a str,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct ObjectReference<'a> {
    #[serde(skip_serializing_if = "str::is_empty")]
    resource: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    namespace: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    name: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    api_group: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    api_version: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    subresource: &'a str,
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
        let mut reference = self.object_reference.clone();
        // The path of a create has no name.
        let name = typed::metadata(&self.request).name();
        if !name.is_empty() {
            // The reference of the core API has this field too.
            core_v1::ObjectReference::edit(&mut reference)
                .name()
                .set_default(name);
        }

        // A patch shows parts of the object, which may be a Secret.
        let mut annotations = self.annotations.clone();
        if recording.level < Level::Request {
            annotations.retain(|key, _| !key.starts_with(PATCH_ANNOTATION));
        }

        let event = Line {
            kind: "Event",
            api_version: "audit.k8s.io/v1",
            level: recording.level,
            audit_id: &self.id,
            stage,
            request_uri: &self.uri,
            verb: &self.verb,
            user: self.user.info(),
            impersonated_user: self.impersonated.as_ref().map(User::info),
            authentication_metadata: constraint.map(|name| AuthenticationMetadata {
                impersonation_constraint: name,
            }),
            source_ips: &self.source_ips,
            user_agent: &self.user_agent,
            object_ref: reference,
            response_status: &self.status,
            request_object: shown(recording, Level::Request, &self.request),
            response_object: shown(recording, Level::RequestResponse, &self.response),
            request_received_timestamp: format!("{:.6}", self.received),
            stage_timestamp: format!("{now:.6}"),
            annotations,
        };

        let mut line = serde_json::to_vec(&event).expect("an event serializes to JSON");
        line.push(b'\n');
        line
    }
}

/// The `objectRef` of an event.
pub fn object_reference(request: &ResourceRequest<'_>) -> Value {
    json!(ObjectReference {
        resource: request.resource,
        namespace: request.namespace,
        name: request.name,
        api_group: request.group,
        api_version: request.version,
        subresource: request.subresource,
    })
}

/// Returns the object as it is logged, or null if the recording is below `level`.
fn shown(recording: &Recording, level: Level, object: &Value) -> Value {
    if recording.level < level {
        return Value::Null;
    }

    let mut object = object.clone();
    if recording.omit_managed_fields {
        remove_managed_fields(&mut object);
    }
    object
}

fn is_blank(value: &Value) -> bool {
    value.is_null() || value == ""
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
