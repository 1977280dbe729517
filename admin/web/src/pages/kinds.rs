//! Any kind, custom ones too, as the table that the API server makes for `kubectl get`.

use kontiki_admin::api;
use maud::{Html, html};
use serde::Deserialize as _;
use serde_json::Value;

use super::discovery::{self, Kind};
use super::parts::{empty, pager, select, table_under};
use super::{Listing, ObjectQuery, Screen, history, order};
use crate::answers::Table;

const TABLE: &str = "application/json;g=meta.k8s.io;v=v1;as=Table";
const ROWS_PER_PAGE: usize = 50;
/// The most rows of all pages together, of a search, and of a sorted table.
const ROWS_MAX: usize = 2000;

pub(super) fn page(screen: &Screen<'_>) -> Html {
    html! { h1 { "Kinds" } (screen.show(discovery::kinds(screen), |kinds| chosen(screen, kinds))) }
}

fn chosen(screen: &Screen<'_>, kinds: &[Kind]) -> Html {
    let ObjectQuery { kind, .. } = screen.query();
    let listing: Listing = screen.query();
    let namespace = listing.namespace.as_str();
    let id = if kind.is_empty() {
        "v1/services"
    } else {
        &kind
    };
    let options: Vec<_> = kinds
        .iter()
        .filter(|kind| kind.is_preferred)
        .map(|kind| (&*kind.id, &*kind.resource))
        .collect();

    html! {
        form #filter role="search" {
            (select("kind", "Kind", id, &options))
            input type="search" name="q" value=(listing.search) placeholder="Search"
                aria-label="Search" aria-keyshortcuts="/";
            input name="namespace" value=(namespace) placeholder="All namespaces" aria-label="Namespace";
            input type="hidden" name="sort" value=(listing.sort);
        }
        section #objects aria-label="Objects" { @match kinds.iter().find(|kind| kind.id == id) {
            None => (empty("The cluster has no such kind.")),
            Some(kind) => {
                @let path = api::collection_path(&kind.id, if kind.is_namespaced { namespace } else { "" });
                @let listed = screen.app.listed(&path, "", limit(&listing), TABLE);
                (screen.show(listed, |listed| rows(&listing, kind, listed)))
            }
        } }
    }
}

fn page_number(listing: &Listing) -> usize {
    listing.page().min(ROWS_MAX / ROWS_PER_PAGE)
}

/// A page lists those before it too, because a continue token would pin it to an old revision.
fn limit(listing: &Listing) -> usize {
    if listing.search.is_empty() && listing.sort.is_empty() {
        page_number(listing) * ROWS_PER_PAGE
    } else {
        ROWS_MAX
    }
}

/// A line of the table.
struct Row<'a> {
    namespace: &'a str,
    name: &'a str,
    cells: Vec<String>,
}

/// The headings, and the rows with the same columns.
fn read<'a>(kind: &Kind, table: &'a Table) -> (Vec<&'a str>, Vec<Row<'a>>) {
    let columns = table.column_definitions.iter().flatten().enumerate();
    let columns: Vec<_> = columns.filter(|(_, column)| column.priority == 0).collect();
    let heads = columns.iter().map(|(_, column)| column.name.as_str());

    let rows = table.rows.iter().flatten().map(|row| {
        let names = row.object.as_ref().map(|object| &object.metadata);
        let namespace = names.map_or("", |names| &names.namespace);
        let name = names.map_or("", |names| &names.name);

        let all = row.cells.as_deref().unwrap_or_default();
        let own = columns
            .iter()
            .map(|(at, _)| all.get(*at).map(shown).unwrap_or_default());
        let cells = kind
            .is_namespaced
            .then(|| namespace.to_owned())
            .into_iter()
            .chain(own);
        // A search also finds what only `-o wide` shows, such as a pod's node.
        let wide = all.iter().map(shown);
        Row {
            namespace,
            name,
            cells: cells.chain(wide).collect(),
        }
    });
    (
        kind.is_namespaced
            .then_some("Namespace")
            .into_iter()
            .chain(heads)
            .collect(),
        rows.collect(),
    )
}

fn shown(cell: &Value) -> String {
    match cell {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

fn rows(listing: &Listing, kind: &Kind, listed: &Value) -> Html {
    let table = Table::deserialize(listed).unwrap_or_default();
    let (heads, mut found) = read(kind, &table);
    let query = listing.search.to_lowercase();
    let sort = listing.sort.as_str();
    found.retain(|row| {
        row.cells
            .iter()
            .any(|cell| cell.to_lowercase().contains(&query))
    });

    let (column, is_descending) = sort
        .strip_prefix('-')
        .map_or((sort, false), |column| (column, true));
    if let Some(at) = heads.iter().position(|head| *head == column) {
        found.sort_by_cached_key(|row| order::key(&row.cells[at]));
        if is_descending {
            found.reverse();
        }
    }

    let is_cut = table
        .metadata
        .continue_
        .as_ref()
        .is_some_and(|token| !token.is_empty());
    let unlisted = table
        .metadata
        .remaining_item_count
        .and_then(|count| usize::try_from(count).ok())
        .unwrap_or(is_cut.into());
    let count = found
        .len()
        .saturating_add(if query.is_empty() { unlisted } else { 0 });
    let last = count.min(ROWS_MAX).div_ceil(ROWS_PER_PAGE).max(1);
    let number = page_number(listing).min(last);

    let link = |sort: &str, page: &str| {
        api::with_query(
            "/kinds",
            &[
                ("kind", &kind.id),
                ("namespace", &listing.namespace),
                ("q", &listing.search),
                ("sort", sort),
                ("page", page),
            ],
        )
    };

    let head = html! {
        @for name in &heads {
            @let direction = (*name == column).then_some(if is_descending { "descending" } else { "ascending" });
            @let sign = if *name == column && !is_descending { "-" } else { "" };
            th scope="col" aria-sort=[direction] { a href=(link(&format!("{sign}{name}"), "")) { (name) } }
        }
        th scope="col" { "Past" }
    };
    let body = html! { @for row in found.chunks(ROWS_PER_PAGE).nth(number - 1).unwrap_or_default() {
        (line(kind, row, heads.len()))
    } };

    html! {
        @if found.is_empty() {
            (empty(&format!("No {} found.", kind.resource)))
        } @else {
            (table_under(&kind.resource, &head, &body))
        }
        (pager(number, last, |page| link(sort, page)))
        @if is_cut && limit(listing) == ROWS_MAX {
            p.quiet { "Only the first " (ROWS_MAX) " are searched, sorted and shown. Choose a namespace for others." }
        }
    }
}

fn line(kind: &Kind, row: &Row<'_>, width: usize) -> Html {
    let target = kind.target(row.namespace, row.name);
    let name_at = usize::from(kind.is_namespaced);
    // With an id, a new row does not make the script rewrite all below it.
    html! { tr id={ "row/" (row.namespace) "/" (row.name) } {
        @for (at, cell) in row.cells[..width].iter().enumerate() {
            td.quiet[at < name_at] { @if at == name_at { a href=(target.link()) { (cell) } } @else { (cell) } }
        }
        td { a href=(history::link(&target.subject())) { "History" } }
    } }
}
