//! Requires that the watches cover the history, and that each delivers its part of the timeline.

use super::timeline::Timeline;
use crate::kubernetes::{
    Delivery, Guarantee, History, ResourceVersion, Unobserved, Violation, Watch,
};

pub(super) fn check_coverage(history: &History) -> Result<(), Unobserved> {
    let mut spans: Vec<_> = history.watches.iter().filter_map(span).collect();
    spans.sort_unstable();

    let mut watched = history.version;
    for &(start, end) in &spans {
        if start <= watched {
            watched = watched.max(end);
        }
    }

    let answered = history.operations.iter().map(|it| it.outcome.version());
    let delivered = spans.iter().map(|(_, end)| *end);
    match answered.flatten().chain(delivered).max() {
        Some(seen) if seen > watched => Err(Unobserved { watched, seen }),
        _ => Ok(()),
    }
}

/// The version after which the watch began, and the one that it reached.
fn span(watch: &Watch) -> Option<(ResourceVersion, ResourceVersion)> {
    let versions = watch.deliveries.iter().filter_map(|(_, it)| it.version());
    let start = watch.after.or(versions.clone().next())?;
    Some((start, versions.max()?))
}

/// Reports the first fault of each watch.
pub(super) fn check(history: &History, timeline: &Timeline<'_>, violations: &mut Vec<Violation>) {
    for watch in &history.watches {
        let mut position = watch.after.unwrap_or_default();
        for (at, delivery) in &watch.deliveries {
            if let Some(fault) = fault(timeline, position, delivery) {
                violations.push(Violation {
                    guarantee: Guarantee::Watch,
                    explanation: format!("a watch on server {} {fault}", watch.server),
                    operations: Vec::new(),
                    at: *at,
                });
                break;
            }
            position = delivery.version().unwrap_or(position);
        }
    }
}

fn fault(
    timeline: &Timeline<'_>,
    position: ResourceVersion,
    delivery: &Delivery,
) -> Option<String> {
    let due = timeline.after(position).first();
    match delivery {
        // The reads check these.
        Delivery::Initial(_) => None,
        Delivery::Malformed(text) => Some(format!("delivers the malformed event {text}")),
        Delivery::Event(event) if event.object.version <= position => {
            Some(format!("delivers {} after {position}", event.object))
        }
        Delivery::Event(event) => due.filter(|due| due.event != event).map(|due| {
            let (event_type, object) = (event.event_type, &event.object);
            format!("delivers {event_type:?} {object}, but the next change is {due}")
        }),
        Delivery::Bookmark(version) if *version < position => Some(format!(
            "goes back from {position} to a bookmark at {version}"
        )),
        Delivery::Bookmark(version) => due
            .filter(|due| due.version() <= *version)
            .map(|due| format!("delivers a bookmark at {version} before {due}")),
    }
}
