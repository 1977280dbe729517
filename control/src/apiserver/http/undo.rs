//! `/kontiki/v1/undo`: writes a past version of an object again.
//!
//! The server sends an ordinary PUT or POST to itself as the caller, so authorization, admission
//! and audit apply. A client could not do this, because it never gets the past values of a Secret.
//! [`writes`] prepares those requests, and [`recovery`] previews them for a whole mistake.
//! [`kept_volume`] brings back the data of a claim.

mod kept_volume;
mod recovery;
mod writes;

use std::time::Duration;

use axum::body::Body;
use futures::future::BoxFuture;
use http::{Request, Response, StatusCode};
use kontiki_auth::authorization::Attributes;
use kontiki_kinds::catalog::User;
use kontiki_schema::status::ApiError;
use kontiki_schema::typed::meta_v1;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use self::writes::{Goal, Prepared};
use super::history::reach::Reach;
use super::history::{newest, unknown_kind};
use super::{HandlerResult, HttpServer, Peer, respond};
use crate::history::{Change, Step, Subject, UndoRequest};
use crate::{limits, secrets};

/// The status of a busy object changes between the read and the write.
const ATTEMPTS: usize = 4;

/// One request for an undo.
pub(super) struct Undoing<'a> {
    server: &'a HttpServer,
    user: &'a User,
    call: &'a Attributes<'a>,
}

/// Whether the writes of an undo take effect.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    DryRun,
    Write,
}

impl<'a> Undoing<'a> {
    pub(super) fn new(server: &'a HttpServer, user: &'a User, call: &'a Attributes<'a>) -> Self {
        Self { server, user, call }
    }

    pub(super) async fn undo(&self, body: &[u8]) -> HandlerResult {
        let UndoRequest {
            subject,
            point,
            basis,
        } = decode(body)?;
        let is_unseen = |change: &Change| basis.is_some_and(|basis| change.version > basis);
        let mode = match basis {
            Some(_) => Mode::Write,
            None => Mode::DryRun,
        };
        self.run(subject, Goal::Point(point), &is_unseen, mode)
            .await
    }

    pub(super) async fn step(&self, body: &[u8]) -> HandlerResult {
        let Step {
            subject,
            versions,
            basis,
        } = decode(body)?;
        let is_unseen = |change: &Change| change.version > basis && !change.write.is_automatic();
        self.run(subject, Goal::Without(&versions), &is_unseen, Mode::Write)
            .await
    }

    /// `is_unseen` tells a change that the user would have to see first.
    async fn run(
        &self,
        mut subject: Subject,
        goal: Goal<'_>,
        is_unseen: &(dyn Fn(&Change) -> bool + Sync),
        mode: Mode,
    ) -> HandlerResult {
        let is_served = self.server.inner.api.resolve(&mut subject).is_some();

        let mut attempt = 1;
        loop {
            let seat = self.server.inner.seats.take(self.user, self.call).await?;
            let prepared = self
                .read_and_prepare(&subject, is_served, goal, is_unseen)
                .await?;
            // Each write takes a seat of its own, and could wait for this one.
            drop(seat);

            match self.write(&prepared, mode).await? {
                None => return Ok(respond::json(StatusCode::OK, &json!(prepared.undo))),
                Some(refusal)
                    if refusal.status() != StatusCode::CONFLICT || attempt == ATTEMPTS =>
                {
                    return Ok(refusal);
                }
                Some(_) => attempt += 1,
            }
        }
    }

    async fn read_and_prepare(
        &self,
        subject: &Subject,
        is_served: bool,
        goal: Goal<'_>,
        is_unseen: &(dyn Fn(&Change) -> bool + Sync),
    ) -> Result<Prepared, ApiError> {
        let inner = &self.server.inner;
        let list = || inner.history.records_of(self.user, subject, Duration::MAX);

        for _ in 0..ATTEMPTS {
            let mut changes = inner
                .api
                .journal()
                .read_records(newest(&list().await?, usize::MAX))
                .await?;
            let mut reach = Reach::new(&inner.gate, self.user);
            reach.conceal(&mut changes).await?;
            let Some(last) = changes.last() else {
                return Err(if is_served {
                    refusal(subject, "it has no history")
                } else {
                    unknown_kind(subject)
                });
            };
            if changes.iter().any(is_unseen) {
                break;
            }

            let present = inner.api.present(subject, &last.write).await?;
            let (kind, live) = present.ok_or_else(|| {
                refusal(
                    subject,
                    "its kind is not served; undo its definition's deletion first",
                )
            })?;
            // The object must not be ahead of the changes.
            if list().await?.last().map(|listed| listed.version) == Some(last.version) {
                let prepared = self.prepare(&changes, Some(&kind), live, goal, &[]).await?;
                return prepared.map_err(|why| refusal(subject, &why.to_string()));
            }
        }
        Err(refusal(subject, "it has changed meanwhile; try again"))
    }

    /// Returns the response to the first write that is refused.
    async fn write(
        &self,
        prepared: &Prepared,
        mode: Mode,
    ) -> Result<Option<Response<Body>>, ApiError> {
        if let Some(kept) = prepared.kept.as_ref().filter(|_| mode == Mode::Write) {
            // The volume comes back in the server's name, so only if the user may create the claim.
            if let Some(refusal) = self.send(prepared, Mode::DryRun).await? {
                return Ok(Some(refusal));
            }
            self.bring_back(kept).await?;
        }
        self.send(prepared, mode).await
    }

    async fn send(
        &self,
        prepared: &Prepared,
        mode: Mode,
    ) -> Result<Option<Response<Body>>, ApiError> {
        for write in &prepared.writes {
            let response = self.as_user(write.request(mode)?).await;
            if !response.status().is_success() {
                return Ok(Some(without_values(response, &prepared.secrets).await));
            }
        }
        Ok(None)
    }

    /// Boxed, because it is part of its own future.
    fn as_user(&self, request: Request<Body>) -> BoxFuture<'static, Response<Body>> {
        Box::pin(
            self.server
                .clone()
                .handle(request, Peer::InProcess(self.user.clone())),
        )
    }
}

/// A webhook may quote a Secret's past values, which the caller has never seen.
async fn without_values(refusal: Response<Body>, versions: &[Value]) -> Response<Body> {
    if versions.is_empty() {
        return refusal;
    }

    let code = refusal.status();
    let body = axum::body::to_bytes(refusal.into_body(), limits::RECORDS_ANSWER_SIZE_MAX).await;
    let status: Value = serde_json::from_slice(&body.unwrap_or_default()).unwrap_or_default();

    let versions: Vec<&Value> = versions.iter().collect();
    let status = meta_v1::Status::of(&status);
    let message = secrets::redacted(status.message(), &versions);
    let mut shown = ApiError::new(code.as_u16(), "", message).to_status();
    meta_v1::Status::edit(&mut shown)
        .reason()
        .set(status.reason());
    respond::json(code, &shown)
}

fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, ApiError> {
    serde_json::from_slice(body).map_err(|why| ApiError::bad_request(why.to_string()))
}

fn refusal(Subject { resource, name, .. }: &Subject, why: &str) -> ApiError {
    ApiError::new(
        409,
        "Conflict",
        format!("cannot undo {resource}/{name}: {why}"),
    )
}
