//! A Gateway with its routes, as the control plane hands it to the node agents: in a Secret, with
//! all references checked.
//!
//! Matches and filters have the form of the Gateway API, so the control plane reads them from
//! routes as they are. What the proxy does not support then fails to parse, and is never ignored.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

pub const SECRET_NAMESPACE: &str = "kube-system";
pub const SECRET_TYPE: &str = "kontiki/gateway";
pub const SECRET_KEY: &str = "gateway.json";

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Gateway {
    /// Namespace and name of the Service whose ports lead to the listeners.
    pub service: (String, String),
    /// The listeners of each port, with the most specific hostname first.
    pub ports: BTreeMap<u16, Vec<Listener>>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Listener {
    pub hostname: String,
    /// Chain and key as PEM; `None` for HTTP.
    pub certificate: Option<(String, String)>,
    /// The first one that matches applies.
    pub rules: Vec<Rule>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Rule {
    pub hostname: String,
    pub when: Match,
    pub filters: Vec<Filter>,
    pub backends: Vec<Backend>,
    pub is_grpc: bool,
    pub timeout_ms: Option<u64>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Match {
    pub path: PathMatch,
    pub method: Option<String>,
    pub headers: Vec<ValueMatch>,
    pub query_params: Vec<ValueMatch>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "type", content = "value")]
pub enum PathMatch {
    Exact(String),
    PathPrefix(String),
}

impl Default for PathMatch {
    fn default() -> Self {
        Self::PathPrefix("/".to_owned())
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "type")]
pub enum ValueMatch {
    Exact(Pair),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Pair {
    pub name: String,
    pub value: String,
}

/// `type` names the one field that is set.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Filter {
    pub r#type: String,
    pub request_header_modifier: Option<HeaderChanges>,
    pub response_header_modifier: Option<HeaderChanges>,
    pub request_redirect: Option<UrlChanges>,
    pub url_rewrite: Option<UrlChanges>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct HeaderChanges {
    pub set: Vec<Pair>,
    pub add: Vec<Pair>,
    pub remove: Vec<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct UrlChanges {
    pub scheme: Option<String>,
    pub hostname: Option<String>,
    pub port: Option<u16>,
    pub path: Option<PathChange>,
    pub status_code: Option<u16>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PathChange {
    pub replace_full_path: Option<String>,
    pub replace_prefix_match: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Backend {
    /// Namespace, name and port. `None` for an invalid reference, whose share of the requests
    /// fails.
    pub service: Option<(String, String, u16)>,
    pub weight: u64,
    pub filters: Vec<Filter>,
}

/// Whether a pattern covers a hostname or a narrower pattern. `*` stands for one or more labels,
/// and an empty pattern for any name.
pub fn covers(pattern: &str, hostname: &str) -> bool {
    match pattern.strip_prefix('*') {
        Some(parent) => hostname.len() > parent.len() && hostname.ends_with(parent),
        None => pattern.is_empty() || pattern == hostname,
    }
}
