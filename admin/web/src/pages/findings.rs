//! What the diagnosis has found: a line each on the first page, and in full on an object's.

use std::time::{Duration, Instant};

use kontiki_admin::diagnosis::{Diagnosis, Finding, Name, diagnose};
use kontiki_control::history::Verb;
use kontiki_rules::keywords::{Keyword, KindName};
use maud::{Html, html};

use super::parts::{badge, diff};
use super::{Screen, history};
use crate::feeds::{Loaded, after};
use crate::item::Health;
use crate::target::{PODS, Target};

const INTERVAL_MIN: Duration = Duration::from_secs(2);
/// A diagnosis lists all pods, so in a large cluster it rests for this many times its duration.
const REST_FACTOR: u32 = 10;

/// An empty `namespace` is the whole cluster.
pub(super) fn diagnosis(screen: &Screen<'_>, namespace: &str) -> Loaded<Diagnosis> {
    let namespace = namespace.to_owned();
    screen
        .app
        .feed(&format!("diagnosis {namespace}"), move |app| {
            let namespace = namespace.clone();
            async move {
                let started = Instant::now();
                let diagnosis = diagnose(&app.client, &namespace).await?;
                Ok((
                    diagnosis,
                    after(INTERVAL_MIN.max(REST_FACTOR * started.elapsed())),
                ))
            }
        })
}

fn target(
    Finding {
        collection, object, ..
    }: &Finding,
) -> Target {
    Target::new(collection, &object.namespace, &object.name)
}

pub(super) fn line(finding: &Finding) -> Html {
    html! { li {
        (badge(Health::Bad, finding.cause.label()))
        a href=(target(finding).link()) { (finding.object) }
        span { (finding.sentence) }
    } }
}

pub(super) fn about(screen: &Screen<'_>, object: &Name) -> Html {
    let namespace = if KindName::Namespace.is(&object.kind) {
        &object.name
    } else {
        &object.namespace
    };
    let diagnosis = diagnosis(screen, namespace)
        .and_then(Result::ok)
        .unwrap_or_default();
    html! { section #findings aria-label="What is wrong" {
        @for finding in diagnosis.about(object) { (explanation(screen, finding, object)) }
    } }
}

fn explanation(screen: &Screen<'_>, finding: &Finding, asked: &Name) -> Html {
    let pod = if KindName::Pod.is(&asked.kind) {
        None
    } else {
        finding.pods.first()
    };
    html! { article.notice.bad {
        div.row {
            (badge(Health::Bad, finding.cause.label()))
            @if finding.object != *asked { a href=(target(finding).link()) { (finding.object) } }
            strong { (finding.sentence) }
        }
        @if let Some(pod) = pod { p {
            "See the pod " a href=(Target::new(PODS, &finding.object.namespace, pod).link()) { (pod) }
            @if finding.pods.len() > 1 { ", one of " (finding.pods.len()) } "."
        } }
        @if let Some((line, change)) = finding.change_line(screen.now).zip(finding.change.as_ref()) {
            p.row {
                span { "Last change before: " a href=(history::link(&change.subject)) { (line) } }
                @if finding.undoable().is_some() { a.button href=(history::undo_link(change, true)) { "Undo…" } }
            }
            @if change.write.verb == Verb::Updated { (diff(&change.write.before, &change.write.after)) }
        }
    } }
}
