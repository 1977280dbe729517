//! Applies the commands on leases: grant, revoke and checkpoint.

use kontiki_api::etcdserverpb as pb;

use super::Writer;
use crate::command::{LeaseCheckpoint, Response};
use crate::engine::Family;
use crate::error::StoreError;
use crate::ids::LeaseId;
use crate::lease::table::LeaseChange;
use crate::mvcc::index::At;
use crate::mvcc::interval::Interval;
use crate::mvcc::range;

impl Writer<'_> {
    pub(super) fn lease_grant(
        &mut self,
        request: &pb::LeaseGrantRequest,
    ) -> Result<pb::LeaseGrantResponse, StoreError> {
        let id = LeaseId(request.id);
        if self.core.leases.read().contains(id) {
            return Err(StoreError::LeaseExists);
        }

        self.core.leases.write().grant(id, request.ttl);
        let key = request.id.to_be_bytes();
        let value = request.ttl.to_be_bytes();
        self.stage.batch.put(Family::Leases, &key, &value);
        self.stage.lease_changes.push(LeaseChange::Granted {
            id,
            ttl_s: request.ttl,
        });

        Ok(pb::LeaseGrantResponse {
            header: self.header(),
            id: request.id,
            ttl: request.ttl,
            error: String::new(),
        })
    }

    pub(super) fn lease_revoke(
        &mut self,
        request: &pb::LeaseRevokeRequest,
    ) -> Result<pb::LeaseRevokeResponse, StoreError> {
        let id = LeaseId(request.id);
        let (_, keys) = self
            .core
            .leases
            .read()
            .keys(id)
            .ok_or(StoreError::LeaseNotFound)?;

        self.stage.counts.deletes += keys.len() as u64;
        for key in keys {
            let interval = Interval::single(key);
            let bare = !self.previous_wanted;
            let current = self
                .with_view(|view| range::all(view, At::Newest, &interval, bare))
                .pop();
            self.delete(&current.expect("an attached key is live"), bare);
        }

        self.core.leases.write().remove(id);
        self.stage
            .batch
            .delete(Family::Leases, &request.id.to_be_bytes());
        self.stage.lease_changes.push(LeaseChange::Revoked { id });
        Ok(pb::LeaseRevokeResponse {
            header: self.header(),
        })
    }

    pub(super) fn lease_checkpoint(&mut self, command: &LeaseCheckpoint) -> Response {
        for id in &command.open {
            self.change_checkpoint(LeaseId(*id), |ttl_s, checkpoint| checkpoint.or(Some(ttl_s)));
        }
        for (id, remaining_s) in &command.remaining_s {
            self.change_checkpoint(LeaseId(*id), |ttl_s, checkpoint| {
                checkpoint.and(Some(ttl_s.min(*remaining_s)))
            });
        }
        for id in &command.clear {
            self.change_checkpoint(LeaseId(*id), |_, _| None);
        }
        Response::Agreed
    }

    fn change_checkpoint(
        &mut self,
        id: LeaseId,
        change: impl FnOnce(i64, Option<i64>) -> Option<i64>,
    ) {
        let mut leases = self.core.leases.write();
        let Some(ttl_s) = leases.ttl_s(id) else {
            return;
        };
        let before = leases.checkpoint_s(id);
        let checkpoint = change(ttl_s, before);
        if checkpoint == before {
            return;
        }

        leases.set_checkpoint(id, checkpoint);
        let mut value = ttl_s.to_be_bytes().to_vec();
        value.extend(checkpoint.into_iter().flat_map(i64::to_be_bytes));
        self.stage
            .batch
            .put(Family::Leases, &id.0.to_be_bytes(), &value);
    }
}
