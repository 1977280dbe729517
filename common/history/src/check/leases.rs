//! When each lease can have begun and ended.
//!
//! A lease may end once a revoke has been sent, or a TTL after its last acknowledged grant or
//! keep-alive was sent. That holds for the whole history at once: a keep-alive that succeeds shows
//! that the lease had not expired before.

use std::collections::BTreeMap;
use std::time::Duration;

use super::keys::Span;
use super::real_time::RealTime;
use super::source::{Source, violation};
use crate::{Guarantee, History, LeaseId, Outcome, Request, Response, Revision, Violation};

pub(super) struct Leases(BTreeMap<LeaseId, Lease>);

/// Each `usize` is the index of an operation.
#[derive(Default)]
struct Lease {
    /// Unless it was refused.
    grant: Option<usize>,
    /// The earliest time of expiry, and the grant or keep-alive that promises it.
    promised: Option<(Duration, usize)>,
    /// When the first revoke was sent that may have taken effect.
    revocable: Option<Duration>,
    revoked: Option<(Revision, usize)>,
    may_have_keys: bool,
    /// The last revision at which it certainly had a key, and the put of that key.
    attached_until: Option<(Revision, usize)>,
}

impl Leases {
    pub(super) fn new(history: &History, spans: &[Span]) -> Self {
        let mut leases = BTreeMap::<LeaseId, Lease>::new();
        for (index, operation) in history.operations.iter().enumerate() {
            let Some(id) = lease_of(&operation.request) else {
                continue;
            };
            let lease = leases.entry(id).or_default();
            if matches!(
                operation.outcome,
                Outcome::Refused(_) | Outcome::Done(Response::NoSuchLease)
            ) {
                continue;
            }

            if let (_, Outcome::Done(Response::Leased { ttl_s }))
            | (Request::Grant { ttl_s, .. }, _) = (&operation.request, &operation.outcome)
            {
                let ttl = Duration::from_secs(u64::try_from(*ttl_s).unwrap_or(0));
                lease.promised = lease
                    .promised
                    .max(Some((operation.invoked.saturating_add(ttl), index)));
            }

            match operation.request {
                Request::Grant { .. } => lease.grant = Some(index),
                Request::Put { .. } => lease.may_have_keys = true,
                Request::Revoke { .. } => {
                    lease.revocable = Some(
                        operation
                            .invoked
                            .min(lease.revocable.unwrap_or(Duration::MAX)),
                    );
                    lease.revoked = operation
                        .outcome
                        .revision()
                        .map(|revision| (revision, index))
                        .or(lease.revoked);
                }
                _ => {}
            }
        }

        for span in spans {
            if let (Some(id), Some(put)) = (span.lease, span.operation) {
                let lease = leases.entry(id).or_default();
                lease.attached_until = lease.attached_until.max(Some((span.until, put)));
            }
        }
        Self(leases)
    }

    pub(super) fn check(
        &self,
        history: &History,
        real_time: &RealTime,
        spans: &[Span],
    ) -> Result<(), Violation> {
        let broken = |operations: &[usize], explanation| {
            let sources: Vec<Source> = operations.iter().copied().map(Source::Operation).collect();
            Err(violation(history, Guarantee::Lease, &sources, explanation))
        };

        for span in spans {
            let (Some(id), Some(put)) = (span.lease, span.operation) else {
                continue;
            };
            if !self.0[&id].may_be_granted(history, real_time.deadline(span.from)) {
                return broken(
                    &[put],
                    format!("#{put} attached a key to lease {id} before it was granted"),
                );
            }

            if let Some((revision, revoke)) = self.0[&id]
                .revoked
                .filter(|(revision, _)| *revision <= span.until)
            {
                let key = span.key;
                let explanation = format!(
                    "#{revoke} revoked lease {id} at r{revision}, but {key} of #{put} outlived it"
                );
                return broken(&[put, revoke], explanation);
            }
        }

        for (index, operation) in history.operations.iter().enumerate() {
            let (Some(id), Outcome::Done(response)) =
                (lease_of(&operation.request), &operation.outcome)
            else {
                continue;
            };

            let lease = &self.0[&id];
            if *response != Response::NoSuchLease {
                if !lease.may_be_granted(history, operation.completed) {
                    return broken(
                        &[index],
                        format!("#{index} found lease {id} before it was granted"),
                    );
                }
                if let Some((_, other)) = lease.revoked.filter(|(_, other)| *other != index)
                    && matches!(response, Response::Revoked { .. })
                {
                    return broken(
                        &[index, other],
                        format!("both #{index} and #{other} revoked lease {id}"),
                    );
                }
            } else if let Some((until, promise)) = lease.promised
                && lease.is_granted(history, operation.invoked)
                && operation.completed < lease.earliest_end()
            {
                let until = until.as_secs_f64();
                let explanation = format!(
                    "#{index} did not find lease {id}, which #{promise} promised until {until:.3} s"
                );
                return broken(&[index, promise], explanation);
            }
        }
        Ok(())
    }

    /// Why the end of the lease cannot have removed its keys by `revision`, which existed at
    /// `deadline`; and the operation that shows it.
    pub(super) fn objection(
        &self,
        id: LeaseId,
        revision: Revision,
        deadline: Duration,
    ) -> Option<(String, usize)> {
        let lease = &self.0[&id];
        if let Some((until, promise)) = lease.promised
            && deadline < lease.earliest_end()
        {
            return Some((
                format!(
                    "#{promise} promised lease {id} until {:.3} s",
                    until.as_secs_f64()
                ),
                promise,
            ));
        }

        if let Some((revoked, revoke)) = lease.revoked.filter(|(revoked, _)| *revoked > revision) {
            return Some((
                format!("lease {id} lasted until #{revoke} revoked it at r{revoked}"),
                revoke,
            ));
        }

        let (until, put) = lease
            .attached_until
            .filter(|(until, _)| *until >= revision)?;
        Some((
            format!("lease {id} still had the key of #{put} at r{until}"),
            put,
        ))
    }

    /// Returns the earliest time of the end of each lease whose end may have made a revision.
    pub(super) fn removals(&self) -> impl Iterator<Item = Duration> {
        self.0
            .values()
            .filter(|lease| lease.may_have_keys)
            .map(Lease::earliest_end)
    }
}

impl Lease {
    fn earliest_end(&self) -> Duration {
        let expiry = self.promised.map_or(Duration::MAX, |(until, _)| until);
        expiry.min(self.revocable.unwrap_or(Duration::MAX))
    }

    fn may_be_granted(&self, history: &History, at: Duration) -> bool {
        self.grant
            .is_some_and(|grant| history.operations[grant].invoked <= at)
    }

    fn is_granted(&self, history: &History, at: Duration) -> bool {
        let grant = self.grant.map(|grant| &history.operations[grant]);
        grant.is_some_and(|grant| !grant.outcome.is_unknown() && grant.completed < at)
    }
}

fn lease_of(request: &Request) -> Option<LeaseId> {
    match *request {
        Request::Put { lease, .. } => lease,
        Request::Grant { lease, .. } | Request::KeepAlive { lease } | Request::Revoke { lease } => {
            Some(lease)
        }
        Request::Get { .. }
        | Request::List
        | Request::Page { .. }
        | Request::Delete { .. }
        | Request::DeleteRange { .. }
        | Request::Swap { .. }
        | Request::PutPair { .. }
        | Request::PutAfterRead { .. }
        | Request::Compact { .. } => None,
    }
}
