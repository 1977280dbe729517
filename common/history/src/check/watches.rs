//! The order of each watch by itself. What its events say is evidence like any other.
//!
//! Every revision changes a watched key, so a complete watch delivers consecutive revisions.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::time::Duration;

use super::source::{Source, violation};
use crate::{
    Anomaly, Delivery, Event, Finding, Guarantee, History, Outcome, Previous, Request, Revision,
    Watch,
};

/// Returns the first finding of each anomaly.
pub(super) fn check(history: &History) -> Vec<Finding> {
    let compactions = Compactions::new(history);
    let mut findings = Vec::new();
    for watch in &history.watches {
        let mut walk = Walk {
            history,
            watch,
            compactions: &compactions,
            findings: &mut findings,
            next: (watch.from > 0).then(|| watch.from.max(history.revision + 1)),
            is_cancelled: false,
            overtaken: None,
        };
        for (at, delivery) in &watch.deliveries {
            walk.advance(*at, delivery);
        }
        walk.end();
    }
    findings
}

/// The compactions that may have taken effect.
struct Compactions {
    /// The highest revision that may have been compacted, from each time on.
    highest: Vec<(Duration, Revision)>,
    revisions: BTreeSet<Revision>,
}

impl Compactions {
    fn new(history: &History) -> Self {
        let requests = history.operations.iter().filter_map(|operation| {
            match (&operation.request, &operation.outcome) {
                (Request::Compact { revision }, Outcome::Done(_) | Outcome::Unknown(_)) => {
                    Some((operation.invoked, *revision))
                }
                _ => None,
            }
        });
        let mut highest: Vec<_> = requests.collect();
        highest.sort_unstable();
        let revisions = highest.iter().map(|(_, revision)| *revision).collect();

        let mut so_far = 0;
        for (_, revision) in &mut highest {
            so_far = so_far.max(*revision);
            *revision = so_far;
        }
        Self { highest, revisions }
    }

    fn highest_at(&self, at: Duration) -> Revision {
        let requested = self.highest.partition_point(|(invoked, _)| *invoked <= at);
        self.highest[..requested]
            .last()
            .map_or(0, |(_, revision)| *revision)
    }
}

struct Walk<'a> {
    history: &'a History,
    watch: &'a Watch,
    compactions: &'a Compactions,
    findings: &'a mut Vec<Finding>,
    /// The revision that is due. A watch from revision 0 starts wherever the member is.
    next: Option<Revision>,
    is_cancelled: bool,
    /// A progress notification that has passed the due revision. Only the next event tells whether
    /// it was early, or whether that revision is lost.
    overtaken: Option<Overtaken>,
}

#[derive(Clone, Copy)]
struct Overtaken {
    at: Duration,
    progress: Revision,
    due: Revision,
}

impl Walk<'_> {
    fn advance(&mut self, at: Duration, delivery: &Delivery) {
        if self.is_cancelled {
            let complaint = "continued after it was cancelled by a compaction";
            return self.report(Anomaly::WrongCancellation, at, complaint);
        }

        match delivery {
            Delivery::Events(events) => {
                by_revision(events).for_each(|events| self.deliver(at, events[0].revision()));
            }
            Delivery::Previous(all) => self.deliver_previous(at, all),
            Delivery::Progress(revision) => self.progress(at, *revision),
            Delivery::Compacted(revision) => self.cancel(at, *revision),
        }
    }

    fn deliver(&mut self, at: Duration, revision: Revision) {
        let due = self.next.unwrap_or(revision);
        self.next = Some(due.max(revision.saturating_add(1)));

        let anomaly = match revision.cmp(&due) {
            Ordering::Equal => return self.report_overtaken(Anomaly::EarlyProgress),
            Ordering::Less if revision < self.watch.from => Anomaly::EventsBeforeStart,
            Ordering::Less => Anomaly::RepeatedEvents,
            Ordering::Greater => {
                self.overtaken = None;
                if revision - 1 == due && self.compactions.revisions.contains(&due) {
                    Anomaly::SkippedCompactRevision
                } else {
                    Anomaly::SkippedEvents
                }
            }
        };
        let complaint = format!("delivered r{revision} when r{due} was due");
        self.report(anomaly, at, &complaint);
    }

    fn deliver_previous(&mut self, at: Duration, all: &[Previous]) {
        let compactable = self.compactions.highest_at(at);
        let lacks_value = |one: &&Previous| one.found.is_none() && one.revision > compactable;
        if let Some(one) = all.iter().find(lacks_value) {
            let complaint = format!("lacks the value of {} before r{}", one.key, one.revision);
            self.report(Anomaly::MissingPreviousValue, at, &complaint);
        }
    }

    fn progress(&mut self, at: Duration, progress: Revision) {
        let Some(due) = self.next else {
            return;
        };

        // The revisions before the run are due to nobody, so a member may still be among them.
        let is_behind = progress < due - 1 && progress >= self.history.revision;
        if progress >= due {
            self.overtaken
                .get_or_insert(Overtaken { at, progress, due });
        } else if is_behind {
            let complaint = format!("reported progress to r{progress} when r{due} was due");
            self.report(Anomaly::BackwardProgress, at, &complaint);
        }
    }

    fn cancel(&mut self, at: Duration, revision: Revision) {
        self.is_cancelled = true;

        let reason = if revision > self.compactions.highest_at(at) {
            "nobody had requested"
        } else if revision <= self.watch.from {
            "removes nothing that it needs"
        } else {
            return;
        };
        let complaint = format!("was cancelled by a compaction at r{revision}, which {reason}");
        self.report(Anomaly::WrongCancellation, at, &complaint);
    }

    fn end(&mut self) {
        let is_compacted = |it: Overtaken| self.compactions.revisions.contains(&it.due);
        if self.overtaken.is_some_and(is_compacted) {
            self.report_overtaken(Anomaly::SkippedCompactRevision);
        } else {
            self.report_overtaken(Anomaly::EarlyProgress);
        }
    }

    fn report_overtaken(&mut self, anomaly: Anomaly) {
        if let Some(Overtaken { at, progress, due }) = self.overtaken.take() {
            let complaint = format!("reported progress to r{progress} before r{due}");
            self.report(anomaly, at, &complaint);
        }
    }

    fn report(&mut self, anomaly: Anomaly, at: Duration, complaint: &str) {
        if self.findings.iter().any(|known| known.anomaly == anomaly) {
            return;
        }

        let source = Source::watch(self.watch, at);
        let explanation = format!("{source} from r{} {complaint}", self.watch.from);
        self.findings.push(Finding {
            anomaly,
            violation: violation(self.history, Guarantee::Watch, &[source], explanation),
        });
    }
}

pub(super) fn by_revision(events: &[Event]) -> impl Iterator<Item = &[Event]> {
    events.chunk_by(|one, next| one.revision() == next.revision())
}
