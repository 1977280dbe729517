//! `/kontiki/v1/undo/mistake`: the steps that take a whole mistake back, each checked against the
//! caller's rights. The client then asks for them one by one, so an interruption loses nothing.

use std::time::Duration;

use axum::body::Body;
use http::{Response, StatusCode};
use kontiki_schema::status::ApiError;
use serde_json::{Value, json};

use super::super::history::{access, newest};
use super::super::{HandlerResult, respond};
use super::writes::{Goal, Obstacle, Prepared};
use super::{Mode, Undoing, decode};
use crate::history::mistake::{Histories, Selected, is_container, may_matter, select};
use crate::history::restore::{deletion_start, standing};
use crate::history::{Change, LeftOut, Mistake, Recovery, Step, Subject, Undo, Verb};
use crate::limits;
use crate::object::ErrorBody;

/// Where the records of a mistake are.
struct Range {
    /// Empty for the whole cluster.
    namespace: String,
    since_us: u64,
    first_version: i64,
}

impl Undoing<'_> {
    pub(in super::super) async fn recovery(&self, body: &[u8]) -> HandlerResult {
        let mut mistake: Mistake = decode(body)?;
        let seat = self.server.inner.seats.take(self.user, self.call).await?;
        let (histories, has_hidden) = match self.range(&mut mistake).await? {
            Some(range) => match (self.histories(range).await, &mistake) {
                // It can still be restored by itself.
                (Err(error), Mistake::Deletion(subject))
                    if error.code == 413 && !is_container(subject) =>
                {
                    Default::default()
                }
                (histories, _) => histories?,
            },
            None => Default::default(),
        };
        // Each dry run takes its own.
        drop(seat);

        let mut recovery = Recovery {
            has_hidden,
            ..Recovery::default()
        };
        let selected = select(&mistake, &histories)
            .map_err(|why| ApiError::new(409, "Conflict", why.to_string()))?;
        for Selected { history, versions } in selected {
            let Change { subject, write, .. } = &history[0];
            recovery.has_cascade |=
                !matches!(&mistake, Mistake::Deletion(named) if named == subject);
            let earlier: Vec<_> = recovery.steps.iter().map(|(_, undo)| undo).collect();
            let previewed = match versions {
                Ok(versions) => self
                    .preview(history, versions, &earlier)
                    .await?
                    .map_err(|why| why.to_string()),
                Err(why) => Err(why.to_owned()),
            };

            match previewed {
                Ok(step) => recovery
                    .steps
                    .extend(Some(step).filter(|(_, undo)| undo.changes)),
                Err(why) => recovery.left_out.push(LeftOut {
                    subject: subject.clone(),
                    kind: write.kind.clone(),
                    why,
                }),
            }
        }
        Ok(respond::json(StatusCode::OK, &json!(recovery)))
    }

    /// `None` if a user has changed the object since its last deletion, or it was never deleted.
    async fn range(&self, mistake: &mut Mistake) -> Result<Option<Range>, ApiError> {
        let inner = &self.server.inner;
        let subject = match mistake {
            Mistake::Deletion(subject) => subject,
            Mistake::User {
                since, namespace, ..
            } => {
                let since_us = since.as_microsecond().try_into().unwrap_or(0);
                return Ok(Some(Range {
                    namespace: namespace.clone(),
                    since_us,
                    first_version: 0,
                }));
            }
        };

        inner.api.resolve(subject);
        let listed = inner
            .history
            .records_of(self.user, subject, Duration::MAX)
            .await?;
        let changes = inner
            .api
            .journal()
            .read_records(newest(&listed, usize::MAX))
            .await?;
        let is_deletion =
            |change: &Change| matches!(change.write.verb, Verb::Deleting | Verb::Deleted);
        let Some(last) = changes.iter().rposition(is_deletion) else {
            return Ok(None);
        };
        // Users often create a deleted namespace again before they think of undo.
        let supersedes = |change: &&Change| {
            !change.write.is_automatic()
                && (change.write.verb != Verb::Created || !is_container(&change.subject))
        };
        if standing(&changes[last + 1..]).iter().any(supersedes) {
            return Ok(None);
        }

        let start = &changes[deletion_start(&changes, last)];
        subject.clone_from(&start.subject);
        Ok(Some(Range {
            namespace: subject.scope().to_owned(),
            // Not its time: the clock of the server that wrote the consequences may be behind.
            since_us: 0,
            first_version: start.version,
        }))
    }

    /// Also returns whether the caller may read only some of the records.
    async fn histories(&self, range: Range) -> Result<(Histories, bool), ApiError> {
        let inner = &self.server.inner;
        let filter = Subject {
            namespace: range.namespace,
            ..Subject::default()
        };
        let (mut listed, mut hidden) = inner
            .history
            .records_matching(self.user, &filter, range.since_us)
            .await?;
        for records in [&mut listed, &mut hidden] {
            records.retain(|listed| {
                listed.version >= range.first_version && may_matter(&listed.record)
            });
        }

        let size: usize = listed.iter().map(|listed| listed.record.size).sum();
        if listed.len() > limits::RECOVERY_RECORDS_MAX || size > limits::RECOVERY_SIZE_MAX {
            let why = format!(
                "{} changes since then are too many to take back at once: name a later time, \
                 a namespace, or a version of one object",
                listed.len()
            );
            return Err(ApiError::new(413, "RequestEntityTooLarge", why));
        }

        let mut histories = Histories::new();
        for change in inner.api.journal().read_records(&listed).await? {
            histories
                .entry(change.subject.clone())
                .or_default()
                .push(change);
        }
        // A caller who may read nothing there must not learn that records exist.
        Ok((histories, !hidden.is_empty() && !listed.is_empty()))
    }

    /// The inner error says why the object is left out.
    async fn preview(
        &self,
        history: &[Change],
        versions: Vec<i64>,
        earlier: &[&Undo],
    ) -> Result<Result<(Step, Undo), Obstacle>, ApiError> {
        let inner = &self.server.inner;
        let Change { subject, write, .. } = history.last().expect("a history has a change");
        let (kind, live) = inner.api.present(subject, write).await?.unzip();
        let live = live.flatten();

        let Subject {
            resource,
            namespace,
            name,
        } = subject;
        let scope = subject.scope();
        let writing = match live {
            Some(_) => access("update", resource, scope, name),
            None => access("create", resource, namespace, ""),
        };
        for right in [access("get", resource, scope, name), writing] {
            match inner.gate.authorize(self.user, &right).await {
                Err(denial) if denial.code == 403 => return Ok(Err(Obstacle::Forbidden(denial))),
                decided => decided?,
            }
        }

        let is_coming = |name: &str| {
            earlier.iter().any(|undo| {
                undo.subject.name == name
                    && undo.subject.namespace.is_empty()
                    && undo.present.is_null()
            })
        };
        if kind.is_none() && !is_coming(resource) {
            return Ok(Err(Obstacle::NotServed));
        }

        let goal = Goal::Without(&versions);
        let prepared = self.prepare(history, kind.as_ref(), live, goal, earlier);
        let mut prepared = match prepared.await? {
            Ok(prepared) => prepared,
            Err(why) => return Ok(Err(why)),
        };
        // A dry run cannot see the steps before it, so its refusal is only a warning.
        if !is_coming(namespace)
            && let Some(refusal) = self.write(&prepared, Mode::DryRun).await?
        {
            let why = message(refusal, subject.is_secret()).await;
            prepared
                .undo
                .caveats
                .push(format!("As things are now, it would be refused: {why}"));
        }

        let Prepared { undo, .. } = prepared;
        let step = Step {
            subject: subject.clone(),
            versions,
            basis: undo.basis,
        };
        Ok(Ok((step, undo)))
    }
}

/// A refusal may quote a Secret's past values.
async fn message(refusal: Response<Body>, is_secret: bool) -> String {
    let reason = refusal.status().to_string();
    let body = axum::body::to_bytes(refusal.into_body(), limits::RECORDS_ANSWER_SIZE_MAX)
        .await
        .unwrap_or_default();
    let status: Value = serde_json::from_slice(&body).unwrap_or_default();
    match ErrorBody(&status).message() {
        Some(message) if !is_secret => message.to_owned(),
        _ => reason,
    }
}
