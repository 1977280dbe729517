//! What a pod's page has beyond that of any [object](super::object): why it waits, its containers,
//! its log, and the way of its start.

use std::time::Duration;

use kontiki_admin::api::encoded;
use kontiki_admin::trace::Stage;
use kontiki_admin::{api, trace};
use kontiki_rules::keywords::{Keyword, PodPhase};
use kontiki_scheduler::explain::explain;
use kontiki_scheduler::io::{read_cluster, read_pod};
use kontiki_schema::typed::core_v1;
use maud::{Html, html};
use serde_json::Value;

use super::Screen;
use super::parts::{badge, cores, memory, select, table};
use crate::answers::PodMetrics;
use crate::feeds::after;
use crate::item::{Amounts, Health, Item, Kind};
use crate::log::LogQuery;
use crate::target::Target;

const USAGE_INTERVAL: Duration = Duration::from_secs(2);
/// An explanation reads the whole cluster, and a trace the history. Each is also fetched when the
/// pod's status changes.
const EXPLANATION_INTERVAL: Duration = Duration::from_secs(10);
const TRACE_INTERVAL: Duration = Duration::from_secs(3);

const RUNS: [(&str, &str); 2] = [("", "This run"), ("true", "Before the last restart")];

fn item(pod: &Value) -> Item {
    serde_json::from_value(pod.clone())
        .map(|object| Item::of(Kind::Pod, &object))
        .unwrap_or_default()
}

pub(super) fn facts(pod: &Value) -> Html {
    let item = item(pod);
    html! {
        (badge(item.health, &item.status))
        @if !item.node.is_empty() {
            span { "on " a href=(Target::new("v1/nodes", "", &item.node).link()) { (item.node) } }
        }
        span.quiet { (core_v1::Pod::of(pod).status().pod_ip()) }
    }
}

pub(super) fn shell_buttons(pod: &Value) -> Html {
    let pod = core_v1::Pod::of(pod);
    let metadata = pod.metadata();
    let status = pod.status();
    let all = [
        status.container_statuses(),
        status.init_container_statuses(),
        status.ephemeral_container_statuses(),
    ];
    let running: Vec<_> = all
        .into_iter()
        .flatten()
        .filter(|one| one.state().running().is_present())
        .collect();

    html! { @for container in &running {
        @let query = [("namespace", metadata.namespace()), ("pod", metadata.name()), ("container", container.name()), ("uid", metadata.uid())];
        a.button href=(api::with_query("/shell", &query)) {
            "Shell" @if running.len() > 1 { " in " (container.name()) } "…"
        }
    } }
}

pub(super) fn sections(screen: &Screen<'_>, pod: &Value) -> Html {
    let item = item(pod);
    html! {
        @if item.node.is_empty() { section #why { h2 { "Why it is pending" } (why(screen, &item)) } }
        section #containers { h2 { "Containers" } (containers(screen, &item, pod)) }
        @if !item.node.is_empty() {
            section #logs { (log(screen, &item, pod)) }
            section #trace { h2 { "Its start" } (start(screen, &item)) }
        }
    }
}

fn why(screen: &Screen<'_>, item: &Item) -> Html {
    let namespace = item.namespace.clone();
    let name = item.name.clone();
    let explanation = screen
        .app
        .feed(&format!("why {} {}", item.uid, item.message), move |app| {
            let namespace = namespace.clone();
            let name = name.clone();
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

fn specs(pod: &Value) -> impl Iterator<Item = core_v1::Container<'_>> {
    let spec = core_v1::Pod::of(pod).spec();
    let ephemeral = spec.ephemeral_containers().iter().map(|it| it.common());
    spec.containers()
        .iter()
        .chain(spec.init_containers())
        .chain(ephemeral)
}

fn containers(screen: &Screen<'_>, item: &Item, pod: &Value) -> Html {
    let path = format!(
        "/apis/metrics.k8s.io/v1beta1/namespaces/{}/pods/{}",
        encoded(&item.namespace),
        encoded(&item.name)
    );
    let status = core_v1::Pod::of(pod).status();
    let is_running = PodPhase::Running.is(status.phase());
    let usage = is_running
        .then(|| screen.app.polled::<PodMetrics>(&path, USAGE_INTERVAL))
        .flatten()
        .and_then(Result::ok)
        .unwrap_or_default();

    let statuses = [
        status.container_statuses(),
        status.init_container_statuses(),
        status.ephemeral_container_statuses(),
    ];
    let rows = html! { @for spec in specs(pod) {
        @let status = statuses.into_iter().flatten().find(|one| one.name() == spec.name());
        @let status = status.unwrap_or(core_v1::ContainerStatus::of(&Value::Null));
        @let used = usage.containers.iter().flatten().find(|one| one.name == spec.name());
        @let used = used.map(|one| Amounts::of(&one.usage));
        @let limit = Amounts::of(spec.resources().limits().json());
        tr {
            th scope="row" { (spec.name()) }
            td { (state(status)) }
            td { (status.restart_count()) (last_end(screen, status)) }
            td {
                (used.map_or("–".to_owned(), |used| cores(used.cpu_millis))) @if limit.cpu_millis > 0 {
                    span.quiet { " of " (cores(limit.cpu_millis)) }
                }
            }
            td {
                (used.map_or("–".to_owned(), |used| memory(used.memory_bytes))) @if limit.memory_bytes > 0 {
                    span.quiet { " of " (memory(limit.memory_bytes)) }
                }
            }
            td.quiet { (spec.image()) }
        }
    } };
    table(
        "Containers",
        &["Name", "State", "Restarts", "CPU", "Memory", "Image"],
        &rows,
    )
}

fn last_end(screen: &Screen<'_>, status: core_v1::ContainerStatus<'_>) -> Html {
    html! { @if let Some(end) = status.last_state().terminated().present() { span.quiet title=(end.message()) {
        ", last after " (end.reason()) " with exit code " (end.exit_code())
        @if let Some(time) = end.finished_at().and_then(|time| time.parse().ok()) { ", " (screen.age(time)) " ago" }
    } } }
}

fn state(status: core_v1::ContainerStatus<'_>) -> Html {
    let state = status.state();
    match state.terminated().present() {
        Some(end) if end.exit_code() == 0 => badge(Health::Done, "Completed"),
        Some(end) => badge(
            Health::Bad,
            &format!("{}, exit code {}", end.reason(), end.exit_code()),
        ),
        None if state.running().is_present() && status.ready() => badge(Health::Good, "Running"),
        None if state.running().is_present() => badge(Health::Busy, "Not ready"),
        None if state.waiting().reason().is_empty() => badge(Health::Busy, "Waiting"),
        None => badge(Health::Busy, state.waiting().reason()),
    }
}

fn log(screen: &Screen<'_>, item: &Item, pod: &Value) -> Html {
    let LogQuery {
        container,
        previous,
        filter,
        ..
    } = &screen.query();
    let names: Vec<_> = specs(pod).map(|spec| spec.name()).collect();
    let chosen = names
        .iter()
        .find(|name| *name == container)
        .or(names.first())
        .unwrap_or(&"");

    let source = api::with_query(
        "/log",
        &[
            ("namespace", &item.namespace),
            ("pod", &item.name),
            ("container", chosen),
            ("previous", previous),
            ("q", filter),
        ],
    );

    html! {
        h2 { "Log" }
        form #filter role="search" {
            input type="search" name="q" value=(filter) placeholder="Only lines with"
                aria-label="Filter" aria-keyshortcuts="/";
            @if names.len() > 1 {
                @let options = Vec::from_iter(names.iter().map(|name| (*name, *name)));
                (select("container", "Container", chosen, &options))
            }
            (select("previous", "Run", previous, &RUNS))
        }
        pre #log data-source=(source) tabindex="0" role="log" aria-live="off" aria-label="Log" {}
    }
}

fn start(screen: &Screen<'_>, item: &Item) -> Html {
    let namespace = item.namespace.clone();
    let name = item.name.clone();
    let stages = screen
        .app
        .feed(&format!("trace {} {}", item.uid, item.status), move |app| {
            let namespace = namespace.clone();
            let name = name.clone();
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

fn waterfall(stages: &[Stage]) -> Html {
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
