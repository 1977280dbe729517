//! The first page: what needs attention, the store's members, and the nodes with their pods.

use std::collections::HashMap;
use std::time::Duration;

use kontiki_admin::diagnosis::Name;
use kontiki_admin::text::size;
use maud::{Html, html};

use super::parts::{badge, bar, class, cores, empty, failure, link, memory, search_link, table};
use super::{Screen, findings};
use crate::answers::{NodeMetricsList, Overview, Severity};
use crate::item::{Amounts, Health, Item, Kind};
use crate::model::Caches;

const STATUS_INTERVAL: Duration = Duration::from_secs(1);
/// Each poll asks every agent.
const USAGE_INTERVAL: Duration = Duration::from_secs(5);
/// More are only counted. The worst come first.
const PROBLEMS_MAX: usize = 12;
const FINDINGS_MAX: usize = 24;
const NODES_MAX: usize = 48;
const PODS_PER_NODE_MAX: usize = 60;

pub(super) fn page(screen: &Screen<'_>) -> Html {
    let loaded = screen.app.polled("/kontiki/v1/status", STATUS_INTERVAL);
    let status = loaded.clone().and_then(Result::ok).unwrap_or_default();
    let usage = screen
        .app
        .polled("/apis/metrics.k8s.io/v1beta1/nodes", USAGE_INTERVAL)
        .and_then(Result::ok)
        .unwrap_or_default();
    let caches = screen.app.caches();

    html! {
        h1 { "Cluster" }
        section #attention aria-label="Needs attention" { (attention(screen, &caches, &status)) }
        section #figures .figures aria-label="Figures" { (figures(&caches, &status)) }
        section #servers { h2 { "Servers" } (screen.show(loaded, servers)) }
        section #nodes { h2 { "Nodes" } (nodes(screen, &caches, &usage)) }
    }
}

fn attention(screen: &Screen<'_>, caches: &Caches, status: &Overview) -> Html {
    let reported = status.report.as_ref().map_or(&[][..], |it| &it.problems);
    let namespace = if caches.pods().is_narrowed {
        &*screen.app.namespace
    } else {
        ""
    };
    let loaded = findings::diagnosis(screen, namespace);
    let diagnosis = loaded.clone().and_then(Result::ok).unwrap_or_default();
    let found: Vec<_> = diagnosis.findings().collect();

    // The watches know of a failure before the next diagnosis can explain it. A Deployment repeats
    // the failure of its ReplicaSet.
    let workloads = caches
        .workloads()
        .filter(|item| item.kind != Kind::ReplicaSet || item.owner.is_none());
    let is_unexplained = |item: &&Item| {
        found.is_empty()
            && diagnosis
                .about(&Name::new(item.kind.name(), &item.namespace, &item.name))
                .next()
                .is_none()
    };
    let is_bad = |item: &&Item| item.health == Health::Bad;
    let others = workloads
        .chain(caches.pods().items.values())
        .filter(is_bad)
        .filter(is_unexplained);
    let bad: Vec<_> = caches
        .nodes()
        .items
        .values()
        .filter(is_bad)
        .chain(others)
        .collect();
    let unshown = bad.len().saturating_sub(PROBLEMS_MAX) + found.len().saturating_sub(FINDINGS_MAX);

    html! {
        @if !reported.is_empty() || !bad.is_empty() || !found.is_empty() {
            ul.problems {
                @for problem in reported { li {
                    @let health = match problem.severity {
                        Severity::Critical => Health::Bad,
                        Severity::Other => Health::Busy,
                    };
                    (badge(health, "Servers"))
                    strong { (problem.message) }
                    span.quiet { "Fix: " (problem.remedy) }
                } }
                @for item in bad.iter().take(PROBLEMS_MAX) { li {
                    (badge(item.health, &item.status))
                    a href=(link(item)) { (Name::new(item.kind.name(), &item.namespace, &item.name)) }
                    span.quiet { (item.message) }
                } }
                @for finding in found.iter().take(FINDINGS_MAX) { (findings::line(finding)) }
                @if unshown > 0 { li { a href="/workloads" { "and " (unshown) " more" } } }
            }
        } @else if caches.is_loading() || loaded.is_none() {
            (screen.loading())
        } @else if let Some(Err(why)) = &loaded {
            (failure(why))
        } @else if matches!(caches.pods().state, Some(Ok(()))) {
            p.notice.good {
                strong { "Nothing needs attention" }
                @if status.report.is_none() || !diagnosis.unread.is_empty() { " in what this page can see" } "."
            }
        }
    }
}

fn figures(caches: &Caches, status: &Overview) -> Html {
    let count = |items: &mut dyn Iterator<Item = &Item>, is_ready: fn(&Item) -> bool| {
        let (ready, all) = items.fold((0, 0), |(ready, all), item| {
            (ready + usize::from(is_ready(item)), all + 1)
        });
        format!("{ready} of {all}")
    };
    let known = |is_known: bool, text: String| if is_known { text } else { "–".to_owned() };

    let servers_up = status.report.as_ref().map_or("–".to_owned(), |report| {
        format!("{} of {}", report.voters_up, report.voters)
    });
    let nodes = caches.nodes();
    let pods = caches.pods();
    let running = &mut pods.items.values().filter(|pod| pod.health != Health::Done);
    let milliseconds = |ms: Option<f64>| ms.map_or("–".to_owned(), |ms| format!("{ms:.1} ms"));

    let tiles = [
        ("Servers up", servers_up),
        (
            "Nodes ready",
            known(
                nodes.state == Some(Ok(())),
                count(&mut nodes.items.values(), |node| node.status != "NotReady"),
            ),
        ),
        (
            "Pods ready",
            known(
                pods.state == Some(Ok(())),
                count(running, |pod| pod.health == Health::Good),
            ),
        ),
        ("Write latency", milliseconds(status.write_ms)),
        ("Write to watch", milliseconds(status.watch_ms)),
    ];
    html! { @for (label, value) in tiles { div { span.quiet { (label) } strong { (value) } } } }
}

fn servers(status: &Overview) -> Html {
    if let Some(why) = &status.error {
        return empty(why);
    }

    let number = |number: Option<u64>| number.map_or("–".to_owned(), |it| it.to_string());
    let members = status.report.iter().flat_map(|report| &report.members);
    let rows = html! { @for member in members { tr {
        th scope="row" { (member.name) }
        td { (role(&member.state)) }
        td { (number(member.term)) }
        td { (number(member.lag)) }
        td { (member.database_bytes.map_or("–".to_owned(), size)) }
        td { (member.release.as_deref().unwrap_or_default()) }
        td.quiet { (member.peer_urls.first().map_or("", String::as_str)) }
    } } };
    table(
        "Servers",
        &[
            "Name", "Role", "Term", "Lag", "Database", "Release", "Address",
        ],
        &rows,
    )
}

fn role(state: &str) -> Html {
    let health = match state {
        "leader" => Health::Good,
        "follower" => Health::Done,
        "down" => Health::Bad,
        _ => Health::Busy,
    };
    badge(health, state)
}

fn nodes(screen: &Screen<'_>, caches: &Caches, usage: &NodeMetricsList) -> Html {
    let mut nodes: Vec<_> = caches.nodes().items.values().collect();
    match &caches.nodes().state {
        None => return screen.loading(),
        Some(Err(why)) if nodes.is_empty() => return failure(why),
        Some(_) if nodes.is_empty() => {
            return empty("No node has joined. `kontiki token create` prints the command for one.");
        }
        Some(_) => nodes.sort_by_key(|node| node.health),
    }

    let used: HashMap<&str, _> = usage
        .items
        .iter()
        .flatten()
        .map(|one| (one.metadata.name.as_str(), Amounts::of(&one.usage)))
        .collect();
    let mut pods: HashMap<&str, Vec<&Item>> = HashMap::new();
    for pod in caches.pods().items.values() {
        pods.entry(&pod.node).or_default().push(pod);
    }

    html! {
        div.cards { @for one in nodes.iter().take(NODES_MAX) {
            (node(one, used.get(&*one.name).copied(), pods.remove(&*one.name).unwrap_or_default()))
        } }
        @if nodes.len() > NODES_MAX { p { a href="/kinds?kind=v1%2Fnodes" { "All " (nodes.len()) " nodes" } } }
    }
}

fn node(node: &Item, used: Option<Amounts>, mut pods: Vec<&Item>) -> Html {
    pods.sort_by_key(|pod| pod.health);
    let gauge = |label: &str, used: Option<i64>, whole: i64, shown: fn(i64) -> String| {
        let part = used.unwrap_or(0);
        html! { div.gauge {
            span { (label) }
            (bar(if part > whole / 10 * 9 { Health::Bad } else { Health::Good }, part, whole))
            span.quiet { (used.map_or("–".to_owned(), shown)) " of " (shown(whole)) }
        } }
    };

    html! { article.card id=(node.uid) {
        div.row {
            h3 { a href=(link(node)) { (node.name) } }
            (badge(node.health, &node.status)) a.end href=(search_link("", &node.name)) {
                (pods.len()) @if pods.len() == 1 { " pod" } @else { " pods" }
            }
        }
        (gauge("CPU", used.map(|used| used.cpu_millis), node.allocatable.cpu_millis, cores))
        (gauge("Memory", used.map(|used| used.memory_bytes), node.allocatable.memory_bytes, memory))
        div.dots { @for pod in pods.iter().take(PODS_PER_NODE_MAX) {
            // The link above is the keyboard's way to them.
            a class=(class(pod.health)) href=(link(pod)) tabindex="-1"
                title={ (pod.namespace) "/" (pod.name) ": " (pod.status) } {}
        } }
    } }
}
