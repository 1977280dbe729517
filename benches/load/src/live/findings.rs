//! Judges what the clients saw: what fails the run, and what its reader has to know besides.

use std::collections::BTreeMap;
use std::time::Duration;

use kontiki_history::{History, Operation, Violation};
use serde::Serialize;

use super::gaps::{self, Gap};
use super::latency::{self, Fault, Latency};
use super::load::Load;
use super::losses::{self, Losses};
use super::members::Missing;
use super::observations::{Election, Ending, Observations, Round, is_done, is_write};
use crate::commands::{Action, Step};
use crate::units::quantity;

#[derive(Serialize)]
pub(super) struct Findings {
    pub members: Vec<String>,
    pub missing_members: Vec<Missing>,
    pub load: Load,
    pub seconds: f64,
    pub ending: Ending,
    pub requests: usize,
    pub errors: usize,
    /// In the order of `members`.
    pub requests_by_member: Vec<MemberRequests>,
    /// The errors without those through the member that led when a fault began.
    pub follower_errors: usize,
    pub application_requests: usize,
    pub application_errors: usize,
    pub first_error: Option<String>,
    pub commands: Vec<Step>,
    pub faults: Vec<Fault>,
    pub leaders: Vec<Election>,
    pub gaps: Vec<Gap>,
    /// Of the whole cluster.
    pub longest_gap_s: BTreeMap<&'static str, f64>,
    pub latency: Vec<Latency>,
    #[serde(flatten)]
    pub losses: Losses,
    pub verdict: Verdict,
    /// What limits the result without failing the run.
    pub caveats: Vec<String>,
    /// Why the run has failed; empty if it has passed.
    #[serde(skip)]
    pub failures: Vec<String>,
    #[serde(skip)]
    pub history: History,
    #[serde(skip)]
    pub violation: Option<Violation>,
}

#[derive(Serialize)]
pub(super) struct MemberRequests {
    pub member: String,
    pub requests: usize,
    pub errors: usize,
    pub first_error: Option<String>,
}

/// What the checker says about the history. A cluster that has stopped can be linearizable too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Verdict {
    Linearizable,
    Violated,
    /// The watchers have not seen all revisions.
    Unknown,
}

impl Findings {
    pub(super) fn of(seen: Observations, gap_max: Option<Duration>) -> Self {
        let mut gaps = gaps::find(&seen);
        let faults = latency::faults(&seen, &gaps);
        let latency = latency::rows(&seen, &faults);
        let longest_gap_s = longest(&gaps);
        gaps.retain(Gap::is_listed);
        gaps.sort_by(|one, other| one.from_s.total_cmp(&other.from_s));

        let requests_by_member = requests_by_member(&seen);
        let follower_errors = follower_errors(&seen, &faults);
        let polls = seen.polls.unwrap_or_default();
        let poll_errors: Vec<&String> = polls.iter().flat_map(|poll| &poll.error).collect();

        let losses = losses::count(&seen.history);
        let is_covered = losses::is_covered(&seen.history);
        let history = seen.history.without_foreign_revisions();
        let violation = kontiki_history::check(&history).err();
        let first_error = failed(&history)
            .next()
            .map(|operation| operation.outcome.to_string())
            .or_else(|| poll_errors.first().map(ToString::to_string));

        let mut findings = Self {
            members: seen.members,
            missing_members: seen.missing,
            load: seen.load,
            seconds: seen.ended.as_secs_f64(),
            ending: seen.ending,
            requests: history.operations.len(),
            errors: failed(&history).count(),
            requests_by_member,
            follower_errors,
            application_requests: polls.len(),
            application_errors: poll_errors.len(),
            first_error,
            commands: seen.rounds.iter().flat_map(Round::steps).cloned().collect(),
            faults,
            leaders: seen.elections,
            gaps,
            longest_gap_s,
            latency,
            losses,
            verdict: match (&violation, is_covered) {
                (None, true) => Verdict::Linearizable,
                (Some(_), true) => Verdict::Violated,
                (_, false) => Verdict::Unknown,
            },
            caveats: Vec::new(),
            failures: Vec::new(),
            history,
            violation,
        };

        findings.judge_commands();
        findings.judge_gaps(gap_max);
        findings.judge_history();
        findings.judge_ending();
        findings.judge_coverage(seen.longest_stall);
        findings.caveats.extend(seen.leftovers);
        findings
    }

    fn judge_commands(&mut self) {
        for Step { name, error, .. } in &self.commands {
            if let Some(error) = error {
                self.failures
                    .push(format!("the command of --{name} failed: {error}"));
            }
        }
    }

    fn judge_gaps(&mut self, gap_max: Option<Duration>) {
        let open: Vec<&Gap> = self.gaps.iter().filter(|gap| gap.is_open).collect();
        let have_writes_stopped = open.iter().any(|gap| gap.stops_all_writes());
        // A pulled plug stays out, and after Ctrl-C a member has had no time to return.
        let should_all_serve = self.ending != Ending::Interrupted
            && self.commands.iter().any(|step| step.name == Action::Heal);

        for gap in open {
            let since = format!("from {:.3} s", gap.from_s);
            match &gap.member {
                None => self.failures.push(format!(
                    "{} did not recover: the gap {since} is still open at the end",
                    gap.of
                )),
                // No member can serve then, so none is to blame.
                Some(_) if have_writes_stopped => {}
                Some(member) => {
                    let text = format!("{member} never came back: it took no write {since} on");
                    if should_all_serve {
                        self.failures.push(text + ", despite --heal");
                    } else {
                        self.caveats.push(text);
                    }
                }
            }
        }

        for (of, length_s) in &self.longest_gap_s {
            if gap_max.is_some_and(|max| *length_s > max.as_secs_f64()) {
                self.failures.push(format!(
                    "a gap of {length_s:.3} s in {of} exceeds --max-gap"
                ));
            }
        }
    }

    fn judge_history(&mut self) {
        let violation = self.violation.iter();
        if self.verdict == Verdict::Unknown {
            let why = "no watcher has seen all revisions, so there is no verdict";
            self.failures.push(why.to_owned());
            // The checker may object to a correct store if it lacks revisions.
            self.failures
                .extend(violation.map(|violation| format!("unconfirmed {violation}")));
        } else {
            self.failures.extend(violation.map(ToString::to_string));
        }

        if self.losses != Losses::default() {
            let why = "writes or events were lost or repeated";
            self.failures.push(why.to_owned());
        }
        let mut operations = self.history.operations.iter();
        if !operations.any(|operation| is_write(operation) && is_done(operation)) {
            self.failures.push("no write succeeded".to_owned());
        }
    }

    fn judge_ending(&mut self) {
        let (list, why) = match self.ending {
            Ending::Complete => return,
            Ending::Interrupted => (&mut self.caveats, "a signal came"),
            Ending::Untested => (&mut self.failures, "a signal came before --fault had run"),
            Ending::Unrecovered => (
                &mut self.failures,
                "the cluster lacked a leader or a member, so the next --fault did not run",
            ),
            Ending::Filling => (
                &mut self.failures,
                "the store has used half of what its quota had left",
            ),
            Ending::Panicked => (&mut self.failures, "the benchmark has a bug, and panicked"),
        };
        list.push(format!(
            "the run ended early, after {:.1} s: {why}",
            self.seconds
        ));
    }

    /// Says what the run has not shown.
    fn judge_coverage(&mut self, longest_stall: Duration) {
        let all = self.faults.len();
        let unseen = self.faults.iter().filter(|fault| !fault.was_seen).count();
        let signs = "no gap, no failed request and no change of leader";
        if all == 0 {
            self.caveats.push(format!("no fault was seen: {signs}"));
        } else if unseen == all {
            self.caveats.push(format!(
                "no fault was seen: --fault caused {signs}, and did not double the latency"
            ));
        } else if unseen > 0 {
            self.caveats
                .push(format!("no fault was seen in {unseen} of {all} rounds"));
        }

        for Missing { name, reason } in &self.missing_members {
            self.caveats
                .push(format!("{name} was not measured: {reason}"));
        }
        if !longest_stall.is_zero() {
            self.caveats.push(format!(
                "the benchmark itself stood still for up to {} and left out requests, so gaps and \
                 latencies of that length may be its own: this machine is too busy for the load",
                quantity(longest_stall.as_secs_f64(), "s")
            ));
        }

        let is_thin = |row: &&Latency| row.answered > 0 && row.p99_s.is_none();
        let thin = self.latency.iter().filter(is_thin).count();
        if thin > 0 {
            self.caveats.push(format!(
                "{thin} of {} rows of latency have too few samples for a p99, which takes 100: \
                 raise --duration or --rate",
                self.latency.len()
            ));
        }
    }
}

fn longest(gaps: &[Gap]) -> BTreeMap<&'static str, f64> {
    let mut longest_s = BTreeMap::new();
    for gap in gaps.iter().filter(|gap| gap.member.is_none()) {
        let length_s: &mut f64 = longest_s.entry(gap.of).or_default();
        *length_s = length_s.max(gap.length_s);
    }
    longest_s
}

fn failed(history: &History) -> impl Iterator<Item = &Operation> {
    let operations = history.operations.iter();
    operations.filter(|operation| !is_done(operation))
}

fn requests_by_member(seen: &Observations) -> Vec<MemberRequests> {
    let count = |(member, name): (usize, &String)| {
        let is_own = |operation: &&Operation| operation.member == member;
        let errors: Vec<_> = failed(&seen.history).filter(is_own).collect();
        MemberRequests {
            member: name.clone(),
            requests: seen.history.operations.iter().filter(is_own).count(),
            errors: errors.len(),
            first_error: errors.first().map(|first| first.outcome.to_string()),
        }
    };
    seen.members.iter().enumerate().map(count).collect()
}

/// Nobody knows beforehand who will lead, so a threshold cannot name the others.
fn follower_errors(seen: &Observations, faults: &[Fault]) -> usize {
    let is_through_leader = |operation: &Operation| {
        let sent_s = operation.invoked.as_secs_f64();
        let failed_s = operation.completed.as_secs_f64();
        let current = faults.iter().rposition(|fault| fault.from_s <= sent_s);

        // A request that is under way when the next fault begins is hit by that one too.
        let later = faults.iter().skip(current.unwrap_or(0));
        later
            .take_while(|fault| fault.from_s <= failed_s)
            .any(|fault| fault.leader.as_ref() == Some(&seen.members[operation.member]))
    };
    let errors = failed(&seen.history);
    errors.filter(|it| !is_through_leader(it)).count()
}

#[cfg(test)]
mod tests {
    use kontiki_history::{
        Delivery, Event, Key, KeyValue, Outcome, Request, Response, Revision, Value, Watch,
    };

    use super::*;
    use crate::live::observations::Poll;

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
            ..History::default()
        };
        Observations {
            members: vec!["m1".to_owned()],
            ended: ms(1000),
            history,
            ..Observations::default()
        }
    }

    const ALL: &[(u64, Revision)] = &[(1, 10), (2, 20), (3, 30)];

    #[test]
    fn a_gap_fails_the_run_only_beyond_the_limit() {
        let findings = Findings::of(observed(&[100, 200, 950], &[ALL]), None);
        assert_eq!(
            (findings.verdict, findings.longest_gap_s["writes"]),
            (Verdict::Linearizable, 0.75)
        );
        let is_of_writes = |failure: &String| failure.contains("writes");
        assert!(!findings.failures.iter().any(is_of_writes));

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
    fn a_write_that_reuses_a_forgotten_revision_is_not_lost_itself() {
        let mut seen = observed(&[100, 200, 300, 6000], &[ALL]);
        seen.history.operations[3].outcome = Outcome::Done(Response::Written { revision: 30 });

        assert_eq!(Findings::of(seen, None).losses.lost_writes, 1);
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
        assert_eq!(
            judged(&[&[(1, 10), (3, 30)]]),
            ([1, 0, 0, 0], Verdict::Violated)
        );
        assert_eq!(
            judged(&[&[(1, 10), (2, 20), (2, 25), (3, 30)]]),
            ([0, 1, 0, 0], Verdict::Violated)
        );
        assert_eq!(
            judged(&[ALL, &[(1, 10), (3, 30)]]),
            ([0, 0, 1, 0], Verdict::Violated)
        );
        assert_eq!(
            judged(&[&[(1, 10), (1, 10), (2, 20), (3, 30)]]),
            ([0, 0, 0, 1], Verdict::Violated)
        );
        assert_eq!(judged(&[&[(1, 10)]]), ([0; 4], Verdict::Unknown));
    }
}
