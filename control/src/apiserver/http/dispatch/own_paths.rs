//! Routes the requests for Kontiki's own paths, which are no part of Kubernetes' API.
//!
//! They are authenticated and audited like all others. But each kind has its own rule for who may
//! send it, so they do not pass the common authorization.

use axum::body::Body;
use futures::FutureExt as _;
use http::Method;
use kontiki_auth::authentication::user::{AUTHENTICATED, is_in, node_name};
use kontiki_auth::authorization::Attributes;
use kontiki_kinds::catalog::User;
use kontiki_schema::status::ApiError;

use super::Exchange;
use crate::apiserver::http::join::MachineCall;
use crate::apiserver::http::undo::Undoing;
use crate::apiserver::http::{HandlerResult, HttpServer, body};
use crate::limits;

#[derive(Clone, Copy)]
pub(super) struct OwnRequest<'a> {
    pub method: &'a Method,
    /// The rest of the path, after the common prefix.
    pub path: &'a str,
    pub query: &'a Vec<(String, String)>,
    pub user: &'a User,
    pub attributes: &'a Attributes<'a>,
    pub exchange: &'a Exchange,
}

/// What a request asks for.
#[derive(Clone, Copy)]
enum OwnRoute {
    Upgrade,
    User(UserPath),
    CopyVolume,
    AdoptCopy,
    VolumeReferences,
    /// A [`MachineCall`], or nothing that exists.
    Machine,
}

impl OwnRoute {
    fn of(method: &Method, path: &str) -> Self {
        match (method, path) {
            (&Method::POST, "upgrade") => Self::Upgrade,
            (&Method::POST, "volumes/copy") => Self::CopyVolume,
            (&Method::POST, "volumes/adopt") => Self::AdoptCopy,
            (&Method::POST, "volumes/references") => Self::VolumeReferences,
            (&Method::GET | &Method::POST, _) => {
                UserPath::parse(path).map_or(Self::Machine, Self::User)
            }
            _ => Self::Machine,
        }
    }
}

/// What `kontiki history`, `undo` and `ui` ask for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum UserPath {
    History,
    NextChange,
    Forget,
    Status,
    Undo,
    UndoMistake,
    UndoStep,
}

impl UserPath {
    fn parse(path: &str) -> Option<Self> {
        match path {
            "history" => Some(Self::History),
            "history/next" => Some(Self::NextChange),
            "history/forget" => Some(Self::Forget),
            "status" => Some(Self::Status),
            "undo" => Some(Self::Undo),
            "undo/mistake" => Some(Self::UndoMistake),
            "undo/step" => Some(Self::UndoStep),
            _ => None,
        }
    }
}

impl HttpServer {
    pub(super) async fn serve_own(&self, request: OwnRequest<'_>, body: Body) -> HandlerResult {
        let OwnRequest {
            method,
            path,
            user,
            attributes,
            exchange,
            ..
        } = request;

        // Read the body before taking a seat. Otherwise clients that never finish their requests
        // could block joins.
        let receive = |body| body::receive(body, limits::LARGE_BODY_SIZE);
        let seat = || self.inner.seats.take(user, attributes);

        match OwnRoute::of(method, path) {
            OwnRoute::Upgrade => {
                let answer = self.upgrades().answer(user, &exchange.peer, body);
                answer.boxed().await
            }
            OwnRoute::User(path) => {
                let body = receive(body).await?;
                self.serve_user(path, request, &body).boxed().await
            }
            OwnRoute::CopyVolume => {
                let body = receive(body).await?;
                let _seat = seat().await?;
                self.inner.gate.authorize(user, attributes).await?;
                self.copy_volume(&body).boxed().await
            }
            OwnRoute::AdoptCopy => {
                let body = receive(body).await?;
                let _seat = seat().await?;
                self.inner.gate.authorize(user, attributes).await?;
                self.adopt_copy(&body).boxed().await
            }
            OwnRoute::VolumeReferences => {
                let body = receive(body).await?;
                let refusal = || ApiError::new(403, "Forbidden", "only a node may ask for this");
                let node = node_name(user).ok_or_else(refusal)?;
                let _seat = seat().await?;
                self.volume_references(node, &body).boxed().await
            }
            OwnRoute::Machine => {
                let body = receive(body).await?;
                self.serve_machine(request, &body).await
            }
        }
    }

    /// Serves a user's command. History and undo authorize by the objects that they read.
    async fn serve_user(
        &self,
        path: UserPath,
        request: OwnRequest<'_>,
        body: &[u8],
    ) -> HandlerResult {
        let OwnRequest {
            method,
            query,
            user,
            attributes,
            ..
        } = request;
        if path == UserPath::Status || !is_in(user, AUTHENTICATED) {
            self.inner.gate.authorize(user, attributes).await?;
        }

        let seat = || self.inner.seats.take(user, attributes);
        let undoing = || Undoing::new(self, user, attributes);
        match (method, path) {
            // A long poll takes no seat.
            (&Method::GET, UserPath::NextChange) => self.inner.history.next_change(query).await,
            (&Method::GET, UserPath::History) => {
                let _seat = seat().await?;
                self.inner.history.history(user, query).await
            }
            (&Method::POST, UserPath::Forget) => {
                let _seat = seat().await?;
                self.inner.history.forget(user, query).await
            }
            (&Method::GET, UserPath::Status) => {
                let _seat = seat().await?;
                self.inner.monitoring.overview().await
            }
            (&Method::POST, UserPath::Undo) => undoing().undo(body).await,
            (&Method::POST, UserPath::UndoMistake) => undoing().recovery(body).await,
            (&Method::POST, UserPath::UndoStep) => undoing().step(body).await,
            _ => Err(ApiError::method_not_allowed()),
        }
    }

    /// Serves the requests by which machines join and renew their certificates.
    async fn serve_machine(&self, request: OwnRequest<'_>, body: &[u8]) -> HandlerResult {
        let OwnRequest {
            method,
            path,
            user,
            attributes,
            exchange,
            ..
        } = request;

        let call = MachineCall::parse(method, path);

        // A certificate would outlive a token, or the right to impersonate.
        let is_renewal = call == Some(MachineCall::Renew);
        if is_renewal && exchange.certified_node() != node_name(user) {
            return Err(ApiError::unauthorized());
        }

        let _seat = self.inner.seats.take(user, attributes).await?;
        let call = call.ok_or_else(ApiError::unknown_resource)?;
        let source = exchange.peer.address();
        let response = self.inner.joins.answer(call, user, source, body).await?;

        if is_renewal {
            self.inner.gate.confirm_certificate(&exchange.peer).await?;
        }
        Ok(response)
    }
}
