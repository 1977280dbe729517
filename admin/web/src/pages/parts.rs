//! Pieces that several pages use.

use kontiki_admin::api::Failure;
use kontiki_admin::diagnosis::Name;
use kontiki_admin::diff::Mark;
use kontiki_admin::{api, diff};
use maud::{Html, html};
use serde_json::Value;

use crate::item::{Health, Item};
use crate::target::Target;

/// `kontiki history` shows the rest.
const DIFF_LINES_MAX: usize = 300;

pub(super) fn class(health: Health) -> &'static str {
    match health {
        Health::Bad => "bad",
        Health::Busy => "busy",
        Health::Good => "good",
        Health::Done => "done",
    }
}

pub(super) fn badge(health: Health, text: &str) -> Html {
    html! { span class={ "badge " (class(health)) } { (text) } }
}

pub(super) fn empty(text: &str) -> Html {
    html! { p.empty { (text) } }
}

pub(super) fn failure(why: &Failure) -> Html {
    let (class, lead) = match why.code {
        Some(401 | 403) => ("done", "Your kubeconfig does not allow this. "),
        _ if why.is_passing() => ("bad", "No answer; trying again. "),
        _ => ("busy", ""),
    };
    html! { p class={ "notice " (class) } { strong { (lead) } (why.message) } }
}

/// A bar, filled by `part` of `whole`.
pub(super) fn bar(health: Health, part: i64, whole: i64) -> Html {
    let percent = if whole > 0 {
        (part as f64 / whole as f64 * 100.0).clamp(0.0, 100.0)
    } else {
        0.0
    };
    html! {
        svg class={ "bar " (class(health)) } aria-hidden="true" {
            rect width=(format!("{percent:.1}%")) height="100%" {}
        }
    }
}

pub(super) fn search_link(namespace: &str, words: &str) -> String {
    api::with_query("/workloads", &[("namespace", namespace), ("q", words)])
}

pub(super) fn link(item: &Item) -> String {
    Target::of(&Name::new(item.kind.name(), &item.namespace, &item.name)).link()
}

/// A choice among `options`, each a value and its label. The chosen value is offered even if it is
/// not among them.
pub(super) fn select(name: &str, label: &str, chosen: &str, options: &[(&str, &str)]) -> Html {
    let missing = options
        .iter()
        .all(|(value, _)| *value != chosen)
        .then_some((chosen, chosen));
    html! { select name=(name) aria-label=(label) {
        @for (value, text) in options.iter().chain(&missing) {
            option value=(value) selected[*value == chosen] { (text) }
        }
    } }
}

/// A box that scrolls sideways on a narrow screen, also by keyboard.
pub(super) fn table(label: &str, heads: &[&str], rows: &Html) -> Html {
    table_under(
        label,
        &html! { @for head in heads { th scope="col" { (head) } } },
        rows,
    )
}

pub(super) fn table_under(label: &str, heads: &Html, rows: &Html) -> Html {
    html! { div.scroll tabindex="0" role="region" aria-label=(label) { table {
        thead { tr { (heads) } }
        tbody { (rows) }
    } } }
}

/// Links to the neighbours of page `number`, which counts from 1.
pub(super) fn pager(number: usize, last: usize, to_page: impl Fn(&str) -> String) -> Html {
    html! { @if last > 1 { nav #pages .row aria-label="Result pages" {
        @if number > 1 { a href=(to_page(&(number - 1).to_string())) rel="prev" { "Previous" } }
        span.quiet { "Page " (number) " of " (last) }
        @if number < last { a href=(to_page(&(number + 1).to_string())) rel="next" { "Next" } }
    } } }
}

pub(super) fn diff(before: &Value, after: &Value) -> Html {
    let lines = diff::lines(before, after);
    html! { @if !lines.is_empty() { pre.diff {
        @for line in lines.iter().take(DIFF_LINES_MAX) {
            @match line.mark {
                Mark::Same => span { "  " (line.text) "\n" },
                Mark::Removed => del { "- " (line.text) "\n" },
                Mark::Added => ins { "+ " (line.text) "\n" },
            }
        }
        @if lines.len() > DIFF_LINES_MAX { span { "… and " (lines.len() - DIFF_LINES_MAX) " more lines" } }
    } } }
}

pub(super) fn cores(millis: i64) -> String {
    if millis < 1000 {
        format!("{millis}m")
    } else {
        format!("{}", (millis / 100) as f64 / 10.0)
    }
}

pub(super) fn memory(bytes: i64) -> String {
    let mebibytes = bytes as f64 / f64::from(1 << 20);
    if mebibytes < 1024.0 {
        format!("{mebibytes:.1} MiB")
    } else {
        format!("{:.1} GiB", mebibytes / 1024.0)
    }
}
