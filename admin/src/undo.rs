//! Takes a whole mistake back, for `kontiki undo` and the web view.

use std::time::Duration;

use kontiki_control::history::{Mistake, Recovery, Step, Subject, Undo};
use kube::Client;
use tokio::time::{Instant, sleep};

use crate::api::{self, Failure};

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

/// `None` unless the object's deletion has taken others along.
pub async fn preview_deletion(
    client: &Client,
    subject: &Subject,
) -> Result<Option<Recovery>, Failure> {
    let recovery = match preview(client, &Mistake::Deletion(subject.clone())).await {
        // A server of an older release.
        Err(Failure {
            code: Some(404 | 405),
            ..
        }) => return Ok(None),
        recovery => recovery?,
    };

    Ok(recovery.has_cascade.then_some(recovery))
}

/// Goes on after a refusal, and stops when no server answers. Tells `report` of each step.
///
/// Returns how many steps remain undone.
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

async fn take(client: &Client, step: &Step) -> Result<Undo, Failure> {
    let deadline = Instant::now() + RETRY_TIMEOUT;
    loop {
        match api::post(client, STEP_PATH, step).await {
            Err(why) if is_retryable(&why) && Instant::now() < deadline => {
                sleep(RETRY_INTERVAL).await
            }
            result => return result,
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

pub const HIDDEN_NOTE: &str =
    "There are other changes of that time that you may not read. They stay.";
