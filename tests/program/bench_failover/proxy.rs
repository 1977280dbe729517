//! A gRPC proxy in front of a real member, for the faults that no correct store shows.
//!
//! A file in the cluster's directory turns a fault on, so that `--fault` can do it.

use std::convert::Infallible;
use std::path::PathBuf;
use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use futures::StreamExt as _;
use http::{Request, Response};
use http_body::Frame;
use http_body_util::{BodyExt as _, BodyStream, Full, StreamBody};
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::TcpListener;
use tonic::Status;
use tonic::body::Body;
use tonic::client::GrpcService;
use tonic::transport::Channel;

use crate::support::store::StoreCluster;

/// What `delay-Put` adds, far more than a write takes on a busy machine.
pub const DELAY: Duration = Duration::from_secs(1);
/// A flag and a length precede each gRPC message.
const PREFIX_BYTES: usize = 5;

#[derive(Clone)]
struct Proxy {
    member: Channel,
    dir: PathBuf,
}

/// Returns the proxy's URL. These files act while they exist: `refuse-METHOD`, `delay-METHOD` and
/// `drop-events`. These act once: `repeat-Put`, `drop-event` and `repeat-event`.
pub async fn start(cluster: &StoreCluster, member: usize) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let proxy = Proxy {
        member: cluster.channel(member),
        dir: cluster.path().to_owned(),
    };

    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            stream.set_nodelay(true).unwrap();
            let proxy = proxy.clone();
            let service = hyper::service::service_fn(move |request| {
                let answer = proxy.clone().answer(request);
                async { Ok::<_, Infallible>(answer.await.unwrap_or_else(Status::into_http)) }
            });
            let server = http2::Builder::new(TokioExecutor::new());
            tokio::spawn(server.serve_connection(TokioIo::new(stream), service));
        }
    });
    url
}

impl Proxy {
    fn is_on(&self, fault: &str) -> bool {
        self.dir.join(fault).exists()
    }

    fn take(&self, fault: &str) -> bool {
        std::fs::remove_file(self.dir.join(fault)).is_ok()
    }

    async fn answer(mut self, request: Request<Incoming>) -> Result<Response<Body>, Status> {
        let method = request.uri().path().rsplit('/').next().unwrap().to_owned();
        if self.is_on(&format!("refuse-{method}")) {
            return Err(Status::unavailable("planted"));
        }
        if self.is_on(&format!("delay-{method}")) {
            tokio::time::sleep(DELAY).await;
        }

        if method == "Put" && self.take("repeat-Put") {
            let (head, body) = request.into_parts();
            let body = Full::new(body.collect().await.unwrap().to_bytes());
            let request = Request::from_parts(head, body);
            let first = self.forward(request.clone().map(Body::new)).await?;
            first.into_body().collect().await?;
            return self.forward(request.map(Body::new)).await;
        }

        let response = self.forward(request.map(Body::new)).await?;
        if method == "Watch" {
            return Ok(response.map(|body| self.tamper_with_events(body)));
        }
        Ok(response)
    }

    async fn forward(&mut self, request: Request<Body>) -> Result<Response<Body>, Status> {
        let unavailable = |error: tonic::transport::Error| Status::unavailable(error.to_string());
        let ready =
            std::future::poll_fn(|context| GrpcService::poll_ready(&mut self.member, context));
        ready.await.map_err(unavailable)?;
        GrpcService::call(&mut self.member, request)
            .await
            .map_err(unavailable)
    }

    fn tamper_with_events(self, body: Body) -> Body {
        let mut received = BytesMut::new();
        let frames = BodyStream::new(body).map(move |frame| {
            let data = match frame?.into_data() {
                Ok(data) => data,
                Err(trailers) => return Ok::<_, Status>(trailers),
            };
            received.extend_from_slice(&data);

            let mut passed = Vec::new();
            while let Some(message) = next_message(&mut received) {
                if self.take("repeat-event") {
                    passed.extend_from_slice(&message);
                }
                if !self.is_on("drop-events") && !self.take("drop-event") {
                    passed.extend_from_slice(&message);
                }
            }
            Ok(Frame::data(Bytes::from(passed)))
        });

        // A client takes many empty frames as an attack.
        let is_empty = |frame: &Frame<Bytes>| frame.data_ref().is_some_and(Bytes::is_empty);
        let frames = frames.filter(move |it| std::future::ready(!it.as_ref().is_ok_and(is_empty)));
        Body::new(StreamBody::new(frames))
    }
}

fn next_message(received: &mut BytesMut) -> Option<BytesMut> {
    let length = PREFIX_BYTES + received.get(1..PREFIX_BYTES)?.get_u32() as usize;
    (received.len() >= length).then(|| received.split_to(length))
}
