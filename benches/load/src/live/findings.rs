//! Judges what the clients saw: gaps, lost and repeated writes and events, and linearizability.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use kontiki_history::{
    Delivery, Event, History, KeyValue, Operation, Outcome, Request, Response, Revision, Violation,
};
use serde::Serialize;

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

pub(super) struct Observations {
    /// The names of those that had clients.
    pub members: Vec<String>,
    /// When the last request was due.
    pub ended: Duration,
    pub history: History,
    pub elections: Vec<Election>,
    /// `None` without an application.
    pub polls: Option<Vec<Poll>>,
    pub steps: Vec<Step>,
}

/// The first one is the leader at the start.
#[derive(Serialize)]
pub(super) struct Election {
    pub at_s: f64,
    pub term: u64,
    pub leader: String,
}

pub(super) struct Poll {
    pub sent: Duration,
    pub error: Option<String>,
}

/// One of the user's commands.
#[derive(Serialize)]
pub(super) struct Step {
    pub name: &'static str,
    pub at_s: f64,
    pub error: Option<String>,
}

/// A time without an acknowledged write, an answered read or an event, or with failures of the
/// application.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct Gap {
    pub of: &'static str,
    /// `None` for the whole cluster.
    pub member: Option<String>,
    pub from_s: f64,
    pub length_s: f64,
    /// It had not ended when the run did.
    pub is_open: bool,
}

#[derive(Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct Losses {
    /// Acknowledged, but no watcher that passed their revision saw them.
    pub lost_writes: usize,
    /// Applied at two revisions.
    pub repeated_writes: usize,
    pub lost_events: usize,
    pub repeated_events: usize,
}

#[derive(Serialize)]
pub(super) struct Findings {
    pub members: Vec<String>,
    pub seconds: f64,
    pub requests: usize,
    pub errors: usize,
    pub application_requests: usize,
    pub application_errors: usize,
    pub first_error: Option<String>,
    pub commands: Vec<Step>,
    pub leaders: Vec<Election>,
    pub gaps: Vec<Gap>,
    /// Of the whole cluster.
    pub longest_gap_s: BTreeMap<&'static str, f64>,
    #[serde(flatten)]
    pub losses: Losses,
    pub verdict: &'static str,
    /// Why the run has failed; empty if it has passed.
    #[serde(skip)]
    pub failures: Vec<String>,
    #[serde(skip)]
    pub history: History,
    #[serde(skip)]
    pub violation: Option<Violation>,
}

impl Findings {
    pub(super) fn of(seen: Observations, gap_max: Option<Duration>) -> Self {
        let mut gaps = gaps(&seen);
        let losses = losses(&seen.history);
        let is_covered = is_covered(&seen.history);
        let mut longest_gap_s = BTreeMap::new();
        for gap in gaps.iter().filter(|gap| gap.member.is_none()) {
            let longest: &mut f64 = longest_gap_s.entry(gap.of).or_default();
            *longest = longest.max(gap.length_s);
        }
        gaps.retain(|gap| gap.length_s >= GAP_LISTED_MIN.as_secs_f64());
        gaps.sort_by(|one, other| one.from_s.total_cmp(&other.from_s));

        let history = seen.history.without_foreign_revisions();
        let violation = kontiki_history::check(&history).err();
        let errors: Vec<_> = history
            .operations
            .iter()
            .filter(|operation| !is_done(operation))
            .collect();
        let polls = seen.polls.unwrap_or_default();
        let poll_errors: Vec<&String> = polls.iter().flat_map(|poll| &poll.error).collect();

        let mut findings = Self {
            members: seen.members,
            seconds: seen.ended.as_secs_f64(),
            requests: history.operations.len(),
            errors: errors.len(),
            application_requests: polls.len(),
            application_errors: poll_errors.len(),
            first_error: errors
                .first()
                .map(|operation| operation.outcome.to_string())
                .or_else(|| poll_errors.first().map(ToString::to_string)),
            commands: seen.steps,
            leaders: seen.elections,
            gaps,
            longest_gap_s,
            losses,
            verdict: match (&violation, is_covered) {
                (None, true) => "linearizable",
                (Some(_), true) => "violated",
                (_, false) => "unknown",
            },
            failures: Vec::new(),
            history,
            violation,
        };
        findings.failures = findings.failures(is_covered, gap_max);
        findings
    }

    fn failures(&self, is_covered: bool, gap_max: Option<Duration>) -> Vec<String> {
        let mut failures: Vec<_> = self.violation.iter().map(ToString::to_string).collect();
        if !is_covered {
            failures.push("no watcher has seen all revisions, so there is no verdict".to_owned());
        }
        if self.losses != Losses::default() {
            failures.push("writes or events were lost or repeated".to_owned());
        }
        if !self
            .history
            .operations
            .iter()
            .any(|operation| is_write(operation) && is_done(operation))
        {
            failures.push("no write succeeded".to_owned());
        }

        for Step { name, error, .. } in &self.commands {
            failures.extend(
                error
                    .iter()
                    .map(|error| format!("the command of --{name} failed: {error}")),
            );
        }
        for (of, length_s) in &self.longest_gap_s {
            if gap_max.is_some_and(|max| *length_s > max.as_secs_f64()) {
                failures.push(format!(
                    "a gap of {length_s:.3} s in {of} exceeds --max-gap"
                ));
            }
        }
        failures
    }
}

fn is_done(operation: &Operation) -> bool {
    matches!(operation.outcome, Outcome::Done(_))
}

fn is_write(operation: &Operation) -> bool {
    matches!(operation.request, Request::Put { .. })
}

/// Every pause, however short.
fn gaps(seen: &Observations) -> Vec<Gap> {
    let answered = |is_chosen: &dyn Fn(&Operation) -> bool| {
        let chosen = seen
            .history
            .operations
            .iter()
            .filter(|operation| is_done(operation) && is_chosen(operation));
        chosen
            .map(|operation| operation.completed)
            .collect::<Vec<_>>()
    };
    let deliveries = seen
        .history
        .watches
        .iter()
        .flat_map(|watch| &watch.deliveries);
    let events = deliveries
        .filter(|(_, delivery)| matches!(delivery, Delivery::Events(_)))
        .map(|(at, _)| *at);

    let mut gaps = pauses(WRITES, answered(&is_write), seen.ended);
    gaps.extend(pauses(
        READS,
        answered(&|operation| !is_write(operation)),
        seen.ended,
    ));
    gaps.extend(pauses(EVENTS, events.collect(), seen.ended));
    // A single member's gaps are the cluster's.
    if seen.members.len() > 1 {
        for (member, name) in seen.members.iter().enumerate() {
            let writes = answered(&|operation| is_write(operation) && operation.member == member);
            gaps.extend(
                pauses(WRITES, writes, seen.ended)
                    .into_iter()
                    .map(|gap| Gap {
                        member: Some(name.clone()),
                        ..gap
                    }),
            );
        }
    }
    gaps.extend(seen.polls.iter().flat_map(|polls| outages(polls)));
    gaps
}

/// The intervals between `times`, from the first to the end of the run. Before the first lies only
/// latency.
fn pauses(of: &'static str, mut times: Vec<Duration>, ended: Duration) -> Vec<Gap> {
    times.retain(|time| *time < ended);
    times.sort_unstable();
    if times.is_empty() {
        times.push(Duration::ZERO);
    }
    times.push(ended);

    let gap = |pair: &[Duration]| {
        let from_s = pair[0].as_secs_f64();
        let length_s = (pair[1] - pair[0]).as_secs_f64();
        Gap {
            of,
            member: None,
            from_s,
            length_s,
            is_open: pair[1] == ended,
        }
    };
    times.windows(2).map(gap).collect()
}

/// From the first to the last of each series of failures, and to the next poll.
fn outages(polls: &[Poll]) -> Vec<Gap> {
    let mut sent: Vec<_> = polls
        .iter()
        .map(|poll| (poll.sent, poll.error.is_some()))
        .collect();
    sent.sort_unstable();
    let failed: Vec<_> = sent
        .iter()
        .filter(|(_, has_failed)| *has_failed)
        .map(|(at, _)| *at)
        .collect();

    let gap = |from: Duration, last: Duration| {
        let next = sent.iter().map(|(at, _)| *at).find(|at| *at > last);
        let from_s = from.as_secs_f64();
        let length_s = (next.unwrap_or(last) - from).as_secs_f64();
        Gap {
            of: APPLICATION,
            member: None,
            from_s,
            length_s,
            is_open: next.is_none(),
        }
    };
    // So that an application without failures has a longest gap too.
    let none = Gap {
        length_s: 0.0,
        ..gap(Duration::ZERO, Duration::ZERO)
    };
    let series = failed.chunk_by(|one, next| *next - *one < FAILURES_APART);
    series
        .map(|series| gap(series[0], series[series.len() - 1]))
        .chain([none])
        .collect()
}

fn puts(deliveries: &[(Duration, Delivery)]) -> impl Iterator<Item = &KeyValue> {
    let events = deliveries.iter().flat_map(|(_, delivery)| match delivery {
        Delivery::Events(events) => events.as_slice(),
        _ => &[],
    });
    events.filter_map(|event| match event {
        Event::Put(kv) => Some(kv),
        Event::Delete { .. } => None,
    })
}

/// The newest revision at which a request has changed a key, or has found one changed.
pub(super) fn newest_change(history: &History) -> Revision {
    let changes = history
        .operations
        .iter()
        .filter_map(|operation| match &operation.outcome {
            Outcome::Done(Response::Written { revision }) => Some(*revision),
            Outcome::Done(Response::Read { found, .. }) => {
                found.iter().map(|kv| kv.mod_revision).max()
            }
            _ => None,
        });
    changes.fold(history.revision, Revision::max)
}

/// The revisions that a watch has got through.
fn span(watch: &kontiki_history::Watch) -> std::ops::Range<Revision> {
    watch.from
        ..puts(&watch.deliveries)
            .map(|kv| kv.mod_revision + 1)
            .fold(watch.from, Revision::max)
}

/// Whether the watches together have passed every revision that a request has seen.
fn is_covered(history: &History) -> bool {
    let mut spans: Vec<_> = history.watches.iter().map(span).collect();
    spans.sort_unstable_by_key(|span| span.start);
    let reach = |next: Revision, span: &std::ops::Range<Revision>| {
        if span.start <= next {
            next.max(span.end)
        } else {
            next
        }
    };
    spans.iter().fold(history.revision + 1, reach) > newest_change(history)
}

fn losses(history: &History) -> Losses {
    let delivered = || {
        history
            .watches
            .iter()
            .flat_map(|watch| puts(&watch.deliveries))
    };
    let applied: BTreeSet<_> = delivered().map(|kv| (kv.value, kv.mod_revision)).collect();
    let values: BTreeSet<_> = applied.iter().map(|(value, _)| *value).collect();
    let revisions: BTreeSet<Revision> = applied.iter().map(|(_, revision)| *revision).collect();
    let spans: Vec<_> = history.watches.iter().map(span).collect();

    let is_lost = |operation: &&Operation| match (&operation.request, &operation.outcome) {
        (Request::Put { value, .. }, Outcome::Done(Response::Written { revision })) => {
            // A write counts as lost only if some watch has covered its revision.
            !values.contains(value) && spans.iter().any(|span| span.contains(revision))
        }
        _ => false,
    };
    let lost_writes = history.operations.iter().filter(is_lost).count();
    let mut losses = Losses {
        lost_writes,
        repeated_writes: applied.len() - values.len(),
        ..Losses::default()
    };

    for (watch, span) in history.watches.iter().zip(spans) {
        let all: Vec<_> = puts(&watch.deliveries).map(|kv| kv.mod_revision).collect();
        let due: BTreeSet<Revision> = all
            .iter()
            .copied()
            .filter(|revision| span.contains(revision))
            .collect();
        losses.repeated_events += all.len() - due.len();
        losses.lost_events += revisions.range(span).count() - due.len();
    }
    losses
}

#[cfg(test)]
mod tests {
    use kontiki_history::{Key, Value, Watch};

    use super::*;

    fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    /// Value `n` is acknowledged at revision `10 n`, at these times. Each watch delivers (value,
    /// revision).
    fn observed(acknowledged_ms: &[u64], watches: &[&[(u64, Revision)]]) -> Observations {
        let operations = acknowledged_ms
            .iter()
            .zip(1..)
            .map(|(at, number)| Operation {
                client: 0,
                member: 0,
                invoked: ms(at - 1),
                completed: ms(*at),
                request: Request::Put {
                    key: Key(0),
                    value: Value(number),
                    lease: None,
                },
                outcome: Outcome::Done(Response::Written {
                    revision: 10 * number as Revision,
                }),
            });
        let event = |&(value, mod_revision): &(u64, Revision)| {
            let (value, version) = (Value(value), value as i64);
            let kv = KeyValue {
                key: Key(0),
                value,
                create_revision: 10,
                mod_revision,
                version,
                lease: None,
            };
            (ms(5000), Delivery::Events(vec![Event::Put(kv)]))
        };
        let watches = watches.iter().enumerate().map(|(client, events)| Watch {
            client,
            member: 0,
            from: 2,
            deliveries: events.iter().map(event).collect(),
        });
        let history = History {
            revision: 1,
            operations: operations.collect(),
            watches: watches.collect(),
            replicas: vec![],
        };
        let (members, ended) = (vec!["m1".to_owned()], ms(1000));
        Observations {
            members,
            ended,
            history,
            elections: vec![],
            polls: None,
            steps: vec![],
        }
    }

    const ALL: &[(u64, Revision)] = &[(1, 10), (2, 20), (3, 30)];

    #[test]
    fn a_gap_fails_the_run_only_beyond_the_limit() {
        let findings = Findings::of(observed(&[100, 200, 950], &[ALL]), None);
        assert_eq!(
            (findings.verdict, findings.longest_gap_s["writes"]),
            ("linearizable", 0.75)
        );
        assert_eq!(findings.failures, [""; 0]);

        let findings = Findings::of(observed(&[100, 200, 950], &[ALL]), Some(ms(700)));
        assert!(
            findings
                .failures
                .iter()
                .any(|failure| failure.contains("0.750 s in writes"))
        );
    }

    #[test]
    fn the_summary_counts_the_requests_to_the_application() {
        let mut seen = observed(&[100, 200, 300], &[ALL]);
        let poll = |error| Poll {
            sent: ms(100),
            error,
        };
        seen.polls = Some(vec![poll(None), poll(Some("refused".to_owned()))]);

        let text = Findings::of(seen, None).text();
        let expected = "requests to the application: 2, of which 1 failed\nfirst error: refused\n";
        assert!(text.contains(expected), "{text}");
    }

    #[test]
    fn lost_and_repeated_writes_and_events_are_counted() {
        let judged = |watches: &[&[(u64, Revision)]]| {
            let Findings {
                losses, verdict, ..
            } = Findings::of(observed(&[100, 200, 300], watches), None);
            (
                [
                    losses.lost_writes,
                    losses.repeated_writes,
                    losses.lost_events,
                    losses.repeated_events,
                ],
                verdict,
            )
        };
        assert_eq!(judged(&[&[(1, 10), (3, 30)]]), ([1, 0, 0, 0], "violated"));
        assert_eq!(
            judged(&[&[(1, 10), (2, 20), (2, 25), (3, 30)]]),
            ([0, 1, 0, 0], "violated")
        );
        assert_eq!(
            judged(&[ALL, &[(1, 10), (3, 30)]]),
            ([0, 0, 1, 0], "violated")
        );
        assert_eq!(
            judged(&[&[(1, 10), (1, 10), (2, 20), (3, 30)]]),
            ([0, 0, 0, 1], "violated")
        );
        assert_eq!(judged(&[&[(1, 10)]]), ([0; 4], "unknown"));
    }

    #[test]
    fn failures_among_successes_are_one_gap_of_the_application() {
        let polls = (0..100).map(|number| {
            let has_failed = (10..50).contains(&number) && number % 3 == 1;
            Poll {
                sent: ms(100 * number),
                error: has_failed.then(|| "refused".to_owned()),
            }
        });
        let gap = outages(&Vec::from_iter(polls)).remove(0);
        assert_eq!((gap.from_s, gap.length_s, gap.is_open), (1.0, 4.0, false));
    }
}
