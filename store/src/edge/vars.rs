//! `/debug/vars`: the fields of Go's `expvar` page that exist here.

use axum::extract::State;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use serde_json::json;

use super::Edge;
use crate::io::process::{command_line, max_fds, resident_bytes};

pub(super) async fn page(State(edge): State<Edge>) -> Response {
    let status = edge.member.status();
    let state = match status.leader {
        Some(leader) if leader == status.id => "StateLeader",
        Some(_) => "StateFollower",
        None => "StateCandidate",
    };

    let vars = json!({
        "cmdline": command_line(),
        "file_descriptor_limit": max_fds(),
        "memstats": { "Sys": resident_bytes() },
        "raft.status": {
            "id": status.id.to_string(),
            "term": status.term.0,
            "commit": status.committed.0,
            "lead": status.leader.map_or_else(|| "0".to_owned(), |leader| leader.to_string()),
            "raftState": state,
            "applied": status.applied.0,
        },
    });
    (
        [(CONTENT_TYPE, "application/json; charset=utf-8")],
        vars.to_string() + "\n",
    )
        .into_response()
}
