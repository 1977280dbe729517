//! Fetches the schemas for the type check of a policy, and runs it on a thread of its own.

use std::collections::BTreeSet;
use std::sync::Arc;

use http::Request;
use k8s_openapi::api::admissionregistration::v1::{ExpressionWarning, ValidatingAdmissionPolicy};
use kontiki_informers::action::Failure;
use kontiki_informers::request::{JSON, failure};
use kontiki_schema::Gvk;
use kontiki_schema::structural::Schema;
use kube::Client;
use tokio::sync::Semaphore;

use super::discovery;
use crate::limits;
use crate::policy_status::{check, kinds, schemas};

static PERMITS: Semaphore = Semaphore::const_new(limits::TYPE_CHECKS_AT_ONCE_MAX);

pub(super) async fn warnings(
    client: &Client,
    policy: &ValidatingAdmissionPolicy,
) -> Result<Vec<ExpressionWarning>, Failure> {
    let _permit = PERMITS.acquire().await.expect("it is never closed");
    let spec = Arc::new(policy.spec.clone().unwrap_or_default());
    let served = discovery::all_versions(client).await.map_err(failure)?;

    let chosen = Arc::clone(&spec);
    let (matched, params) = compute(move || {
        (
            kinds::matched(&chosen, &served),
            kinds::of_params(&chosen, &served),
        )
    })
    .await;

    let mut found = fetch_schemas(client, matched.iter().chain(&params).cloned().collect()).await?;
    let params = found
        .iter()
        .find(|(gvk, _)| Some(gvk) == params.as_ref())
        .map(|(_, schema)| schema.clone());
    found.retain(|(gvk, _)| matched.contains(gvk));
    Ok(compute(move || check::warnings(&spec, &found, params.as_ref())).await)
}

/// The schemas of those kinds that have one, sorted.
async fn fetch_schemas(
    client: &Client,
    kinds: BTreeSet<Gvk>,
) -> Result<Vec<(Gvk, Schema)>, Failure> {
    let kinds = Vec::from_iter(kinds);
    let mut found = Vec::new();
    for kinds in kinds.chunk_by(|a, b| a.group == b.group && a.version == b.version) {
        let text = match fetch_document(client, &kinds[0]).await {
            // An aggregated API need not have a document.
            Err(Failure::NotFound(_) | Failure::Rejected { .. }) => continue,
            other => other?,
        };

        let kinds = kinds.to_vec();
        let read = compute(move || {
            let document = serde_json::from_str(&text).unwrap_or_default();
            let with_schema =
                |gvk: Gvk| schemas::of_kind(&document, &gvk).map(|schema| (gvk, schema));
            kinds
                .into_iter()
                .filter_map(with_schema)
                .collect::<Vec<_>>()
        });
        found.extend(read.await);
    }
    Ok(found)
}

async fn fetch_document(client: &Client, gvk: &Gvk) -> Result<String, Failure> {
    let path = match gvk.group.as_str() {
        "" => format!("/openapi/v3/api/{}", gvk.version),
        group => format!("/openapi/v3/apis/{group}/{}", gvk.version),
    };
    let request = Request::get(&path)
        .header(http::header::ACCEPT, JSON)
        .body(Vec::new());
    let request = request.map_err(|_| Failure::NotFound(path.clone()))?;
    let answer = tokio::time::timeout(limits::OPENAPI_TIMEOUT, client.request_text(request)).await;
    answer
        .map_err(|_| Failure::NoResponse(path))?
        .map_err(failure)
}

/// Runs `work` where it cannot delay the controllers. A panic reaches the driver, which contains
/// it.
async fn compute<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    tokio::task::spawn_blocking(work)
        .await
        .expect("a type check does not panic")
}
