//! Finds out whether the servers enforce `restricted` in a namespace without a label.
//!
//! The API does not show its defaults, except by refusing a pod that only `restricted` forbids. A
//! wrong "no" would weaken the namespace, so every doubt is an error.

use anyhow::{Result, bail};
use kontiki_admin::api::{self, Failure};
use kube::Client;
use serde_json::{Value, json};

/// The administrator's own name may be exempt from Pod Security.
const USER: &str = "kontiki:default-level";
const ESCALATION: &str = "/spec/containers/0/securityContext/allowPrivilegeEscalation";

pub async fn is_restricted(client: &Client, namespace: &str) -> Result<bool> {
    let path = api::collection_path("v1/pods", namespace) + "?dryRun=All";
    let request = http::Request::post(path)
        .header(http::header::CONTENT_TYPE, "application/json")
        .header("impersonate-user", USER)
        .header("impersonate-group", "system:masters");
    let pod = json!({
        "metadata": {"generateName": "level-"},
        "spec": {"containers": [{
            "name": "none", "image": "none", "securityContext": {"allowPrivilegeEscalation": true},
        }]},
    });

    let answer = api::send(client, request, pod.to_string().into_bytes()).await;
    judge(namespace, answer)
}

fn judge(namespace: &str, answer: Result<Value, Failure>) -> Result<bool> {
    let doubt = match answer {
        Ok(pod) if pod.pointer(ESCALATION) == Some(&Value::Bool(true)) => return Ok(false),
        Ok(_) => "admission changes its security context".to_owned(),
        Err(failure)
            if failure
                .message
                .contains("violates PodSecurity \"restricted") =>
        {
            return Ok(true);
        }
        Err(failure) => failure.to_string(),
    };
    bail!(
        "the namespace {namespace} has no Pod Security level, and a dry run of a pod does not show \
         the servers' default:\n  {doubt}\nChoose a level with --pod-security"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_pod_that_passes_unchanged_shows_that_the_default_is_not_restricted() {
        let admitted = |escalates: bool| {
            let container = json!({"securityContext": {"allowPrivilegeEscalation": escalates}});
            Ok(json!({"spec": {"containers": [container]}}))
        };
        let refused = |why: &str| {
            Err(Failure {
                code: Some(403),
                message: format!("pods \"level-a\" is forbidden: {why}"),
            })
        };

        for (answer, expected) in [
            (admitted(true), Some(false)),
            (admitted(false), None),
            (
                refused("violates PodSecurity \"restricted:v1.30\""),
                Some(true),
            ),
            (refused("violates PodSecurity \"baseline:latest\""), None),
            (
                refused("failed quota: compute: must specify limits.cpu"),
                None,
            ),
            (Err(Failure::unanswered("no server")), None),
        ] {
            assert_eq!(judge("shop", answer.clone()).ok(), expected, "{answer:?}");
        }
    }
}
