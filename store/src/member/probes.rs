//! Probes the connections to all other members, and records the results in `links`.
//!
//! A probe is a `Version` call. On the control lane, it and its answer each carry a `report`. On
//! the other lanes it queues behind data, so a late answer means a busy link or a broken one. A
//! *path test* tells which: it sends a message of several packets over a connection of its own.

mod schedule;

use std::collections::{BTreeSet, HashSet};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use tokio::sync::watch;

use self::schedule::Rounds;
use super::congestion;
use super::copies::Copies;
use super::laggards::Laggards;
use super::leadership::Contact;
use super::links::PathNews;
use super::replica::Replica;
use super::report::{self, Details, Report};
use super::rollback::Rollback;
use super::standstill::Standstill;
use super::succession::Succession;
use crate::ids::MemberId;
use crate::io::task::FuturesUnordered;
use crate::io::time::{Instant, sleep};
use crate::limits::{
    DISK_STALL, PATH_MESSAGE_ROUND_TRIPS, PATH_TEST_BYTES, PATH_TEST_ROUND_TRIPS,
    PEER_PROBE_INTERVAL, PEER_PROBE_ROUNDS,
};
use crate::transport::Lane;
use crate::transport::client::Client;

pub(super) struct Probes {
    replica: Arc<Replica>,
    contact: Arc<Contact>,
    rollback: Arc<Rollback>,
    copies: Arc<Copies>,
    standstill: Arc<Standstill>,
    /// The number of members, while each reaches all others.
    pub(super) connected: watch::Sender<Option<usize>>,
}

/// One of each runs at a time.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Check {
    Probe(MemberId, Lane),
    Path(MemberId),
    Congestion(MemberId),
    Campaign,
}

#[derive(Default)]
struct Running<'a> {
    checks: HashSet<Check>,
    futures: FuturesUnordered<BoxFuture<'a, Check>>,
}

impl<'a> Running<'a> {
    fn start(&mut self, check: Check, future: impl Future<Output = ()> + Send + 'a) {
        if self.checks.insert(check) {
            self.futures.push(future.map(move |()| check).boxed());
        }
    }
}

impl Probes {
    pub(super) fn new(
        replica: &Arc<Replica>,
        contact: &Arc<Contact>,
        rollback: &Arc<Rollback>,
        copies: &Arc<Copies>,
        standstill: &Arc<Standstill>,
    ) -> Self {
        Self {
            replica: replica.clone(),
            contact: contact.clone(),
            rollback: rollback.clone(),
            copies: copies.clone(),
            standstill: standstill.clone(),
            connected: watch::Sender::new(None),
        }
    }

    pub(super) async fn run(&self) {
        let mut rounds = Rounds::new();
        let mut running = Running::default();
        let mut succession = Succession::new(&self.replica, &self.contact);
        let mut laggards = Laggards::default();

        for round in 0_u64.. {
            let others = self.others();
            self.replica.links.retain(&others);
            self.publish_connected(others.len() + 1);

            let is_full_round = round.is_multiple_of(PEER_PROBE_ROUNDS);
            let only = if is_full_round {
                None
            } else {
                self.leader_of_calm_cluster(&others, &running)
            };
            for member in others {
                if only.is_none_or(|leader| member == leader) {
                    self.check(member, is_full_round, &mut running);
                }
            }
            succession.yield_to_better_leader();
            laggards.withhold_announcements(&self.replica);
            self.standstill.observe();

            loop {
                tokio::select! {
                    biased;
                    () = self.replica.stop.cancelled() => return,
                    Some(done) = running.futures.next() => running.checks.remove(&done),
                    () = rounds.next(&self.contact.beat) => break,
                };
            }
        }
    }

    pub(super) fn answer(&self, from: MemberId, probe: &[u8]) -> Bytes {
        let report = report::decode(probe);
        // Probes on the data lanes carry no report.
        if let Some(unreached) = &report.unreached {
            self.replica.links.to(from).has_complained = !unreached.is_empty();
        }

        self.receive(from, report);
        self.report_to(from)
    }

    fn publish_connected(&self, members: usize) {
        let reports = self.replica.links.reports(self.replica.config.id);
        let now = reports.values().all(BTreeSet::is_empty).then_some(members);
        self.connected
            .send_if_modified(|known| std::mem::replace(known, now) != now);
    }

    /// The leader, if this member follows it and sees no sign of trouble. Links between followers
    /// matter only for the choice of another leader, and the leader reports a follower that has
    /// fallen silent.
    fn leader_of_calm_cluster(
        &self,
        others: &[MemberId],
        running: &Running<'_>,
    ) -> Option<MemberId> {
        let leadership = *self.replica.leadership.borrow();
        let leader = leadership.leader.filter(|_| !leadership.is_self)?;

        let is_sound = |member: &MemberId| {
            let control = self.replica.client(*member, Lane::Control);
            control.is_some_and(|control| control.is_connected())
                && self.replica.links.to(*member).is_sound()
        };
        let is_calm = running.checks.is_empty()
            && self.connected.borrow().is_some()
            && others.iter().all(is_sound);
        is_calm.then_some(leader)
    }

    fn others(&self) -> Vec<MemberId> {
        let mut others = self.replica.member_ids();
        if others.is_empty() {
            // A member that joins has no configuration yet.
            others.extend(self.replica.config.peers.keys());
        }
        others.retain(|member| *member != self.replica.config.id);
        others
    }

    /// Starts this round's checks of `member`. Only a full round probes lanes that are idle.
    fn check<'a>(&'a self, member: MemberId, is_full_round: bool, running: &mut Running<'a>) {
        let Some(control) = self.replica.client(member, Lane::Control) else {
            return;
        };
        running.start(
            Check::Probe(member, Lane::Control),
            self.exchange_reports(control.clone()),
        );

        if congestion::is_suspect(&self.replica, member) {
            let test = congestion::test(&self.replica, control.clone());
            running.start(Check::Congestion(member), test);
        } else {
            // An old verdict would depose a leader whose link recovers a moment after the others.
            self.replica.links.to(member).is_congested = false;
        }
        // In every round: the others may agree later, or have had a longer log so far.
        if congestion::is_confirmed(&self.replica, member) {
            running.start(Check::Campaign, self.replica.raft.campaign(true).map(drop));
        }

        let mut is_suspect = is_full_round && self.is_reported(member);
        let mut confirmed_bytes = 0;
        for lane in [Lane::Append, Lane::Bulk] {
            let Some(client) = self.replica.client(member, lane) else {
                continue;
            };
            let probe = Check::Probe(member, lane);
            // A probe that is still unanswered from an earlier round.
            is_suspect |= running.checks.contains(&probe);
            confirmed_bytes += client.take_receipts();

            // A handshake with certificates is a large message too.
            if (is_full_round && client.is_connected()) || client.is_waiting() {
                running.start(probe, self.probe_behind_data(client));
            }
        }

        // A test would take a third of the slowest link, to show what the data shows already. It
        // has two rounds for its bytes.
        let is_proven = 2 * confirmed_bytes >= PATH_TEST_BYTES as u64;
        is_suspect &= !is_proven || self.replica.links.to(member).is_degraded();

        let is_answering =
            control.is_connected() && !self.replica.links.to(member).is_silent(Instant::now());
        if is_suspect && is_answering && !planted!(OnlySmallProbes) {
            running.start(Check::Path(member), self.test_path(control));
        }
    }

    /// Whether anybody has trouble with `member`. This one's link to it may carry no data, and must
    /// not pass for the better one just for that.
    fn is_reported(&self, member: MemberId) -> bool {
        let reports = self.replica.links.reports(self.replica.config.id);
        reports
            .values()
            .any(|unreached| unreached.contains(&member))
    }

    async fn exchange_reports(&self, client: Arc<Client>) {
        let member = client.member();
        let links = &self.replica.links;
        links.to(member).begin_probe(Instant::now());

        let time_limit = links.to(member).time_limit();
        if let Ok((answer, round_trip)) = client.probe(|| self.report_to(member), time_limit).await
        {
            let report = report::decode(&answer);
            links.to(member).record(round_trip, &report);
            self.receive(member, report);
        }
    }

    async fn probe_behind_data(&self, client: Arc<Client>) {
        let time_limit = self.replica.links.to(client.member()).time_limit();
        // It replaces a silent connection. Beyond that, only its duration matters.
        let _ = client.probe(Bytes::new, time_limit).await;
    }

    async fn test_path(&self, client: Arc<Client>) {
        let member = client.member();
        let links = &self.replica.links;
        let deadline = |round_trips| links.to(member).deadline(Instant::now(), round_trips);

        let test_deadline = deadline(PATH_TEST_ROUND_TRIPS);
        let message_deadline = OnceLock::new();
        let message = || {
            message_deadline.get_or_init(|| deadline(PATH_MESSAGE_ROUND_TRIPS));
            vec![0; PATH_TEST_BYTES].into()
        };

        let overdue = async {
            while client.is_connected() {
                sleep(PEER_PROBE_INTERVAL / 2).await;
                let link = links.to(member);
                // Then small messages fail too, which is no matter of size.
                if link.is_silent(Instant::now()) {
                    break;
                }
                let is_overdue = |deadline| link.is_overdue(deadline, Instant::now());
                if is_overdue(&test_deadline) || message_deadline.get().is_some_and(is_overdue) {
                    return Some(true);
                }
            }
            None
        };
        let verdict = tokio::select! {
            biased;
            sent = client.send_apart(message) => sent.ok().map(|()| false),
            verdict = overdue => verdict,
        };

        // A member that has gone says nothing about the path.
        let Some(has_failed) = verdict else { return };
        let news = links.to(member).record_path_test(has_failed);
        match news {
            Some(PathNews::Degraded) => tracing::warn!(
                %member,
                "only small messages reach a member: check the MTU and the bandwidth of the path to it"
            ),
            Some(PathNews::Recovered) => {
                tracing::info!(%member, "large messages reach a member again")
            }
            None => {}
        }
    }

    fn report_to(&self, member: MemberId) -> Bytes {
        let your_promise = self.replica.links.to(member).promise;
        let details = Details {
            incarnation: self.copies.incarnation,
            is_disk_stalled: self.replica.log.busy_for() >= DISK_STALL,
            position: self.rollback.position(),
            promise: self.rollback.promise(),
            your_promise,
            your_holder: self.copies.holder_of(member),
        };
        let commits_nothing = self.standstill.own().is_some();
        report::encode(&self.replica.links.unreached(), &details, commits_nothing)
    }

    fn receive(&self, from: MemberId, report: Report) {
        if let Some(details) = &report.details {
            self.copies.exit_if_copy(from, details);
        }
        self.rollback.receive(from, report.details);
    }
}
