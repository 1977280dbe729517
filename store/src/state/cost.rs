//! What reads and commands cost in the current state; see [`crate::mvcc::cost`].

use bytes::Bytes;
use kontiki_api::etcdserverpb as pb;

use super::{Context, Reader, State};
use crate::command::Command;
use crate::ids::LeaseId;
use crate::mvcc::cost::{Budget, Estimate, Heavy};
use crate::mvcc::index::At;

impl Reader {
    pub(crate) fn is_heavy_range(&self, request: &pb::RangeRequest) -> bool {
        self.is_heavy(|estimate| estimate.range(request))
    }

    pub(crate) fn is_heavy_txn(&self, request: &pb::TxnRequest) -> bool {
        self.is_heavy(|estimate| estimate.txn(request))
    }

    /// Whether visiting the keys of `lease` is heavy.
    pub(crate) fn is_heavy_lease(&self, lease: LeaseId) -> bool {
        let keys = self.core.leases.read().key_count(lease);
        self.is_heavy(|estimate| estimate.budget.spend(keys, 0))
    }

    /// Whether visiting all leases is heavy.
    pub(crate) fn has_many_leases(&self) -> bool {
        let leases = self.core.leases.read().count();
        self.is_heavy(|estimate| estimate.budget.spend(leases, 0))
    }

    fn is_heavy(&self, charge: impl FnOnce(&mut Estimate) -> Result<(), Heavy>) -> bool {
        let index = self.core.index.read();
        let mut budget = Budget::READ;
        let current = At::Revision(index.revision());
        let mut estimate = Estimate {
            index: &index,
            current,
            previous_wanted: false,
            roles: 0,
            lease_checks: &|_| 0,
            budget: &mut budget,
        };
        charge(&mut estimate).is_err()
    }
}

impl State {
    /// Charges applying `command` next.
    pub(crate) fn charge(
        &self,
        context: &Context,
        command: &Command,
        budget: &mut Budget,
    ) -> Result<(), Heavy> {
        if self.engine.may_stall() {
            return Err(Heavy);
        }

        let index = self.core.index.read();
        let leases = self.core.leases.read();
        let auth = &self.stage.auth;
        let caller = &context.caller;
        let roles = auth.roles_checked(caller);
        // Other users than root need a permission for every key of a lease that they use.
        let lease_checks = |lease: i64| match roles {
            0 => 0,
            _ => auth.lease_checks(caller, leases.key_count(LeaseId(lease))),
        };

        let previous_wanted = self.hub.previous_wanted();
        let mut estimate = Estimate {
            index: &index,
            current: At::Newest,
            previous_wanted,
            roles,
            lease_checks: &lease_checks,
            budget,
        };

        match command {
            Command::Put(request) => estimate.put(request),
            Command::DeleteRange(request) => estimate.delete_range(request),
            Command::Txn(request) => estimate.txn(request),
            Command::LeaseRevoke(request) => {
                let mut keys = leases.keys_after(LeaseId(request.id), None);
                keys.try_for_each(|key| estimate.visit(key, &Bytes::new(), previous_wanted))
            }
            Command::Auth(command) => auth.charge(command, estimate.budget),
            Command::LeaseCheckpoint(checkpoint) => {
                let leases =
                    checkpoint.open.len() + checkpoint.remaining_s.len() + checkpoint.clear.len();
                estimate.budget.spend(leases, 0)
            }
            // Compaction only moves the floor here, and the rest concerns no keys.
            Command::Compact(_)
            | Command::LeaseGrant(_)
            | Command::PublishMember(_)
            | Command::MemberAdd(_)
            | Command::MemberRemove(_)
            | Command::MemberChange(_)
            | Command::Alarm(_)
            | Command::SetClusterVersion(_)
            | Command::SetDowngrade(_)
            | Command::Quarantine(_) => estimate.budget.spend(1, 0),
        }
    }
}
