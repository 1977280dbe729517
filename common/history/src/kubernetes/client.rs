//! Sends the requests of a history to API servers, and reads their watches.
//!
//! It has no timeouts and never retries: each sending of a request is an operation of the history.

use std::error::Error;
use std::fmt::Display;
use std::io;
use std::iter::successors;

use bytes::{Bytes, BytesMut};
use http::header::RETRY_AFTER;
use http_body_util::BodyExt as _;
use serde_json::Value;

use super::wire::{self, Collection, HttpRequest, Line};
use super::{
    Delivery, Event, EventType, List, ListForm, Object, Outcome, Request, ResourceVersion,
    Response, Status,
};

/// An authenticated connection to one API server.
pub trait Server: Sync {
    type Body: http_body::Body<Data = Bytes, Error: Display> + Send + Unpin;
    type Error: Error + 'static;

    /// Sends the request, whose URI has no host. It must never send it twice.
    fn send(
        &self,
        request: http::Request<Vec<u8>>,
    ) -> impl Future<Output = Result<http::Response<Self::Body>, Self::Error>> + Send;
}

/// A client of all servers of a cluster. Its methods take the index of the one to ask.
#[derive(Clone, Debug)]
pub struct Client<S> {
    servers: Vec<S>,
    collection: Collection,
}

/// An open watch.
#[derive(Debug)]
pub struct Watching<B> {
    body: B,
    unread: BytesMut,
    /// The objects so far, while initial events arrive.
    initial: Option<Vec<Object>>,
    has_expired: bool,
}

impl<S: Server> Client<S> {
    /// The namespace must exist, and have no ConfigMap whose name begins with `verify-`.
    pub fn new(servers: Vec<S>, namespace: &str) -> Self {
        Self {
            servers,
            collection: Collection::of(namespace),
        }
    }

    pub async fn send(&self, server: usize, request: &Request) -> Outcome {
        let response = match request {
            Request::List(ListForm::Paged { limit }) => self.list_pages(server, *limit).await,
            _ => self.ask(server, request).await,
        };
        response.map_or_else(|outcome| outcome, Outcome::Done)
    }

    /// Watches after a version, or from initial events. The server ends the watch after
    /// `timeout_s`, usually with a bookmark. `None` if the server does not open it.
    pub async fn watch(
        &self,
        server: usize,
        after: Option<ResourceVersion>,
        timeout_s: u64,
    ) -> Option<Watching<S::Body>> {
        let request = self.collection.watch(after, timeout_s);
        let response = self.servers[server].send(request).await.ok()?;

        response.status().is_success().then(|| Watching {
            body: response.into_body(),
            unread: BytesMut::new(),
            initial: after.is_none().then(Vec::new),
            has_expired: false,
        })
    }

    async fn ask(&self, server: usize, request: &Request) -> Result<Response, Outcome> {
        let body = self.fetch(server, self.collection.encode(request)).await?;
        wire::response(request, &body).ok_or_else(|| Outcome::Malformed(body.to_string()))
    }

    async fn list_pages(&self, mut server: usize, limit: u16) -> Result<Response, Outcome> {
        let decode =
            |page: &Value| wire::list(page).ok_or_else(|| Outcome::Malformed(page.to_string()));

        let first = Request::List(ListForm::Paged { limit });
        let mut page = self.fetch(server, self.collection.encode(&first)).await?;
        let mut list = decode(&page)?;

        while let Some(token) = wire::continue_token(&page) {
            let next = self.collection.next_page(limit, token);
            server = (server + 1) % self.servers.len();
            page = self.fetch(server, next).await?;

            // client-go takes the version of the first page, and other clients that of the last.
            let more = decode(&page)?;
            if more.version != list.version {
                let why = format!("a page at {} follows {}", more.version, list.version);
                return Err(Outcome::Malformed(why));
            }
            list.objects.extend(more.objects);
        }
        Ok(Response::List(list))
    }

    /// Returns the body of a 2xx.
    async fn fetch(&self, server: usize, request: HttpRequest) -> Result<Value, Outcome> {
        let response = self.servers[server].send(request).await;
        let (head, body) = response
            .map_err(|error| failed_sending(&error))?
            .into_parts();
        let bytes = body.collect().await.map_err(unanswered)?.to_bytes();

        let text = || String::from_utf8_lossy(&bytes).into_owned();
        let body: Option<Value> = serde_json::from_slice(&bytes).ok();
        if head.status.is_success() {
            return body.ok_or_else(|| Outcome::Malformed(text()));
        }

        let message = body.as_ref().and_then(|body| body["message"].as_str());
        Err(Outcome::Failed(Status {
            code: head.status.as_u16(),
            has_retry_after: head.headers.contains_key(RETRY_AFTER),
            message: message.map_or_else(text, str::to_owned),
        }))
    }
}

/// Each unknown outcome can excuse a change, so the requests to a dead server must not count as
/// unknown.
fn failed_sending(error: &(dyn Error + 'static)) -> Outcome {
    let is_refused = successors(Some(error), |error| (*error).source())
        .filter_map(|cause| cause.downcast_ref::<io::Error>())
        .any(|cause| cause.kind() == io::ErrorKind::ConnectionRefused);

    if is_refused {
        Outcome::Unsent
    } else {
        unanswered(error)
    }
}

fn unanswered(error: impl Display) -> Outcome {
    Outcome::Unanswered(error.to_string())
}

impl<B: http_body::Body<Data = Bytes> + Unpin> Watching<B> {
    /// `None` once the watch has ended, for whatever reason.
    pub async fn next(&mut self) -> Option<Delivery> {
        loop {
            let text = self.next_line().await?;
            let malformed = || Delivery::Malformed(String::from_utf8_lossy(&text).into_owned());

            match (wire::line(&text), &mut self.initial) {
                (Some(Line::Expired), _) => {
                    self.has_expired = true;
                    return None;
                }
                (Some(Line::Error), _) => return None,
                (Some(Line::Foreign), _) => {}
                (Some(Line::Delivery(delivery)), None) => return Some(delivery),
                (
                    Some(Line::Delivery(Delivery::Event(Event {
                        event_type: EventType::Added,
                        object,
                    }))),
                    Some(objects),
                ) => objects.push(object),
                (Some(Line::InitialEventsEnd(version)), Some(_)) => {
                    let objects = self.initial.take()?;
                    return Some(Delivery::Initial(List { version, objects }));
                }
                (Some(Line::Delivery(_) | Line::InitialEventsEnd(_)) | None, _) => {
                    return Some(malformed());
                }
            }
        }
    }

    /// Whether the watch has ended because the server no longer has the changes that it needs.
    pub fn has_expired(&self) -> bool {
        self.has_expired
    }

    async fn next_line(&mut self) -> Option<BytesMut> {
        loop {
            if let Some(end) = self.unread.iter().position(|byte| *byte == b'\n') {
                return Some(self.unread.split_to(end + 1));
            }

            let frame = self.body.frame().await?.ok()?;
            if let Some(data) = frame.data_ref() {
                self.unread.extend_from_slice(data);
            }
        }
    }
}
