//! Queues requests until [`crate::apiserver::fairness`] assigns them a seat.

#![allow(clippy::disallowed_methods)]

use std::collections::HashMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use axum::body::{Body, HttpBody};
use bytes::Bytes;
use http::Response;
use http_body::{Frame, SizeHint};
use kontiki_auth::authorization::{Attributes, Verb};
use kontiki_encodings::metrics::Page;
use kontiki_kinds::catalog::User;
use kontiki_schema::status::ApiError;
use parking_lot::{Mutex, RwLock};
use serde_json::Value;
use tokio::sync::oneshot;

use super::expiring::Expiring;
use super::list_body::IsStreamed;
use crate::apiserver::fairness::{Configuration, Outcome, Rejection, Schema, Seats, Ticket};
use crate::apiserver::subresource::Subresource;
use crate::limits;

/// The seats, and the requests that wait for one.
pub(crate) struct SeatQueue {
    configuration: RwLock<Arc<Configuration>>,
    state: Mutex<State>,
    started: Instant,
}

#[derive(Default)]
struct State {
    seats: Seats,
    waiting: HashMap<u64, oneshot::Sender<()>>,
}

impl State {
    fn wake(&mut self, seated: &[u64]) {
        for next in seated.iter().filter_map(|next| self.waiting.remove(next)) {
            // If that request has just timed out, dropping its `Seat` releases the seat again.
            let _ = next.send(());
        }
    }
}

impl Default for SeatQueue {
    fn default() -> Self {
        Self {
            configuration: RwLock::default(),
            state: Mutex::default(),
            started: Instant::now(),
        }
    }
}

/// A seat or queue position, released on drop.
pub(crate) struct Seat {
    queue: Arc<SeatQueue>,
    schema: Arc<Schema>,
    ticket: Ticket,
    arrived: Instant,
    /// `None` once the request runs.
    waits_since: Option<Instant>,
}

impl Seat {
    fn start(mut self) -> Self {
        let waited = self.waits_since.take().map(|since| since.elapsed());
        let mut counts = self.schema.counts.lock();
        counts.waiting -= u64::from(waited.is_some());
        counts.executing += 1;
        counts.dispatch(waited.unwrap_or_default());
        drop(counts);
        self
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        let mut state = self.queue.state.lock();
        state.waiting.remove(&self.ticket.number());
        let seated = state
            .seats
            .leave(&self.ticket, self.queue.started.elapsed());
        state.wake(&seated);
        drop(state);

        let mut counts = self.schema.counts.lock();
        match self.waits_since {
            Some(since) => {
                counts.waiting -= 1;
                counts.reject(Rejection::TimeOut, since.elapsed());
            }
            None => counts.executing -= 1,
        }
    }
}

impl SeatQueue {
    /// Puts these FlowSchemas and PriorityLevelConfigurations in force.
    pub(crate) fn configure(&self, schemas: Vec<Value>, levels: Vec<Value>) {
        let previous = self.configuration.read().clone();
        let next = Arc::new(previous.successor(schemas, levels));
        *self.configuration.write() = next.clone();

        let mut state = self.state.lock();
        let seated = state.seats.configure(&next, self.started.elapsed());
        state.wake(&seated);
    }

    pub(crate) fn write_metrics(&self, page: &mut Page) {
        let configuration = self.configuration.read().clone();
        configuration.write_metrics(page);
    }

    pub(crate) fn classify(&self, user: &User, request: &Attributes<'_>) -> Arc<Schema> {
        self.configuration.read().classify(user, request).clone()
    }

    /// Waits for a seat. `None` for requests that are exempt.
    ///
    /// # Errors
    /// 429 if the queue is full, or after a timeout.
    pub(crate) async fn take(
        self: &Arc<Self>,
        user: &User,
        request: &Attributes<'_>,
    ) -> Result<Option<Seat>, ApiError> {
        self.take_as(&self.classify(user, request), user, request)
            .await
    }

    /// Like [`Self::take`], for a request that is already classified.
    pub(crate) async fn take_as(
        self: &Arc<Self>,
        schema: &Arc<Schema>,
        user: &User,
        request: &Attributes<'_>,
    ) -> Result<Option<Seat>, ApiError> {
        let Some(flow) = schema.flow(user, request) else {
            schema.counts.lock().dispatch(Duration::ZERO);
            return Ok(None);
        };

        let arrived = Instant::now();
        let (seat, called) = {
            let mut state = self.state.lock();
            let seat = |ticket, waits_since| Seat {
                queue: self.clone(),
                schema: schema.clone(),
                ticket,
                arrived,
                waits_since,
            };
            match state.seats.arrive(flow, self.started.elapsed()) {
                Outcome::Run(ticket) => return Ok(Some(seat(ticket, None).start())),
                Outcome::Refused {
                    reason,
                    retry_after_s,
                } => {
                    schema.counts.lock().reject(reason, Duration::ZERO);
                    return Err(ApiError::too_many_requests(retry_after_s));
                }
                Outcome::Wait(ticket) => {
                    let (call, called) = oneshot::channel();
                    state.waiting.insert(ticket.number(), call);
                    schema.counts.lock().waiting += 1;
                    // Made before the wait: dropping it leaves the queue, also if the request is
                    // cancelled.
                    (seat(ticket, Some(arrived)), called)
                }
            }
        };

        match tokio::time::timeout(limits::SEAT_WAIT, called).await {
            Ok(_) => Ok(Some(seat.start())),
            Err(_) => Err(ApiError::too_many_requests(1)),
        }
    }
}

/// Requests with unbounded responses release their seat when the response starts.
pub(crate) fn is_long_running(request: &Attributes<'_>) -> bool {
    match request {
        Attributes::Resource(resource) => {
            let subresource = Subresource::parse(resource.subresource);
            Verb::parse(resource.verb) == Verb::Watch
                || subresource.is_some_and(|it| it == Subresource::Log || it.is_connection())
        }
        Attributes::Path { .. } => false,
    }
}

/// Large responses keep their seat until they are sent, because seats limit memory use. A slow
/// client loses it when the request's time is over, and may read on.
pub(crate) fn seated(answer: Response<Body>, seat: Option<Seat>) -> Response<Body> {
    let is_large = answer.body().size_hint().lower() > limits::LARGE_BODY_SIZE as u64
        || answer.extensions().get::<IsStreamed>().is_some();
    match seat {
        Some(seat) if is_large => {
            let left = limits::REQUEST_TIMEOUT_MAX.saturating_sub(seat.arrived.elapsed());
            holding(answer, Expiring::new(seat, tokio::time::sleep(left)))
        }
        _ => answer,
    }
}

/// Keeps `held` until the response is sent.
pub(crate) fn holding<T: Send + Unpin + 'static>(
    answer: Response<Body>,
    held: T,
) -> Response<Body> {
    answer.map(|body| Body::new(Holding { body, _held: held }))
}

struct Holding<T> {
    body: Body,
    _held: T,
}

impl<T: Unpin> HttpBody for Holding<T> {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;
    use kontiki_eventually::wait_until;

    use super::*;

    #[tokio::test]
    async fn a_large_response_loses_its_seat_when_its_time_is_over() {
        let queue = Arc::new(SeatQueue::default());
        let user = User::default();
        let request = Attributes::Path {
            verb: "get",
            path: "/apis",
        };
        let schema = queue.classify(&user, &request);
        let respond = async |age| {
            let mut seat = queue.take(&user, &request).await.unwrap().unwrap();
            seat.arrived -= age;
            let body = Body::from(vec![0; limits::LARGE_BODY_SIZE + 1]);
            seated(Response::new(body), Some(seat))
        };

        let recent = respond(Duration::ZERO).await;
        let overdue = respond(limits::REQUEST_TIMEOUT_MAX).await;
        wait_until("a seat is free", || schema.counts.lock().executing == 1).await;

        drop(recent);
        assert_eq!(schema.counts.lock().executing, 0);
        let body = overdue.into_body().collect().await.unwrap().to_bytes();
        assert_eq!(body.len(), limits::LARGE_BODY_SIZE + 1);
    }
}
