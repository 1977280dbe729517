//! Requests as HTTP, and answers from JSON. Objects are ConfigMaps.
//!
//! A ConfigMap has no array that is harmless to append to: finalizers and owners have effects. So
//! an append shifts two keys.

use http::Method;
use http::header::CONTENT_TYPE;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{
    Content, Delivery, Event, EventType, List, ListForm, Mark, Name, Object, Request,
    ResourceVersion, Response, Uid,
};

const GONE: u16 = 410;

const JSON: &str = "application/json";
const MERGE_PATCH: &str = "application/merge-patch+json";
const JSON_PATCH: &str = "application/json-patch+json";

/// All clients share it, so that equal contents are stored as equal bytes.
const FIELD_MANAGER: &str = "fieldManager=verify";

pub(super) type HttpRequest = http::Request<Vec<u8>>;

/// The path of a namespace's ConfigMaps.
#[derive(Clone, Debug)]
pub(super) struct Collection(String);

/// A line of a watch.
pub(super) enum Line {
    Delivery(Delivery),
    InitialEventsEnd(ResourceVersion),
    /// An event of an object that is not the run's.
    Foreign,
    /// The server no longer has the changes that the watch needs.
    Expired,
    Error,
}

#[derive(Deserialize)]
#[serde(tag = "type", content = "object", rename_all = "UPPERCASE")]
enum WatchEvent {
    Added(ConfigMap),
    Modified(ConfigMap),
    Deleted(ConfigMap),
    Bookmark(ConfigMap),
    Error(Status),
}

#[derive(Deserialize)]
struct ConfigMapList {
    metadata: Metadata,
    items: Vec<ConfigMap>,
}

/// Its fields are optional, because bookmarks and the ConfigMaps of others lack most of them.
#[derive(Deserialize)]
struct ConfigMap {
    metadata: Metadata,
    data: Option<Data>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Metadata {
    name: Option<String>,
    uid: Option<String>,
    resource_version: Option<String>,
    annotations: Option<Annotations>,
}

#[derive(Deserialize)]
struct Annotations {
    #[serde(rename = "k8s.io/initial-events-end")]
    initial_events_end: Option<String>,
}

#[derive(Deserialize)]
struct Data {
    count: Option<String>,
    older: Option<String>,
    newer: Option<String>,
}

#[derive(Deserialize)]
struct Status {
    code: Option<u16>,
    details: Option<Details>,
}

#[derive(Deserialize)]
struct Details {
    uid: Option<String>,
}

impl Collection {
    pub(super) fn of(namespace: &str) -> Self {
        Self(format!("/api/v1/namespaces/{namespace}/configmaps"))
    }

    pub(super) fn encode(&self, request: &Request) -> HttpRequest {
        let object = request.name().map(|name| format!("{}/{name}", self.0));
        let path = object.as_ref().unwrap_or(&self.0);
        let write = |method, path: &str, content_type, body: Value| {
            let uri = format!("{path}?{FIELD_MANAGER}");
            http_request(method, &uri, content_type, body.to_string())
        };
        let create = |metadata| {
            let body = config_map(metadata, Content::default());
            write(Method::POST, &self.0, JSON, body)
        };

        match request {
            Request::Get { .. } => get(path),
            Request::List(form) => get(&format!("{path}{}", list_query(*form))),
            Request::Create { name } => create(json!({"name": name.0})),
            Request::Generate { mark } => create(json!({"generateName": mark.generate_name()})),
            Request::Update {
                name,
                version,
                content,
            } => {
                let mut metadata = precondition(*version);
                metadata["name"] = name.0.as_str().into();
                write(Method::PUT, path, JSON, config_map(metadata, *content))
            }
            Request::SetCount { count, .. } => {
                let patch = json!({"data": {"count": count.to_string()}});
                write(Method::PATCH, path, MERGE_PATCH, patch)
            }
            Request::Append { mark, .. } => {
                let patch = json!([
                    {"op": "copy", "from": "/data/newer", "path": "/data/older"},
                    {"op": "replace", "path": "/data/newer", "value": mark.0.to_string()},
                ]);
                write(Method::PATCH, path, JSON_PATCH, patch)
            }
            Request::Delete { version, .. } => {
                let options = json!({
                    "apiVersion": "v1",
                    "kind": "DeleteOptions",
                    "preconditions": precondition(*version),
                });
                http_request(Method::DELETE, path, JSON, options.to_string())
            }
        }
    }

    pub(super) fn next_page(&self, limit: u16, token: &str) -> HttpRequest {
        let token = utf8_percent_encode(token, NON_ALPHANUMERIC);
        get(&format!("{}?limit={limit}&continue={token}", self.0))
    }

    pub(super) fn watch(&self, after: Option<ResourceVersion>, timeout_s: u64) -> HttpRequest {
        let start = match after {
            Some(version) => format!("resourceVersion={}", version.0),
            None => "sendInitialEvents=true&resourceVersionMatch=NotOlderThan".to_owned(),
        };
        get(&format!(
            "{}?watch=true&allowWatchBookmarks=true&timeoutSeconds={timeout_s}&{start}",
            self.0
        ))
    }
}

fn get(uri: &str) -> HttpRequest {
    http_request(Method::GET, uri, JSON, String::new())
}

fn http_request(method: Method, uri: &str, content_type: &str, body: String) -> HttpRequest {
    http::Request::builder()
        .method(method)
        .uri(uri)
        .header(CONTENT_TYPE, content_type)
        .body(body.into_bytes())
        .expect("names and namespaces are valid in a path")
}

fn list_query(form: ListForm) -> String {
    let at = |version: ResourceVersion, matching: &str| {
        format!(
            "?resourceVersion={}&resourceVersionMatch={matching}",
            version.0
        )
    };

    match form {
        ListForm::Latest => String::new(),
        ListForm::Paged { limit } => format!("?limit={limit}"),
        ListForm::Exact(version) => at(version, "Exact"),
        ListForm::NotOlderThan(version) => at(version, "NotOlderThan"),
    }
}

fn precondition(version: Option<ResourceVersion>) -> Value {
    match version {
        Some(version) => json!({"resourceVersion": version.0.to_string()}),
        None => json!({}),
    }
}

fn config_map(metadata: Value, content: Content) -> Value {
    let Content {
        count,
        marks: [older, newer],
    } = content;
    json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": metadata,
        "data": {
            "count": count.to_string(),
            "newer": newer.0.to_string(),
            "older": older.0.to_string(),
        },
    })
}

/// Decodes the body of a 2xx. Here and below, `None` means that it is malformed.
pub(super) fn response(request: &Request, body: &Value) -> Option<Response> {
    match request {
        Request::List(_) => list(body).map(Response::List),
        Request::Delete { .. } => {
            let uid = Status::deserialize(body).ok()?.details?.uid?;
            Some(Response::Deleted(Uid(uid)))
        }
        Request::Get { .. }
        | Request::Create { .. }
        | Request::Generate { .. }
        | Request::Update { .. }
        | Request::SetCount { .. }
        | Request::Append { .. } => ConfigMap::deserialize(body)
            .ok()?
            .object()
            .map(Response::Object),
    }
}

pub(super) fn list(body: &Value) -> Option<List> {
    let list = ConfigMapList::deserialize(body).ok()?;
    let own = list.items.into_iter().filter(|it| !it.is_foreign());
    Some(List {
        version: list.metadata.version()?,
        objects: own.map(ConfigMap::object).collect::<Option<_>>()?,
    })
}

pub(super) fn continue_token(page: &Value) -> Option<&str> {
    let token = page["metadata"]["continue"].as_str();
    token.filter(|token| !token.is_empty())
}

pub(super) fn line(text: &[u8]) -> Option<Line> {
    let (event_type, map) = match serde_json::from_slice(text).ok()? {
        WatchEvent::Added(map) => (EventType::Added, map),
        WatchEvent::Modified(map) => (EventType::Modified, map),
        WatchEvent::Deleted(map) => (EventType::Deleted, map),
        WatchEvent::Bookmark(map) => return bookmark(map.metadata),
        WatchEvent::Error(status) if status.code == Some(GONE) => return Some(Line::Expired),
        WatchEvent::Error(_) => return Some(Line::Error),
    };
    if map.is_foreign() {
        return Some(Line::Foreign);
    }

    let object = map.object()?;
    Some(Line::Delivery(Delivery::Event(Event {
        event_type,
        object,
    })))
}

fn bookmark(metadata: Metadata) -> Option<Line> {
    let version = metadata.version()?;
    let end = metadata.annotations.and_then(|it| it.initial_events_end);
    Some(if end.as_deref() == Some("true") {
        Line::InitialEventsEnd(version)
    } else {
        Line::Delivery(Delivery::Bookmark(version))
    })
}

impl ConfigMap {
    fn is_foreign(&self) -> bool {
        let name = self.metadata.name.as_ref();
        name.is_some_and(|name| !name.starts_with(Name::PREFIX))
    }

    fn object(self) -> Option<Object> {
        let number = |text: Option<String>| text?.parse().ok();
        let data = self.data?;

        Some(Object {
            version: self.metadata.version()?,
            name: Name(self.metadata.name?),
            uid: Uid(self.metadata.uid?),
            content: Content {
                count: number(data.count)?,
                marks: [Mark(number(data.older)?), Mark(number(data.newer)?)],
            },
        })
    }
}

impl Metadata {
    fn version(&self) -> Option<ResourceVersion> {
        let version = self.resource_version.as_ref()?;
        version.parse().ok().map(ResourceVersion)
    }
}
