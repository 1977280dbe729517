//! `/kontiki/v1/undo`: writes a past version of an object again.
//!
//! The server sends an ordinary PUT or POST to itself as the caller, so authorization, admission
//! and audit apply. A client could not do this, because it never gets the past values of a Secret.

use std::time::Duration;

use axum::body::Body;
use futures::future::BoxFuture;
use http::header::CONTENT_TYPE;
use http::{Method, Request, Response, StatusCode};
use kontiki_auth::authorization::Attributes;
use kontiki_kinds::catalog::{Kind, User};
use kontiki_schema::status::ApiError;
use kontiki_schema::typed;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use super::history::{newest, unknown_kind};
use super::{HandlerResult, HttpServer, Peer, respond};
use crate::history::delta::{essence, mask};
use crate::history::{Subject, Undo, UndoRequest, Verb, restore};

/// The status of a busy object changes between the read and the write.
const ATTEMPTS: usize = 4;

impl HttpServer {
    pub(super) async fn undo(
        &self,
        user: &User,
        call: &Attributes<'_>,
        body: &[u8],
    ) -> HandlerResult {
        let mut request: UndoRequest =
            serde_json::from_slice(body).map_err(|why| ApiError::bad_request(why.to_string()))?;
        let is_served = self.inner.api.resolve(&mut request.subject).is_some();
        let mut attempt = 1;
        loop {
            let seat = self.inner.seats.take(user, call).await?;
            let (undo, write) = self.prepare_undo(user, &request, is_served).await?;
            // The write takes its own.
            drop(seat);
            let done = respond::json(StatusCode::OK, &json!(undo));
            if !undo.changes {
                return Ok(done);
            }
            let response = self.as_user(user, write).await;
            if response.status().is_success() {
                return Ok(done);
            }
            if response.status() != StatusCode::CONFLICT || attempt == ATTEMPTS {
                return Ok(response);
            }
            attempt += 1;
        }
    }

    /// Boxed, because it is part of its own future.
    fn as_user(&self, user: &User, request: Request<Body>) -> BoxFuture<'static, Response<Body>> {
        Box::pin(self.clone().handle(request, Peer::InProcess(user.clone())))
    }

    /// What the undo does, for the caller, and the request that does it.
    async fn prepare_undo(
        &self,
        user: &User,
        request: &UndoRequest,
        is_served: bool,
    ) -> Result<(Undo, Request<Body>), ApiError> {
        let (api, subject) = (&self.inner.api, &request.subject);
        let refuse = |why: &str| {
            ApiError::new(
                409,
                "Conflict",
                format!("cannot undo {}/{}: {why}", subject.resource, subject.name),
            )
        };
        // The read of the object below must not be ahead of the changes, so they are listed once
        // more after it.
        let list = || self.inner.history.records_of(user, subject, Duration::MAX);
        let changes = api
            .journal()
            .read_records(newest(&list().await?, usize::MAX))
            .await?;
        let Some(last) = changes.last() else {
            return Err(if is_served {
                refuse("it has no history")
            } else {
                unknown_kind(subject)
            });
        };
        let present = api.present(subject, &last.write).await?;
        let (kind, live) = present.ok_or_else(|| {
            refuse("its kind is not served; undo its definition's deletion first")
        })?;
        let basis = last.version;
        if list().await?.last().map(|listed| listed.version) != Some(basis)
            || request.basis.is_some_and(|seen| seen != basis)
        {
            return Err(refuse("it has changed meanwhile; try again"));
        }
        if live
            .as_ref()
            .is_some_and(|live| typed::metadata(live).deletion_timestamp().is_some())
        {
            return Err(refuse(
                "it is still being deleted; try again once it is gone",
            ));
        }
        let present = live.as_ref().map(essence);
        let (mut restored, undone) = restore::version_at(present.as_ref(), &changes, request.point)
            .map_err(|why| refuse(&why))?;
        let was_deleted = undone
            .iter()
            .any(|change| change.write.verb == Verb::Deleted);
        let caveats = restore::prepare(
            &subject.resource,
            &mut restored,
            was_deleted,
            present.as_ref(),
        );
        let body = live.as_ref().map_or_else(
            || restored.clone(),
            |live| restore::update_of(live, restored.clone()),
        );
        let write = write_request(
            &kind,
            subject,
            &body,
            live.is_some(),
            request.basis.is_none(),
        )?;
        let (mut present, mut restored) = (present.unwrap_or_default(), essence(&restored));
        let changes = present != restored;
        mask(subject.resource == "secrets", &mut present, &mut restored);
        Ok((
            Undo {
                subject: subject.clone(),
                kind: kind.kind.clone(),
                present,
                restored,
                changes,
                caveats,
                basis,
            },
            write,
        ))
    }
}

fn write_request(
    kind: &Kind,
    subject: &Subject,
    body: &Value,
    exists: bool,
    is_dry: bool,
) -> Result<Request<Body>, ApiError> {
    let segment = |text| format!("/{}", utf8_percent_encode(text, NON_ALPHANUMERIC));
    let root = if kind.group.is_empty() { "api" } else { "apis" };
    let namespace = if kind.namespaced {
        format!("/namespaces{}", segment(&subject.namespace))
    } else {
        String::new()
    };
    let (method, name) = if exists {
        (Method::PUT, segment(&subject.name))
    } else {
        (Method::POST, String::new())
    };
    let dry_run = if is_dry { "&dryRun=All" } else { "" };
    let (api_version, resource) = (kind.api_version(), &kind.resource);
    let uri = format!(
        "/{root}/{api_version}{namespace}/{resource}{name}?fieldManager=kontiki-undo{dry_run}"
    );
    let request = Request::builder()
        .method(method)
        .uri(uri)
        .header(CONTENT_TYPE, respond::JSON);
    request
        .body(respond::encoded(body).into())
        .map_err(ApiError::internal)
}
