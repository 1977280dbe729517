//! Any one object: what is wrong with it, what can be done to it, its owners, Events, history and
//! YAML.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use kontiki_admin::api;
use kontiki_admin::diagnosis::{Name, secrets};
use kontiki_control::history::delta::mask;
use kontiki_control::secrets::Values;
use kontiki_rules::text::escaped;
use kontiki_schema::apply::without_managed_fields;
use kontiki_schema::typed::{self, apps_v1, core_v1};
use maud::{Html, html};
use serde_json::Value;

use super::discovery::{self, Kind};
use super::parts::{badge, empty, search_link, table};
use super::{Screen, findings, history, pod};
use crate::feeds::{Loaded, after};
use crate::item::{Health, items};
use crate::target::{PODS, Target};

const JSON: &str = "application/json";
const EVENTS_MAX: usize = 100;
const CHANGES_MAX: usize = 10;
const SECRETS_INTERVAL: Duration = Duration::from_secs(10);
/// The controllers of these kinds replace pods when the template changes.
const RESTARTABLE: [&str; 3] = [
    "apps/v1/deployments",
    "apps/v1/statefulsets",
    "apps/v1/daemonsets",
];

pub(super) fn page(screen: &Screen<'_>, target: &Target) -> Html {
    // Asked first, so that it loads beside the kinds.
    let collection = api::collection_path(&target.collection, &target.namespace);
    let listed = screen.app.listed(
        &collection,
        &format!("metadata.name={}", selector_value(&target.name)),
        1,
        JSON,
    );

    let hidden = listed.as_ref().and_then(|listed| {
        let object = listed.as_ref().ok().and_then(|listed| find(listed, target));
        hidden_values(screen, object.unwrap_or(&Value::Null))
    });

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
                match find(listed, target) {
                    Some(object) => screen.show(hidden.clone(), |hidden| {
                        let mut object = object.clone();
                        object.get_mut("status").into_iter().for_each(|status| hide_in_messages(status, hidden));
                        details(screen, target, kind, kinds, &object)
                    }),
                    None => empty("It does not exist. If it was deleted, its history says when and by whom."),
                }
            })) }
            section #events { h2 { "Events" } (events(screen, target, kind, hidden)) }
            section #changes {
                div.row { h2 { "History" } a.end href=(history::link(&target.subject())) { "All changes" } }
                (history::latest(screen, &target.subject(), CHANGES_MAX))
            }
        }
    })
}

fn find<'a>(listed: &'a Value, target: &Target) -> Option<&'a Value> {
    items(listed)
        .iter()
        .find(|one| typed::metadata(one).name() == target.name)
}

/// Returns the values of the object's Secrets, which its status and its Events may quote.
fn hidden_values(screen: &Screen<'_>, object: &Value) -> Loaded<Values> {
    // All are asked for, before the first that is still loading ends the search.
    let asked: Vec<Loaded<Value>> = secrets::paths(object)
        .iter()
        .map(|path| secret(screen, path))
        .collect();
    let answers: Result<Vec<_>, _> = asked.into_iter().collect::<Option<_>>()?;
    Some(answers.map(|read| Arc::new(secrets::values(object, read.iter().map(Arc::as_ref)))))
}

/// `null` if it is missing or forbidden, which is no reason to ask again sooner.
fn secret(screen: &Screen<'_>, path: &str) -> Loaded<Value> {
    let own = path.to_owned();
    screen.app.feed(&format!("secret {path}"), move |app| {
        let path = own.clone();
        async move {
            let secret = secrets::get(&app.client, &path).await?;
            Ok((secret, after(SECRETS_INTERVAL)))
        }
    })
}

fn hide_in_messages(status: &mut Value, hidden: &Values) {
    match status {
        Value::Array(items) => items
            .iter_mut()
            .for_each(|item| hide_in_messages(item, hidden)),
        Value::Object(fields) => {
            for (name, field) in fields {
                match field {
                    Value::String(text) if name == "message" => *text = hidden.hidden_in(text),
                    _ => hide_in_messages(field, hidden),
                }
            }
        }
        _ => {}
    }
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
) -> Html {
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
            } @else if let Some(item) = screen.app.caches().with_uid(&target.namespace, &target.name, metadata.uid()) {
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

fn actions(target: &Target, kind: &Kind, object: &Value) -> Html {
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

fn events(screen: &Screen<'_>, target: &Target, kind: &Kind, hidden: Loaded<Values>) -> Html {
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

    // Messages may quote Secrets, so show none before the values to hide are known.
    let Some(Ok(hidden)) = hidden else {
        return screen.loading();
    };
    screen.show(listed, |listed| {
        let mut events: Vec<_> = items(listed).iter().map(core_v1::Event::of).collect();
        events.sort_by_key(time);
        let rows = html! { @for event in events.iter().rev() { tr {
            td.quiet { (time(event).map(|time| screen.age(time)).unwrap_or_default()) }
            td { (badge(if event.type_() == "Warning" { Health::Busy } else { Health::Done }, event.reason())) }
            td.wrap { (hidden.hidden_in(event.message())) @if event.count() > 1 { span.quiet { " ×" (event.count()) } } }
        } } };

        if events.is_empty() {
            empty("No Events in the last hour.")
        } else {
            table("Events", &["Age", "Reason", "Message"], &rows)
        }
    })
}
