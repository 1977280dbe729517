//! `pods/exec`, `pods/attach` and `pods/portforward`: hands the client's connection to the node
//! agent.
//!
//! The agent speaks the protocols. This server only passes on the request, and then bytes: see
//! [`splice`].

use axum::body::Body;
use http::Request;
use http::header::{
    CONNECTION, HeaderMap, HeaderName, HeaderValue, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_PROTOCOL,
    SEC_WEBSOCKET_VERSION, UPGRADE,
};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use kontiki_auth::authorization::{Attributes, ResourceRequest};
use kontiki_kinds::admission::Operation;
use kontiki_kinds::catalog::json_fields::{items, text};
use kontiki_kinds::verbs::list::{Query, flag};
use kontiki_schema::status::ApiError;
use kontiki_schema::typed::core_v1;
use serde::Serialize;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use super::{Resources, log};
use crate::apiserver::api::ObjectKey;
use crate::apiserver::http::backends::agents::escaped;
use crate::apiserver::http::{Call, HandlerResult};

/// The headers of an upgrade, which the agent sees unchanged.
static UPGRADE_HEADERS: [HeaderName; 6] = [
    CONNECTION,
    UPGRADE,
    SEC_WEBSOCKET_KEY,
    SEC_WEBSOCKET_PROTOCOL,
    SEC_WEBSOCKET_VERSION,
    HeaderName::from_static("x-stream-protocol-version"),
];

/// The fields of `PodExecOptions`, `PodAttachOptions` and `PodPortForwardOptions`.
#[derive(Serialize)]
struct Options<'a> {
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    stdin: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    stdout: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    stderr: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    tty: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    container: Option<&'a str>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    command: Vec<&'a str>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    ports: Vec<Value>,
}

impl Resources {
    pub(crate) async fn connect(
        &self,
        call: &Call,
        key: ObjectKey<'_>,
        subresource: &str,
    ) -> HandlerResult {
        self.authorize_connect(call, key, subresource).await?;
        let mut options = options(&call.query);
        self.admit_request(call, Operation::Connect, key, subresource, &mut options)
            .await?;

        let pod = self.api.get(key).await?;
        let pod_path = format!("{}/{}", key.namespace.unwrap_or_default(), key.name);
        let path = match subresource {
            "portforward" => format!("/portForward/{pod_path}"),
            _ => format!(
                "/{subresource}/{pod_path}/{}",
                log::container(&pod, text(&options, "/container"))?
            ),
        };

        let node_name = core_v1::Pod::of(&pod).spec().node_name();
        if node_name.is_empty() {
            return Err(ApiError::bad_request(format!(
                "pod {} does not have a host assigned",
                key.name
            )));
        }
        if !is_upgrade(&call.headers) {
            // As upstream, this is the last of all reasons to refuse.
            self.backends.find_agent(node_name).await?;
            return Err(ApiError::bad_request("Upgrade request required"));
        }

        let mut request = Request::builder()
            .method(&call.method)
            .uri(format!("{path}?{}", agent_query(&options)));
        if let Some(headers) = request.headers_mut() {
            *headers = upgrade_headers(&call.headers);
        }
        let request = request.body(Body::empty()).map_err(ApiError::internal)?;
        // Errors, too, reach the client as the agent words them.
        let response = self.backends.ask_agent(node_name, request).await?;
        Ok(response.map(Body::new))
    }

    /// WebSocket clients send GET, which needs only `get`. Since 1.35, Kubernetes requires `create`
    /// from them as well, as from those that send POST.
    async fn authorize_connect(
        &self,
        call: &Call,
        key: ObjectKey<'_>,
        subresource: &str,
    ) -> Result<(), ApiError> {
        let request = ResourceRequest {
            verb: "create",
            group: &key.kind.group,
            version: &key.kind.version,
            resource: &key.kind.resource,
            subresource,
            namespace: key.namespace.unwrap_or_default(),
            name: key.name,
            fields: None,
        };
        self.gate
            .authorize(&call.user, &Attributes::Resource(request))
            .await
    }
}

pub(crate) fn is_upgrade(headers: &HeaderMap) -> bool {
    let mut values = headers
        .get_all(CONNECTION)
        .iter()
        .filter_map(|value| value.to_str().ok());
    values.any(|value| value.to_ascii_lowercase().contains("upgrade"))
}

fn upgrade_headers(headers: &HeaderMap) -> HeaderMap {
    let is_kept = |(name, _): &(&HeaderName, &HeaderValue)| UPGRADE_HEADERS.contains(name);
    headers
        .iter()
        .filter(is_kept)
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect()
}

/// Flags of `exec` and `attach`, and the kubelet's names for them.
const FLAGS: [(&str, &str); 4] = [
    ("stdin", "input"),
    ("stdout", "output"),
    ("stderr", "error"),
    ("tty", "tty"),
];

/// The query as [`Options`], which admission sees and may change.
fn options(query: &Vec<(String, String)>) -> Value {
    let values = |name: &'static str| {
        query
            .iter()
            .filter(move |(key, _)| key == name)
            .map(|(_, value)| value.as_str())
    };
    // The agent rejects a port that is not a number.
    let port = |port: &str| {
        port.parse::<u16>()
            .map_or_else(|_| json!(port), Value::from)
    };

    json!(Options {
        stdin: flag(query, "stdin"),
        stdout: flag(query, "stdout"),
        stderr: flag(query, "stderr"),
        tty: flag(query, "tty"),
        container: query.param("container"),
        command: values("command").collect(),
        ports: values("ports")
            .flat_map(|list| list.split(','))
            .map(port)
            .collect(),
    })
}

/// The options in the kubelet's words.
fn agent_query(options: &Value) -> String {
    let flags = FLAGS
        .into_iter()
        .filter(|(name, _)| options[name] == true)
        .map(|(_, flag)| format!("{flag}=1"));
    let values = |field: &str, name: &'static str| {
        items(options, field).iter().map(move |value| match value {
            Value::String(text) => format!("{name}={}", escaped(text)),
            number => format!("{name}={}", escaped(&number.to_string())),
        })
    };

    flags
        .chain(values("/command", "command"))
        .chain(values("/ports", "port"))
        .collect::<Vec<_>>()
        .join("&")
}

/// Copies between two upgraded connections until either side ends, the client's token is
/// `revoked`, or `shutdown`.
pub(crate) async fn splice(
    client: OnUpgrade,
    agent: OnUpgrade,
    revoked: impl Future<Output = ()>,
    shutdown: CancellationToken,
) {
    let copying = async {
        let (client, agent) = tokio::try_join!(client, agent).map_err(std::io::Error::other)?;
        tokio::io::copy_bidirectional(&mut TokioIo::new(client), &mut TokioIo::new(agent)).await
    };
    tokio::select! {
        copied = copying => if let Err(error) = copied {
            tracing::debug!(%error, "an upgraded connection failed");
        },
        () = revoked => {}
        () = shutdown.cancelled() => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_translated() {
        let table = [
            (
                "command=sh&command=-c&command=a b%26&container=c&stdin=true&stdout=1&stderr=false&tty=",
                "input=1&output=1&tty=1&command=sh&command=-c&command=a%20b%26",
            ),
            ("ports=80,443&ports=22", "port=80&port=443&port=22"),
        ];
        for (query, expected) in table {
            let uri = format!("/?{}", query.replace(' ', "+")).parse().unwrap();
            let query = axum::extract::Query::<Vec<(String, String)>>::try_from_uri(&uri)
                .unwrap()
                .0;
            assert_eq!(agent_query(&options(&query)), expected);
        }
    }
}
