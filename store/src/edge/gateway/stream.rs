//! Streaming calls: requests are read as they arrive, and each response is a line.
//!
//! Nothing is queued: the RPC pulls the next request, and the client's connection pulls the next
//! response. When the client disconnects, the body is dropped and the RPC with it.

use std::convert::Infallible;

use axum::body::Body;
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::Response;
use bytes::Bytes;
use futures::stream::{BoxStream, iter, unfold};
use futures::{Stream, StreamExt, TryStreamExt};
use prost_reflect::MessageDescriptor;
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tonic::{Code, Status, Streaming};

use super::deadline::Deadline;
use super::json::{Encoded, Splitter};
use super::table::Call;
use super::{Gateway, answer, body_failure, json};

/// The chunks of a request body.
pub(super) type Pieces = BoxStream<'static, Result<Bytes, Status>>;

pub(super) async fn over_http(
    gateway: &Gateway,
    call: &Call,
    head: &Parts,
    body: Body,
) -> Response {
    let pieces = body.into_data_stream().map_err(body_failure).boxed();
    let mut deadline = Deadline::start(&head.headers);
    let opened = deadline.limit(open(gateway, call, head, pieces)).await;
    let mut answers = match opened.map_err(Fault::Failed).flatten() {
        Ok(answers) => answers,
        // etcd reads a single request before the stream begins.
        Err(Fault::Malformed(status)) if !call.streams_in => return answer::failure(&status),
        Err(Fault::Malformed(status) | Fault::Failed(status)) => return failed(&status),
    };

    // The HTTP status depends on the first response.
    let first = match answers.next_before(&mut deadline).await {
        None => return Response::new(Body::empty()),
        Some(Err(status)) => return failed(&status),
        Some(Ok(first)) => first,
    };

    let rest = unfold(Some((answers, deadline)), |state| async move {
        let (mut answers, mut deadline) = state?;
        match answers.next_before(&mut deadline).await? {
            Ok(line) => Some((line, Some((answers, deadline)))),
            // The HTTP status has been sent, so a later error becomes the last line.
            Err(status) => Some((answer::failure_line(&status), None)),
        }
    });
    answer::response(StatusCode::OK, chunked(iter([first]).chain(rest)))
}

fn failed(status: &Status) -> Response {
    let body = chunked(iter([answer::failure_line(status)]));
    answer::response(answer::http_status(status.code()), body)
}

fn chunked(lines: impl Stream<Item = Bytes> + Send + 'static) -> Body {
    Body::from_stream(lines.map(Ok::<_, Infallible>))
}

/// Why a call does not start, or gets no further request.
pub(super) enum Fault {
    /// The body has something other than a request.
    Malformed(Status),
    Failed(Status),
}

impl Fault {
    /// The parser also refuses a request that is only too large.
    fn of_parser(status: Status) -> Self {
        match status.code() {
            Code::InvalidArgument => Self::Malformed(status),
            _ => Self::Failed(status),
        }
    }
}

impl From<Status> for Fault {
    fn from(status: Status) -> Self {
        Self::Failed(status)
    }
}

/// Starts the RPC once the first request has been parsed.
pub(super) async fn open(
    gateway: &Gateway,
    call: &Call,
    head: &Parts,
    pieces: Pieces,
) -> Result<Answers, Fault> {
    let mut requests = Requests {
        // An empty body ends here, and is polled again for further requests.
        pieces: pieces.fuse().boxed(),
        values: Splitter::new(gateway.request_bytes_max),
        call: call.clone(),
    };
    let first = requests.next().await?;

    let permit = gateway.streams.clone().acquire_owned().await;
    let permit = permit.map_err(|error| Status::unavailable(error.to_string()))?;
    let mut client = gateway.client();
    let Ok(()) = client.ready().await;

    let (broken, failure) = oneshot::channel();
    let path = call.path.clone();
    let stream = if call.streams_in {
        let request = gateway.request(head, requests.stream(first, broken));
        client.streaming(request, path, Encoded).await?.into_inner()
    } else {
        let message = first.unwrap_or_default();
        client
            .server_streaming(gateway.request(head, message), path, Encoded)
            .await?
            .into_inner()
    };

    Ok(Answers {
        stream,
        output: call.output.clone(),
        failure: Some(failure),
        _permit: permit,
    })
}

/// Parses the requests in a body.
struct Requests {
    pieces: Pieces,
    values: Splitter,
    call: Call,
}

impl Requests {
    /// The next request; `None` at the end of the body.
    async fn next(&mut self) -> Result<Option<Bytes>, Fault> {
        loop {
            if let Some(value) = self.values.next().map_err(Fault::of_parser)? {
                let request = json::to_protobuf(&self.call.input, value).await;
                return request.map(Some).map_err(Fault::of_parser);
            }
            match self.pieces.next().await {
                Some(piece) => self.values.push(&piece?),
                None => {
                    self.values.end().map_err(Fault::of_parser)?;
                    return Ok(None);
                }
            }
        }
    }

    /// A request after the first. As in etcd, a malformed one counts as the end of the body, so
    /// that a stray byte does not end a watch that runs.
    async fn next_or_end(&mut self) -> Result<Option<Bytes>, Status> {
        let malformed = match self.next().await {
            Ok(request) => return Ok(request),
            Err(Fault::Failed(status)) => return Err(status),
            Err(Fault::Malformed(status)) => status,
        };
        let error = malformed.message();
        tracing::debug!(error, "ignoring the rest of a stream's requests");

        // Only a connection that is read notices that its client has gone.
        if self.call.outlives_requests {
            self.values = Splitter::new(0);
            while self.pieces.try_next().await?.is_some() {}
        }
        Ok(None)
    }

    /// Streams `first` and the remaining requests. A failure stops the stream and is reported
    /// through `broken`.
    fn stream(
        self,
        first: Option<Bytes>,
        broken: oneshot::Sender<Status>,
    ) -> impl Stream<Item = Bytes> + Send + 'static {
        unfold(
            (self, first, broken),
            |(mut requests, first, broken)| async move {
                if let Some(first) = first {
                    return Some((first, (requests, None, broken)));
                }
                match requests.next_or_end().await {
                    Ok(Some(request)) => return Some((request, (requests, None, broken))),
                    Ok(None) if requests.call.outlives_requests => {}
                    Ok(None) => return None,
                    Err(status) => {
                        // Fails if the RPC has ended already.
                        let _ = broken.send(status);
                    }
                }
                // Never end the stream here, because the RPC could finish successfully.
                std::future::pending().await
            },
        )
    }
}

/// The responses of an RPC, up to its end or the first error.
pub(super) struct Answers {
    stream: Streaming<Bytes>,
    output: MessageDescriptor,
    failure: Option<oneshot::Receiver<Status>>,
    _permit: OwnedSemaphorePermit,
}

impl Answers {
    /// The next response, as a line.
    pub(super) async fn next(&mut self) -> Option<Result<Bytes, Status>> {
        Some(match self.next_encoded().await? {
            Ok(encoded) => answer::line(&self.output, encoded).await,
            Err(status) => Err(status),
        })
    }

    async fn next_before(&mut self, deadline: &mut Deadline) -> Option<Result<Bytes, Status>> {
        let next = deadline.limit(self.next()).await;
        next.unwrap_or_else(|expired| Some(Err(expired)))
    }

    async fn next_encoded(&mut self) -> Option<Result<Bytes, Status>> {
        loop {
            let Some(failure) = &mut self.failure else {
                return self.stream.message().await.transpose();
            };
            tokio::select! {
                biased;
                broken = failure => match broken {
                    Ok(status) => return Some(Err(status)),
                    // The requests ended normally.
                    Err(_) => self.failure = None,
                },
                answer = self.stream.message() => return answer.transpose(),
            }
        }
    }
}
