//! The failover drill: buttons for faults, and one timeline of what they do.

use std::time::{Duration, Instant};

use kontiki_admin::api;
use maud::{Html, html};

use super::Screen;
use super::parts::{badge, empty, table};
use crate::drill::{Action, Drill, Lane, Record, State, WINDOW};
use crate::item::Health;

/// A longer time between two acknowledged writes is drawn as a gap.
const GAP_MIN: Duration = Duration::from_millis(150);
/// Gaps are attributed to a fault for this long, or until the next fault.
const AFTERMATH: Duration = Duration::from_secs(5);
/// A segment that takes less than this share of the timeline's width has no label.
const LABEL_PERCENT_MIN: f64 = 5.0;

pub(super) fn page(screen: &Screen<'_>, drill: &Drill) -> Html {
    // As a feed, the drill runs only while a page keeps asking for it.
    screen.app.feed::<(), _>("drill", |app| async move {
        if let Some(drill) = &app.drill {
            drill.run(&app).await;
        }
        std::future::pending().await
    });

    let record = drill.record.lock();
    let now = Instant::now();
    let leader = record.leader.back().and_then(|(_, leader)| leader.as_ref());
    let longest = gaps(&record, now)
        .map(|(begin, end)| end - begin)
        .max()
        .unwrap_or_default();

    html! {
        h1 { "Failover" }
        p.quiet { "While this page is open, a client writes through the API, and checks that no write is lost." }
        section #figures .figures aria-label="Figures" {
            div { span.quiet { "Acknowledged writes" } strong #acknowledged { (record.acknowledged) } }
            div { span.quiet { "Lost writes" } strong #lost .alarm[record.lost > 0] { (record.lost) } }
            div { span.quiet { "Longest gap, last minute" } strong { (longest.as_millis()) " ms" } }
            div { span.quiet { "Leader" } strong #leader { (leader.map_or("none", |(name, _)| name)) } }
        }
        section #lanes .card.lanes aria-label="The last minute" { (lanes(&record, now)) }
        section #processes .cards aria-label="Processes" { @for (name, state) in drill.processes.borrow().iter() {
            (process(name, *state, leader.is_some_and(|(leader, _)| leader == name)))
        } }
        section #faults { h2 { "Faults" } (faults(&record, now)) }
    }
}

fn process(name: &str, state: State, is_leader: bool) -> Html {
    let pause = if state == State::Paused {
        ("resume", "Resume")
    } else {
        ("pause", "Pause")
    };
    let restart = (
        "restart",
        if state == State::Down {
            "Start"
        } else {
            "Restart"
        },
    );

    html! { article.card id=(name) {
        div.row { h3 { (name) } @match state {
            State::Running if is_leader => (badge(Health::Good, "leader")),
            State::Running => (badge(Health::Done, "running")),
            State::Paused => (badge(Health::Busy, "paused")),
            State::Down => (badge(Health::Bad, "down")),
        } }
        form.row method="post" data-quiet { @for (action, label) in [("kill", "Kill"), pause, restart] {
            button formaction=(api::with_query("/fault", &[("process", name), ("action", action)]))
                aria-label={ (label) " " (name) } disabled[state == State::Down && action != "restart"] { (label) }
        } }
    } }
}

/// The times between acknowledged writes, and since the last one.
fn gaps(record: &Record, now: Instant) -> impl Iterator<Item = (Instant, Instant)> {
    let times = || record.writes.iter().map(|(time, ())| *time);
    times().zip(times().skip(1).chain([now]))
}

fn verb(action: Action) -> &'static str {
    match action {
        Action::Kill => "kill",
        Action::Pause => "pause",
        Action::Resume => "resume",
        Action::Restart => "restart",
    }
}

fn lanes(record: &Record, now: Instant) -> Html {
    let x = |time: Instant| (100.0 - (now - time).div_duration_f64(WINDOW) * 100.0).max(0.0);
    let segment = |begin: Instant, end: Instant, class: &str, label: &str| {
        // In percent. The minimum keeps a short span visible.
        let width = (x(end) - x(begin)).max(0.15);
        html! { svg x=(format!("{:.2}%", x(begin))) width=(format!("{width:.2}%")) class=(class) {
            title { (label) }
            rect width="100%" height="100%" {}
            @if width > LABEL_PERCENT_MIN { text x="6" y="17" { (label) } }
        } }
    };

    html! {
        span { "Faults" }
        svg role="img" aria-label="Faults" {
            @for (time, next, fault) in spans(&record.faults, now).filter(|(time, ..)| now - *time < WINDOW) {
                (segment(time, next, "fault", &format!("{} {}", verb(fault.action), fault.process)))
                line x1=(format!("{:.2}%", x(time))) x2=(format!("{:.2}%", x(time))) y2="100%" {}
            }
        }
        span { "Leader" }
        svg role="img" aria-label="Leaders" { @for (begin, end, leader) in spans(&record.leader, now) { @match leader {
            Some((name, term)) => (segment(begin, end, stripe(*term), &format!("{name}, term {term}"))),
            None => (segment(begin, end, "bad", "none")),
        } } }
        span { "Writes" }
        svg role="img" aria-label="Writes" {
            @if let Some((first, ())) = record.writes.front() { (segment(*first, now, "good", "")) }
            @for (begin, end) in gaps(record, now).filter(|(begin, end)| *end - *begin > GAP_MIN) {
                (segment(begin, end, "bad", &format!("{} ms", (end - begin).as_millis())))
            }
        }
        @for (node, lane) in &record.pods {
            span { "Pods on " (node) }
            svg role="img" aria-label={ "Ready pods on " (node) } {
                @for (index, (begin, end, count)) in spans(lane, now).enumerate() {
                    @let class = if *count == 0 { "done" } else { stripe(index as u64) };
                    (segment(begin, end, class, &format!("{count} ready")))
                }
            }
        }
        span {}
        div.row.quiet { span { "60 s ago" } span.end { "now" } }
    }
}

/// Tells neighbouring segments apart.
fn stripe(number: u64) -> &'static str {
    if number.is_multiple_of(2) {
        "even"
    } else {
        "odd"
    }
}

fn spans<T>(lane: &Lane<T>, now: Instant) -> impl Iterator<Item = (Instant, Instant, &T)> {
    let ends = lane.iter().skip(1).map(|(time, _)| *time).chain([now]);
    lane.iter()
        .zip(ends)
        .map(|((begin, value), end)| (*begin, end, value))
}

fn faults(record: &Record, now: Instant) -> Html {
    let recent = spans(&record.faults, now)
        .filter(|(begin, ..)| now - *begin < WINDOW)
        .collect::<Vec<_>>();
    let rows = html! { @for (begin, next, fault) in recent.iter().rev() {
        @let aftermath = *begin..=(*next).min(*begin + AFTERMATH);
        @let during = gaps(record, now).filter(|(from, to)| to > aftermath.start() && from < aftermath.end());
        @let gap = during.map(|(from, to)| to - from).max();
        @let leaders = record.leader.iter().filter(|(time, _)| aftermath.contains(time));
        @let elected = leaders.rev().find_map(|(_, leader)| leader.as_ref());
        tr {
            td.quiet { ((now - *begin).as_secs()) " s ago" }
            th scope="row" { (verb(fault.action)) " " (fault.process) }
            td { (gap.unwrap_or_default().as_millis()) " ms" }
            td { @match elected { Some((name, term)) => { (name) ", term " (term) }, None => "–" } }
        }
    } };

    if recent.is_empty() {
        empty("None in the last minute. Kill the leader!")
    } else {
        table(
            "Faults",
            &["When", "Fault", "Longest gap in writes", "New leader"],
            &rows,
        )
    }
}
