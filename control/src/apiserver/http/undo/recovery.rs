//! `/kontiki/v1/undo/mistake`: the steps that take a whole mistake back, each checked against the
//! caller's rights. The client then asks for them one by one, so an interruption loses nothing.

use std::time::Duration;

use axum::body::Body;
use http::{Response, StatusCode};
use k8s_openapi::jiff::Timestamp;
use kontiki_schema::status::ApiError;
use serde_json::{Value, json};

use super::super::history::reach::Reach;
use super::super::history::{access, newest};
use super::super::{HandlerResult, respond};
use super::writes::{Goal, Obstacle, Prepared};
use super::{Mode, Undoing, decode, refusal};
use crate::history::gap::{Gap, merged};
use crate::history::mistake::{
    Histories, Selected, is_container, may_matter, select, starts_deletion,
};
use crate::history::restore::{deletion_start, standing};
use crate::history::{Change, LeftOut, Mistake, Recovery, Step, Subject, Undo, Verb};
use crate::limits;
use crate::object::ErrorBody;

/// Where the records of a mistake are.
struct Range {
    /// Empty for the whole cluster.
    namespace: String,
    since: Timestamp,
    first_version: i64,
}

impl Range {
    fn overlaps(&self, gap: &Gap) -> bool {
        let is_within =
            gap.is_everywhere() || self.namespace.is_empty() || gap.namespace == self.namespace;
        is_within && gap.version >= self.first_version && gap.time >= self.since
    }
}

impl Undoing<'_> {
    pub(in super::super) async fn recovery(&self, body: &[u8]) -> HandlerResult {
        let inner = &self.server.inner;
        let mut mistake: Mistake = decode(body)?;
        let mut recovery = Recovery::default();

        let seat = inner.seats.take(self.user, self.call).await?;
        let histories = match self.range(&mut mistake).await? {
            Some(range) => self.search(&mistake, &range, &mut recovery).await?,
            None => Histories::new(),
        };
        // Each dry run takes its own.
        drop(seat);

        let mut reach = Reach::new(&inner.gate, self.user);
        let selected = select(&mistake, &histories)
            .map_err(|why| ApiError::new(409, "Conflict", why.to_string()))?;
        for Selected { history, versions } in selected {
            let Change { subject, write, .. } = &history[0];
            recovery.has_cascade |=
                !matches!(&mistake, Mistake::Deletion(named) if named == subject);
            let earlier: Vec<_> = recovery.steps.iter().map(|(_, undo)| undo).collect();
            let previewed = match versions {
                Ok(versions) => {
                    // Only now: an object that is out of reach has to be named, not overlooked.
                    let mut history = history.to_vec();
                    reach.conceal(&mut history).await?;
                    let previewed = self.preview(&history, versions, &earlier).await?;
                    previewed.map_err(|why| why.to_string())
                }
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
                return Ok(Some(Range {
                    namespace: namespace.clone(),
                    since: *since,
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
        if is_container(subject) && !starts_deletion(start) {
            let why = format!(
                "the history lacks the start of its deletion, so its objects cannot be found. \
                 --before {} brings it back without them",
                start.version
            );
            return Err(refusal(subject, &why));
        }

        Ok(Some(Range {
            namespace: subject.scope().to_owned(),
            // Not its time: the clock of the server that wrote the consequences may be behind.
            since: Timestamp::MIN,
            first_version: start.version,
        }))
    }

    /// Reads the records in a range, and tells `recovery` what they do not cover.
    async fn search(
        &self,
        mistake: &Mistake,
        range: &Range,
        recovery: &mut Recovery,
    ) -> Result<Histories, ApiError> {
        let inner = &self.server.inner;
        let filter = Subject {
            namespace: range.namespace.clone(),
            ..Subject::default()
        };
        let since_us = range.since.as_microsecond().try_into().unwrap_or(0);
        let (mut listed, mut hidden) = inner
            .history
            .records_matching(self.user, &filter, since_us)
            .await?;
        for records in [&mut listed, &mut hidden] {
            records.retain(|listed| {
                listed.version >= range.first_version
                    && may_matter(listed.record.pool, &listed.record.subject.resource)
            });
        }

        let count = listed.len();
        let size: usize = listed.iter().map(|listed| listed.record.size).sum();
        let is_large = count > limits::RECOVERY_RECORDS_MAX || size > limits::RECOVERY_SIZE_MAX;
        let start = inner.api.journal().retention_start();
        match mistake {
            Mistake::User { .. } if is_large => {
                let why = format!(
                    "{count} changes since then are too many to take back at once: name a later \
                     time, a namespace, or a version of one object"
                );
                return Err(ApiError::new(413, "RequestEntityTooLarge", why));
            }
            Mistake::User { since, .. } if *since < start => {
                let caveat = format!("The history reaches back only to {start:.0}.");
                recovery.caveats.push(caveat);
            }
            Mistake::Deletion(subject) if is_large && !is_container(subject) => {
                recovery.caveats.push(format!(
                    "What was deleted along with it does not come back: {count} changes since then \
                     are too many to search."
                ));
                return Ok(Histories::new());
            }
            Mistake::User { .. } | Mistake::Deletion(_) => {}
        }

        let mut histories = Histories::new();
        for change in inner.api.journal().read_records(&listed).await? {
            histories
                .entry(change.subject.clone())
                .or_default()
                .push(change);
        }

        // A caller who may read nothing there must not learn that records exist.
        recovery.has_hidden = !hidden.is_empty() && !listed.is_empty();
        let is_wanted = |gap: &Gap| range.overlaps(gap);
        let stored = inner.history.gaps(self.user, is_wanted).await?;
        let unreadable = histories.values().flatten().filter_map(unreadable);
        recovery.gaps = merged(stored.into_iter().chain(unreadable));
        // The gaps may have swallowed all of a container's contents.
        recovery.has_cascade = !recovery.gaps.is_empty()
            && matches!(mistake, Mistake::Deletion(subject) if is_container(subject));
        Ok(histories)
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

/// A record whose key is gone has no author, and may have been any part of a mistake.
fn unreadable(change: &Change) -> Option<Gap> {
    change.write.user.is_empty().then(|| Gap {
        resource: change.subject.resource.clone(),
        namespace: change.subject.namespace.clone(),
        version: change.version,
        time: change.time,
    })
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
