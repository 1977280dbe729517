//! Group commit for an API server in this process.
//!
//! Much of a write's cost is paid per Raft round. An API server works far longer on a request than
//! a round takes to start, so by themselves its proposals would hardly ever share one. While a
//! proposal is in flight, later ones are therefore held until the server runs out of work. The
//! store's thread then proposes them in a row, before Raft or a peer's connection gets its turn.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::mpsc::error::SendError;
use tokio::sync::{mpsc, oneshot};

use super::Member;
use super::propose::Proposed;
use crate::auth::Caller;
use crate::command::Command;
use crate::error::{StoreError, WriteError};
use crate::io::task;
use crate::io::time::timeout;
use crate::limits::GROUP_COMMIT_DELAY_MAX;

type Proposal = (Command, oneshot::Sender<Proposed>);

/// Holds proposals, so that they share a Raft round. Clones are cheap.
#[derive(Clone, Debug)]
pub struct GroupCommit {
    latest: Arc<Mutex<Option<Group>>>,
    delay_max: Duration,
}

impl Default for GroupCommit {
    fn default() -> Self {
        Self {
            latest: Arc::default(),
            delay_max: GROUP_COMMIT_DELAY_MAX,
        }
    }
}

#[derive(Debug)]
struct Group {
    /// Closed once the store's thread has taken the group.
    proposals: mpsc::UnboundedSender<Proposal>,
    /// Dropping it releases the group.
    hold: Option<oneshot::Sender<()>>,
}

impl GroupCommit {
    /// Lets the held proposals go. Call it whenever one of the proposers' threads runs out of work.
    pub fn release(&self) {
        let hold = self.latest.lock().as_mut().and_then(|it| it.hold.take());
        // After the lock, because it wakes the store's thread.
        drop(hold);
    }

    /// [`Member::write`] without a permission check.
    pub(crate) async fn propose(&self, member: &Member, command: Command) -> Proposed {
        let is_alone = member.proposals_pending() == 0 && !self.is_holding();
        if is_alone {
            return member.write(&Caller::Internal, command).await;
        }

        let (answer, reply) = oneshot::channel();
        self.hold(member, (command, answer));
        reply
            .await
            .unwrap_or(Err(WriteError::Unknown(StoreError::Stopped)))
    }

    fn is_holding(&self) -> bool {
        let latest = self.latest.lock();
        latest.as_ref().is_some_and(|it| !it.proposals.is_closed())
    }

    fn hold(&self, member: &Member, proposal: Proposal) {
        let mut latest = self.latest.lock();
        let joined = match &*latest {
            Some(group) => group.proposals.send(proposal),
            None => Err(SendError(proposal)),
        };
        let Err(SendError(first)) = joined else {
            return;
        };

        let (proposals, held) = mpsc::unbounded_channel();
        let (hold, released) = oneshot::channel();
        proposals.send(first).expect("the receiver is at hand");
        *latest = Some(Group {
            proposals,
            hold: Some(hold),
        });
        drop(latest);

        let spawner = member.parts.replica.tasks.spawner();
        spawner.spawn(propose_together(
            member.clone(),
            held,
            released,
            self.delay_max,
        ));
    }
}

/// Runs on the store's thread, so that the delay ends however busy the proposers' threads are.
async fn propose_together(
    member: Member,
    mut held: mpsc::UnboundedReceiver<Proposal>,
    released: oneshot::Receiver<()>,
    delay_max: Duration,
) {
    // Released or overdue, the group leaves.
    let _ = timeout(delay_max, released).await;

    held.close();
    while let Some((command, answer)) = held.recv().await {
        let member = member.clone();
        task::spawn(async move {
            // The proposer may have given up.
            let _ = answer.send(member.write(&Caller::Internal, command).await);
        });
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;
    use futures::{FutureExt as _, poll};

    use super::*;
    use crate::member::testing::{Alone, LONG, run, within};
    use crate::member::tests::{get, put};

    /// Only a release ends its holds before a test times out.
    fn patient() -> GroupCommit {
        GroupCommit {
            delay_max: 2 * LONG,
            ..GroupCommit::default()
        }
    }

    /// Proposes `keys` while another write is in flight, and waits for that one.
    async fn behind_another<'a>(
        group: &'a GroupCommit,
        member: &'a Member,
        keys: &[&str],
    ) -> impl Future<Output = Vec<Proposed>> + use<'a> {
        let mut first = member.propose(put("first", "v")).boxed();
        assert!(poll!(&mut first).is_pending());

        let mut held = join_all(keys.iter().map(|key| group.propose(member, put(key, "v"))));
        assert!(poll!(&mut held).is_pending());
        within(first).await.unwrap();
        held
    }

    #[test]
    fn a_lone_proposal_is_not_held() {
        run(async {
            let Alone { member, .. } = &Alone::start().await;
            // The member's own proposals of its start.
            while member.proposals_pending() > 0 {
                within(member.read_barrier()).await.unwrap();
            }

            let reply = within(patient().propose(member, put("a", "v"))).await;

            assert!(reply.is_ok() && get(member, "a").is_some());
            member.shutdown().await;
        });
    }

    #[test]
    fn held_proposals_let_others_pass_and_leave_with_the_release() {
        run(async {
            let Alone { member, .. } = &Alone::start().await;
            let group = patient();

            for keys in [["a", "b"], ["c", "d"]] {
                let held = behind_another(&group, member, &keys).await;
                within(member.propose(put("other", "v"))).await.unwrap();
                assert_eq!(keys.map(|key| get(member, key)), [None, None]);

                group.release();

                assert!(within(held).await.iter().all(Result::is_ok));
                assert!(keys.iter().all(|key| get(member, key).is_some()));
            }
            member.shutdown().await;
        });
    }

    #[test]
    fn an_overdue_group_leaves_without_a_release() {
        run(async {
            let Alone { member, .. } = &Alone::start().await;
            let group = GroupCommit::default();

            let held = behind_another(&group, member, &["a"]).await;

            assert!(within(held).await[0].is_ok() && get(member, "a").is_some());
            member.shutdown().await;
        });
    }

    #[test]
    fn a_proposal_that_is_held_during_a_shutdown_fails() {
        run(async {
            let Alone { member, .. } = &Alone::start().await;
            let group = patient();
            let held = behind_another(&group, member, &["a"]).await;

            within(member.shutdown()).await;
            group.release();

            assert!(within(held).await[0].is_err());
        });
    }
}
