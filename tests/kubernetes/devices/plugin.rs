//! A device plugin on the kubelet's gRPC API. Each of its devices is the node's `/dev/kmsg`, which
//! containers cannot otherwise open. The message definitions are its own, so that they check the
//! agent's.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::path::Path;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt as _};
use http::{HeaderMap, Request, Response};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use tokio::net::UnixListener;
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio_stream::wrappers::WatchStream;
use tonic::transport::Endpoint;

pub const RESOURCE: &str = "example.com/widget";

/// Fields 1 to 3 as texts: `RegisterRequest`, `Device`, `DeviceSpec`, `Mount` and `CDIDevice`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Texts(
    #[prost(string, tag = "1")] pub String,
    #[prost(string, tag = "2")] pub String,
    #[prost(string, tag = "3")] pub String,
);

#[derive(Clone, PartialEq, Message)]
struct Options(
    #[prost(bool, tag = "1")] bool,
    #[prost(bool, tag = "2")] bool,
);

#[derive(Clone, PartialEq, Message)]
struct Ids(#[prost(string, repeated, tag = "1")] Vec<String>);

/// Most requests and responses are a list in field 1.
#[derive(Clone, PartialEq, Message)]
pub(super) struct List(#[prost(bytes = "vec", repeated, tag = "1")] pub Vec<Vec<u8>>);

#[derive(Clone, PartialEq, Message)]
struct Allocated {
    #[prost(btree_map = "string, string", tag = "1")]
    envs: BTreeMap<String, String>,
    #[prost(message, repeated, tag = "2")]
    mounts: Vec<Texts>,
    #[prost(message, repeated, tag = "3")]
    devices: Vec<Texts>,
    #[prost(message, repeated, tag = "5")]
    cdi_devices: Vec<Texts>,
}

pub(super) fn texts(first: &str, second: &str, third: &str) -> Texts {
    Texts(first.to_owned(), second.to_owned(), third.to_owned())
}

/// Stops when dropped.
pub struct Plugin {
    state: Arc<State>,
    _runtime: Runtime,
}

struct State {
    /// Id and health.
    devices: watch::Sender<Vec<(&'static str, &'static str)>>,
    /// The ids in each `PreStartContainer`.
    prepared: Mutex<Vec<String>>,
    library: String,
}

impl Plugin {
    /// Registers with the agent whose sockets are in `dir`. Containers get the file `library` as
    /// `/opt/library`.
    pub fn start(dir: &Path, library: &Path, devices: &[(&'static str, &'static str)]) -> Self {
        let runtime = runtime();
        let (devices, library) = (
            watch::Sender::new(devices.to_vec()),
            library.display().to_string(),
        );
        let state = Arc::new(State {
            devices,
            prepared: Mutex::default(),
            library,
        });
        runtime.block_on(async {
            let _ = std::fs::remove_file(dir.join("widget.sock"));
            let state = state.clone();
            tokio::spawn(serve(
                UnixListener::bind(dir.join("widget.sock")).unwrap(),
                move |path, body| state.respond(path, body),
            ));
            let agent =
                Endpoint::from_shared(format!("unix://{}/kubelet.sock", dir.display())).unwrap();
            let mut client = tonic::client::Grpc::new(agent.connect().await.unwrap());
            client.ready().await.unwrap();
            let request = tonic::Request::new(texts("v1beta1", "widget.sock", RESOURCE));
            let (method, codec) = (
                "/v1beta1.Registration/Register",
                tonic_prost::ProstCodec::<Texts, ()>::default(),
            );
            client
                .unary(request, method.parse().unwrap(), codec)
                .await
                .unwrap();
        });
        Self {
            state,
            _runtime: runtime,
        }
    }

    pub fn list(&self, devices: &[(&'static str, &'static str)]) {
        self.state.devices.send_replace(devices.to_vec());
    }

    pub fn prepared(&self) -> Vec<String> {
        self.state.prepared.lock().unwrap().clone()
    }
}

pub(super) fn runtime() -> Runtime {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .unwrap()
}

/// The encoded messages of a response.
pub(super) type Messages = BoxStream<'static, Vec<u8>>;

/// Serves gRPC. `handle` takes a call's path and message.
pub(super) async fn serve(
    listener: UnixListener,
    handle: impl Fn(&str, &[u8]) -> Messages + Clone + Send + 'static,
) {
    while let Ok((connection, _)) = listener.accept().await {
        let handle = handle.clone();
        let service = service_fn(move |request| respond(handle.clone(), request));
        tokio::spawn(
            http2::Builder::new(TokioExecutor::new())
                .serve_connection(TokioIo::new(connection), service),
        );
    }
}

type Body = StreamBody<BoxStream<'static, Result<Frame<Bytes>, Infallible>>>;

async fn respond(
    handle: impl Fn(&str, &[u8]) -> Messages,
    request: Request<Incoming>,
) -> Result<Response<Body>, hyper::Error> {
    let (head, body) = request.into_parts();
    let body = body.collect().await?.to_bytes();
    let messages = handle(head.uri.path(), &body[5..]);

    let frame = |message: Vec<u8>| {
        let length = u32::try_from(message.len()).unwrap().to_be_bytes();
        Ok(Frame::data([&[0][..], &length, &message].concat().into()))
    };
    let status = HeaderMap::from_iter([("grpc-status".parse().unwrap(), 0.into())]);
    let frames = messages
        .map(frame)
        .chain(stream::iter([Ok(Frame::trailers(status))]))
        .boxed();
    Ok(Response::builder()
        .header("content-type", "application/grpc")
        .body(StreamBody::new(frames))
        .unwrap())
}

impl State {
    fn respond(&self, path: &str, request: &[u8]) -> Messages {
        let method = path.strip_prefix("/v1beta1.DevicePlugin/").unwrap();
        if method != "ListAndWatch" {
            return stream::iter([self.call(method, request)]).boxed();
        }

        let list = |devices: Vec<(&'static str, &'static str)>| {
            List(
                devices
                    .iter()
                    .map(|(id, health)| texts(id, health, "").encode_to_vec())
                    .collect(),
            )
            .encode_to_vec()
        };
        WatchStream::new(self.devices.subscribe()).map(list).boxed()
    }

    fn call(&self, method: &str, request: &[u8]) -> Vec<u8> {
        let ids = || {
            Ids::decode(&*List::decode(request).unwrap().0[0])
                .unwrap()
                .0
        };
        match method {
            "GetDevicePluginOptions" => Options(true, true).encode_to_vec(),
            // The agent would take the first.
            "GetPreferredAllocation" => {
                List(vec![Ids(Vec::from_iter(ids().pop())).encode_to_vec()]).encode_to_vec()
            }
            "Allocate" => List(vec![self.allocate(&ids()).encode_to_vec()]).encode_to_vec(),
            "PreStartContainer" => {
                self.prepared
                    .lock()
                    .unwrap()
                    .extend(Ids::decode(request).unwrap().0);
                Vec::new()
            }
            other => panic!("unexpected method {other}"),
        }
    }

    fn allocate(&self, ids: &[String]) -> Allocated {
        if ids == ["cdi"] {
            return Allocated {
                cdi_devices: vec![texts("example.com/widget=0", "", "")],
                ..Allocated::default()
            };
        }
        Allocated {
            envs: [("WIDGETS".to_owned(), ids.join(","))].into(),
            mounts: vec![
                texts("/opt/library", &self.library, ""),
                texts("/opt/cache", &format!("{}.missing", self.library), ""),
            ],
            devices: vec![texts("/dev/widget", "/dev/kmsg", "rw")],
            cdi_devices: Vec::new(),
        }
    }
}
