//! Probes the connections to all other members: how far each one is, and whether it answers at all.
//!
//! Timeouts follow the round trips found here. Nothing that is promised to clients rests on them:
//! an estimate that is wrong costs an election, or time.
//!
//! A probe is a `Version` call with a body. A member of an older release answers with its version.
//! Others report the members that do not answer them, from which the leader learns whom to yield to
//! (`succession`).

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;

use super::leadership::Contact;
use super::replica::Replica;
use super::succession::{Reports, Succession};
use crate::codec;
use crate::ids::MemberId;
use crate::io::time::{Instant, Ticks};
use crate::limits::{
    CALL_ROUND_TRIPS, PEER_PROBE_INTERVAL, PEER_PROBE_ROUNDS, PEER_ROUND_TRIP_MAX, PEER_SILENCE,
};
use crate::transport::client::Client;
use crate::transport::{LANES, Lane};

/// The body of a probe, and the start of a report.
const MARK: &[u8] = b"links";

/// What the probes on the control lanes have found.
#[derive(Default)]
pub(super) struct Links(Mutex<BTreeMap<MemberId, Link>>);

#[derive(Default)]
struct Link {
    /// The latest round trips, newest first.
    samples: Option<[Duration; 3]>,
    /// When the first probe since the last answer was started.
    unanswered_since: Option<Instant>,
    /// The members that do not answer it, by its last report.
    unreached: Option<BTreeSet<MemberId>>,
}

impl Link {
    fn record(&mut self, round_trip: Duration, answer: &[u8]) {
        let [newest, older, _] = self.samples.unwrap_or([round_trip; 3]);
        self.samples = Some([round_trip, newest, older]);
        self.unanswered_since = None;
        self.unreached = answer
            .strip_prefix(MARK)
            .and_then(|report| codec::decode(report).ok());
    }

    /// The median, because one slow answer is a stall or an outage, and not distance.
    fn round_trip(&self) -> Duration {
        let mut samples = self.samples.unwrap_or_default();
        samples.sort_unstable();
        samples[1].min(PEER_ROUND_TRIP_MAX)
    }

    fn time_limit(&self) -> Duration {
        PEER_SILENCE + 2 * self.round_trip()
    }

    fn is_silent(&self, now: Instant) -> bool {
        self.unanswered_since
            .is_some_and(|since| now.saturating_duration_since(since) > self.time_limit())
    }
}

impl Links {
    /// Zero until `member` has answered.
    pub(super) fn round_trip(&self, member: MemberId) -> Duration {
        self.0
            .lock()
            .get(&member)
            .map(Link::round_trip)
            .unwrap_or_default()
    }

    pub(super) fn farthest(&self) -> Duration {
        self.0
            .lock()
            .values()
            .map(Link::round_trip)
            .max()
            .unwrap_or_default()
    }

    /// A timeout that suits a LAN, extended by the round trips of the slowest call.
    pub(super) fn stretch(&self, timeout: Duration) -> Duration {
        timeout + CALL_ROUND_TRIPS * self.farthest()
    }

    /// The answer to a probe.
    pub(super) fn report(&self) -> Bytes {
        [MARK, &codec::encode(&self.unreached())].concat().into()
    }

    fn unreached(&self) -> BTreeSet<MemberId> {
        let now = Instant::now();
        self.0
            .lock()
            .iter()
            .filter(|(_, link)| link.is_silent(now))
            .map(|(member, _)| *member)
            .collect()
    }

    /// The reports of `me`, and of the members that answer it.
    pub(super) fn reports(&self, me: MemberId) -> Reports {
        let own = self.unreached();
        let links = self.0.lock();
        let answering = links.iter().filter(|(member, _)| !own.contains(member));
        let mut reports: Reports = answering
            .filter_map(|(member, link)| Some((*member, link.unreached.clone()?)))
            .collect();
        reports.insert(me, own);
        reports
    }
}

pub(super) async fn probe_all(replica: &Replica, contact: &Contact) {
    // One timer for all probes, so that an idle member wakes up rarely.
    let mut ticks = Ticks::new(PEER_PROBE_INTERVAL);
    let (mut probes, mut probed) = (FuturesUnordered::new(), HashSet::new());
    let mut succession = Succession::new(replica, contact);

    for round in 0_u64.. {
        let mut others = replica.member_ids();
        if others.is_empty() {
            // A member that joins has no configuration yet.
            others.extend(replica.config.peers.keys());
        }
        others.retain(|member| *member != replica.config.id);
        replica
            .links
            .0
            .lock()
            .retain(|member, _| others.contains(member));

        for (member, lane) in others
            .into_iter()
            .flat_map(|member| LANES.map(|lane| (member, lane)))
        {
            let is_turn = lane == Lane::Control || round.is_multiple_of(PEER_PROBE_ROUNDS);
            let client = is_turn.then(|| replica.client(member, lane)).flatten();
            if let Some(client) =
                client.filter(|client| lane == Lane::Control || client.is_connected())
                && probed.insert((member, lane))
            {
                probes.push(probe(replica, client, lane));
            }
        }
        succession.yield_to_better_connected().await;

        loop {
            tokio::select! {
                biased;
                () = replica.stop.cancelled() => return,
                Some(done) = probes.next() => probed.remove(&done),
                () = ticks.tick() => break,
            };
        }
    }
}

/// Returns what it has probed.
async fn probe(replica: &Replica, client: Arc<Client>, lane: Lane) -> (MemberId, Lane) {
    let member = client.member();
    let time_limit = {
        let mut links = replica.links.0.lock();
        let link = links.entry(member).or_default();
        if lane == Lane::Control {
            link.unanswered_since.get_or_insert_with(Instant::now);
        }
        link.time_limit()
    };

    // On the other lanes, a probe queues behind data.
    if let Ok((answer, round_trip)) = client.probe(Bytes::from_static(MARK), time_limit).await
        && lane == Lane::Control
        && let Some(link) = replica.links.0.lock().get_mut(&member)
    {
        link.record(round_trip, &answer);
    }
    (member, lane)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_round_trip_follows_two_samples_but_not_one() {
        let mut link = Link::default();
        let estimates = [1, 1, 9000, 1, 1, 500, 500, 9000, 9000, 1, 1].map(|sample| {
            link.record(Duration::from_millis(sample), b"");
            link.round_trip().as_millis()
        });
        assert_eq!(estimates, [1, 1, 1, 1, 1, 1, 500, 500, 1000, 1000, 1]);
    }

    #[test]
    fn only_a_member_of_this_release_reports_its_links() {
        let mut link = Link::default();
        link.record(Duration::ZERO, &Links::default().report());
        assert_eq!(link.unreached, Some(BTreeSet::new()));

        link.record(Duration::ZERO, crate::version::ETCD_VERSION.as_bytes());
        assert_eq!(link.unreached, None);
    }
}
