//! Tells the service manager how a server is doing.

use std::time::Duration;

use kontiki_store::member::Member;
use tokio_util::sync::CancellationToken;

use crate::process::notify::State;

const QUORUM_WARNING_DELAY: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Reports a server that is still without a leader after a while.
pub async fn report_waiting(member: Member) {
    loop {
        tokio::time::sleep(QUORUM_WARNING_DELAY).await;
        if member.status().leader.is_none() {
            tracing::warn!("no quorum yet: `kontiki status` shows which servers are missing");
            return State::Waiting.send();
        }
    }
}

/// Waits until the API server is ready, and reports it.
pub async fn report_ready(client: &kube::Client) {
    let request = || {
        http::Request::get("/readyz")
            .body(Vec::new())
            .expect("the path is valid")
    };
    // A failure would be logged as a warning by `request_text`.
    while !client
        .send(request().map(Into::into))
        .await
        .is_ok_and(|response| response.status().is_success())
    {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    State::Ready.send();
}

/// Returns at `shutdown`, which it causes when the member is removed: the control plane cannot run
/// without it.
pub async fn end_on_removal(member: Member, shutdown: CancellationToken) {
    tokio::select! {
        // The member's thread causes a shutdown too.
        biased;
        () = member.removed() => {
            tracing::error!("this server was removed from its cluster: to join again, run `kontiki reset --server`");
            State::Removed.send();
            shutdown.cancel();
        }
        () = shutdown.cancelled() => {}
    }
}
