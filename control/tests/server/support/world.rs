//! API servers that tests call over HTTP. Two share a store, and the second receives its responses
//! late.

use std::time::Duration;

use http::Request;
use http::header::CONTENT_TYPE;
use kontiki_api::etcdserverpb::alarm_request::AlarmAction;
use kontiki_api::etcdserverpb::maintenance_client::MaintenanceClient;
use kontiki_api::etcdserverpb::{AlarmRequest, AlarmType};
use kontiki_control::server::{ControlConfig, ControlPlane, Running};
use kontiki_control::storage::Storage;
use kontiki_eventually::eventually;
use kontiki_harness::store::{self, StoreCluster};
use kube::Client;
use kube::config::{KubeConfigOptions, Kubeconfig};
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};

/// Timeout for every operation, generous enough for a busy machine.
pub const TIMEOUT: Duration = Duration::from_secs(60);

pub struct World {
    pub servers: Vec<Running>,
    pub leadership: watch::Sender<bool>,
    pub(super) etcd: StoreCluster,
}

pub fn start_etcd() -> StoreCluster {
    StoreCluster::single(store::etcd().args(["--unsafe-no-fsync", "--log-level=error"]))
}

/// Delay of the second server's responses from the store.
const LAG: Duration = Duration::from_millis(50);

/// A proxy for `endpoint` that delays responses by [`LAG`].
async fn slow_proxy(endpoint: &str) -> String {
    let target = endpoint.trim_start_matches("http://").to_owned();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let Ok(store) = TcpStream::connect(&target).await else {
                continue;
            };
            let ((mut from_client, to_client), (from_store, mut to_store)) =
                (client.into_split(), store.into_split());
            tokio::spawn(async move { tokio::io::copy(&mut from_client, &mut to_store).await });
            tokio::spawn(delay(from_store, to_client));
        }
    });
    format!("http://{address}")
}

async fn delay(mut from: OwnedReadHalf, mut to: OwnedWriteHalf) {
    let (sender, mut under_way) = mpsc::unbounded_channel::<(tokio::time::Instant, Vec<u8>)>();
    tokio::spawn(async move {
        while let Some((due, bytes)) = under_way.recv().await {
            tokio::time::sleep_until(due).await;
            if to.write_all(&bytes).await.is_err() {
                return;
            }
        }
    });
    let mut buffer = vec![0; 64 << 10];
    while let Ok(size @ 1..) = from.read(&mut buffer).await {
        if sender
            .send((tokio::time::Instant::now() + LAG, buffer[..size].to_vec()))
            .is_err()
        {
            return;
        }
    }
}

/// Status code and JSON body; `null` for other bodies.
pub type Reply = (u16, Value);

pub async fn client(kubeconfig: &str) -> Client {
    let config = Kubeconfig::from_yaml(kubeconfig).unwrap();
    let config = kube::Config::from_custom_kubeconfig(config, &KubeConfigOptions::default())
        .await
        .unwrap();
    Client::try_from(config).unwrap()
}

pub async fn send(client: &Client, request: Request<Vec<u8>>) -> Reply {
    let response = client
        .send(request.map(kube::client::Body::from))
        .await
        .unwrap();
    let code = response.status().as_u16();
    let body = response.into_body().collect_bytes().await.unwrap();
    (code, serde_json::from_slice(&body).unwrap_or(Value::Null))
}

pub async fn call(client: &Client, method: &str, path: &str, body: Value) -> Reply {
    let content_type = if method == "PATCH" {
        "application/merge-patch+json"
    } else {
        "application/json"
    };
    let bytes = if body.is_null() {
        Vec::new()
    } else {
        serde_json::to_vec(&body).unwrap()
    };
    let request = Request::builder()
        .method(method)
        .uri(path)
        .header(CONTENT_TYPE, content_type);
    send(client, request.body(bytes).unwrap()).await
}

impl World {
    pub async fn start() -> Self {
        Self::configured(2, |config| config.run_controllers = false).await
    }

    /// One server. It leads, so it establishes CustomResourceDefinitions.
    pub async fn single() -> Self {
        Self::configured(1, |config| config.run_controllers = false).await
    }

    pub async fn configured(count: usize, mut configure: impl FnMut(&mut ControlConfig)) -> Self {
        let filter = tracing_subscriber::EnvFilter::from_default_env();
        let _ = tracing_subscriber::fmt()
            .with_env_filter(filter)
            .with_test_writer()
            .try_init();
        let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();

        let etcd = start_etcd();
        let (leadership, leads) = watch::channel(count == 1);
        let mut servers = Vec::new();
        let endpoints = [
            ("one", etcd.client_url(0)),
            ("two", slow_proxy(&etcd.client_url(0)).await),
        ];
        for (name, endpoint) in endpoints.into_iter().take(count) {
            let mut config = ControlConfig::new(([127, 0, 0, 1], 0).into(), etcd.path().join(name));
            configure(&mut config);
            let storage = Storage::connect(&[endpoint]).unwrap();
            let started =
                tokio::time::timeout(TIMEOUT, ControlPlane::start(config, storage, leads.clone()));
            servers.push(started.await.unwrap().unwrap());
        }
        let world = Self {
            servers,
            leadership,
            etcd,
        };
        let admin = world.admin(0).await;
        eventually("the cluster has its namespaces", async || {
            call(
                &admin,
                "GET",
                "/api/v1/namespaces/kube-node-lease",
                Value::Null,
            )
            .await
            .0 == 200
        })
        .await;
        world
    }

    pub fn storage(&self) -> Storage {
        Storage::connect(&[self.etcd.client_url(0)]).unwrap()
    }

    /// The store's metrics page.
    pub async fn store_metrics(&self) -> String {
        let mut stream = TcpStream::connect(self.etcd.client_url(0).trim_start_matches("http://"))
            .await
            .unwrap();
        stream
            .write_all(b"GET /metrics HTTP/1.0\r\n\r\n")
            .await
            .unwrap();
        let mut page = String::new();
        stream.read_to_string(&mut page).await.unwrap();
        page
    }

    /// Compacts the store's whole history.
    pub async fn compact(&self) {
        let storage = self.storage();
        storage
            .compact(storage.revision().await.unwrap())
            .await
            .unwrap();
    }

    /// Raises or clears the alarm with which the store takes only deletions.
    pub async fn set_full(&self, is_full: bool) {
        let action = if is_full {
            AlarmAction::Activate
        } else {
            AlarmAction::Deactivate
        };
        let request = AlarmRequest {
            action: action.into(),
            member_id: 1,
            alarm: AlarmType::Nospace.into(),
        };
        let mut store = MaintenanceClient::new(self.etcd.channel(0));
        store.alarm(request).await.unwrap();
    }

    pub fn url(&self, server: usize) -> [String; 1] {
        [format!("https://{}", self.servers[server].address())]
    }

    pub async fn admin(&self, server: usize) -> Client {
        client(
            &self.servers[server]
                .admin_kubeconfig(&self.url(server))
                .unwrap(),
        )
        .await
    }

    pub async fn agent(&self, server: usize, node: &str) -> Client {
        client(
            &self.servers[server]
                .pki()
                .agent_kubeconfig(node, &self.url(server))
                .unwrap(),
        )
        .await
    }

    /// A connected client without credentials.
    pub async fn anonymous(&self, server: usize) -> Client {
        let mut config = kube::Config::new(self.url(server)[0].parse().unwrap());
        config.accept_invalid_certs = true;
        let client = Client::try_from(config).unwrap();
        assert_eq!(call(&client, "GET", "/version", Value::Null).await.0, 200);
        client
    }

    pub async fn stop(self) {
        for server in &self.servers {
            server.shutdown().await;
        }
    }
}

pub async fn create(client: &Client, path: &str, body: Value) -> Value {
    let (code, answer) = call(client, "POST", path, body).await;
    assert_eq!(code, 201, "POST {path}: {answer}");
    answer
}

/// The whole response, for tests that look at its headers or its encoding.
pub async fn exchange(
    client: &Client,
    request: http::request::Builder,
    body: &Value,
) -> http::Response<Vec<u8>> {
    let request = request.body(body.to_string().into_bytes().into()).unwrap();
    let (parts, body) = client.send(request).await.unwrap().into_parts();
    http::Response::from_parts(parts, body.collect_bytes().await.unwrap().to_vec())
}

/// The first `Warning` of a response.
pub fn warning<B>(response: &http::Response<B>) -> &str {
    let header = response.headers().get("warning");
    header.map_or("", |text| text.to_str().unwrap())
}
