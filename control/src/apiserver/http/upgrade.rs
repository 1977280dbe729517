//! `/kontiki/v1/upgrade`: passes the messages of `kontiki upgrade` to the program.
//!
//! The route replaces the program of this machine, so no role can grant it. It takes a client
//! certificate of the group `system:masters`, which the cluster's signer never issues.

use std::sync::{Arc, OnceLock};

use axum::body::Body;
use bytes::Bytes;
use futures::future::BoxFuture;
use http::StatusCode;
use kontiki_auth::authentication::user::{MASTERS, is_in};
use kontiki_kinds::catalog::User;
use kontiki_schema::status::ApiError;
use serde_json::Value;

use super::{HandlerResult, Peer, body, respond};
use crate::limits;

type Handler = Arc<dyn Fn(Bytes) -> BoxFuture<'static, Value> + Send + Sync>;

#[derive(Default)]
pub(crate) struct Upgrades(OnceLock<Handler>);

impl Upgrades {
    pub(crate) fn set_handler(&self, handler: Handler) {
        self.0.get_or_init(|| handler);
    }

    /// `user` is the effective one, so an administrator who impersonates a tenant is refused too.
    pub(super) async fn answer(&self, user: &User, peer: &Peer, body: Body) -> HandlerResult {
        let is_certified = peer.certificate().is_some_and(|certificate| {
            certificate.user == user.name && certificate.groups.iter().any(|it| it == MASTERS)
        });
        if !is_certified || !is_in(user, MASTERS) || kontiki_tls::user::is_api_server(&user.name) {
            let why = format!("an upgrade needs a client certificate of the group {MASTERS}");
            return Err(ApiError::new(403, "Forbidden", why));
        }

        let Some(handler) = self.0.get() else {
            let why = "this API server is starting, or is no part of `kontiki server`";
            return Err(ApiError::new(503, "ServiceUnavailable", why));
        };
        let message = body::receive(body, limits::REQUEST_BODY_SIZE_MAX).await?;
        Ok(respond::json(StatusCode::OK, &handler(message).await))
    }
}
