//! An API server, and clients of it with different identities.

use std::process::Command;
use std::time::Instant;

use bytes::Bytes;
use http::{Request, StatusCode};
use http_body_util::{BodyExt, StreamBody};
use hyper_util::client::legacy::{self, connect::Connect};
use hyper_util::rt::TokioExecutor;
use kube::client::{Body, ConfigExt};
use kube::config::{AuthInfo, KubeConfigOptions, Kubeconfig};
use serde_json::{Value, json};

use super::PROMPT;
use crate::support::dev::Dev;

/// The API server of a development cluster.
pub struct Server {
    dev: Dev,
    config: kube::Config,
}

impl Server {
    pub async fn start(command: Command) -> Self {
        let dev = tokio::task::spawn_blocking(|| Dev::start_by(command, 1, 0, &[]))
            .await
            .unwrap();
        let kubeconfig = Kubeconfig::read_from(dev.kubeconfig()).unwrap();
        let config =
            kube::Config::from_custom_kubeconfig(kubeconfig, &KubeConfigOptions::default())
                .await
                .unwrap();
        Self { dev, config }
    }

    pub fn admin(&self) -> Client {
        Client {
            client: kube::Client::try_from(self.config.clone()).unwrap(),
            token: None,
        }
    }

    pub fn anonymous(&self) -> Client {
        let mut config = self.config.clone();
        config.auth_info = AuthInfo::default();
        Client {
            client: kube::Client::try_from(config).unwrap(),
            token: None,
        }
    }

    /// A client with a new service account.
    pub async fn account(&self, name: &str) -> Client {
        let admin = self.admin();
        let account = json!({"metadata": {"name": name}}).to_string();
        admin
            .send(
                "POST",
                "/api/v1/namespaces/default/serviceaccounts",
                "application/json",
                account,
            )
            .await;
        let path = format!("/api/v1/namespaces/default/serviceaccounts/{name}/token");
        let answer = admin
            .send(
                "POST",
                &path,
                "application/json",
                json!({"spec": {}}).to_string(),
            )
            .await;
        let token = answer.json()["status"]["token"]
            .as_str()
            .unwrap()
            .to_owned();
        Client {
            token: Some(token),
            ..self.anonymous()
        }
    }

    /// A client whose requests have endless bodies.
    pub fn unfinished_client(
        &self,
    ) -> legacy::Client<impl Connect + Clone + Send + Sync + 'static, UnfinishedBody> {
        let mut config = self.config.clone();
        config.auth_info = AuthInfo::default();
        let connector = config.rustls_https_connector().unwrap();
        legacy::Client::builder(TokioExecutor::new()).build(connector)
    }

    pub fn pid(&self) -> i32 {
        self.dev.pid("server-1")
    }

    pub fn address(&self) -> String {
        self.config.cluster_url.authority().unwrap().to_string()
    }
}

pub type UnfinishedBody =
    StreamBody<futures::stream::Pending<Result<http_body::Frame<Bytes>, std::io::Error>>>;

pub struct Client {
    client: kube::Client,
    pub token: Option<String>,
}

pub struct Answer {
    pub code: StatusCode,
    pub retry_after: Option<String>,
    pub body: Vec<u8>,
}

impl Answer {
    pub async fn read<B>(response: http::Response<B>) -> Self
    where
        B: http_body::Body<Data = Bytes, Error: std::fmt::Debug>,
    {
        let retry_after = response
            .headers()
            .get("retry-after")
            .map(|value| value.to_str().unwrap().to_owned());
        let code = response.status();
        let body = response
            .into_body()
            .collect()
            .await
            .unwrap()
            .to_bytes()
            .to_vec();
        Self {
            code,
            retry_after,
            body,
        }
    }

    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body)
            .unwrap_or_else(|_| panic!("invalid JSON: {}", crate::support::text(&self.body)))
    }
}

impl Client {
    pub async fn send(
        &self,
        method: &str,
        path: &str,
        media_type: &str,
        body: impl Into<Vec<u8>>,
    ) -> Answer {
        self.try_send(method, path, media_type, body.into())
            .await
            .unwrap()
    }

    async fn try_send(
        &self,
        method: &str,
        path: &str,
        media_type: &str,
        body: Vec<u8>,
    ) -> Result<Answer, kube::Error> {
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header("content-type", media_type);
        if let Some(token) = &self.token {
            request = request.header("authorization", format!("Bearer {token}"));
        }
        Ok(Answer::read(
            self.client
                .send(request.body(Body::from(body)).unwrap())
                .await?,
        )
        .await)
    }

    /// Fails the test if a simple GET takes longer than [`PROMPT`].
    pub async fn is_served_promptly(&self, path: &str) {
        let since = Instant::now();
        let asked = async {
            loop {
                // May be refused among a thousand new connections, until those are idle and can be
                // evicted.
                if let Ok(answer) = self.try_send("GET", path, "", Vec::new()).await {
                    break answer;
                }
            }
        };
        let answer = tokio::time::timeout(PROMPT, asked).await;
        let answer = answer.unwrap_or_else(|_| panic!("{path}: no response within {PROMPT:?}"));
        assert_eq!(
            answer.code,
            StatusCode::OK,
            "{path}: {}",
            crate::support::text(&answer.body)
        );
        println!("{path} took {:?}", since.elapsed());
    }
}
