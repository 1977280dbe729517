//! `/kontiki/v1/history`: the past of the objects that the caller may read.
//!
//! One object's past needs `get` on it, and that of many needs `list`. Rights within a namespace
//! reach back only to its creation, because an earlier namespace of that name may have been someone
//! else's. The contents of a change have a shorter [`reach`].

pub(super) mod reach;

use std::collections::hash_map::{Entry, HashMap};
use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use kontiki_auth::authorization::{Attributes, Decision, ResourceRequest};
use kontiki_encodings::duration;
use kontiki_kinds::catalog::User;
use kontiki_kinds::verbs::list::Query as _;
use kontiki_schema::status::ApiError;
use serde_json::json;
use tokio_util::sync::CancellationToken;

use self::reach::Reach;
use super::gate::Gate;
use super::{HandlerResult, respond};
use crate::apiserver::api::{Api, Listed};
use crate::history::delta::{essence, mask};
use crate::history::gap::Gap;
use crate::history::{Changes, Forgotten, Subject, restore};
use crate::{clock, limits};

type Query = Vec<(String, String)>;

pub(super) struct History {
    pub api: Api,
    pub gate: Arc<Gate>,
    /// Ends the wait for a change.
    pub shutdown: CancellationToken,
}

impl History {
    pub(super) async fn history(&self, user: &User, query: &Query) -> HandlerResult {
        let mut subject = subject_of(query);
        let since = query
            .param("since")
            .map_or(Ok(Duration::MAX), duration::parse);
        let since = since.map_err(|why| ApiError::bad_request(format!("since: {why}")))?;
        let limit = query
            .param("limit")
            .map_or(Ok(limits::RECORDS_CHANGES_MAX), str::parse);
        let limit = limit.map_err(|why| ApiError::bad_request(format!("limit: {why}")))?;

        let api = &self.api;
        let kind = api.resolve(&mut subject);
        let is_served = subject.resource.is_empty() || kind.is_some();
        let has_scope = !subject.namespace.is_empty() || kind.is_none_or(|kind| !kind.namespaced);
        let is_single = !subject.resource.is_empty() && !subject.name.is_empty() && has_scope;

        // Read before the records, so that a client that waits from this revision misses none.
        let revision = api.storage().revision().await?;
        let mut records = if is_single {
            self.records_of(user, &subject, since).await?
        } else {
            let (visible, _hidden) = self
                .records_matching(user, &subject, start_us(since))
                .await?;
            visible
        };
        if records.is_empty() && !is_served {
            return Err(unknown_kind(&subject));
        }

        let has_all = query.param("automatic") != Some("false");
        records.retain(|listed| has_all || !listed.record.is_automatic);
        let shown = newest(&records, limit);
        let mut changes = api.journal().read_records(shown).await?;
        Reach::new(&self.gate, user).conceal(&mut changes).await?;

        // The record of a creation has no content. It can be derived only from all later changes.
        if is_single
            && has_all
            && let Some(last) = changes.last()
        {
            let present = api
                .present(&last.subject, &last.write)
                .await
                .ok()
                .flatten()
                .and_then(|(_, object)| object);
            restore::fill_creations(present.as_ref().map(essence), &mut changes);
        }

        for change in &mut changes {
            change.write.provenance = Default::default();
            mask(
                change.subject.is_secret(),
                &mut change.write.before,
                &mut change.write.after,
            );
        }

        let answer = Changes {
            changes,
            is_truncated: shown.len() < records.len(),
            revision,
            is_off: !api.journal().keeps_history(),
        };
        Ok(respond::json(StatusCode::OK, &json!(answer)))
    }

    /// Erases the records of one object. The query names it, so that the audit log does too.
    pub(super) async fn forget(&self, user: &User, query: &Query) -> HandlerResult {
        let mut subject = subject_of(query);
        if subject.resource.is_empty() || subject.name.is_empty() {
            return Err(ApiError::bad_request("resource and name are required"));
        }
        let is_served = self.api.resolve(&mut subject).is_some();

        // Not `delete`: whoever has that could then hide their changes, and make them final.
        let Subject { resource, name, .. } = &subject;
        let right = access("forget", resource, subject.scope(), name);
        self.gate.authorize(user, &right).await?;

        let records = self.records_of(user, &subject, Duration::MAX).await?;
        if records.is_empty() && !is_served {
            return Err(unknown_kind(&subject));
        }
        // Without a definition, the scope is not known, and the records may be cluster-scoped.
        if records
            .iter()
            .any(|listed| listed.record.subject != subject)
        {
            let right = access("forget", resource, "", name);
            self.gate.authorize(user, &right).await?;
        }
        if query.param("dryRun").is_none() {
            self.api.journal().forget(&records).await?;
        }

        let count = records.len();
        let answer = Forgotten { subject, count };
        Ok(respond::json(StatusCode::OK, &json!(answer)))
    }

    /// Answers once anything has changed after a revision, or after a while. It does not tell what.
    pub(super) async fn next_change(&self, query: &Query) -> HandlerResult {
        let after = query
            .param("after")
            .and_then(|revision| revision.parse().ok());
        let after = after.ok_or_else(|| ApiError::bad_request("after: not a revision"))?;

        let next = tokio::time::timeout(
            limits::RECORDS_WAIT_MAX,
            self.api.journal().next_record(after),
        );
        self.shutdown.run_until_cancelled(next).await;
        Ok(respond::json(StatusCode::OK, &respond::success(200)))
    }

    /// # Errors
    /// 403 unless the user may get the object.
    pub(super) async fn records_of(
        &self,
        user: &User,
        subject: &Subject,
        since: Duration,
    ) -> Result<Vec<Listed>, ApiError> {
        let Subject {
            resource,
            namespace,
            name,
        } = subject;
        let scope = subject.scope();

        self.gate
            .authorize(user, &access("get", resource, scope, name))
            .await?;
        let is_everywhere = self
            .gate
            .decide(user, &access("get", resource, "", name))
            .await?
            == Decision::Allowed;

        // The scope of a kind whose definition is gone is not known.
        let is_it = |other: &Subject| {
            (&other.resource, &other.name) == (resource, name)
                && (other.namespace == *namespace || (other.namespace.is_empty() && is_everywhere))
        };
        let mut listed = self
            .api
            .journal()
            .list_records(start_us(since), is_it)
            .await?;

        if !is_everywhere {
            let created = self.api.namespace_creations().await?.get(scope).copied();
            listed.retain(|listed| created.is_some_and(|created| listed.version >= created));
        }
        Ok(listed)
    }

    /// The records that the user may read, and the others. Empty fields of the filter match
    /// everything.
    pub(super) async fn records_matching(
        &self,
        user: &User,
        filter: &Subject,
        since_us: u64,
    ) -> Result<(Vec<Listed>, Vec<Listed>), ApiError> {
        let matches = |subject: &Subject| {
            [
                (&filter.resource, subject.resource.as_str()),
                (&filter.namespace, subject.scope()),
                (&filter.name, &subject.name),
            ]
            .iter()
            .all(|(wanted, found)| wanted.is_empty() || wanted == found)
        };

        let records = self.api.journal().list_records(since_us, matches).await?;
        let creations = self.api.namespace_creations().await?;
        let mut decisions = HashMap::new();
        let mut visible = Vec::new();
        let mut hidden = Vec::new();

        for listed in records {
            let Subject {
                resource,
                namespace,
                ..
            } = &listed.record.subject;
            let is_current = is_current(&creations, namespace, listed.version);
            if self
                .may_see(user, resource, namespace, is_current, &mut decisions)
                .await?
            {
                visible.push(listed);
            } else {
                hidden.push(listed);
            }
        }
        Ok((visible, hidden))
    }

    /// The wanted gaps among the records that the user may read.
    pub(super) async fn gaps(
        &self,
        user: &User,
        is_wanted: impl Fn(&Gap) -> bool,
    ) -> Result<Vec<Gap>, ApiError> {
        let mut gaps = self.api.journal().gaps().await?;
        gaps.retain(is_wanted);
        if gaps.is_empty() {
            return Ok(gaps);
        }

        let creations = self.api.namespace_creations().await?;
        let mut decisions = HashMap::new();
        let mut visible = Vec::new();
        for gap in gaps {
            let is_current = is_current(&creations, &gap.namespace, gap.version);
            if gap.is_everywhere()
                || self
                    .may_see(
                        user,
                        &gap.resource,
                        &gap.namespace,
                        is_current,
                        &mut decisions,
                    )
                    .await?
            {
                visible.push(gap);
            }
        }
        Ok(visible)
    }

    async fn may_see(
        &self,
        user: &User,
        resource: &str,
        namespace: &str,
        is_current: bool,
        decisions: &mut HashMap<(String, String), bool>,
    ) -> Result<bool, ApiError> {
        Ok(self.may_list(user, resource, "", decisions).await?
            || (is_current && self.may_list(user, resource, namespace, decisions).await?))
    }

    /// Asks once for each resource and namespace: a denial reads the store, and a webhook may be
    /// slow.
    async fn may_list(
        &self,
        user: &User,
        resource: &str,
        namespace: &str,
        decisions: &mut HashMap<(String, String), bool>,
    ) -> Result<bool, ApiError> {
        match decisions.entry((resource.to_owned(), namespace.to_owned())) {
            Entry::Occupied(known) => Ok(*known.get()),
            Entry::Vacant(new) => {
                let request = access("list", resource, namespace, "");
                let decision = self.gate.decide(user, &request).await?;
                Ok(*new.insert(decision == Decision::Allowed))
            }
        }
    }
}

fn subject_of(query: &Query) -> Subject {
    let text = |name| query.param(name).unwrap_or_default().to_owned();
    Subject {
        resource: text("resource"),
        namespace: text("namespace"),
        name: text("name"),
    }
}

/// Whether a version belongs to the namespace that has this name now.
fn is_current(creations: &HashMap<String, i64>, namespace: &str, version: i64) -> bool {
    creations
        .get(namespace)
        .is_some_and(|created| version >= *created)
}

pub(super) fn unknown_kind(subject: &Subject) -> ApiError {
    let why = format!(
        "the cluster has no kind {:?}; name one whose definition is gone as PLURAL.GROUP",
        subject.resource
    );
    ApiError::new(404, "NotFound", why)
}

pub(super) fn access<'a>(
    verb: &'a str,
    resource: &'a str,
    namespace: &'a str,
    name: &'a str,
) -> Attributes<'a> {
    let (resource, group) = resource.split_once('.').unwrap_or((resource, ""));
    Attributes::Resource(ResourceRequest {
        verb,
        group,
        resource,
        namespace,
        name,
        ..ResourceRequest::default()
    })
}

fn start_us(since: Duration) -> u64 {
    clock::unix_us().saturating_sub(since.as_micros().try_into().unwrap_or(u64::MAX))
}

/// The newest records that fit one answer.
pub(super) fn newest(listed: &[Listed], limit: usize) -> &[Listed] {
    let mut size = 0_usize;
    let fits = |listed: &&Listed| {
        size = size.saturating_add(listed.record.size);
        size <= limits::RECORDS_ANSWER_SIZE_MAX
    };

    let count = listed
        .iter()
        .rev()
        .take(limit.min(limits::RECORDS_CHANGES_MAX))
        .take_while(fits)
        .count();
    &listed[listed.len() - count..]
}
