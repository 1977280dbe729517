//! The requests that change something, and the pages that ask before.

use std::sync::Arc;

use axum::extract::{State, WebSocketUpgrade};
use axum::response::{IntoResponse, Redirect, Response};
use bytes::Bytes;
use http::Uri;
use kontiki_admin::history::UNDO_PATH;
use kontiki_admin::{api, undo};
use kontiki_control::history::{Point, Step};

use super::actions::{self, Action, Draft};
use super::pages::{self, Page, Parameters, edit, history, respond};
use super::{App, shell};

pub(super) async fn act(State(app): State<Arc<App>>, uri: Uri, body: Bytes) -> Response {
    let given = Parameters::of(&uri);
    let form = Parameters::of_form(&body);
    let target = given.target();
    let action = match given.get("action") {
        "scale" => form
            .get("replicas")
            .parse()
            .map(Action::Scale)
            .map_err(|_| "the replicas must be a whole number from 0"),
        "restart" => Ok(Action::Restart),
        "delete" => Ok(Action::Delete),
        _ => Err("there is no such action"),
    };

    let done = match action {
        Ok(action) => actions::act(&app.client, &target, given.get("uid"), action).await,
        Err(why) => Err(actions::invalid(why)),
    };
    match done {
        Ok(()) => Redirect::to(&target.link()).into_response(),
        Err(why) => respond(&app, &Page::failed_write(&why, &target.link())),
    }
}

pub(super) async fn open_editor(State(app): State<Arc<App>>, uri: Uri) -> Response {
    let target = Parameters::of(&uri).target();
    let page = match target.get(&app.client, "").await {
        Ok(live) => edit::editor(&target, &Draft::of(&live), None),
        Err(why) => Page::refusal("Cannot edit", &why, &target.link()),
    };
    respond(&app, &page)
}

/// Whatever fails, the answer has the user's text.
pub(super) async fn submit_editor(State(app): State<Arc<App>>, uri: Uri, body: Bytes) -> Response {
    let target = Parameters::of(&uri).target();
    let form = Parameters::of_form(&body);
    let draft = Draft {
        shown: form.get("shown").to_owned(),
        text: form.get("text").to_owned(),
        uid: form.get("uid").to_owned(),
    };

    let page = match form.get("step") {
        "plan" => draft
            .plan(&app.client, &target)
            .await
            .map(|(plan, planned)| edit::plan(&target, &draft, &plan, &planned)),
        "save" => match draft.save(&app.client, &target, form.get("planned")).await {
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
    let mut request = history::undo_request(&Parameters::of(&uri));
    request.basis = None;

    let recovery = match request.point {
        Point::Previous => undo::preview_deletion(&app.client, &request.subject).await,
        Point::At(_) | Point::Before(_) => Ok(None),
    };
    let page = match recovery {
        Ok(Some(recovery)) => history::recovery_page(&request.subject, &recovery),
        Ok(None) => {
            history::undo_page(&request, &api::post(&app.client, UNDO_PATH, &request).await)
        }
        Err(why) => history::undo_page(&request, &Err(why)),
    };
    respond(&app, &page)
}

pub(super) async fn confirm_undo(State(app): State<Arc<App>>, uri: Uri) -> Response {
    let request = history::undo_request(&Parameters::of(&uri));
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

/// The form has the steps that its page showed.
pub(super) async fn recover(State(app): State<Arc<App>>, uri: Uri, body: Bytes) -> Response {
    let subject = history::undo_request(&Parameters::of(&uri)).subject;
    let steps: Vec<_> = match serde_json::from_str(Parameters::of_form(&body).get("steps")) {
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
    respond(&app, &pages::shell::page(&Parameters::of(&uri)))
}

/// A browser always sends `Origin` with this request, so the gate refuses other sites.
pub(super) async fn open_shell(
    State(app): State<Arc<App>>,
    uri: Uri,
    upgrade: WebSocketUpgrade,
) -> Response {
    let given = Parameters::of(&uri);
    let container = shell::Container {
        namespace: given.get("namespace").to_owned(),
        pod: given.get("pod").to_owned(),
        uid: given.get("uid").to_owned(),
        name: given.get("container").to_owned(),
    };
    upgrade.on_upgrade(move |page| shell::serve(app.client.clone(), page, container))
}
