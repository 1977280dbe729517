//! The requests that change something, and the pages that ask before.

use std::sync::Arc;

use axum::extract::{State, WebSocketUpgrade};
use axum::response::{IntoResponse, Redirect, Response};
use bytes::Bytes;
use http::Uri;
use kontiki_admin::history::UNDO_PATH;
use kontiki_admin::undo::Preview;
use kontiki_admin::{api, undo};
use kontiki_control::history::Step;
use serde::Deserialize;

use super::actions::{self, Action, Draft};
use super::pages::history::HistoryQuery;
use super::pages::{self, ObjectQuery, Page, edit, history, respond};
use super::parameters::{from_form, from_query};
use super::{App, shell};

#[derive(Default, Deserialize)]
#[serde(default)]
struct ActionQuery {
    action: String,
    /// The object that the page has shown, which may have been replaced since.
    uid: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ScaleForm {
    replicas: String,
}

/// The fields of a [`Draft`], and what to do with it.
#[derive(Default, Deserialize)]
#[serde(default)]
struct EditorForm {
    shown: String,
    text: String,
    uid: String,
    step: String,
    planned: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct RecoveryForm {
    /// The steps that the page has shown, as JSON.
    steps: String,
}

pub(super) async fn act(State(app): State<Arc<App>>, uri: Uri, body: Bytes) -> Response {
    let target = from_query::<ObjectQuery>(&uri).target();
    let ActionQuery { action, uid } = from_query(&uri);
    let action = match action.as_str() {
        "scale" => from_form::<ScaleForm>(&body)
            .replicas
            .parse()
            .map(Action::Scale)
            .map_err(|_| "the replicas must be a whole number from 0"),
        "restart" => Ok(Action::Restart),
        "delete" => Ok(Action::Delete),
        _ => Err("there is no such action"),
    };

    let done = match action {
        Ok(action) => actions::act(&app.client, &target, &uid, action).await,
        Err(why) => Err(actions::invalid(why)),
    };
    match done {
        Ok(()) => Redirect::to(&target.link()).into_response(),
        Err(why) => respond(&app, &Page::failed_write(&why, &target.link())),
    }
}

pub(super) async fn open_editor(State(app): State<Arc<App>>, uri: Uri) -> Response {
    let target = from_query::<ObjectQuery>(&uri).target();
    let page = match target.get(&app.client, "").await {
        Ok(live) => edit::editor(&target, &Draft::of(&live), None),
        Err(why) => Page::refusal("Cannot edit", &why, &target.link()),
    };
    respond(&app, &page)
}

/// Whatever fails, the answer has the user's text.
pub(super) async fn submit_editor(State(app): State<Arc<App>>, uri: Uri, body: Bytes) -> Response {
    let target = from_query::<ObjectQuery>(&uri).target();
    let form: EditorForm = from_form(&body);
    let draft = Draft {
        shown: form.shown,
        text: form.text,
        uid: form.uid,
    };

    let page = match form.step.as_str() {
        "plan" => draft
            .plan(&app.client, &target)
            .await
            .map(|(plan, planned)| edit::plan(&target, &draft, &plan, &planned)),
        "save" => match draft.save(&app.client, &target, &form.planned).await {
            Ok(()) => return Redirect::to(&target.link()).into_response(),
            Err(why) => Err(why),
        },
        _ => Ok(edit::editor(&target, &draft, None)),
    };
    respond(
        &app,
        &page.unwrap_or_else(|why| edit::editor(&target, &draft, Some(&why))),
    )
}

pub(super) async fn preview_undo(State(app): State<Arc<App>>, uri: Uri) -> Response {
    let mut request = match from_query::<HistoryQuery>(&uri).undo_request() {
        Ok(request) => request,
        Err(refusal) => return respond(&app, &refusal),
    };
    request.basis = None;

    let page = match undo::preview_object(&app.client, &request).await {
        Ok(Preview::Cascade(recovery)) => history::recovery_page(&request.subject, &recovery),
        Ok(Preview::Single(undo)) => history::undo_page(&request, &Ok(undo)),
        Err(why) => history::undo_page(&request, &Err(why)),
    };
    respond(&app, &page)
}

pub(super) async fn confirm_undo(State(app): State<Arc<App>>, uri: Uri) -> Response {
    let request = match from_query::<HistoryQuery>(&uri).undo_request() {
        Ok(request) => request,
        Err(refusal) => return respond(&app, &refusal),
    };

    match api::post(&app.client, UNDO_PATH, &request).await {
        Ok(_) if request.basis.is_some() => {
            Redirect::to(&history::link(&request.subject)).into_response()
        }
        Err(why) if request.basis.is_some() && why.is_outcome_unknown() => {
            let back = history::link(&request.subject);
            respond(&app, &Page::failed_write(&why, &back))
        }
        result => respond(&app, &history::undo_page(&request, &result)),
    }
}

pub(super) async fn recover(State(app): State<Arc<App>>, uri: Uri, body: Bytes) -> Response {
    let subject = from_query::<HistoryQuery>(&uri).subject();
    let form: RecoveryForm = from_form(&body);
    let steps: Vec<_> = match serde_json::from_str(&form.steps) {
        Ok(steps) => steps,
        Err(why) => {
            return respond(
                &app,
                &Page::refusal(
                    "Cannot undo",
                    &actions::invalid(why),
                    &history::link(&subject),
                ),
            );
        }
    };

    let mut failures = Vec::new();
    let report = |step: &Step, result: Result<(), &api::Failure>| {
        failures.extend(result.err().map(|why| (step.subject.clone(), why.clone())));
    };
    match undo::carry_out(&app.client, &steps, report).await {
        0 => Redirect::to(&history::link(&subject)).into_response(),
        remaining => respond(
            &app,
            &history::incomplete_page(&subject, remaining, &failures),
        ),
    }
}

pub(super) async fn shell_page(State(app): State<Arc<App>>, uri: Uri) -> Response {
    respond(&app, &pages::shell::page(&from_query(&uri)))
}

/// A browser always sends `Origin` with this request, so the gate refuses other sites.
pub(super) async fn open_shell(
    State(app): State<Arc<App>>,
    uri: Uri,
    upgrade: WebSocketUpgrade,
) -> Response {
    let container = from_query(&uri);
    upgrade.on_upgrade(move |page| shell::serve(app.client.clone(), page, container))
}
