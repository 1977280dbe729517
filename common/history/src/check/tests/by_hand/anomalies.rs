//! Each kind of violation has its name, and none hides another.

use super::{Story, created, put, puts, story};
use crate::Anomaly::{self, *};
use crate::{Delivery, Key, Outcome, Request, Response, Revision, Value, findings};

/// Three puts of different keys, at revisions 2 to 4.
fn written() -> Story {
    (2..=4).fold(story(), |story, revision| {
        story.wrote(put(revision as u16, revision as u64), revision)
    })
}

fn event(revision: Revision) -> Delivery {
    puts(&[created(revision as u16, revision as u64, revision)])
}

#[track_caller]
fn check(story: Story, expected: &[Anomaly]) {
    let found = findings(&story.history);
    let anomalies: Vec<Anomaly> = found.iter().map(|finding| finding.anomaly).collect();
    assert_eq!(anomalies, expected, "{found:#?}");
}

#[test]
fn each_disorder_of_a_watch_has_its_name() {
    let watched = |from, deliveries: &[Delivery]| written().watched(from, deliveries);

    check(watched(2, &[event(2), event(3), event(4)]), &[]);
    check(watched(2, &[event(2), event(4)]), &[SkippedEvents]);
    check(
        watched(2, &[event(2), event(2), event(3)]),
        &[RepeatedEvents],
    );
    check(watched(4, &[event(3), event(4)]), &[EventsBeforeStart]);
    check(
        watched(2, &[Delivery::Progress(2), event(2)]),
        &[EarlyProgress],
    );
    check(watched(2, &[Delivery::Progress(2)]), &[EarlyProgress]);
    check(watched(2, &[Delivery::Compacted(3)]), &[WrongCancellation]);
}

#[test]
fn progress_may_not_lead_a_client_back() {
    check(written().watched(4, &[Delivery::Progress(3)]), &[]);
    check(
        written().watched(9, &[Delivery::Progress(4)]),
        &[BackwardProgress],
    );
    check(
        written().watched(3, &[event(3), Delivery::Progress(2)]),
        &[BackwardProgress],
    );
}

#[test]
fn progress_past_a_lost_event_is_no_second_anomaly() {
    let deliveries = [Delivery::Progress(2), event(3)];
    check(written().watched(2, &deliveries), &[SkippedEvents]);
}

#[test]
fn a_compaction_keeps_its_own_revision() {
    let compacted = || written().done(Request::Compact { revision: 3 }, Response::Compacted);

    check(compacted().watched(3, &[event(3), event(4)]), &[]);
    check(
        compacted().watched(3, &[event(4)]),
        &[SkippedCompactRevision],
    );
    check(compacted().watched(2, &[event(3)]), &[SkippedEvents]);
}

#[test]
fn a_refused_write_is_named_although_it_shifts_later_revisions() {
    let both = Request::PutAfterRead {
        key: Key(0),
        revision: 9,
        value: Value(10),
    };
    let story = story()
        .step(both, Outcome::Refused("a future revision".into()))
        .wrote(put(1, 11), 2)
        .wrote(put(2, 12), 2)
        .listed(2, &[created(0, 10, 2)]);

    check(story, &[AbortedRead, LostWrite]);
}

#[test]
fn a_wrong_watch_and_a_wrong_replica_hide_no_stale_read() {
    let story = written()
        .watched(2, &[event(2), event(4), event(4)])
        .watched(2, &[puts(&[created(2, 99, 2)])])
        .replica(3, &[created(2, 2, 2)])
        .listed(1, &[]);

    check(
        story,
        &[
            SkippedEvents,
            RepeatedEvents,
            WrongEvent,
            StaleRead,
            Divergence,
        ],
    );
}
