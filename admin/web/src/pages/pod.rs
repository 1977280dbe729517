//! One pod: why it waits, its containers, the way of its start, its log and its Events.

use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use kontiki_admin::api::encoded;
use kontiki_admin::trace::Stage;
use kontiki_admin::{api, trace};
use kontiki_control::history::Subject;
use kontiki_scheduler::explain::explain;
use kontiki_scheduler::io::{read_cluster, read_pod};
use maud::{Markup, html};
use serde_json::Value;

use super::parts::{badge, cores, empty, memory, search_link, table};
use super::{Screen, history};
use crate::feeds::after;
use crate::item::{Health, Item, amounts, list, text};

const JSON: &str = "application/json";
const EVENTS_MAX: usize = 100;
const USAGE_INTERVAL: Duration = Duration::from_secs(2);
/// An explanation reads the whole cluster, and a trace the history. Each is also fetched when the
/// pod's status changes.
const EXPLANATION_INTERVAL: Duration = Duration::from_secs(10);
const TRACE_INTERVAL: Duration = Duration::from_secs(3);

pub(super) fn page(screen: &Screen<'_>, namespace: &str, name: &str) -> Markup {
    let root = format!("/api/v1/namespaces/{}", encoded(namespace));
    let pods = screen.app.listed(
        &format!("{root}/pods"),
        &format!("metadata.name={name}"),
        1,
        JSON,
    );
    let selector = format!("involvedObject.kind=Pod,involvedObject.name={name}");
    let listed = screen
        .app
        .listed(&format!("{root}/events"), &selector, EVENTS_MAX, JSON);
    let subject = Subject {
        resource: "pods".to_owned(),
        namespace: namespace.to_owned(),
        name: name.to_owned(),
    };
    html! {
        div #title .row {
            h1 { span.quiet { (namespace) "/" } (name) } a.end href=(history::link(&subject)) { "History" }
        }
        div #pod { (screen.show(pods, |pods| match list(pods, "/items").first() {
            Some(pod) => details(screen, pod),
            None => empty("There is no such pod. If it was deleted, its history says when and by whom."),
        })) }
        section #events { h2 { "Events" } (screen.show(listed, |listed| events(screen, listed))) }
    }
}

fn details(screen: &Screen<'_>, pod: &Value) -> Markup {
    let Ok(object) = serde_json::from_value(pod.clone()) else {
        return empty("The pod cannot be read.");
    };
    let item = Item::of("Pod", &object);
    let owner = &pod["metadata"]["ownerReferences"][0];
    html! {
        div #facts .row {
            (badge(item.health, &item.status))
            @if !item.node.is_empty() { span { "on " a href=(search_link("", &item.node)) { (item.node) } } }
            @if owner.is_object() {
                span {
                    "of " a href=(search_link(&item.namespace, text(owner, "/name"))) {
                        (text(owner, "/kind")) " " (text(owner, "/name"))
                    }
                }
            }
            span.quiet { (text(pod, "/status/podIP")) }
            span.quiet { (screen.age(item.created)) " old" }
        }
        @if !item.message.is_empty() { p #message .notice.bad { (item.message) } }
        @if item.node.is_empty() { section #why { h2 { "Why it is pending" } (why(screen, &item)) } }
        section #containers { h2 { "Containers" } (containers(screen, &item, pod)) }
        @if !item.node.is_empty() {
            section #logs { (log(screen, &item, pod)) }
            section #trace { h2 { "Its start" } (start(screen, &item)) }
        }
    }
}

fn why(screen: &Screen<'_>, item: &Item) -> Markup {
    let (namespace, name) = (item.namespace.clone(), item.name.clone());
    let explanation = screen
        .app
        .feed(&format!("why {} {}", item.uid, item.message), move |app| {
            let (namespace, name) = (namespace.clone(), name.clone());
            async move {
                let pod = read_pod(&app.client, &namespace, &name).await?;
                Ok((
                    explain(&mut read_cluster(&app.client).await?, &pod).to_string(),
                    after(EXPLANATION_INTERVAL),
                ))
            }
        });
    screen.show(
        explanation,
        |explanation| html! { pre tabindex="0" { (explanation) } },
    )
}

fn specs(pod: &Value) -> impl Iterator<Item = &Value> {
    [
        "/spec/containers",
        "/spec/initContainers",
        "/spec/ephemeralContainers",
    ]
    .into_iter()
    .flat_map(|place| list(pod, place))
}

fn containers(screen: &Screen<'_>, item: &Item, pod: &Value) -> Markup {
    let path = format!(
        "/apis/metrics.k8s.io/v1beta1/namespaces/{}/pods/{}",
        encoded(&item.namespace),
        encoded(&item.name)
    );
    let is_running = pod["status"]["phase"] == "Running";
    let usage = is_running
        .then(|| screen.app.polled(&path, USAGE_INTERVAL))
        .flatten()
        .and_then(Result::ok)
        .unwrap_or_default();
    let places = [
        "/status/containerStatuses",
        "/status/initContainerStatuses",
        "/status/ephemeralContainerStatuses",
    ];
    let rows = html! { @for spec in specs(pod) {
        @let is_it = |one: &&Value| one["name"] == spec["name"];
        @let status = places.iter().flat_map(|place| list(pod, place)).find(is_it).unwrap_or(&Value::Null);
        @let used = list(&usage, "/containers").iter().find(is_it).map(|one| amounts(&one["usage"]));
        @let limit = amounts(&spec["resources"]["limits"]);
        tr {
            th scope="row" { (text(spec, "/name")) }
            td { (state(status)) }
            td { (status["restartCount"].as_i64().unwrap_or(0)) }
            td {
                (used.map_or("–".to_owned(), |used| cores(used.0))) @if limit.0 > 0 {
                    span.quiet { " of " (cores(limit.0)) }
                }
            }
            td {
                (used.map_or("–".to_owned(), |used| memory(used.1))) @if limit.1 > 0 {
                    span.quiet { " of " (memory(limit.1)) }
                }
            }
            td.quiet { (text(spec, "/image")) }
        }
    } };
    table(
        "Containers",
        &["Name", "State", "Restarts", "CPU", "Memory", "Image"],
        &rows,
    )
}

fn state(status: &Value) -> Markup {
    let state = &status["state"];
    match state["terminated"]["exitCode"].as_i64() {
        Some(0) => badge(Health::Done, "Completed"),
        Some(code) => badge(
            Health::Bad,
            &format!("{}, exit code {code}", text(state, "/terminated/reason")),
        ),
        None if state["running"].is_object() && status["ready"] == true => {
            badge(Health::Good, "Running")
        }
        None if state["running"].is_object() => badge(Health::Busy, "Not ready"),
        None => badge(
            Health::Busy,
            state["waiting"]["reason"].as_str().unwrap_or("Waiting"),
        ),
    }
}

fn log(screen: &Screen<'_>, item: &Item, pod: &Value) -> Markup {
    let names = Vec::from_iter(specs(pod).map(|spec| text(spec, "/name")));
    let chosen = names
        .iter()
        .find(|name| **name == screen.given.get("container"))
        .or(names.first())
        .unwrap_or(&"");
    let source = api::with_query(
        "/log",
        &[
            ("namespace", &item.namespace),
            ("pod", &item.name),
            ("container", chosen),
        ],
    );
    html! {
        div.row {
            h2 { "Log" }
            @if names.len() > 1 { @for name in &names {
                a href=(api::with_query("", &[("container", name)]))
                    aria-current=[(name == chosen).then_some("true")] { (name) }
            } }
        }
        pre #log data-source=(source) tabindex="0" role="log" aria-live="off" aria-label="Log" {}
    }
}

fn start(screen: &Screen<'_>, item: &Item) -> Markup {
    let (namespace, name) = (item.namespace.clone(), item.name.clone());
    let stages = screen
        .app
        .feed(&format!("trace {} {}", item.uid, item.status), move |app| {
            let (namespace, name) = (namespace.clone(), name.clone());
            async move {
                let stages = trace::stages(
                    &app.client,
                    &read_pod(&app.client, &namespace, &name).await?,
                )
                .await?;
                let is_complete = stages
                    .iter()
                    .any(|(stage, _)| stage.ends_with(trace::FIRST_LINE));
                Ok((
                    stages,
                    after(if is_complete {
                        100 * TRACE_INTERVAL
                    } else {
                        TRACE_INTERVAL
                    }),
                ))
            }
        });
    screen.show(stages, |stages| waterfall(stages))
}

fn waterfall(stages: &[Stage]) -> Markup {
    let ms = |index: usize| stages[index].1.duration_since(stages[0].1).as_millis_f64();
    let percent =
        |index: usize| (ms(index) / ms(stages.len() - 1).max(0.001) * 100.0).clamp(0.0, 99.6);
    html! { div.card.waterfall { @for (index, (stage, _)) in stages.iter().enumerate() {
        @let begin = percent(index.saturating_sub(1));
        span { (stage) }
        @let width = (percent(index) - begin).max(0.4);
        svg aria-hidden="true" {
            rect x=(format!("{begin:.2}%")) width=(format!("{width:.2}%")) height="100%" rx="2" {}
        }
        span.quiet { (format!("{:.1} ms", ms(index))) }
    } } }
}

fn events(screen: &Screen<'_>, listed: &Value) -> Markup {
    let time = |event: &Value| {
        [
            "/lastTimestamp",
            "/eventTime",
            "/metadata/creationTimestamp",
        ]
        .iter()
        .find_map(|field| text(event, field).parse::<Timestamp>().ok())
    };
    let mut events = Vec::from_iter(list(listed, "/items"));
    events.sort_by_key(|event| time(event));
    let rows = html! { @for event in events.iter().rev() { tr {
        td.quiet { (time(event).map(|time| screen.age(time)).unwrap_or_default()) }
        td { (badge(if event["type"] == "Warning" { Health::Busy } else { Health::Done }, text(event, "/reason"))) }
        td.wrap {
            (text(event, "/message")) @if let Some(count @ 2..) = event["count"].as_i64() {
                span.quiet { " ×" (count) }
            }
        }
    } } };
    if events.is_empty() {
        empty("No Events in the last hour.")
    } else {
        table("Events", &["Age", "Reason", "Message"], &rows)
    }
}
