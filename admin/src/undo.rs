//! Takes a whole mistake back, for `kontiki undo` and the web view.

use std::time::Duration;

use kontiki_control::history::{Mistake, Point, Recovery, Step, Undo, UndoRequest};
use kube::Client;
use tokio::time::{Instant, sleep};

use crate::api::{self, Failure};
use crate::history::UNDO_PATH;

const MISTAKE_PATH: &str = "/kontiki/v1/undo/mistake";
const STEP_PATH: &str = "/kontiki/v1/undo/step";
/// A preview reads the store a few times for each object, and servers may be far apart.
const PREVIEW_TIMEOUT: Duration = Duration::from_secs(600);
/// A step waits so long for a server, or until the definition that was just restored is served.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

pub async fn preview(client: &Client, mistake: &Mistake) -> Result<Recovery, Failure> {
    api::post_within(PREVIEW_TIMEOUT, client, MISTAKE_PATH, mistake).await
}

/// What the undo of one object would do.
pub enum Preview {
    /// Its deletion has taken others along.
    Cascade(Recovery),
    Single(Undo),
}

/// `request` has no basis.
pub async fn preview_object(client: &Client, request: &UndoRequest) -> Result<Preview, Failure> {
    let recovery = match request.point {
        Point::Previous => preview(client, &Mistake::Deletion(request.subject.clone())).await?,
        Point::At(_) | Point::Before(_) => Recovery::default(),
    };
    if recovery.has_cascade {
        return Ok(Preview::Cascade(recovery));
    }

    let mut undo: Undo = api::post(client, UNDO_PATH, request).await?;
    // Most objects take nothing along, so a gap is only a caveat.
    if undo.present.is_null() {
        let gaps = recovery.gaps.iter();
        undo.caveats.extend(
            gaps.map(|gap| format!("What was deleted along with it may be missing: {gap}.")),
        );
        undo.caveats.extend(recovery.caveats);
    }
    Ok(Preview::Single(undo))
}

/// Goes on after a refusal, and stops when no server answers. Tells `report` of each step.
///
/// Returns how many steps are not known to be done.
pub async fn carry_out(
    client: &Client,
    steps: &[Step],
    mut report: impl FnMut(&Step, Result<(), &Failure>),
) -> usize {
    let mut remaining = steps.len();
    for step in steps {
        let result = take(client, step).await;
        report(step, result.as_ref().map(drop));
        match result {
            Ok(_) => remaining -= 1,
            Err(Failure { code: None, .. }) => break,
            // The StatefulSet of a later step would put an empty claim in its place.
            Err(why) if why.is_passing() && step.subject.resource == "persistentvolumeclaims" => {
                break;
            }
            Err(_) => {}
        }
    }
    remaining
}

/// A repeat is harmless: the server refuses a step whose object has changed since its preview.
async fn take(client: &Client, step: &Step) -> Result<Undo, Failure> {
    let deadline = Instant::now() + RETRY_TIMEOUT;
    let mut is_in_doubt = false;
    loop {
        let why = match api::post(client, STEP_PATH, step).await {
            Ok(undo) => return Ok(undo),
            Err(why) => why,
        };

        if is_retryable(&why) && Instant::now() < deadline {
            is_in_doubt |= why.is_outcome_unknown();
            sleep(RETRY_INTERVAL).await;
        } else if is_in_doubt && !why.is_outcome_unknown() {
            // The change that the server objects to may be that of the earlier attempt.
            return Err(Failure {
                code: Some(http::StatusCode::GATEWAY_TIMEOUT.as_u16()),
                message: format!("one attempt got no answer, and then: {}", why.message),
            });
        } else {
            return Err(why);
        }
    }
}

fn is_retryable(why: &Failure) -> bool {
    matches!(why.code, None | Some(429 | 503)) || why.message.contains("its kind is not served")
}

/// What a step does to its object.
pub fn verb(undo: &Undo) -> &'static str {
    if undo.present.is_null() {
        "created again"
    } else {
        "changed"
    }
}

/// What a failed undo means for its object, as the predicate of a sentence.
pub fn verdict(why: &Failure) -> &'static str {
    if why.is_outcome_unknown() {
        "may or may not be restored"
    } else {
        "is not restored"
    }
}

pub const HIDDEN_NOTE: &str =
    "There are other changes of that time that you may not read. They stay.";

#[cfg(test)]
mod tests {
    use kontiki_control::history::Subject;
    use kube::client::Body;
    use serde_json::json;

    use super::*;

    /// The verdict on a step whose attempts get these codes. `None` is a broken connection.
    async fn verdict_after(codes: &'static [Option<u16>]) -> &'static str {
        let mut codes = codes.iter();
        let server = tower::service_fn(move |_: http::Request<Body>| {
            let response = codes.next().unwrap().map(|code| {
                let status = json!({"status": "Failure", "code": code, "message": "no"});
                let body = Body::from(status.to_string().into_bytes());
                http::Response::builder().status(code).body(body).unwrap()
            });
            std::future::ready(response.ok_or("connection reset"))
        });
        let step = Step {
            subject: Subject {
                resource: "configmaps".to_owned(),
                namespace: "a".to_owned(),
                name: "site".to_owned(),
            },
            versions: vec![2],
            basis: 2,
        };

        let failure = take(&Client::new(server, "a"), &step).await.err();
        verdict(&failure.unwrap())
    }

    #[tokio::test]
    async fn a_step_that_may_have_taken_effect_is_not_reported_as_failed() {
        for codes in [&[Some(500)][..], &[Some(504)], &[None, Some(409)]] {
            let verdict = verdict_after(codes).await;
            assert_eq!(verdict, "may or may not be restored", "{codes:?}");
        }
    }

    #[tokio::test]
    async fn a_step_that_was_only_refused_is_reported_as_failed() {
        let verdict = verdict_after(&[Some(503), Some(409)]).await;
        assert_eq!(verdict, "is not restored");
    }
}
