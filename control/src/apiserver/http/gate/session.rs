//! Ends a long-running request when its token is revoked.
//!
//! A response is checked before each chunk, so an idle watch costs nothing. A connection that is
//! only copied, as for `exec`, is checked on a timer. A certificate ends with its connection
//! instead: see [`super::certificates`].

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::{Body, HttpBody};
use bytes::Bytes;
use http::Response;
use http_body::{Frame, SizeHint};
use kontiki_auth::authentication::user::BOOTSTRAP_PREFIX;
use kontiki_auth::authentication::{Credentials, bearer_token};
use kontiki_auth::authorization::{Attributes, Verb};
use kontiki_auth::join_token;
use kontiki_encodings::jwt;
use kontiki_schema::status::ApiError;

use super::Gate;
use crate::apiserver::api::{cache_key, core_kind};
use crate::apiserver::http::{Call, Peer, seats};
use crate::clock;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct Session {
    gate: Arc<Gate>,
    token: Token,
    is_watch: bool,
    /// Only a watch expires, because its client resumes it with a fresh token. A shell cannot be
    /// resumed.
    expires_s: Option<u64>,
}

enum Token {
    /// A provider or a webhook does not tell when it revokes one of its own.
    User(Box<Credentials>),
    Join {
        id: String,
        secret: String,
    },
}

impl Session {
    /// `None` unless the request is long-running, and authenticated by a token.
    pub(crate) async fn of(
        gate: &Arc<Gate>,
        call: &Call,
        request: &Attributes<'_>,
        peer: &Peer,
    ) -> Result<Option<Arc<Self>>, ApiError> {
        if !seats::is_long_running(request) || peer.certificate().is_some() {
            return Ok(None);
        }
        let Some((credentials, text)) = call.credentials.as_ref().zip(bearer_token(&call.headers)?)
        else {
            return Ok(None);
        };

        let token = match join_token::parts(text) {
            Some((id, secret)) if credentials.name.strip_prefix(BOOTSTRAP_PREFIX) == Some(id) => {
                // The store has vouched for the token, and the cache may not have it yet.
                gate.api
                    .cache(core_kind("secrets"))
                    .wait_for_latest()
                    .await?;
                Token::Join {
                    id: id.to_owned(),
                    secret: secret.to_owned(),
                }
            }
            _ => Token::User(Box::new(credentials.clone())),
        };

        let is_watch = Verb::parse(request.verb()) == Verb::Watch;
        // A webhook may accept a token after the time that it states.
        let expires_s = jwt::unverified_claims(text)
            .and_then(|claims| claims["exp"].as_u64())
            .filter(|end_s| is_watch && *end_s >= call.received_us / 1_000_000);

        Ok(Some(Arc::new(Self {
            gate: gate.clone(),
            token,
            is_watch,
            expires_s,
        })))
    }

    /// Lets the response end with the session. An upgraded connection needs [`Self::ended`] too.
    pub(crate) fn attach(self: Arc<Self>, mut response: Response<Body>) -> Response<Body> {
        response.extensions_mut().insert(self.clone());
        response.map(|body| {
            Body::new(Checked {
                body,
                session: self,
            })
        })
    }

    /// Waits until the session of a response ends; for ever if it has none.
    pub(crate) fn ended(response: &Response<Body>) -> impl Future<Output = ()> + use<> {
        let session = response.extensions().get::<Arc<Self>>().cloned();
        async move {
            let Some(session) = session else {
                return std::future::pending().await;
            };
            while session.is_valid() {
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
        }
    }

    fn is_valid(&self) -> bool {
        if self.expires_s.is_some_and(|end_s| end_s <= clock::unix_s()) {
            return false;
        }

        match &self.token {
            Token::User(credentials) => self.gate.cached_user(credentials).is_some(),
            Token::Join { id, secret } => {
                let secrets = self.gate.api.cache(core_kind("secrets"));
                let key = cache_key(join_token::NAMESPACE, &join_token::object_name(id));
                secrets.get(&key).is_some_and(|entry| {
                    join_token::credentials(&entry.object(), secret, clock::timestamp()).is_some()
                })
            }
        }
    }
}

struct Checked {
    body: Body,
    session: Arc<Session>,
}

impl HttpBody for Checked {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        if frame.is_none() || self.session.is_valid() {
            return Poll::Ready(frame);
        }

        self.body = Body::empty();
        // A watch may end after any event. Anything else must not look complete.
        let failure = axum::Error::new("the token is no longer valid");
        Poll::Ready((!self.session.is_watch).then_some(Err(failure)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
