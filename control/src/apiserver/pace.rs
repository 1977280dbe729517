//! Tells nodes how often to renew their Leases, in the answers to their renewals.
//!
//! The leader chooses the [`Pace`] by the number of nodes, and stores it with its Raft term. Each
//! server announces it only during that term. So the announcements end the moment that a server of
//! an older release is elected, whose controllers would take a slow node for dead. A cluster that
//! has always been small stores nothing.

use std::sync::Arc;

use http::{HeaderMap, HeaderValue};
use kontiki_api::etcdserverpb as pb;
use kontiki_rules::heartbeat::{PACE_HEADER, Pace};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::limits::NODE_COUNT_INTERVAL;
use crate::local_member::LocalMember;
use crate::polling;
use crate::storage::{Storage, prefix_end};

const KEY: &str = "/kontiki/node-pace";
const NODES: &str = "/registry/minions/";
const NODE_LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases";

#[derive(Debug)]
pub(crate) struct Announcer {
    /// Without one, this is the only server of its store.
    member: Option<Arc<dyn LocalMember>>,
    stored: Mutex<Choice>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Choice {
    term: u64,
    pace: Pace,
}

impl Choice {
    fn parse(value: &[u8]) -> Option<Self> {
        let (term, pace) = str::from_utf8(value).ok()?.split_once(' ')?;
        Some(Self {
            term: term.parse().ok()?,
            pace: Pace::parse(pace)?,
        })
    }

    fn pace_in(self, term: u64) -> Pace {
        if self.term == term {
            self.pace
        } else {
            Pace::FASTEST
        }
    }

    /// What the leader of `term` has to store, if anything. Hysteresis carries over from earlier
    /// terms.
    fn next(self, term: u64, nodes: usize) -> Option<Self> {
        let pace = self.pace.for_nodes(nodes);
        (pace != self.pace || pace != self.pace_in(term)).then_some(Self { term, pace })
    }
}

impl Announcer {
    pub(crate) fn new(member: Option<Arc<dyn LocalMember>>) -> Arc<Self> {
        Arc::new(Self {
            member,
            stored: Mutex::default(),
        })
    }

    pub(crate) fn current(&self) -> Pace {
        self.stored.lock().pace_in(self.term())
    }

    /// Adds the announcement to a response, if it is about the Lease of a node.
    pub(crate) fn announce(&self, path: &str, headers: &mut HeaderMap) {
        if path.starts_with(NODE_LEASES) {
            let pace = self.current();
            if pace != Pace::FASTEST {
                headers.insert(PACE_HEADER, HeaderValue::from(pace.interval().as_secs()));
            }
        }
    }

    /// Follows the stored pace, and chooses it while leading. Without `may_stretch`, it chooses the
    /// fastest.
    pub(crate) async fn run(
        self: Arc<Self>,
        storage: Storage,
        mut leadership: watch::Receiver<bool>,
        may_stretch: bool,
        shutdown: CancellationToken,
    ) {
        let follow = async {
            loop {
                self.follow(&storage).await;
                tokio::time::sleep(NODE_COUNT_INTERVAL).await;
            }
        };

        let lead = async {
            while leadership.wait_for(|leads| *leads).await.is_ok() {
                // A leader that is deposed after this check writes for a term that is over.
                let term = self.term();
                if *leadership.borrow() {
                    self.choose(&storage, term, may_stretch).await;
                }
                polling::tick(NODE_COUNT_INTERVAL).await;
            }
        };

        shutdown
            .run_until_cancelled(futures::future::join(follow, lead))
            .await;
    }

    /// Returns when the store fails, which others report.
    async fn follow(&self, storage: &Storage) -> Option<()> {
        let (stored, revision) = storage.get(KEY).await.ok()?;
        let mut watch = storage.changes(KEY, revision + 1).await.ok()?;
        let mut value = Some(stored.map(|stored| stored.value).unwrap_or_default());

        loop {
            if let Some(value) = value {
                *self.stored.lock() = Choice::parse(&value).unwrap_or_default();
            }
            let last = watch.next().await.ok()?.events.pop();
            value = last.and_then(|event| event.kv).map(|kv| kv.value);
        }
    }

    /// After a failure, the next call tries again.
    async fn choose(&self, storage: &Storage, term: u64, may_stretch: bool) -> Option<()> {
        let count = pb::RangeRequest {
            key: NODES.into(),
            range_end: prefix_end(NODES.as_bytes()),
            count_only: true,
            serializable: true,
            ..Default::default()
        };
        let nodes = if may_stretch {
            storage.kv().range(count).await.ok()?.into_inner().count
        } else {
            0
        };

        let stored = *self.stored.lock();
        let Choice { term, pace } = stored.next(term, nodes.try_into().ok()?)?;
        let put = pb::PutRequest {
            key: KEY.into(),
            value: format!("{term} {pace}").into(),
            ..Default::default()
        };
        storage.kv().put(put).await.ok()?;
        tracing::info!(nodes, "nodes renew their Leases every {pace} s");
        Some(())
    }

    fn term(&self) -> u64 {
        self.member.as_ref().map_or(0, |member| member.term())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pace_holds_only_in_the_term_of_the_leader_that_chose_it() {
        let choice = |text: &str| Choice::parse(text.as_bytes());
        let stored = choice("7 10").unwrap();

        assert_eq!(
            [7, 8].map(|term| stored.pace_in(term)),
            [Pace::SLOWEST, Pace::FASTEST]
        );
        assert_eq!(stored.next(7, 450), None);
        assert_eq!(stored.next(8, 450), choice("8 10"));
        assert_eq!(stored.next(8, 3), choice("8 1"));
        assert_eq!(
            Choice::default().next(8, 100),
            None,
            "a small cluster stores nothing"
        );
    }
}
