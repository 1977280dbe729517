//! Finds the times without an acknowledged write, an answered read or an event, and those with
//! failures of the application.

use std::time::Duration;

use kontiki_history::{Delivery, Operation};
use serde::Serialize;

use super::observations::{Observations, Poll, is_done, is_write};

/// Shorter gaps are not listed, though one may be the longest.
pub(super) const GAP_LISTED_MIN: Duration = Duration::from_millis(200);
/// Failures of the application that are closer belong to one gap: while one pod of many is dead,
/// most polls succeed.
const FAILURES_APART: Duration = Duration::from_secs(2);

/// What has gaps.
pub(super) const WRITES: &str = "writes";
pub(super) const READS: &str = "reads";
pub(super) const EVENTS: &str = "events";
pub(super) const APPLICATION: &str = "the application";

#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct Gap {
    pub of: &'static str,
    /// `None` for the whole cluster.
    pub member: Option<String>,
    pub from_s: f64,
    pub length_s: f64,
    /// It had not ended when the run did, and not even the last requests were answered.
    pub is_open: bool,
}

impl Gap {
    fn new(of: &'static str, from: Duration, until: Duration, is_open: bool) -> Self {
        Self {
            of,
            member: None,
            from_s: from.as_secs_f64(),
            length_s: until.saturating_sub(from).as_secs_f64(),
            is_open,
        }
    }

    pub(super) fn until_s(&self) -> f64 {
        self.from_s + self.length_s
    }

    pub(super) fn is_listed(&self) -> bool {
        self.length_s >= GAP_LISTED_MIN.as_secs_f64()
    }

    /// Whether no member has acknowledged a write.
    pub(super) fn stops_all_writes(&self) -> bool {
        self.of == WRITES && self.member.is_none()
    }
}

/// Every pause, however short.
pub(super) fn find(seen: &Observations) -> Vec<Gap> {
    let answered = |is_chosen: &dyn Fn(&Operation) -> bool| {
        let operations = seen.history.operations.iter();
        let chosen = operations.filter(|operation| is_done(operation) && is_chosen(operation));
        chosen.map(|operation| operation.completed).collect()
    };
    let watches = seen.history.watches.iter();
    let events = watches
        .flat_map(|watch| &watch.deliveries)
        .filter(|(_, delivery)| matches!(delivery, Delivery::Events(_)))
        .map(|(at, _)| *at);

    let mut gaps = pauses(WRITES, answered(&is_write), seen.ended);
    let reads = answered(&|operation| !is_write(operation));
    gaps.extend(pauses(READS, reads, seen.ended));
    gaps.extend(pauses(EVENTS, events.collect(), seen.ended));

    // A single member's gaps are the cluster's.
    if seen.members.len() > 1 {
        for (member, name) in seen.members.iter().enumerate() {
            let writes = answered(&|operation| is_write(operation) && operation.member == member);
            let own = pauses(WRITES, writes, seen.ended).into_iter();
            gaps.extend(own.map(|gap| Gap {
                member: Some(name.clone()),
                ..gap
            }));
        }
    }

    if let Some(polls) = &seen.polls {
        gaps.extend(outages(polls, seen.ended));
    }
    gaps
}

/// The intervals between `times` that begin within the run. Before the first lies only latency.
///
/// The last requests start at the end of the run, so a cluster that serves, however slowly, closes
/// the last interval.
fn pauses(of: &'static str, mut times: Vec<Duration>, ended: Duration) -> Vec<Gap> {
    times.sort_unstable();
    if times.first().is_none_or(|first| *first >= ended) {
        times.insert(0, Duration::ZERO);
    }

    let nexts = times.iter().skip(1).map(Some).chain([None]);
    let gap = |(from, next): (&Duration, Option<&Duration>)| {
        Gap::new(of, *from, *next.unwrap_or(&ended), next.is_none())
    };
    let starts = times.iter().take_while(|time| **time < ended);
    starts.zip(nexts).map(gap).collect()
}

/// From the first to the last of each series of failures, and to the next poll.
fn outages(polls: &[Poll], ended: Duration) -> Vec<Gap> {
    let mut polls: Vec<&Poll> = polls.iter().collect();
    polls.sort_unstable_by_key(|poll| poll.sent);
    let failed: Vec<usize> = (0..polls.len())
        .filter(|index| polls[*index].error.is_some())
        .collect();

    let gap = |series: &[usize]| {
        let from = polls[series[0]].sent;
        let last = series[series.len() - 1];

        // Among successes, the failures are over only once they stay away for longer than before.
        let strides = series.windows(2).map(|pair| pair[1] - pair[0]);
        let is_open = last + strides.max().unwrap_or(1) >= polls.len();
        let until = if is_open { ended } else { polls[last + 1].sent };
        Gap::new(APPLICATION, from, until, is_open)
    };
    // So that an application without failures has a longest gap too.
    let none = Gap::new(APPLICATION, Duration::ZERO, Duration::ZERO, false);

    let series = failed.chunk_by(|one, next| polls[*next].sent - polls[*one].sent < FAILURES_APART);
    series.map(gap).chain([none]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Each third poll fails, from the tenth up to `until`.
    fn first_outage(until: u32) -> Gap {
        let poll = |number| Poll {
            sent: 100 * MS * number,
            error: ((10..until).contains(&number) && number % 3 == 1).then(String::new),
        };
        outages(&(0..100).map(poll).collect::<Vec<_>>(), 10_000 * MS).remove(0)
    }

    #[test]
    fn failures_among_successes_are_one_gap_of_the_application() {
        let gap = first_outage(50);
        assert_eq!((gap.from_s, gap.length_s, gap.is_open), (1.0, 4.0, false));
    }

    #[test]
    fn a_lucky_last_poll_closes_no_gap() {
        let gap = first_outage(100);
        assert_eq!((gap.from_s, gap.length_s, gap.is_open), (1.0, 9.0, true));
    }

    #[test]
    fn an_answer_after_the_end_closes_a_gap() {
        let ended = 1000 * MS;
        let late = pauses(WRITES, vec![500 * MS, 1250 * MS, 3000 * MS], ended);
        assert_eq!(late, [Gap::new(WRITES, 500 * MS, 1250 * MS, false)]);

        let never = pauses(WRITES, vec![500 * MS], ended);
        assert_eq!(never, [Gap::new(WRITES, 500 * MS, ended, true)]);
    }
}
