//! What a client of the gateway sees, without what two runs of etcd do not have in common.
//!
//! That is IDs, terms, times, sizes, and the spaces that etcd's printer adds to some builds. Three
//! more things are left out, which HTTP gives no meaning: the case of header names, whether a
//! single response has a length or chunks, and the chunk of its own that etcd gives to the newline
//! after a large response.

use std::collections::BTreeMap;
use std::net::TcpStream;

use serde_json::Value;

pub use crate::store::gateway::wire::connect;
use crate::store::gateway::wire::{Request, Response};

#[derive(Clone, Debug, PartialEq)]
pub struct Call {
    pub request: Request,
    /// The responses to await from a stream that does not end.
    pub responses: usize,
    /// Is sent after those, and causes one more.
    pub then: Option<Request>,
}

impl From<Request> for Call {
    fn from(request: Request) -> Self {
        Self {
            request,
            responses: 1,
            then: None,
        }
    }
}

#[derive(Debug, PartialEq)]
pub struct Answer {
    pub status: u16,
    /// The body, or each chunk of a stream.
    parts: Vec<String>,
    pub headers: BTreeMap<String, String>,
    trailers: BTreeMap<String, String>,
}

impl Call {
    pub fn answer(&self, url: &str) -> Answer {
        let mut response = self.request.send(connect(url));
        let parts = self.read(&mut response, url);

        let route = self.route();
        let mut parts: Vec<_> = parts.iter().map(|part| canonical(part, &route)).collect();
        if route.contains("snapshot") {
            parts.dedup();
        }

        let mut headers = response.headers;
        for name in ["date", "connection", "content-length", "transfer-encoding"] {
            headers.remove(name);
        }
        Answer {
            status: response.status,
            parts,
            headers,
            trailers: response.trailers,
        }
    }

    /// The target, in which a test has escaped at most the last slash.
    fn route(&self) -> String {
        self.request.target.replace("%2F", "/")
    }

    fn read(&self, response: &mut Response<TcpStream>, url: &str) -> Vec<Vec<u8>> {
        if self.request.method == "HEAD" {
            return Vec::new();
        }

        let is_any = |routes: [&str; 2]| routes.iter().any(|route| self.route().contains(route));
        let is_endless = is_any(["watch", "observe"]);
        let is_stream = is_endless || is_any(["keepalive", "snapshot"]);
        if !is_stream || !response.is_chunked() {
            let body = response.body();
            return if body.is_empty() {
                Vec::new()
            } else {
                vec![body]
            };
        }
        if !is_endless || response.status != 200 {
            return std::iter::from_fn(|| streamed(response)).collect();
        }

        let mut parts: Vec<_> = (0..self.responses)
            .filter_map(|_| streamed(response))
            .collect();
        if let Some(request) = &self.then {
            assert_eq!(request.send(connect(url)).status, 200);
            parts.extend(streamed(response));
        }
        parts
    }
}

/// The next response of a stream, which must be one chunk.
fn streamed(response: &mut Response<TcpStream>) -> Option<Vec<u8>> {
    let mut chunk = response.chunk()?;
    if !chunk.ends_with(b"\n") {
        let next = response.chunk();
        assert!(next.as_deref() == Some(b"\n"), "a response is split");
        chunk.push(b'\n');
    }
    Some(chunk)
}

/// Keeps the order of fields, and what follows the value.
fn canonical(part: &[u8], route: &str) -> String {
    // Within etcd, the two ends of a call race to notice its deadline.
    let text = String::from_utf8(part.to_vec()).unwrap().replace(
        "stream terminated by RST_STREAM with error code: CANCEL",
        "context deadline exceeded",
    );
    let Ok(mut value) = serde_json::from_str::<Value>(&text) else {
        return text;
    };

    mask(&mut value, route);
    format!("{value}{}", &text[text.trim_end().len()..])
}

/// Fields whose values differ, in the routes whose names contain the first word.
const MASKED: &[(&str, &[&str])] = &[
    ("", &["cluster_id", "member_id", "raft_term"]),
    ("timetolive", &["TTL"]),
    ("member/list", &["ID", "peerURLs", "clientURLs"]),
    ("maintenance/hash", &["hash"]),
    ("maintenance/snapshot", &["blob", "remaining_bytes"]),
    ("maintenance/status", &["dbSize", "dbSizeInUse", "leader"]),
    (
        "maintenance/status",
        &["raftIndex", "raftTerm", "raftAppliedIndex"],
    ),
];

fn mask(value: &mut Value, route: &str) {
    let Value::Object(fields) = value else {
        let elements = value.as_array_mut().into_iter().flatten();
        return elements.for_each(|element| mask(element, route));
    };

    for (name, value) in fields {
        let is_masked = MASKED
            .iter()
            .any(|(part, names)| route.contains(part) && names.contains(&name.as_str()));
        match value {
            // The type still counts, and so does the TTL of an unknown lease.
            Value::String(text) if is_masked && text != "-1" => text.clear(),
            Value::Number(number) if is_masked => *number = 0.into(),
            Value::Array(elements) if is_masked => elements.clear(),
            // etcd has them in a hash map.
            Value::Array(keys) if name == "keys" => keys.sort_by_key(Value::to_string),
            _ => mask(value, route),
        }
    }
}

impl Answer {
    /// The message, if the request was refused as invalid before it reached the store.
    pub fn parse_error(&self) -> Option<&str> {
        let [body] = &self.parts[..] else { return None };
        let message = body.strip_prefix(r#"{"code":3,"message":""#)?;
        (self.status == 400 && !message.starts_with("etcdserver:")).then_some(message)
    }

    /// Whether it has this status, and this text in its body and trailers. An empty text means no
    /// body.
    pub fn has(&self, (status, text): (u16, &str)) -> bool {
        let body = self.parts.concat();
        let has_text = format!("{body} {:?}", self.trailers).contains(text);
        self.status == status && has_text && body.is_empty() == text.is_empty()
    }
}
