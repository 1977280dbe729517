//! The web view's HTTP: the gate, pages and their updates, and logs.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{DefaultBodyLimit, Extension, Query, Request, State};
use axum::middleware::{self, Next};
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{Html, IntoResponse, Redirect, Response};
use axum::routing::{get, post};
use futures::StreamExt as _;
use http::header::{self, HeaderValue};
use http::{StatusCode, Uri};
use kontiki_connections::strangers::Account;
use serde::Deserialize;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::gate::{Caller, Verdict};
use super::log::LogQuery;
use super::pages::{self, respond};
use super::parameters::from_query;
use super::{App, forms, log};

/// A page waits so long for its data, and is otherwise sent without and completed later.
const FIRST_PAINT_MAX: Duration = Duration::from_millis(100);
/// Changes within this time share an update.
const FRAME: Duration = Duration::from_millis(25);
/// Ages change without an event, and feeds end unless they are asked.
const TICK: Duration = Duration::from_secs(1);
/// An editor sends the largest object twice, and encoded.
const FORM_SIZE_MAX: usize = 16 << 20;

const HEADERS: [(&str, &str); 6] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
         form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    // With `no-referrer`, a form would send `Origin: null`.
    ("referrer-policy", "same-origin"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("cache-control", "no-store"),
];

/// These are no secret, and the page that asks for a token needs them.
const ASSETS: [Asset; 4] = [
    Asset {
        path: "/view.css",
        content_type: "text/css; charset=utf-8",
        text: include_str!("assets/view.css"),
    },
    Asset {
        path: "/view.js",
        content_type: "text/javascript; charset=utf-8",
        text: include_str!("assets/view.js"),
    },
    Asset {
        path: "/terminal.js",
        content_type: "text/javascript; charset=utf-8",
        text: include_str!("assets/terminal.js"),
    },
    Asset {
        path: "/icon.svg",
        content_type: "image/svg+xml",
        text: include_str!("assets/icon.svg"),
    },
];

struct Asset {
    path: &'static str,
    content_type: &'static str,
    text: &'static str,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct LoginQuery {
    token: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct LiveQuery {
    /// The path and the query of the page to follow.
    page: String,
}

pub(super) fn router(app: Arc<App>) -> Router {
    Router::new()
        .route("/live", get(live))
        .route("/log", get(follow_log))
        .route("/undo", get(forms::preview_undo).post(forms::confirm_undo))
        .route("/recover", post(forms::recover))
        .route("/act", post(forms::act))
        .route("/edit", get(forms::open_editor).post(forms::submit_editor))
        .route("/shell", get(forms::shell_page))
        .route("/terminal", get(forms::open_shell))
        .route("/fault", post(inject_fault))
        .fallback(get(page))
        .layer(DefaultBodyLimit::max(FORM_SIZE_MAX))
        .layer(middleware::from_fn_with_state(app.clone(), guard))
        .with_state(app)
}

async fn guard(
    State(app): State<Arc<App>>,
    Extension(caller): Extension<Caller>,
    request: Request,
    next: Next,
) -> Response {
    let LoginQuery { token } = from_query(request.uri());
    let token = Some(token.as_str()).filter(|token| !token.is_empty());
    let asset = ASSETS
        .iter()
        .find(|asset| asset.path == request.uri().path());

    let verdict = app
        .gate
        .check(request.method(), request.headers(), token, caller);
    if verdict == Verdict::Admitted
        && let Some(account) = request.extensions().get::<Arc<Account>>()
    {
        account.trust();
    }

    let mut response = match (verdict, asset) {
        (Verdict::Foreign, _) => (
            StatusCode::FORBIDDEN,
            "this request comes from another site\n",
        )
            .into_response(),
        (Verdict::Welcome(cookie), _) => {
            eprintln!(
                "kontiki: a browser has opened the web view; the link for another is {}",
                app.gate.link()
            );
            ([(header::SET_COOKIE, cookie)], Redirect::to("/")).into_response()
        }
        // Assets need no session: the locked page uses them too.
        (_, Some(asset)) => {
            ([(header::CONTENT_TYPE, asset.content_type)], asset.text).into_response()
        }
        (Verdict::Unknown, None) => (
            StatusCode::UNAUTHORIZED,
            Html(pages::locked().into_string()),
        )
            .into_response(),
        // Take the used token out of the address bar.
        (Verdict::Admitted, None) if token.is_some() => Redirect::to("/").into_response(),
        (Verdict::Admitted, None) => next.run(request).await,
    };

    for (name, value) in HEADERS {
        response
            .headers_mut()
            .insert(name, HeaderValue::from_static(value));
    }
    response
}

async fn page(State(app): State<Arc<App>>, uri: Uri) -> Response {
    let deadline = Instant::now() + FIRST_PAINT_MAX;
    let mut changed = app.changed.subscribe();
    loop {
        let page = pages::render(&app, &uri);
        if !page.is_loading || Instant::now() >= deadline {
            return respond(&app, &page);
        }
        let _ = timeout_at(deadline, changed.changed()).await;
    }
}

/// Sends the content of the page `?page=` whenever it differs.
async fn live(State(app): State<Arc<App>>, uri: Uri) -> Response {
    let Ok(shown) = from_query::<LiveQuery>(&uri).page.parse::<Uri>() else {
        return StatusCode::BAD_REQUEST.into_response();
    };

    let updates = async_stream::stream! {
        let mut changed = app.changed.subscribe();
        let mut last = String::new();
        loop {
            let started = Instant::now();
            let content = super::guard::html(pages::render(&app, &shown).content);
            let pause = FRAME.max(4 * started.elapsed());
            if content != last {
                // As JSON, because an event cannot carry a carriage return.
                yield Event::default().retry(TICK).json_data(&content);
                last = content;
            }
            sleep(pause).await;
            let _ = timeout(TICK, changed.changed()).await;
        }
    };
    Sse::new(updates)
        .keep_alive(KeepAlive::new().interval(2 * TICK))
        .into_response()
}

async fn follow_log(State(app): State<Arc<App>>, uri: Uri) -> Response {
    let source = from_query::<LogQuery>(&uri).into();
    let events = log::follow(app.client.clone(), source).map(|entry| match entry {
        log::Entry::Line(runs) => match &runs[..] {
            [] => Event::default().json_data(""),
            [(classes, text)] if classes.is_empty() => Event::default().json_data(text),
            coloured => Event::default().json_data(coloured),
        },
        log::Entry::Notice(text) => Event::default()
            .event("notice")
            .json_data(kontiki_output::guarded(text)),
    });
    Sse::new(events)
        .keep_alive(KeepAlive::new().interval(2 * TICK))
        .into_response()
}

async fn inject_fault(
    State(app): State<Arc<App>>,
    Query(fault): Query<super::drill::Fault>,
) -> Response {
    match &app.drill {
        Some(drill) if drill.inject(fault) => Redirect::to("/failover").into_response(),
        _ => StatusCode::NOT_FOUND.into_response(),
    }
}
