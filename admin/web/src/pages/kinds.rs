//! Any kind, custom ones too, as the table that the API server makes for `kubectl get`.

use std::collections::BTreeSet;
use std::time::Duration;

use kontiki_admin::api;
use kontiki_control::history::Subject;
use maud::{Markup, html};
use serde_json::Value;

use super::parts::{empty, pager, pod_link, select, table};
use super::{Screen, history};
use crate::feeds::after;
use crate::item::{list, text};

const DISCOVERY: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";
const TABLE: &str = "application/json;g=meta.k8s.io;v=v1;as=Table";
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(2);
const ROWS_PER_PAGE: usize = 50;
/// Of all pages together, and of a search.
const ROWS_MAX: usize = 2000;

struct Kind {
    /// `v1/services` or `apps/v1/deployments`.
    id: String,
    /// `services` or `deployments.apps`.
    resource: String,
    is_namespaced: bool,
}

pub(super) fn page(screen: &Screen<'_>) -> Markup {
    let kinds = screen.app.feed("kinds", |app| async move {
        let mut kinds = Vec::new();
        for root in ["/api", "/apis"] {
            let request = http::Request::get(root).header(http::header::ACCEPT, DISCOVERY);
            kinds.extend(listable(
                &api::send(&app.client, request, Vec::new()).await?,
            ));
        }
        kinds.sort_by(|one, other| one.resource.cmp(&other.resource));
        Ok((kinds, after(DISCOVERY_INTERVAL)))
    });
    html! { h1 { "Kinds" } (screen.show(kinds, |kinds| chosen(screen, kinds))) }
}

/// In the preferred version of each group, which comes first.
fn listable(discovery: &Value) -> Vec<Kind> {
    let (mut kinds, mut seen) = (Vec::new(), BTreeSet::new());
    for group in list(discovery, "/items") {
        let name = text(group, "/metadata/name");
        for (version, one) in list(group, "/versions").iter().flat_map(|version| {
            list(version, "/resources")
                .iter()
                .map(move |one| (version, one))
        }) {
            let plural = text(one, "/resource");
            let id = format!("{name}/{}/{plural}", text(version, "/version"))
                .trim_start_matches('/')
                .to_owned();
            let resource = format!("{plural}.{name}").trim_end_matches('.').to_owned();
            if list(one, "/verbs").iter().any(|verb| verb == "list")
                && seen.insert(resource.clone())
            {
                kinds.push(Kind {
                    id,
                    resource,
                    is_namespaced: one["scope"] == "Namespaced",
                });
            }
        }
    }
    kinds
}

fn chosen(screen: &Screen<'_>, kinds: &[Kind]) -> Markup {
    let (id, namespace) = (screen.given.get("kind"), screen.given.get("namespace"));
    let id = if id.is_empty() { "v1/services" } else { id };
    let options = Vec::from_iter(kinds.iter().map(|kind| (&*kind.id, &*kind.resource)));
    html! {
        form #filter role="search" {
            (select("kind", "Kind", id, &options))
            input type="search" name="q" value=(screen.given.get("q")) placeholder="Search"
                aria-label="Search" aria-keyshortcuts="/";
            input name="namespace" value=(namespace) placeholder="All namespaces" aria-label="Namespace";
        }
        section #objects aria-label="Objects" { @match kinds.iter().find(|kind| kind.id == id) {
            None => (empty("The cluster has no such kind.")),
            Some(kind) => {
                @let listed = screen.app.listed(&path(kind, namespace), "", limit(screen), TABLE);
                (screen.show(listed, |listed| rows(screen, kind, listed)))
            }
        } }
    }
}

fn page_number(screen: &Screen<'_>) -> usize {
    screen
        .given
        .get("page")
        .parse()
        .unwrap_or(1)
        .clamp(1, ROWS_MAX / ROWS_PER_PAGE)
}

/// A page lists those before it too, because a continue token would pin it to an old revision.
fn limit(screen: &Screen<'_>) -> usize {
    if screen.given.get("q").is_empty() {
        page_number(screen) * ROWS_PER_PAGE
    } else {
        ROWS_MAX
    }
}

fn path(kind: &Kind, namespace: &str) -> String {
    let (version, plural) = kind.id.rsplit_once('/').unwrap_or_default();
    let root = if version.contains('/') { "apis" } else { "api" };
    let scope = if kind.is_namespaced && !namespace.is_empty() {
        format!("/namespaces/{}", api::encoded(namespace))
    } else {
        String::new()
    };
    format!("/{root}/{version}{scope}/{plural}")
}

fn rows(screen: &Screen<'_>, kind: &Kind, listed: &Value) -> Markup {
    let columns = list(listed, "/columnDefinitions").iter().enumerate();
    let columns =
        Vec::from_iter(columns.filter(|(_, column)| column["priority"].as_i64().unwrap_or(0) == 0));
    let heads = kind
        .is_namespaced
        .then_some("Namespace")
        .into_iter()
        .chain(columns.iter().map(|(_, column)| text(column, "/name")));
    let shown = |cell: &Value| {
        cell.as_str().map_or_else(
            || {
                if cell.is_null() {
                    String::new()
                } else {
                    cell.to_string()
                }
            },
            str::to_owned,
        )
    };
    let query = screen.given.get("q").to_lowercase();
    let matches = |row: &&Value| {
        list(row, "/cells")
            .iter()
            .any(|cell| shown(cell).to_lowercase().contains(&query))
    };
    let found = Vec::from_iter(list(listed, "/rows").iter().filter(matches));
    let is_cut = !text(listed, "/metadata/continue").is_empty();
    let unlisted = listed["metadata"]["remainingItemCount"]
        .as_u64()
        .map_or(is_cut.into(), |count| count as usize);
    let count = found
        .len()
        .saturating_add(if query.is_empty() { unlisted } else { 0 });
    let last = count.min(ROWS_MAX).div_ceil(ROWS_PER_PAGE).max(1);
    let number = page_number(screen).min(last);
    let to_page = |page: &str| {
        let [namespace, query] = ["namespace", "q"].map(|name| (name, screen.given.get(name)));
        api::with_query(
            "/kinds",
            &[("kind", &kind.id), namespace, query, ("page", page)],
        )
    };
    let body = html! { @for row in found.chunks(ROWS_PER_PAGE).nth(number - 1).unwrap_or_default() {
        @let [namespace, name] = ["/namespace", "/name"].map(|field| text(&row["object"]["metadata"], field).to_owned());
        // With an id, a new row does not make the script rewrite all below it.
        tr id={ "row/" (namespace) "/" (name) } {
            @if kind.is_namespaced { td.quiet { (namespace) } }
            @for (at, _) in &columns { td {
                @if *at == 0 && kind.resource == "pods" {
                    a href=(pod_link(&namespace, &name)) { (name) }
                } @else {
                    (shown(&row["cells"][at]))
                }
            } }
            td { a href=(history::link(&Subject { resource: kind.resource.clone(), namespace, name })) { "History" } }
        }
    } };
    html! {
        @if found.is_empty() {
            (empty(&format!("No {} found.", kind.resource)))
        } @else {
            (table(&kind.resource, &Vec::from_iter(heads.chain(["Past"])), &body))
        }
        (pager(number, last, to_page))
        @if is_cut && limit(screen) == ROWS_MAX {
            p.quiet { "Only the first " (ROWS_MAX) " are searched and shown. Choose a namespace for others." }
        }
    }
}
