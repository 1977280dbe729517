//! Follows a request from its arrival to the end of its response, and writes its audit events.
//!
//! The last event is written when the [`Trail`] is dropped, so a client cannot avoid it by
//! disconnecting.

#![allow(clippy::disallowed_methods)]

mod last_frame;

use std::net::IpAddr;
use std::sync::Arc;

use axum::body::Body;
use bytes::Bytes;
use http::Response;
use http::header::{CONTENT_TYPE, HeaderMap};
use http::request::Parts;
use http_body_util::BodyExt as _;
use k8s_openapi::jiff::Timestamp;
use kontiki_auth::authorization::{Attributes, Verb};
use kontiki_kinds::admission::AuditAnnotations;
use kontiki_kinds::catalog::User;
use kontiki_schema::status::ApiError;
use kontiki_schema::strict;
use parking_lot::Mutex;
use serde_json::{Value, json};

use self::last_frame::hold_until_last_frame;
use super::negotiate::media_type;
use super::{Exchange, body, seats};
use crate::apiserver::audit::{AuditLog, Event, Level, Recording, Sink, Stage, object_reference};
use crate::limits;
use crate::object::without_type;

/// A request that the policy records.
pub(super) struct Trail {
    sink: Arc<dyn Sink>,
    recording: Recording,
    annotations: AuditAnnotations,
    is_long_running: bool,
    /// Whether the bodies are API objects. Others are streams, or carry the keys of joining
    /// machines.
    has_objects: bool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    event: Event,
    impersonation_constraint: Option<String>,
    request: Captured,
    response: Captured,
    has_panicked: bool,
}

/// The start of a body.
#[derive(Default)]
struct Captured {
    /// The headers have only the content type.
    headers: HeaderMap,
    bytes: Vec<u8>,
    is_truncated: bool,
}

impl Trail {
    /// Writes the first event. `None` if the request is not recorded.
    pub(super) fn start(
        log: &AuditLog,
        exchange: &Exchange,
        parts: &Parts,
        user: &User,
        request: &Attributes<'_>,
    ) -> Option<Arc<Self>> {
        let recording = log.policy.recording(user, request)?;

        let header = |name: &str| {
            parts
                .headers
                .get(name)
                .and_then(|value| value.to_str().ok())
                .unwrap_or_default()
        };
        let forwarded = header("x-forwarded-for")
            .split(',')
            .filter_map(|ip| ip.trim().parse::<IpAddr>().ok());

        let event = Event {
            id: exchange.id.clone(),
            received: Timestamp::now(),
            uri: parts
                .uri
                .path_and_query()
                .map(ToString::to_string)
                .unwrap_or_default(),
            verb: request.verb().to_owned(),
            user: user.clone(),
            // The peer's address goes last. The client can forge all the others.
            source_ips: forwarded
                .chain([exchange.peer.address()])
                .map(|ip| ip.to_string())
                .collect(),
            user_agent: header("user-agent").to_owned(),
            object_reference: match request {
                Attributes::Resource(request) => object_reference(request),
                Attributes::Path { .. } => Value::Null,
            },
            ..Event::default()
        };

        let is_long_running = seats::is_long_running(request);
        let trail = Self {
            sink: log.sink.clone(),
            recording,
            annotations: exchange.audit.clone(),
            is_long_running,
            has_objects: !is_long_running && matches!(request, Attributes::Resource(_)),
            state: Mutex::new(State {
                event,
                ..State::default()
            }),
        };

        trail.write(Stage::RequestReceived);
        Some(Arc::new(trail))
    }

    pub(super) fn impersonates(&self, user: &User, constraint: Option<String>) {
        let mut state = self.state.lock();
        state.event.impersonated = Some(user.clone());
        state.impersonation_constraint = constraint;
    }

    pub(super) fn panicked(&self) {
        self.state.lock().has_panicked = true;
    }

    /// Copies the body as the handler reads it. The body of a forbidden request is never read.
    pub(super) fn request(self: &Arc<Self>, headers: &HeaderMap, body: Body) -> Body {
        // Only the body of a create has the object's name.
        let is_needed = self.recording.level >= Level::Request
            || Verb::parse(&self.state.lock().event.verb) == Verb::Create;
        if self.has_objects && is_needed {
            self.capture(headers, body, |state| &mut state.request)
        } else {
            body
        }
    }

    /// Keeps the trail open until the last frame of the response is about to be sent.
    pub(super) fn response(
        self: Arc<Self>,
        response: Response<Body>,
        error: Option<&ApiError>,
    ) -> Response<Body> {
        let status = error.map_or_else(
            || json!({"metadata": {}, "code": response.status().as_u16()}),
            ApiError::to_status,
        );
        self.state.lock().event.status = without_type(status);

        if self.is_long_running {
            self.write(Stage::ResponseStarted);
        }

        let (parts, mut body) = response.into_parts();
        if self.has_objects && self.recording.level == Level::RequestResponse {
            body = self.capture(&parts.headers, body, |state| &mut state.response);
        }
        Response::from_parts(parts, hold_until_last_frame(body, self))
    }

    fn capture(
        self: &Arc<Self>,
        headers: &HeaderMap,
        body: Body,
        side: fn(&mut State) -> &mut Captured,
    ) -> Body {
        side(&mut self.state.lock()).headers.extend(
            headers
                .get(CONTENT_TYPE)
                .map(|value| (CONTENT_TYPE, value.clone())),
        );

        // A body may outlive the response, and must not delay the last event.
        let trail = Arc::downgrade(self);
        Body::new(body.inspect_frame(move |frame| {
            if let Some(data) = frame.data_ref()
                && let Some(trail) = trail.upgrade()
            {
                side(&mut trail.state.lock()).push(data);
            }
        }))
    }

    fn write(&self, stage: Stage) {
        if !self.recording.omit_stages.contains(&stage) {
            let mut state = self.state.lock();
            state.event.annotations = self.annotations.all();
            let constraint = state.impersonation_constraint.as_deref();
            let line =
                state
                    .event
                    .constrained_line(constraint, &self.recording, stage, Timestamp::now());
            self.sink.write(&line);
        }
    }
}

impl Drop for Trail {
    fn drop(&mut self) {
        let State {
            event,
            request,
            response,
            has_panicked,
            ..
        } = self.state.get_mut();
        if request.is_truncated || response.is_truncated {
            self.annotations.set("audit.k8s.io/truncated", "true");
        }

        if *has_panicked {
            // Decoding the body may be what panicked.
            return self.write(Stage::Panic);
        }

        event.request = request.object();
        event.response = response.object();
        self.write(Stage::ResponseComplete);
    }
}

impl Captured {
    fn push(&mut self, data: &Bytes) {
        self.is_truncated |= self.bytes.len() + data.len() > limits::AUDITED_BODY_SIZE_MAX;
        if !self.is_truncated {
            self.bytes.extend_from_slice(data);
        }
    }

    /// `null` if the body is missing or invalid.
    fn object(&self) -> Value {
        let decoded = match media_type(&self.headers) {
            _ if self.bytes.is_empty() || self.is_truncated => None,
            patch if patch.ends_with("+json") => serde_json::from_slice(&self.bytes).ok(),
            patch if patch.ends_with("+yaml") => strict::plain_yaml(&self.bytes).ok(),
            _ => body::plain(&self.headers, &self.bytes).ok(),
        };
        decoded.unwrap_or_default()
    }
}
