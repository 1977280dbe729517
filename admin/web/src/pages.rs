//! The pages of the web view. `html!` escapes every value, and no page turns that off.

mod cluster;
mod discovery;
pub(super) mod edit;
mod failover;
mod findings;
pub(super) mod history;
mod kinds;
mod object;
mod order;
mod parts;
mod pod;
pub(super) mod shell;
mod workloads;

use std::cell::Cell;
use std::sync::Arc;

use axum::response::{IntoResponse as _, Response};
use http::{StatusCode, Uri};
use k8s_openapi::jiff::Timestamp;
use kontiki_admin::api::Failure;
use maud::{DOCTYPE, Html, html};
use percent_encoding::percent_decode_str;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use self::parts::{empty, failure};
use super::feeds::Loaded;
use super::target::{PODS, Target};
use super::{App, guard, parameters};

/// An entry of the navigation.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Section {
    Cluster,
    Workloads,
    Kinds,
    History,
    Failover,
}

impl Section {
    const ALL: [Self; 5] = [
        Self::Cluster,
        Self::Workloads,
        Self::Kinds,
        Self::History,
        Self::Failover,
    ];

    fn name(self) -> &'static str {
        match self {
            Self::Cluster => "Cluster",
            Self::Workloads => "Workloads",
            Self::Kinds => "Kinds",
            Self::History => "History",
            Self::Failover => "Failover",
        }
    }

    fn path(self) -> &'static str {
        match self {
            Self::Cluster => "/",
            Self::Workloads => "/workloads",
            Self::Kinds => "/kinds",
            Self::History => "/history",
            Self::Failover => "/failover",
        }
    }
}

pub(super) struct Page {
    pub status: StatusCode,
    /// The page's entry in the navigation.
    section: Option<Section>,
    title: String,
    pub content: Html,
    /// Whether it follows the cluster.
    is_live: bool,
    pub is_loading: bool,
}

/// The parameters that name an object of any kind.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct ObjectQuery {
    kind: String,
    namespace: String,
    name: String,
}

impl ObjectQuery {
    pub(super) fn target(&self) -> Target {
        // Any site can make a link, which must not lead to a subresource such as a proxy.
        let segments: Vec<_> = self.kind.split('/').collect();
        let is_collection =
            segments.len() <= 3 && !segments.iter().any(|segment| segment.starts_with('.'));
        let collection = if is_collection { &self.kind } else { "" };
        Target::new(collection, &self.namespace, &self.name)
    }
}

/// The parameters of a page that lists objects.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Listing {
    namespace: String,
    #[serde(rename = "q")]
    search: String,
    sort: String,
    page: String,
}

impl Listing {
    /// The number of the page, from 1. It may lie beyond the last page.
    fn page(&self) -> usize {
        self.page.parse().unwrap_or(1).max(1)
    }
}

/// What a page is rendered from.
struct Screen<'a> {
    app: &'a Arc<App>,
    uri: &'a Uri,
    now: Timestamp,
    is_loading: Cell<bool>,
}

impl Screen<'_> {
    fn query<T: DeserializeOwned>(&self) -> T {
        parameters::from_query(self.uri)
    }

    /// Shows an answer, or why there is none.
    fn show<T>(&self, loaded: Loaded<T>, show: impl FnOnce(&T) -> Html) -> Html {
        match loaded {
            Some(Ok(value)) => show(&value),
            Some(Err(why)) => failure(&why),
            None => self.loading(),
        }
    }

    fn loading(&self) -> Html {
        self.is_loading.set(true);
        html! { p.empty aria-busy="true" { "Loading…" } }
    }

    fn age(&self, since: Timestamp) -> String {
        kontiki_admin::text::age(self.now.as_second() - since.as_second())
    }
}

pub(super) fn render(app: &Arc<App>, uri: &Uri) -> Page {
    let screen = Screen {
        app,
        uri,
        now: Timestamp::now(),
        is_loading: Cell::new(false),
    };

    let named: ObjectQuery = screen.query();
    let segments: Vec<_> = uri
        .path()
        .split('/')
        .skip(1)
        .map(|segment| percent_decode_str(segment).decode_utf8_lossy())
        .collect();
    let (section, content) = match (
        &*segments.iter().map(AsRef::as_ref).collect::<Vec<_>>(),
        &app.drill,
    ) {
        ([""], _) => (Section::Cluster, cluster::page(&screen)),
        (["workloads"], _) => (Section::Workloads, workloads::page(&screen)),
        (["pods", namespace, name], _) => (
            Section::Workloads,
            object::page(&screen, &Target::new(PODS, namespace, name)),
        ),
        (["object"], _) => (Section::Kinds, object::page(&screen, &named.target())),
        (["kinds"], _) => (Section::Kinds, kinds::page(&screen)),
        (["history"], _) => (Section::History, history::page(&screen)),
        (["failover"], Some(drill)) => (Section::Failover, failover::page(&screen, drill)),
        _ => {
            return Page::fixed(
                StatusCode::NOT_FOUND,
                None,
                "Not found",
                &empty("There is no such page."),
            );
        }
    };

    let name = segments.get(2).map_or(named.name.as_str(), AsRef::as_ref);
    let title = if name.is_empty() {
        section.name()
    } else {
        name
    }
    .to_owned();
    let content = html! { (outage(app)) (content) };
    Page {
        status: StatusCode::OK,
        section: Some(section),
        title,
        content,
        is_live: true,
        is_loading: screen.is_loading.get(),
    }
}

fn outage(app: &Arc<App>) -> Html {
    let caches = app.caches();
    let why = caches
        .pods()
        .state
        .as_ref()
        .and_then(|state| state.as_ref().err())
        .filter(|why| why.is_passing());
    html! { @if let Some(why) = why {
        p #outage .notice.bad role="alert" {
            strong { "The cluster does not answer. " } "This is its last known state; " (why) "."
        }
    } }
}

impl Page {
    /// `back` is the link to where the user came from.
    pub(super) fn refusal(title: &str, why: &Failure, back: &str) -> Self {
        let status = why.code.and_then(|code| StatusCode::from_u16(code).ok());
        let content =
            html! { p.notice.bad { (why.message) } p { a.button href=(back) { "Back" } } };
        Self::fixed(
            status.unwrap_or(StatusCode::BAD_GATEWAY),
            None,
            title,
            &content,
        )
    }

    pub(super) fn failed_write(why: &Failure, back: &str) -> Self {
        let title = if why.is_outcome_unknown() {
            "The change may or may not have been made"
        } else {
            "Nothing was changed"
        };
        Self::refusal(title, why, back)
    }

    fn fixed(status: StatusCode, section: Option<Section>, title: &str, content: &Html) -> Self {
        let content = html! { h1 { (title) } (content) };
        Self {
            status,
            section,
            title: title.to_owned(),
            content,
            is_live: false,
            is_loading: false,
        }
    }
}

pub(super) fn respond(app: &App, page: &Page) -> Response {
    (
        page.status,
        axum::response::Html(guard::html(document(app, page))),
    )
        .into_response()
}

fn document(app: &App, page: &Page) -> Html {
    let sections = Section::ALL
        .into_iter()
        .filter(|section| *section != Section::Failover || app.drill.is_some());
    frame(
        &page.title,
        &html! {
            nav aria-label="Pages" {
                @for section in sections {
                    @let current = (Some(section) == page.section).then_some("page");
                    a href=(section.path()) aria-current=[current] { (section.name()) }
                }
            }
            span #cluster .quiet title="The cluster that this view shows and changes" { (app.cluster) }
            @if page.is_live { span #connection role="status" {} }
        },
        &html! { main #content tabindex="-1" data-live[page.is_live] { (page.content) } },
    )
}

/// Renders the page for a browser without a session.
pub(super) fn locked() -> Html {
    frame(
        "Locked",
        &html! {},
        &html! { main #content {
            h1 { "This browser has no access yet" }
            p {
                "Open the newest link that " code { "kontiki ui" }
                " or " code { "kontiki dev" } " has printed. Each link works once."
            }
        } },
    )
}

fn frame(title: &str, navigation: &Html, main: &Html) -> Html {
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                meta name="color-scheme" content="light dark";
                title { (title) " · Kontiki" }
                link rel="icon" href="/icon.svg";
                link rel="stylesheet" href="/view.css";
                script type="module" src="/view.js" {}
            }
            body {
                a.skip href="#content" { "Skip to the content" }
                header {
                    a.brand href="/" { img src="/icon.svg" alt="" width="24" height="24"; "Kontiki" }
                    (navigation)
                }
                (main)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_refused_write_is_said_to_have_changed_nothing() {
        let says_unchanged = |code| {
            let message = String::new();
            Page::failed_write(&Failure { code, message }, "/").title == "Nothing was changed"
        };

        let codes = [Some(403), Some(503), Some(500), Some(504), None];
        assert_eq!(codes.map(says_unchanged), [true, true, false, false, false]);
    }
}
