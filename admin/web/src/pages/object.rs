//! Any one object: what is wrong with it, what can be done to it, its owners, Events, history and
//! YAML.

use k8s_openapi::jiff::Timestamp;
use kontiki_admin::api;
use kontiki_admin::diagnosis::Name;
use kontiki_control::history::delta::mask;
use kontiki_rules::text::escaped;
use kontiki_schema::apply::without_managed_fields;
use kontiki_schema::typed::{self, apps_v1, core_v1};
use maud::{Markup, html};
use serde_json::Value;

use super::discovery::{self, Kind};
use super::parts::{badge, empty, search_link, table};
use super::{Screen, findings, history, pod};
use crate::item::{Health, list};
use crate::target::{PODS, Target};

const JSON: &str = "application/json";
const EVENTS_MAX: usize = 100;
const CHANGES_MAX: usize = 10;
/// Their controllers replace pods when the template changes.
const RESTARTABLE: [&str; 3] = [
    "apps/v1/deployments",
    "apps/v1/statefulsets",
    "apps/v1/daemonsets",
];

pub(super) fn page(screen: &Screen<'_>, target: &Target) -> Markup {
    // Asked first, so that it loads beside the kinds.
    let collection = api::collection_path(&target.collection, &target.namespace);
    let listed = screen.app.listed(
        &collection,
        &format!("metadata.name={}", selector_value(&target.name)),
        1,
        JSON,
    );

    screen.show(discovery::kinds(screen), |kinds| {
        let Some(kind) = kinds.iter().find(|kind| kind.id == target.collection) else {
            return empty("The cluster has no such kind.");
        };
        html! {
            div #title .row {
                span.kind { (kind.name) }
                h1 { @if kind.is_namespaced { span.quiet { (target.namespace) "/" } } (target.name) }
            }
            div #object { (screen.show(listed, |listed| {
                match list(listed, "/items").iter().find(|one| typed::metadata(one).name() == target.name) {
                    Some(object) => details(screen, target, kind, kinds, object),
                    None => empty("It does not exist. If it was deleted, its history says when and by whom."),
                }
            })) }
            section #events { h2 { "Events" } (events(screen, target, kind)) }
            section #changes {
                div.row { h2 { "History" } a.end href=(history::link(&target.subject())) { "All changes" } }
                (history::latest(screen, &target.subject(), CHANGES_MAX))
            }
        }
    })
}

fn selector_value(name: &str) -> String {
    name.replace('\\', "\\\\")
        .replace(',', "\\,")
        .replace('=', "\\=")
}

fn details(
    screen: &Screen<'_>,
    target: &Target,
    kind: &Kind,
    kinds: &[Kind],
    object: &Value,
) -> Markup {
    let metadata = typed::metadata(object);
    let is_pod = target.collection == PODS;
    let created = metadata
        .creation_timestamp()
        .and_then(|time| time.parse::<Timestamp>().ok());

    html! {
        div #facts .row {
            @if is_pod {
                (pod::facts(object))
            } @else if metadata.deletion_timestamp().is_some() {
                (badge(Health::Done, "Terminating"))
            } @else if let Some(item) = screen.app.shelves().with_uid(&target.namespace, &target.name, metadata.uid()) {
                (badge(item.health, &item.status))
                @if item.wanted > 0 { span { (item.ready) " of " (item.wanted) } }
            }
            @for owner in metadata.owner_references() {
                @let label = format!("{} {}", owner.kind(), owner.name());
                span { "of " @match discovery::of_owner(kinds, owner) {
                    Some(above) => a href=(above.target(&target.namespace, owner.name()).link()) { (label) },
                    None => (label),
                } }
            }
            @if apps_v1::Deployment::of(object).spec().template().is_present() {
                a href=(search_link(&target.namespace, &target.name)) { "Its pods" }
            }
            @if let Some(created) = created { span.quiet { (screen.age(created)) " old" } }
        }
        (actions(target, kind, object))
        (findings::about(screen, &Name::new(&kind.name, &target.namespace, &target.name)))
        @if is_pod { (pod::sections(screen, object)) }
        details #yaml open[!is_pod] { summary { "YAML" } pre tabindex="0" { (yaml(kind, object)) } }
    }
}

fn actions(target: &Target, kind: &Kind, object: &Value) -> Markup {
    let action = |name| {
        target.link_to(
            "/act",
            &[("uid", typed::metadata(object).uid()), ("action", name)],
        )
    };
    html! { div #actions .row {
        @if kind.is_scalable {
            form.row method="post" action=(action("scale")) {
                input type="number" name="replicas" min="0" required aria-label="Replicas"
                    value=[apps_v1::Deployment::of(object).spec().replicas()];
                button { "Scale" }
            }
        }
        @if RESTARTABLE.contains(&&*target.collection) {
            form method="post" action=(action("restart")) { button { "Restart" } }
        }
        @if target.collection == PODS { (pod::shell_buttons(object)) }
        a.button href=(target.link_to("/edit", &[])) { "Edit…" }
        details #delete {
            summary.button { "Delete…" }
            form.notice.bad.row method="post" action=(action("delete")) {
                "Delete " (kind.name) " " (target.name) ", with all that belongs to it?"
                button.danger { "Delete" }
            }
        }
    } }
}

/// A Secret's values show only in the editor, which nobody opens in passing.
fn yaml(kind: &Kind, object: &Value) -> String {
    // The items of a list have no type.
    let mut shown = serde_json::json!({"apiVersion": kind.api_version(), "kind": kind.name});
    if let (Some(all), Value::Object(fields)) =
        (shown.as_object_mut(), without_managed_fields(object))
    {
        all.extend(fields);
    }
    mask(kind.id == "v1/secrets", &mut shown, &mut Value::Null);

    let text = kontiki_schema::yaml::to_string(&shown);
    text.lines()
        .map(|line| escaped(line).into_owned() + "\n")
        .collect()
}

fn events(screen: &Screen<'_>, target: &Target, kind: &Kind) -> Markup {
    let selector = format!(
        "involvedObject.kind={},involvedObject.name={}",
        kind.name,
        selector_value(&target.name)
    );
    let listed = screen.app.listed(
        &api::collection_path("v1/events", &target.namespace),
        &selector,
        EVENTS_MAX,
        JSON,
    );
    let time = |event: &core_v1::Event<'_>| {
        let latest = event
            .last_timestamp()
            .or(event.event_time())
            .or(event.metadata().creation_timestamp());
        latest?.parse::<Timestamp>().ok()
    };

    screen.show(listed, |listed| {
        let mut events = Vec::from_iter(list(listed, "/items").iter().map(core_v1::Event::of));
        events.sort_by_key(time);
        let rows = html! { @for event in events.iter().rev() { tr {
            td.quiet { (time(event).map(|time| screen.age(time)).unwrap_or_default()) }
            td { (badge(if event.type_() == "Warning" { Health::Busy } else { Health::Done }, event.reason())) }
            td.wrap { (event.message()) @if event.count() > 1 { span.quiet { " ×" (event.count()) } } }
        } } };

        match events.is_empty() {
            true => empty("No Events in the last hour."),
            false => table("Events", &["Age", "Reason", "Message"], &rows),
        }
    })
}
