//! How the commands for a cluster's users reach its API: the flags, and requests with plain errors.

use std::time::Duration;

use anyhow::Result;
use kontiki_rules::text::escaped;
use kube::Client;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::kubeconfig::{self, Chosen};
use crate::retries;

/// Longer than a server holds a request for the next change.
const TIMEOUT: Duration = Duration::from_secs(30);
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.');

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub struct Access {
    /// The namespace [default: that of the kubeconfig's context].
    #[arg(short, long)]
    pub namespace: Option<String>,
    #[command(flatten)]
    cluster: kubeconfig::Source,
}

impl Access {
    /// A client, and the namespace.
    pub async fn connect(&self) -> Result<(Client, String)> {
        self.connect_to(&self.choose()?).await
    }

    pub fn choose(&self) -> Result<Chosen> {
        self.cluster.choose()
    }

    pub async fn connect_to(&self, cluster: &Chosen) -> Result<(Client, String)> {
        let config = cluster.config().await?;
        let namespace = self
            .namespace
            .clone()
            .unwrap_or_else(|| config.default_namespace.clone());
        Ok((retries::client(config)?, namespace))
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// `None` if no server has answered.
    pub code: Option<u16>,
    pub message: String,
}

impl Failure {
    pub fn unanswered(message: impl ToString) -> Self {
        Self {
            code: None,
            message: message.to_string(),
        }
    }

    /// Whether trying again may help.
    pub fn is_passing(&self) -> bool {
        self.code.is_none_or(|code| code >= 500 || code == 429)
    }

    /// Whether a write that has failed like this may have taken effect, or still may.
    pub fn is_outcome_unknown(&self) -> bool {
        matches!(self.code, None | Some(500 | 504))
    }
}

impl From<kube::Error> for Failure {
    fn from(error: kube::Error) -> Self {
        match error {
            kube::Error::Api(status) => Self {
                code: Some(status.code),
                message: status.message,
            },
            other => Self::unanswered(format!(
                "cannot reach the API server: {}",
                anyhow::Error::new(other).root_cause()
            )),
        }
    }
}

impl std::fmt::Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&escaped(&self.message))
    }
}

impl std::error::Error for Failure {}

pub async fn get<T: DeserializeOwned>(client: &Client, path: &str) -> Result<T, Failure> {
    send(client, http::Request::get(path), Vec::new()).await
}

/// Lists all objects of a collection, which is named as for [`collection_path`].
pub async fn list<K: DeserializeOwned>(
    client: &Client,
    collection: &str,
    namespace: &str,
) -> Result<Vec<K>, Failure> {
    #[derive(Deserialize)]
    struct List<K> {
        items: Vec<K>,
    }

    let list: List<K> = get(client, &collection_path(collection, namespace)).await?;
    Ok(list.items)
}

pub async fn post<T: DeserializeOwned>(
    client: &Client,
    path: &str,
    body: &impl Serialize,
) -> Result<T, Failure> {
    post_within(TIMEOUT, client, path, body).await
}

pub async fn post_within<T: DeserializeOwned>(
    timeout: Duration,
    client: &Client,
    path: &str,
    body: &impl Serialize,
) -> Result<T, Failure> {
    let request = http::Request::post(path).header(http::header::CONTENT_TYPE, "application/json");
    send_within(
        timeout,
        client,
        request,
        serde_json::to_vec(body).map_err(Failure::unanswered)?,
    )
    .await
}

pub async fn send<T: DeserializeOwned>(
    client: &Client,
    request: http::request::Builder,
    body: Vec<u8>,
) -> Result<T, Failure> {
    send_within(TIMEOUT, client, request, body).await
}

async fn send_within<T: DeserializeOwned>(
    timeout: Duration,
    client: &Client,
    request: http::request::Builder,
    body: Vec<u8>,
) -> Result<T, Failure> {
    let answer = tokio::time::timeout(
        timeout,
        client.request_text(request.body(body).map_err(Failure::unanswered)?),
    );
    let text = answer
        .await
        .map_err(|_| Failure::unanswered("the API server does not answer"))??;
    serde_json::from_str(&text)
        .map_err(|error| Failure::unanswered(format!("cannot read the server's answer: {error}")))
}

/// A segment of a path, or a value in a query.
pub fn encoded(text: &str) -> String {
    utf8_percent_encode(text, RESERVED).to_string()
}

/// Returns the path of a collection such as `v1/pods` or `apps/v1/deployments`. An empty
/// `namespace` is all, or none.
pub fn collection_path(collection: &str, namespace: &str) -> String {
    let segments: Vec<_> = collection.split('/').map(encoded).collect();
    let (plural, version) = segments.split_last().expect("a split has a part");
    let root = if version.len() > 1 { "apis" } else { "api" };
    let scope = if namespace.is_empty() {
        String::new()
    } else {
        format!("/namespaces/{}", encoded(namespace))
    };
    format!("/{root}/{}{scope}/{plural}", version.join("/"))
}

pub fn object_path(collection: &str, namespace: &str, name: &str) -> String {
    format!(
        "{}/{}",
        collection_path(collection, namespace),
        encoded(name)
    )
}

/// The path with those parameters that are not empty.
pub fn with_query(path: &str, parameters: &[(&str, &str)]) -> String {
    let given = parameters.iter().filter(|(_, value)| !value.is_empty());
    let query = given
        .map(|(name, value)| format!("{name}={}", encoded(value)))
        .collect::<Vec<_>>()
        .join("&");
    if query.is_empty() {
        path.to_owned()
    } else {
        format!("{path}?{query}")
    }
}
