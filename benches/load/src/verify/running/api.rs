//! A running Kubernetes API, and a round in a namespace of its own.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use http::header::CONTENT_TYPE;
use http::{Method, StatusCode, Uri};
use kube::config::KubeConfigOptions;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::commands::Commands;
use super::retry;
use super::store::Store;
use crate::api_load::{ApiLoad, Settings};
use crate::servers::Description;
use crate::verify::Arguments;
use crate::verify::api::{THINK_TIME, setting};
use crate::verify::recording::Recording;
use crate::verify::round::{Cluster, Round};

const NAMESPACES: &str = "/api/v1/namespaces";
const ACCESS_REVIEWS: &str = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
const RIGHTS: [(&str, &[&str]); 2] = [
    ("namespaces", &["create", "get", "delete"]),
    (
        "configmaps",
        &[
            "create", "get", "list", "watch", "update", "patch", "delete",
        ],
    ),
];
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct Api {
    description: Description,
    servers: Vec<kube::Config>,
}

pub(super) fn namespace(scope: &str) -> String {
    format!("kontiki-verify-{scope}")
}

impl Api {
    /// Each of `urls` replaces the server of the kubeconfig.
    pub(super) async fn connect(kubeconfig: &Path, urls: &[Uri]) -> Result<Self> {
        let context = || format!("cannot use the kubeconfig {}", kubeconfig.display());
        let file = kontiki_kubeconfig::read(kubeconfig).with_context(context)?;
        let config = kontiki_kubeconfig::direct(file, &KubeConfigOptions::default()).await;
        let config = config.with_context(context)?;

        let mut servers = Vec::new();
        for url in urls {
            // Otherwise the credentials could travel in the clear.
            let scheme = config.cluster_url.scheme_str().unwrap_or("https");
            ensure!(
                url.scheme_str() == Some(scheme),
                "--servers {url}: expected a URL that begins with {scheme}://"
            );

            let mut server = config.clone();
            server.cluster_url = url.clone();
            servers.push(server);
        }
        if servers.is_empty() {
            servers.push(config);
        }

        let mut version = Value::Null;
        for server in &servers {
            version = send(server, Method::GET, "/version", None).await?;
        }
        ensure_permitted(&servers[0]).await?;

        let version = version["gitVersion"].as_str().unwrap_or("unknown");
        let description = Description {
            name: "cluster".to_owned(),
            version: version.to_owned(),
            build: format!("Kubernetes {version}"),
            endpoints: servers
                .iter()
                .map(|it| it.cluster_url.to_string())
                .collect(),
            ..Description::default()
        };
        Ok(Self {
            description,
            servers,
        })
    }

    pub(super) async fn round(
        &self,
        arguments: &Arguments,
        seed: u64,
        scope: &str,
        commands: &mut Commands<'_>,
        store: Option<&Store>,
    ) -> Result<Round> {
        let namespace = namespace(scope);
        let object =
            json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace}});
        let created = send(&self.servers[0], Method::POST, NAMESPACES, Some(object)).await;
        created.context("cannot create a namespace")?;

        // A fault must not hit a cluster that lacks a server already.
        let path = format!("{NAMESPACES}/{namespace}");
        for server in &self.servers {
            retry(REQUEST_TIMEOUT, async || {
                send(server, Method::GET, &path, None).await
            })
            .await?;
        }

        let mut load = ApiLoad::start(Settings {
            servers: self.servers.clone(),
            namespace,
            clients: arguments.clients.into(),
            think_time: THINK_TIME,
            seed,
        })
        .await?;
        let served = async {
            commands.play(load.epoch(), store).await?;
            load.settle().await
        };
        let error = served.await.err();

        Ok(Round {
            server: self.description.clone(),
            seed,
            setting: setting(self.servers.len(), &load),
            history: Recording::Api(load.stop().await),
            cluster: Cluster::Running(None),
            faults: Vec::new(),
            leaders: Vec::new(),
            error,
        })
    }

    /// The cluster's controllers finish the deletion.
    pub(super) async fn remove(&self, scope: &str) -> Result<()> {
        let path = format!("{NAMESPACES}/{}", namespace(scope));
        let mut servers = self.servers.iter().cycle();
        let delete = async || {
            let server = servers.next().expect("there is a server");
            let Err(error) = send(server, Method::DELETE, &path, None).await else {
                return Ok(Ok(()));
            };
            match code_of(&error) {
                // The second says that it is terminating already.
                Some(StatusCode::NOT_FOUND | StatusCode::CONFLICT) => Ok(Ok(())),
                Some(StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) => Ok(Err(error)),
                _ => Err(error),
            }
        };
        retry(REMOVAL_TIMEOUT, delete).await?
    }
}

/// Without a right, part of the check would be missing, and the rest would pass.
async fn ensure_permitted(server: &kube::Config) -> Result<()> {
    let mut missing = Vec::new();
    for (resource, verbs) in RIGHTS {
        for verb in verbs {
            let review = json!({
                "apiVersion": "authorization.k8s.io/v1",
                "kind": "SelfSubjectAccessReview",
                "spec": {"resourceAttributes": {"resource": resource, "verb": verb}},
            });
            let answer = send(server, Method::POST, ACCESS_REVIEWS, Some(review)).await?;
            if answer["status"]["allowed"] != true {
                missing.push(format!("{verb} {resource}"));
            }
        }
    }

    ensure!(
        missing.is_empty(),
        "the kubeconfig's user may not {} in a new namespace",
        missing.join(", ")
    );
    Ok(())
}

async fn send(
    server: &kube::Config,
    method: Method,
    path: &str,
    body: Option<Value>,
) -> Result<Value> {
    let exchange = async {
        let body = body.map(|body| body.to_string()).unwrap_or_default();
        let request = http::Request::builder()
            .method(&method)
            .uri(path)
            .header(CONTENT_TYPE, "application/json")
            .body(body.into_bytes())?;

        let client = kube::Client::try_from(server.clone())?;
        let answer = timeout(REQUEST_TIMEOUT, client.request(request)).await;
        anyhow::Ok(answer.context("no response in time")??)
    };
    let answer = exchange.await;
    answer.with_context(|| format!("{method} {path} on {}", server.cluster_url))
}

fn code_of(error: &anyhow::Error) -> Option<StatusCode> {
    match error.downcast_ref()? {
        kube::Error::Api(status) => StatusCode::from_u16(status.code).ok(),
        _ => None,
    }
}
