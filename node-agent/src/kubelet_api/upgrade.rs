//! `/kontiki/v1/upgrade`: passes the messages of `kontiki upgrade` to the program.
//!
//! The route replaces the program of this machine, so no role can grant it. It takes a client
//! certificate of the group `system:masters`, which is not revoked. API servers are refused too,
//! because they forward the requests of every user with `nodes/proxy`.

use axum::Json;
use axum::body::Bytes;
use axum::extract::{FromRequest as _, Request};
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use axum::routing::post;
use k8s_openapi::api::authentication::v1::UserInfo;

use super::KubeletApi;
use crate::config::UpgradeHandler;

const MASTERS: &str = "system:masters";

/// Marks the request of an administrator whose certificate an API server has reviewed.
#[derive(Clone, Copy)]
pub(super) struct Administrator;

impl Administrator {
    pub(super) fn of(certified: &UserInfo) -> Option<Self> {
        let mut groups = certified.groups.iter().flatten();
        groups.any(|group| group == MASTERS).then_some(Self)
    }
}

impl KubeletApi {
    pub(crate) fn with_upgrades(mut self, handler: Option<UpgradeHandler>) -> Self {
        if let Some(handler) = handler {
            let route = post(move |request| answer(handler.clone(), request));
            self.router = self.router.route("/kontiki/v1/upgrade", route);
        }
        self
    }
}

async fn answer(handler: UpgradeHandler, request: Request) -> Response {
    if request.extensions().get::<Administrator>().is_none() {
        let why = format!("an upgrade needs a client certificate of the group {MASTERS}");
        return (StatusCode::FORBIDDEN, why).into_response();
    }

    // axum limits the body to 2 MB.
    match Bytes::from_request(request, &()).await {
        Ok(message) => Json(handler.0(message).await).into_response(),
        Err(rejection) => rejection.into_response(),
    }
}
