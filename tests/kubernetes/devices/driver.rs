//! A DRA driver, with its registrar on the same socket. For the requests `a` and `b` of any claim it
//! prepares the CDI devices `example.com/gpu=a` and `=b`.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex};

use futures::stream::{self, StreamExt as _};
use prost::Message;
use tokio::net::UnixListener;
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio_stream::wrappers::WatchStream;

use super::plugin::{List, Messages, Texts, runtime, serve, texts};

pub(super) const DRIVER: &str = "gpu.example.com";

/// `PluginInfo` and `Device`.
#[derive(Clone, PartialEq, Message)]
struct Described(
    #[prost(string, tag = "1")] String,
    #[prost(string, tag = "2")] String,
    #[prost(string, tag = "3")] String,
    #[prost(string, repeated, tag = "4")] Vec<String>,
);

#[derive(Clone, PartialEq, Message)]
struct Results(#[prost(btree_map = "string, message", tag = "1")] BTreeMap<String, List>);

#[derive(Clone, PartialEq, Message)]
struct Health(
    #[prost(message, optional, tag = "1")] Option<Texts>,
    #[prost(int32, tag = "2")] i32,
    #[prost(int64, tag = "4")] i64,
);

/// Crashes when dropped: its socket stays.
pub(super) struct Driver {
    state: Arc<State>,
    _runtime: Runtime,
}

struct State {
    version: &'static str,
    calls: Mutex<Vec<String>>,
    /// The health of the device `a`.
    is_healthy: watch::Sender<bool>,
}

impl Driver {
    /// Starts a driver that never answers for a claim named `stuck`.
    pub(super) fn start(registry: &Path, version: &'static str) -> Self {
        let state = Arc::new(State {
            version,
            calls: Mutex::default(),
            is_healthy: watch::Sender::new(true),
        });
        let socket = registry.join(format!("{version}.sock"));
        let _ = std::fs::remove_file(&socket);

        let runtime = runtime();
        let listener = runtime.block_on(async { UnixListener::bind(socket).unwrap() });
        let served = state.clone();
        runtime.spawn(serve(listener, move |path, body| {
            served.respond(path, body)
        }));
        Self {
            state,
            _runtime: runtime,
        }
    }

    pub(super) fn calls(&self) -> String {
        self.state.calls.lock().unwrap().join(", ")
    }

    pub(super) fn fail_device(&self) {
        self.state.is_healthy.send_replace(false);
    }
}

impl State {
    fn respond(&self, path: &str, body: &[u8]) -> Messages {
        let service = format!("{}.DRAPlugin", self.version);
        if let Some(method) = path.strip_prefix(&format!("/k8s.io.kubelet.pkg.apis.dra.{service}/"))
        {
            return self.handle_claim(method, body);
        }

        match path {
            "/pluginregistration.Registration/GetInfo" => {
                let services = vec![service, "v1.DRAResourceHealth".to_owned()];
                one(Described(
                    "DRAPlugin".into(),
                    DRIVER.into(),
                    String::new(),
                    services,
                ))
            }
            "/pluginregistration.Registration/NotifyRegistrationStatus" => {
                self.calls.lock().unwrap().push("registered".to_owned());
                one(())
            }
            "/v1.DRAResourceHealth/NodeWatchResources" => {
                let list = |is_healthy| {
                    let code = if is_healthy { 1 } else { 2 };
                    let health = Health(Some(texts("pool", "a", "")), code, 3600);
                    List(vec![health.encode_to_vec()]).encode_to_vec()
                };
                WatchStream::new(self.is_healthy.subscribe())
                    .map(list)
                    .boxed()
            }
            other => panic!("unexpected method {other}"),
        }
    }

    fn handle_claim(&self, method: &str, body: &[u8]) -> Messages {
        let Texts(_, uid, name) = Texts::decode(&*List::decode(body).unwrap().0[0]).unwrap();
        let device = |name: &str| {
            let cdi_ids = vec![format!("example.com/gpu={name}")];
            Described(name.into(), "pool".into(), name.into(), cdi_ids).encode_to_vec()
        };
        let (verb, devices) = match method {
            "NodePrepareResources" => ("prepare", vec![device("a"), device("b")]),
            "NodeUnprepareResources" => ("unprepare", Vec::new()),
            other => panic!("unexpected method {other}"),
        };

        self.calls.lock().unwrap().push(format!("{verb} {name}"));
        if name == "stuck" {
            return stream::pending().boxed();
        }
        one(Results([(uid, List(devices))].into()))
    }
}

fn one(message: impl Message) -> Messages {
    stream::iter([message.encode_to_vec()]).boxed()
}
