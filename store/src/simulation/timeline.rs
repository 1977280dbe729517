//! What happened in a run: faults and the members' logs in one order, and how often each occurred.
//!
//! An error in a member's log fails the run, unless its disk has caused it. That covers panics,
//! aborts, and the corruption check, which compares the members' hashes all the time.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::{Debug, Display, Write};
use std::sync::{LazyLock, Once};

use tracing::field::Field;
use tracing::{Dispatch, Event, Level, Subscriber};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

use super::executor::{current, is_in_member, is_running, now};

thread_local! {
    static TIMELINE: RefCell<Timeline> = RefCell::default();
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Timeline {
    pub(super) lines: Vec<String>,
    /// The counts, by fault, or by the message of a log line.
    pub(super) counts: BTreeMap<String, u64>,
    pub(super) failure: Option<String>,
}

struct Recorder;

impl<S: Subscriber> Layer<S> for Recorder {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        if !is_running() || current().is_dead() {
            return;
        }

        let mut message = String::new();
        let mut fields = String::new();
        event.record(&mut |field: &Field, value: &dyn Debug| match field.name() {
            "message" => message = format!("{value:?}"),
            name => write!(fields, " {name}={value:?}").unwrap(),
        });

        if *event.metadata().level() == Level::ERROR && !current().has_bad_disk() {
            return fail(format!("{}: {message}{fields}", current().name));
        }
        note(format_args!("{message}{fields}"));
        count(message.split([':', ';']).next().unwrap());
    }
}

fn dispatch() -> Dispatch {
    let targets = Targets::new()
        .with_target("kontiki", Level::INFO)
        .with_target(crate::io::FATAL, Level::INFO);
    tracing_subscriber::registry()
        .with(targets)
        .with(Recorder)
        .into()
}

pub(super) fn record<T>(run: impl FnOnce() -> T) -> (T, Timeline) {
    // With a single subscriber, `tracing` disables a log line for good if another test's thread
    // reaches it first.
    static BOTH: LazyLock<[Dispatch; 2]> = LazyLock::new(|| [dispatch(), dispatch()]);
    static PANICS: Once = Once::new();
    PANICS.call_once(|| {
        // A member may panic because its disk has failed. The executor decides whether that fails
        // the run.
        let elsewhere = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            if is_in_member() {
                note(panic)
            } else {
                elsewhere(panic)
            }
        }));
    });

    (
        tracing::dispatcher::with_default(&BOTH[0], run),
        TIMELINE.take(),
    )
}

pub(super) fn note(what: impl Display) {
    let name = Some(current().name.clone())
        .filter(|name| !name.is_empty())
        .unwrap_or_else(|| "**".to_owned());
    let line = format!("{:10.6} {name:3} {what}", now().as_secs_f64());
    TIMELINE.with_borrow_mut(|timeline| timeline.lines.push(line));
}

pub(super) fn count(what: &str) {
    TIMELINE.with_borrow_mut(|timeline| *timeline.counts.entry(what.to_owned()).or_default() += 1);
}

pub(super) fn fail(reason: String) {
    note(&reason);
    TIMELINE
        .with_borrow_mut(|timeline| timeline.failure = timeline.failure.take().or(Some(reason)));
}

pub(super) fn has_failed() -> bool {
    TIMELINE.with_borrow(|timeline| timeline.failure.is_some())
}
