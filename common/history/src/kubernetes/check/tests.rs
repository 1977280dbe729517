//! Small histories, each beside its nearest neighbour with the other verdict.

use std::time::Duration;

use crate::kubernetes::EventType::{self, Added, Deleted, Modified};
use crate::kubernetes::Guarantee::{
    self, AtMostOnce, Causality, Freshness, Precondition, Refusal, Snapshot, Success,
};
use crate::kubernetes::{
    Content, Delivery, Event, History, List, ListForm, Mark, Name, Object, Operation, Outcome,
    Request, ResourceVersion, Response, Status, Uid, Unobserved, Watch, check,
};

const MILLISECOND: Duration = Duration::from_millis(1);

/// Each step begins after the one before has ended. The watch delivers all events at the end.
#[derive(Clone)]
struct Story {
    history: History,
    events: Vec<Delivery>,
    now: Duration,
}

/// The object has been created at version 2, with the count 0.
fn story() -> Story {
    let empty = Story {
        history: History {
            version: ResourceVersion(1),
            ..History::default()
        },
        events: Vec::new(),
        now: Duration::ZERO,
    };
    empty.write(create(), Added, object(2, 0))
}

impl Story {
    fn step(mut self, request: Request, outcome: Outcome) -> Self {
        let invoked = self.now + MILLISECOND;
        self.now = invoked + MILLISECOND;
        self.history.operations.push(Operation {
            client: 0,
            server: 0,
            invoked,
            completed: self.now,
            request,
            outcome,
        });
        self
    }

    /// Makes the last step begin together with the one before it.
    fn concurrently(mut self) -> Self {
        let [.., earlier, last] = &mut self.history.operations[..] else {
            panic!("two steps are needed");
        };
        last.invoked = earlier.invoked;
        self
    }

    fn event(mut self, event_type: EventType, object: Object) -> Self {
        self.events.push(event(event_type, object));
        self
    }

    /// A successful write with its event.
    fn write(self, request: Request, event_type: EventType, object: Object) -> Self {
        let outcome = match event_type {
            Deleted => deleted(&object),
            Added | Modified => done(object.clone()),
        };
        self.step(request, outcome).event(event_type, object)
    }

    fn watch(mut self, after: Option<u64>, deliveries: Vec<Delivery>) -> Self {
        let invoked = self.now + MILLISECOND;
        self.now = invoked + MILLISECOND;
        self.history.watches.push(Watch {
            server: 0,
            invoked,
            after: after.map(ResourceVersion),
            deliveries: deliveries.into_iter().map(|it| (self.now, it)).collect(),
        });
        self
    }

    #[track_caller]
    fn shows(self, expected: &[Guarantee]) {
        let mut deliveries = self.events.clone();
        deliveries.push(bookmark(99));

        let violations = check(&self.watch(Some(1), deliveries).history).unwrap();
        let found: Vec<_> = violations.iter().map(|it| it.guarantee).collect();
        assert_eq!(found, expected, "{violations:#?}");
    }

    #[track_caller]
    fn passes(self) {
        self.shows(&[]);
    }
}

fn name() -> Name {
    Name::fixed(0)
}

fn object(version: u64, count: u64) -> Object {
    Object {
        name: name(),
        uid: Uid("first".into()),
        version: ResourceVersion(version),
        content: Content {
            count,
            ..Content::default()
        },
    }
}

fn successor(version: u64) -> Object {
    Object {
        uid: Uid("second".into()),
        ..object(version, 0)
    }
}

fn create() -> Request {
    Request::Create { name: name() }
}

fn get() -> Request {
    Request::Get { name: name() }
}

fn update(version: u64, count: u64) -> Request {
    Request::Update {
        name: name(),
        version: Some(ResourceVersion(version)),
        content: object(0, count).content,
    }
}

fn set(count: u64) -> Request {
    Request::SetCount {
        name: name(),
        count,
    }
}

fn delete() -> Request {
    Request::Delete {
        name: name(),
        version: None,
    }
}

fn done(object: Object) -> Outcome {
    Outcome::Done(Response::Object(object))
}

fn deleted(object: &Object) -> Outcome {
    Outcome::Done(Response::Deleted(object.uid.clone()))
}

fn list(version: u64, objects: &[Object]) -> List {
    List {
        version: ResourceVersion(version),
        objects: objects.to_vec(),
    }
}

fn status(code: u16, has_retry_after: bool) -> Outcome {
    Outcome::Failed(Status {
        code,
        has_retry_after,
        message: String::new(),
    })
}

fn failed(code: u16) -> Outcome {
    status(code, false)
}

fn event(event_type: EventType, object: Object) -> Delivery {
    Delivery::Event(Event { event_type, object })
}

fn bookmark(version: u64) -> Delivery {
    Delivery::Bookmark(ResourceVersion(version))
}

/// The count has gone from 0 to 1 at version 4.
fn updated() -> Story {
    story().write(update(2, 1), Modified, object(4, 1))
}

#[test]
fn of_two_equal_updates_of_one_version_only_one_succeeds() {
    let second = |outcome| updated().step(update(2, 1), outcome).concurrently();

    second(failed(409)).passes();
    second(failed(500)).passes();
    second(done(object(4, 1))).shows(&[Success]);
}

#[test]
fn an_update_does_not_change_a_later_version() {
    let naming = |version| updated().write(update(version, 2), Modified, object(5, 2));

    naming(4).passes();
    naming(2).shows(&[Precondition]);
}

#[test]
fn two_deletions_do_not_share_a_removal() {
    let first = story().write(delete(), Deleted, object(3, 0));
    let second = |outcome| first.clone().step(delete(), outcome).concurrently();

    second(failed(404)).passes();
    second(deleted(&object(3, 0))).shows(&[Success]);
}

#[test]
fn a_success_is_a_change_at_the_version_in_its_answer() {
    let answered = story().step(set(1), done(object(3, 1)));

    answered.clone().event(Modified, object(3, 1)).passes();
    answered.shows(&[Success]);

    story()
        .write(set(1), Modified, object(3, 2))
        .shows(&[Success]);
    story()
        .step(delete(), deleted(&object(3, 0)))
        .shows(&[Success]);
    story()
        .step(set(1), Outcome::Malformed("{}".into()))
        .shows(&[Success]);
}

#[test]
fn a_write_without_a_change_has_found_what_it_writes() {
    updated().step(set(1), done(object(4, 1))).passes();
    updated().step(set(2), done(object(4, 1))).shows(&[Success]);

    let of_the_old_state = updated().step(set(0), done(object(2, 0)));
    of_the_old_state.clone().concurrently().passes();
    of_the_old_state.shows(&[Success]);
}

#[test]
fn two_equal_patches_may_get_one_version() {
    story()
        .write(set(1), Modified, object(3, 1))
        .step(set(1), done(object(3, 1)))
        .concurrently()
        .passes();
}

#[test]
fn a_write_of_unknown_outcome_takes_effect_at_any_later_time_or_never() {
    let unanswered = Outcome::Unanswered(String::new());
    for outcome in [failed(500), failed(503), failed(504), unanswered] {
        let sent = story().step(set(1), outcome);

        sent.clone().passes();
        sent.step(get(), done(object(2, 0)))
            .event(Modified, object(3, 1))
            .passes();
    }
}

#[test]
fn a_refused_write_takes_no_effect_even_later() {
    for outcome in [
        failed(403),
        status(429, true),
        status(503, true),
        Outcome::Unsent,
    ] {
        let sent = story().step(set(1), outcome);

        sent.clone().passes();
        sent.step(get(), done(object(2, 0)))
            .event(Modified, object(3, 1))
            .shows(&[Refusal]);
    }
}

#[test]
fn an_update_does_not_conflict_with_itself() {
    story()
        .step(update(2, 1), failed(409))
        .event(Modified, object(3, 1))
        .shows(&[Refusal]);
}

#[test]
fn a_change_needs_a_request_that_was_sent_before_it_was_seen() {
    let seen = story()
        .event(Modified, object(3, 1))
        .step(get(), done(object(3, 1)));
    let sent = seen.clone().step(set(1), failed(500));

    sent.clone().concurrently().passes();
    sent.shows(&[Causality]);
    seen.shows(&[Causality]);
}

#[test]
fn a_deletion_does_not_remove_the_successor_too() {
    let replaced = story()
        .step(delete(), failed(500))
        .event(Deleted, object(3, 0))
        .write(create(), Added, successor(4))
        .event(Deleted, successor(5));

    replaced.clone().step(delete(), failed(500)).passes();
    replaced.shows(&[AtMostOnce]);
}

#[test]
fn a_patch_appends_once() {
    let marked = |version, marks: [u64; 2]| {
        let mut object = object(version, 0);
        object.content.marks = marks.map(Mark);
        object
    };
    let append = Request::Append {
        name: name(),
        mark: Mark(7),
    };
    let once = story().event(Modified, marked(3, [0, 7]));

    let answered = once.clone().step(append.clone(), done(marked(3, [0, 7])));
    answered.passes();
    once.write(append, Modified, marked(4, [7, 7]))
        .shows(&[AtMostOnce]);
}

#[test]
fn a_generated_name_makes_one_object() {
    let generated = |version: u64| Object {
        name: Name(format!("{}{version}", Mark(7).generate_name())),
        uid: Uid(version.to_string()),
        ..object(version, 0)
    };
    let once = story()
        .step(Request::Generate { mark: Mark(7) }, failed(500))
        .event(Added, generated(3));

    once.clone().passes();
    once.event(Added, generated(4)).shows(&[AtMostOnce]);
}

#[test]
fn a_change_yields_its_write_to_one_that_has_no_other() {
    // The patch fits both changes to the count 1, and the update only the first.
    let twice = story()
        .step(set(1), failed(500))
        .step(update(2, 1), failed(500))
        .event(Modified, object(3, 1))
        .write(set(2), Modified, object(4, 2))
        .event(Modified, object(5, 1));
    twice.clone().passes();

    twice
        .write(set(2), Modified, object(6, 2))
        .event(Modified, object(7, 1))
        .shows(&[AtMostOnce]);
}

#[test]
fn a_conflict_needs_another_version_during_the_request() {
    let early = story()
        .step(update(2, 1), failed(409))
        .write(set(5), Modified, object(3, 5));

    early.clone().concurrently().passes();
    early.shows(&[Precondition]);
}

#[test]
fn an_object_is_absent_or_present_as_refusals_say() {
    let removed = story().write(delete(), Deleted, object(3, 0));
    let late = removed.clone().step(create(), failed(409));
    late.clone().concurrently().passes();
    late.shows(&[Precondition]);

    removed.step(set(1), failed(404)).passes();
    story().step(set(1), failed(404)).shows(&[Precondition]);
    story().step(get(), failed(404)).shows(&[Freshness]);
}

#[test]
fn a_get_shows_a_real_and_current_state() {
    let old = updated().step(get(), done(object(2, 0)));
    old.clone().concurrently().passes();
    old.shows(&[Freshness]);

    updated().step(get(), done(object(4, 9))).shows(&[Snapshot]);
    updated()
        .step(get(), Outcome::Malformed("{}".into()))
        .shows(&[Snapshot]);
}

fn listed(form: ListForm, list: List) -> Story {
    updated().step(Request::List(form), Outcome::Done(Response::List(list)))
}

#[test]
fn a_list_is_the_state_at_its_version() {
    let current = object(4, 1);
    for form in [ListForm::Latest, ListForm::Paged { limit: 1 }] {
        listed(form, list(5, &[object(4, 1)])).passes();
        listed(form, list(5, &[object(2, 0)])).shows(&[Snapshot]);
        listed(form, list(5, &[])).shows(&[Snapshot]);
        listed(form, list(5, &[current.clone(), current.clone()])).shows(&[Snapshot]);
    }
}

#[test]
fn a_list_is_as_recent_as_it_asks_for() {
    let old = |form| listed(form, list(3, &[object(2, 0)]));

    old(ListForm::Latest).concurrently().passes();
    old(ListForm::Latest).shows(&[Freshness]);
    old(ListForm::Exact(ResourceVersion(3))).passes();
    old(ListForm::Exact(ResourceVersion(2))).shows(&[Snapshot]);
    old(ListForm::NotOlderThan(ResourceVersion(2))).passes();
    old(ListForm::NotOlderThan(ResourceVersion(4))).shows(&[Freshness]);
}

#[test]
fn initial_events_are_a_consistent_list() {
    let initial = |list| updated().watch(None, vec![Delivery::Initial(list)]);

    initial(list(4, &[object(4, 1)])).passes();
    initial(list(4, &[])).shows(&[Snapshot]);
    initial(list(2, &[object(2, 0)])).shows(&[Freshness]);
}

#[test]
fn a_watch_delivers_each_change_once_and_in_order() {
    let first = || event(Added, object(2, 0));
    let second = || event(Modified, object(4, 1));
    let watched = |deliveries| updated().watch(Some(1), deliveries);

    watched(vec![first()]).passes();
    watched(vec![first(), bookmark(3), second(), bookmark(4)]).passes();
    for deliveries in [
        vec![second()],
        vec![second(), first()],
        vec![first(), first()],
        vec![first(), bookmark(4)],
        vec![first(), second(), bookmark(3)],
        vec![Delivery::Malformed(String::new())],
    ] {
        watched(deliveries).shows(&[Guarantee::Watch]);
    }
}

#[test]
fn an_event_that_all_watches_miss_leaves_a_trace() {
    story()
        .step(delete(), failed(500))
        .step(create(), failed(500))
        .event(Added, successor(4))
        .shows(&[Guarantee::Watch, Causality]);
}

#[test]
fn a_gap_between_watches_is_no_verdict() {
    let resumed = |after| {
        let story = updated()
            .watch(Some(1), vec![event(Added, object(2, 0))])
            .watch(Some(after), vec![event(Modified, object(4, 1))]);
        check(&story.history)
    };

    assert_eq!(resumed(2), Ok(Vec::new()));
    let gap = Unobserved {
        watched: ResourceVersion(2),
        seen: ResourceVersion(4),
    };
    assert_eq!(resumed(3), Err(gap));
}
