//! Divides a run at its faults, and sums up the requests before, during and after them.
//!
//! A request belongs to a fault if it was under way at any time of it, so the requests that a fault
//! catches do not spoil the time before. A failed request has no latency, so each row counts those.

use std::collections::BTreeMap;
use std::fmt;

use kontiki_history::Operation;
use serde::Serialize;

use super::gaps::{Gap, READS, WRITES};
use super::observations::{Observations, is_done, is_write};

/// Writes count as slower from this factor on, if they also take [`SLOWER_BY_S`] more.
const SLOWER_FACTOR: f64 = 2.0;
const SLOWER_BY_S: f64 = 0.002;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Phase {
    Before,
    During,
    After,
}

/// One fault, whether a command has caused it or the clients have only noticed it.
#[derive(Serialize)]
pub(super) struct Fault {
    /// Where the time before it begins.
    #[serde(skip)]
    began_s: f64,
    pub from_s: f64,
    pub until_s: f64,
    /// The leader when it began.
    pub leader: Option<String>,
    /// Of the writes of the whole cluster, up to the next fault.
    pub longest_gap_s: f64,
    /// Whether the clients have noticed anything of it.
    pub was_seen: bool,
}

/// The requests of one kind in one phase, over all rounds.
#[derive(Serialize)]
pub(super) struct Latency {
    pub of: &'static str,
    /// `None` for the whole cluster.
    pub member: Option<String>,
    pub phase: Phase,
    pub answered: usize,
    pub failed: usize,
    /// A percentile is `None` if too few requests were answered.
    pub p50_s: Option<f64>,
    pub p99_s: Option<f64>,
    pub max_s: Option<f64>,
}

impl Phase {
    pub(super) const ALL: [Self; 3] = [Self::Before, Self::During, Self::After];

    fn of(operation: &Operation, faults: &[Fault]) -> Self {
        let sent_s = operation.invoked.as_secs_f64();
        let ended_s = operation.completed.as_secs_f64();
        let is_hit = |fault: &Fault| sent_s <= fault.until_s && ended_s >= fault.from_s;
        if faults.iter().any(is_hit) {
            return Self::During;
        }

        match faults.iter().rfind(|fault| fault.began_s <= sent_s) {
            Some(fault) if sent_s > fault.until_s => Self::After,
            _ => Self::Before,
        }
    }
}

impl fmt::Display for Phase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Before => "before",
            Self::During => "during",
            Self::After => "after",
        })
    }
}

/// A fault lasts from the start of `--fault` to the end of `--heal`, or else of its round. Without
/// commands, it lasts from the first sign of trouble to the last. `gaps` has every pause.
pub(super) fn faults(seen: &Observations, gaps: &[Gap]) -> Vec<Fault> {
    let signs = signs(seen, gaps);
    let mut faults = if seen.rounds.is_empty() {
        noticed(seen, &signs).into_iter().collect()
    } else {
        caused(seen)
    };

    let later = faults.iter().skip(1).map(|next| next.from_s);
    let ends_s: Vec<f64> = later.chain([f64::INFINITY]).collect();
    for (fault, end_s) in faults.iter_mut().zip(ends_s) {
        // A gap begins with the last answer, which may precede the fault. So its end places it.
        let from_s = fault.from_s;
        let is_own = |until_s: f64| (from_s..end_s).contains(&until_s);

        let own = gaps
            .iter()
            .filter(|gap| gap.stops_all_writes() && is_own(gap.until_s()));
        fault.longest_gap_s = own.map(|gap| gap.length_s).fold(0.0, f64::max);
        fault.was_seen = signs.iter().any(|sign| is_own(sign.until_s)) || has_slowed(seen, fault);
    }
    faults
}

impl Fault {
    fn new(began_s: f64, from_s: f64, until_s: f64, leader: Option<&String>) -> Self {
        Self {
            began_s,
            from_s,
            until_s,
            leader: leader.cloned(),
            longest_gap_s: 0.0,
            was_seen: false,
        }
    }
}

/// A time in which the clients have noticed trouble.
struct Sign {
    from_s: f64,
    until_s: f64,
}

fn signs(seen: &Observations, gaps: &[Gap]) -> Vec<Sign> {
    let gaps = gaps.iter().filter(|gap| gap.is_listed()).map(|gap| Sign {
        from_s: gap.from_s,
        until_s: gap.until_s(),
    });
    let elections = seen.elections.windows(2).map(|pair| Sign {
        from_s: pair[0].until_s,
        until_s: pair[1].at_s,
    });

    let operations = seen.history.operations.iter();
    let requests = operations.filter(|it| !is_done(it)).map(|it| it.invoked);
    let polls = seen.polls.iter().flatten();
    let polls = polls.filter(|it| it.error.is_some()).map(|it| it.sent);
    let failures = requests.chain(polls).map(|sent| Sign {
        from_s: sent.as_secs_f64(),
        until_s: sent.as_secs_f64(),
    });

    gaps.chain(elections).chain(failures).collect()
}

fn caused(seen: &Observations) -> Vec<Fault> {
    let later = seen.rounds.iter().skip(1).map(|next| next.began_s);
    let ends_s = later.chain([end_s(seen)]);

    let rounds = seen.rounds.iter().zip(ends_s);
    rounds
        .map(|(round, end_s)| {
            let until_s = round.heal.as_ref().map_or(end_s, |heal| heal.until_s);
            Fault::new(
                round.began_s,
                round.fault.at_s,
                until_s,
                Some(&round.leader),
            )
        })
        .collect()
}

/// The last requests start just after the end of the run.
fn end_s(seen: &Observations) -> f64 {
    let sent = seen.history.operations.iter().map(|it| it.invoked);
    sent.fold(seen.ended, Ord::max).as_secs_f64()
}

fn noticed(seen: &Observations, signs: &[Sign]) -> Option<Fault> {
    let from_s = signs.iter().map(|sign| sign.from_s).reduce(f64::min)?;
    let until_s = signs.iter().map(|sign| sign.until_s).reduce(f64::max)?;

    let election = seen.elections.iter().rfind(|it| it.at_s <= from_s);
    let leader = election.map(|election| &election.leader);
    Some(Fault::new(0.0, from_s, until_s, leader))
}

/// Whether the writes through some member were clearly slower than just before the fault.
fn has_slowed(seen: &Observations, fault: &Fault) -> bool {
    let median_s = |member: usize, from_s: f64, until_s: f64| {
        let chosen = seen.history.operations.iter().filter(|operation| {
            let is_within = (from_s..until_s).contains(&operation.invoked.as_secs_f64());
            is_within && is_write(operation) && operation.member == member
        });
        percentile(&sorted_latencies_s(chosen), 50)
    };

    (0..seen.members.len()).any(|member| {
        let before_s = median_s(member, fault.began_s, fault.from_s);
        let during_s = median_s(member, fault.from_s, fault.until_s);
        before_s.zip(during_s).is_some_and(|(before_s, during_s)| {
            during_s > SLOWER_FACTOR * before_s && during_s > before_s + SLOWER_BY_S
        })
    })
}

/// The rows of the whole cluster come first. A single member has no others.
pub(super) fn rows(seen: &Observations, faults: &[Fault]) -> Vec<Latency> {
    #[derive(PartialEq, Eq, PartialOrd, Ord)]
    struct Row {
        member: Option<usize>,
        is_read: bool,
        phase: Phase,
    }

    let mut rows: BTreeMap<Row, Vec<&Operation>> = BTreeMap::new();
    for operation in &seen.history.operations {
        let row = |member| Row {
            member,
            is_read: !is_write(operation),
            phase: Phase::of(operation, faults),
        };
        rows.entry(row(None)).or_default().push(operation);
        if seen.members.len() > 1 {
            let own = row(Some(operation.member));
            rows.entry(own).or_default().push(operation);
        }
    }

    let latency = |(row, operations): (Row, Vec<&Operation>)| {
        let sorted_s = sorted_latencies_s(operations.iter().copied());
        Latency {
            of: if row.is_read { READS } else { WRITES },
            member: row.member.map(|member| seen.members[member].clone()),
            phase: row.phase,
            answered: sorted_s.len(),
            failed: operations.len() - sorted_s.len(),
            p50_s: percentile(&sorted_s, 50),
            p99_s: percentile(&sorted_s, 99),
            max_s: sorted_s.last().copied(),
        }
    };
    rows.into_iter().map(latency).collect()
}

fn sorted_latencies_s<'a>(operations: impl Iterator<Item = &'a Operation>) -> Vec<f64> {
    let answered = operations.filter(|operation| is_done(operation));
    let mut all_s: Vec<f64> = answered
        .map(|operation| (operation.completed - operation.invoked).as_secs_f64())
        .collect();
    all_s.sort_unstable_by(f64::total_cmp);
    all_s
}

/// By nearest rank. Returns `None` if that is only the maximum under another name.
fn percentile(sorted: &[f64], percent: usize) -> Option<f64> {
    let rank = (sorted.len() * percent).div_ceil(100);
    (rank < sorted.len()).then(|| sorted[rank - 1])
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use kontiki_history::{Key, Outcome, Request, Response, Value};

    use super::*;
    use crate::commands::{Action, Step};
    use crate::live::observations::Round;

    const MS: Duration = Duration::from_millis(1);

    /// A write starts every 100 ms. It takes 10 ms, and `during` from the fault at one second on.
    fn is_seen(during: Duration) -> bool {
        let write = |number: u32| Operation {
            client: 0,
            member: 0,
            invoked: 100 * MS * number,
            completed: 100 * MS * number + if number < 10 { 10 * MS } else { during },
            request: Request::Put {
                key: Key(0),
                value: Value(number.into()),
                lease: None,
            },
            outcome: Outcome::Done(Response::Written {
                revision: number.into(),
            }),
        };
        let mut seen = Observations::default();
        seen.members.push("m0".to_owned());
        seen.history.operations.extend((0..20).map(write));
        seen.rounds.push(Round {
            began_s: 0.0,
            leader: "m0".to_owned(),
            fault: Step::new(Action::Fault, 1000 * MS),
            heal: None,
        });

        faults(&seen, &[])[0].was_seen
    }

    #[test]
    fn a_fault_that_only_doubles_the_latency_is_seen() {
        assert!(is_seen(25 * MS));
        assert!(!is_seen(15 * MS));
    }

    #[test]
    fn a_percentile_needs_a_sample_beyond_it() {
        let samples: Vec<f64> = (1..=100).map(f64::from).collect();

        assert_eq!(percentile(&samples, 50), Some(50.0));
        assert_eq!(percentile(&samples, 99), Some(99.0));
        assert_eq!(percentile(&samples[..99], 99), None);
        assert_eq!(percentile(&[], 50), None);
    }
}
