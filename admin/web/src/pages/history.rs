//! The changes of the cluster or of one object, newest first, and the page that asks before an
//! undo.

use std::collections::BTreeSet;

use http::StatusCode;
use kontiki_admin::api::Failure;
use kontiki_admin::history::{author, local, path, title};
use kontiki_admin::{api, undo};
use kontiki_control::history::{
    Change, Changes, Point, Recovery, Subject, Undo, UndoRequest, Verb,
};
use maud::{Html, html};
use serde::Deserialize;
use serde_json::Value;

use super::parts::{badge, diff, empty, select};
use super::{Page, Screen, Section};
use crate::item::Health;

const CHANGES_MAX: usize = 200;
const BY_USERS: &str = "&automatic=false";
const PERIODS: [(&str, &str); 3] = [("10m", "Last 10 minutes"), ("1h", "Last hour"), ("", "All")];
const AUTHORS: [(&str, &str); 2] = [("", "By users"), ("all", "By users and controllers")];

/// Rendered once for each answer, because diffs are too slow for each frame.
struct Timeline {
    entries: Vec<Html>,
    is_truncated: bool,
    is_off: bool,
}

/// The parameters of the history, and of the pages that undo a change.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct HistoryQuery {
    resource: String,
    namespace: String,
    name: String,
    /// One of [`PERIODS`].
    since: String,
    /// One of [`AUTHORS`].
    by: String,
    /// The version of the change to undo.
    before: String,
    /// The version that the preview of the undo has shown.
    basis: String,
}

impl HistoryQuery {
    pub(crate) fn subject(&self) -> Subject {
        Subject {
            resource: self.resource.clone(),
            namespace: self.namespace.clone(),
            name: self.name.clone(),
        }
    }

    /// A damaged link is refused, because without `before` it would undo another change.
    pub(crate) fn undo_request(&self) -> Result<UndoRequest, Page> {
        let subject = self.subject();
        let version = |name: &str, text: &str| {
            let version = (!text.is_empty()).then(|| text.parse()).transpose();
            version.map_err(|_| Failure {
                code: Some(StatusCode::BAD_REQUEST.as_u16()),
                message: format!("the parameter {name} must be a resource version, not {text:?}"),
            })
        };
        let refuse = |why| Page::refusal("Cannot undo", &why, &link(&subject));

        let before = version("before", &self.before).map_err(refuse)?;
        let basis = version("basis", &self.basis).map_err(refuse)?;
        Ok(UndoRequest {
            subject,
            point: before.map(Point::Before).unwrap_or_default(),
            basis,
        })
    }
}

fn link_to(
    page: &str,
    Subject {
        resource,
        namespace,
        name,
    }: &Subject,
    more: &[(&str, &str)],
) -> String {
    api::with_query(
        page,
        &[
            &[
                ("resource", &**resource),
                ("namespace", namespace),
                ("name", name),
            ],
            more,
        ]
        .concat(),
    )
}

pub(crate) fn link(subject: &Subject) -> String {
    link_to("/history", subject, &[("by", "all")])
}

/// `is_latest` says that no user has changed the object since. Only then can a deletion be undone
/// with all that it took along.
pub(super) fn undo_link(
    Change {
        version,
        subject,
        write,
        ..
    }: &Change,
    is_latest: bool,
) -> String {
    match write.verb {
        Verb::Deleting | Verb::Deleted if is_latest => link_to("/undo", subject, &[]),
        _ => link_to("/undo", subject, &[("before", &version.to_string())]),
    }
}

pub(super) fn page(screen: &Screen<'_>) -> Html {
    let query: HistoryQuery = screen.query();
    let subject = query.subject();
    let HistoryQuery { since, by, .. } = &query;
    let authors = if by.is_empty() { BY_USERS } else { "" };

    html! {
        h1 { "History" }
        form #filter role="search" {
            input name="resource" value=(subject.resource) placeholder="Any kind"
                aria-label="Kind" aria-keyshortcuts="/";
            input name="namespace" value=(subject.namespace) placeholder="All namespaces" aria-label="Namespace";
            input name="name" value=(subject.name) placeholder="Any name" aria-label="Name";
            (select("since", "Period", since, &PERIODS))
            (select("by", "Authors", by, &AUTHORS))
        }
        section #changes aria-label="Changes" {
            (timeline(screen, path(&subject, since, CHANGES_MAX) + authors, !subject.name.is_empty()))
        }
    }
}

/// Renders the latest changes of one object.
pub(super) fn latest(screen: &Screen<'_>, subject: &Subject, count: usize) -> Html {
    timeline(screen, path(subject, "", count), true)
}

fn timeline(screen: &Screen<'_>, path: String, is_single: bool) -> Html {
    let timeline = screen.app.feed(&path.clone(), move |app| {
        let path = path.clone();
        async move {
            let Changes {
                changes,
                is_truncated,
                revision,
                is_off,
            } = api::get(&app.client, &path).await?;

            let mut renewed = BTreeSet::new();
            let entries = changes.iter().rev().map(|change| {
                let entry = entry(change, is_single, !renewed.contains(&change.subject));
                renewed.extend((change.write.verb == Verb::Created).then_some(&change.subject));
                entry
            });
            let entries = entries.collect();

            // A long poll. Only its end matters: a failure shows in the next fetch.
            let next = async move {
                drop(
                    api::get::<Value>(
                        &app.client,
                        &format!("/kontiki/v1/history/next?after={revision}"),
                    )
                    .await,
                )
            };
            Ok((
                Timeline {
                    entries,
                    is_truncated,
                    is_off,
                },
                Box::pin(next) as _,
            ))
        }
    });

    screen.show(timeline, |timeline| html! {
        ol.timeline { @for entry in &timeline.entries { (entry) } }
        @if timeline.is_off { (empty("The cluster records no changes: its --history-size is 0.")) }
        @else if timeline.entries.is_empty() { (empty("No changes that you may read.")) }
        @if timeline.is_truncated {
            p.quiet { "There are earlier changes." @if !is_single { " Name a kind or an object to see them." } }
        }
    })
}

fn entry(change: &Change, is_single: bool, is_latest: bool) -> Html {
    let Change {
        version,
        time,
        subject,
        write,
    } = change;
    let health = match write.verb {
        Verb::Created => Health::Good,
        Verb::Updated => Health::Busy,
        Verb::Deleting | Verb::Deleted => Health::Bad,
    };

    html! { li.card id={ "version-" (version) } {
        div.row {
            time.quiet datetime=(time) title=(local(*time, "%F %T %Z")) { (local(*time, "%a %T")) }
            (badge(health, write.verb.name()))
            a href=(link(subject)) { (title(&write.kind, subject)) }
            span.quiet title=(write.user) { "by " (author(&write.user)) }
            a.quiet.end href={ "#version-" (version) } { "version " (version) }
            @if write.verb != Verb::Created && write.omitted.is_none() {
                a.button href=(undo_link(change, is_latest)) { "Undo…" }
            }
        }
        @if let Some(why) = &write.omitted {
            p.quiet { "No diff: " (why) "." }
        } @else if write.verb == Verb::Updated {
            (diff(&write.before, &write.after))
        } @else if is_single && write.verb != Verb::Deleting {
            details { summary { "The whole object" } (diff(&write.before, &write.after)) }
        }
    } }
}

pub(crate) fn undo_page(request: &UndoRequest, preview: &Result<Undo, Failure>) -> Page {
    let back = html! { a.button href=(link(&request.subject)) { "Back to its history" } };
    let undo = match preview {
        Ok(undo) => undo,
        Err(why) => return Page::refusal("Cannot undo", why, &link(&request.subject)),
    };

    let before = if let Point::Before(version) = request.point {
        version.to_string()
    } else {
        String::new()
    };
    let action = link_to(
        "/undo",
        &undo.subject,
        &[("before", &before), ("basis", &undo.basis.to_string())],
    );

    let content = html! { @if undo.changes {
        p {
            @if undo.present.is_null() {
                "It will be created again."
            } @else {
                "This takes back that change, and all later ones."
            }
        }
        @for caveat in &undo.caveats { p.notice.busy { (caveat) } }
        (diff(&undo.present, &undo.restored))
        form.row method="post" action=(action) { button.primary { "Restore" } (back) }
    } @else {
        (empty("It already is as it was then.")) p { (back) }
    } };
    Page::fixed(
        StatusCode::OK,
        Some(Section::History),
        &format!("Undo {}", title(&undo.kind, &undo.subject)),
        &content,
    )
}

/// Renders the page for a deletion that has taken other objects along.
pub(crate) fn recovery_page(subject: &Subject, recovery: &Recovery) -> Page {
    let steps = serde_json::json!(
        recovery
            .steps
            .iter()
            .map(|(step, _)| step)
            .collect::<Vec<_>>()
    );
    let content = html! {
        @for gap in &recovery.gaps { p.notice.bad { "Objects may be missing: " (gap.to_string()) "." } }
        @for left in &recovery.left_out {
            p.notice.busy { (title(&left.kind, &left.subject)) " is left out: " (left.why) "." }
        }
        @if recovery.has_hidden { p.notice.busy { (undo::HIDDEN_NOTE) } }
        ol.timeline { @for (_, undo) in &recovery.steps { li.card {
            strong { (title(&undo.kind, &undo.subject)) } " will be " (undo::verb(undo)) "."
            @for caveat in &undo.caveats { p.quiet { (caveat) } }
            details { summary { "The diff" } (diff(&undo.present, &undo.restored)) }
        } } }
        form.row method="post" action=(link_to("/recover", subject, &[])) {
            input type="hidden" name="steps" value=(steps);
            button.primary disabled[recovery.steps.is_empty()] { "Restore " (recovery.steps.len()) " objects" }
            a.button href=(link(subject)) { "Back to its history" }
        }
    };
    Page::fixed(
        StatusCode::OK,
        Some(Section::History),
        &format!("Undo the deletion of {}", subject.name),
        &content,
    )
}

pub(crate) fn incomplete_page(
    subject: &Subject,
    remaining: usize,
    failures: &[(Subject, Failure)],
) -> Page {
    let content = html! {
        @for (failed, why) in failures {
            p.notice.bad { (title(&failed.resource, failed)) " " (undo::verdict(why)) ": " (why.message) }
        }
        p { a.button href=(link_to("/undo", subject, &[])) { "Try the rest again…" } }
    };
    Page::fixed(
        StatusCode::CONFLICT,
        Some(Section::History),
        &format!("Left to restore: {remaining}"),
        &content,
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parameters::from_form;

    #[test]
    fn a_damaged_version_undoes_nothing() {
        let point = |query: &str| {
            let request = from_form::<HistoryQuery>(query.as_bytes()).undo_request();
            request.ok().map(|request| request.point)
        };

        assert_eq!(point("before=&basis=9"), Some(Point::Previous));
        assert_eq!(point("before=7"), Some(Point::Before(7)));
        assert_eq!(point("before=7x"), None);
        assert_eq!(point("before=7&basis=x"), None);
    }
}
