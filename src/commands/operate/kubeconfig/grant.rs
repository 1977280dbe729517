//! `--namespace`: gives the kubeconfig's user a role in one namespace.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Context, Result, ensure};
use kontiki_admin::api::{self, Failure};
use kontiki_schema::typed::{core_v1, rbac_v1};
use kube::Client;
use serde_json::{Value, json};

const RBAC: &str = "rbac.authorization.k8s.io";

pub struct Grant<'a> {
    pub user: &'a str,
    pub namespace: &'a str,
    /// A ClusterRole.
    pub role: &'a str,
}

impl Grant<'_> {
    /// Returns the name of the RoleBinding, which may have existed before.
    pub async fn bind(&self, client: &Client) -> Result<String> {
        let Self {
            user,
            namespace,
            role,
        } = self;
        // The API accepts a binding to a role that does not exist.
        require(client, "v1/namespaces", "namespace", namespace).await?;
        require(
            client,
            &format!("{RBAC}/v1/clusterroles"),
            "ClusterRole",
            role,
        )
        .await?;

        let path = api::collection_path(&format!("{RBAC}/v1/rolebindings"), namespace);
        let role_ref = json!({"apiGroup": RBAC, "kind": "ClusterRole", "name": role});
        let subjects = json!([{"apiGroup": RBAC, "kind": "User", "name": user}]);

        let list: Value = api::get(client, &path).await?;
        let mut bindings = list["items"].as_array().into_iter().flatten();
        let binding = match bindings
            .find(|it| it["roleRef"] == role_ref && it["subjects"] == subjects)
        {
            Some(existing) => existing.clone(),
            None => {
                let name = format!("{user}-{role}-").replace(['/', '%'], "-");
                let binding = json!({
                    "apiVersion": format!("{RBAC}/v1"), "kind": "RoleBinding",
                    "metadata": {"generateName": name}, "roleRef": role_ref, "subjects": subjects,
                });
                api::post(client, &path, &binding).await?
            }
        };
        Ok(rbac_v1::RoleBinding::of(&binding)
            .metadata()
            .name()
            .to_owned())
    }
}

async fn require(client: &Client, collection: &str, kind: &str, name: &str) -> Result<()> {
    let found = api::get::<Value>(client, &api::object_path(collection, "", name)).await;
    let is_absent = matches!(
        found,
        Err(Failure {
            code: Some(404),
            ..
        })
    );
    ensure!(!is_absent, "the {kind} {name} does not exist");
    Ok(found.map(drop)?)
}

/// The URLs that the servers advertise to other machines.
pub async fn advertised_servers(client: &Client) -> Result<Vec<String>> {
    let path = api::object_path("v1/endpoints", "default", "kubernetes");
    let endpoints: Value = api::get(client, &path)
        .await
        .context("cannot find the servers' addresses")?;

    let mut urls = Vec::new();
    for subset in core_v1::Endpoints::of(&endpoints).subsets() {
        let port = subset
            .ports()
            .first()
            .and_then(|port| u16::try_from(port.port()).ok());
        let addresses = subset
            .addresses()
            .iter()
            .filter_map(|it| it.ip().parse::<IpAddr>().ok());
        let sockets = addresses.filter_map(|address| Some(SocketAddr::new(address, port?)));
        urls.extend(sockets.map(|socket| format!("https://{socket}")));
    }
    ensure!(
        !urls.is_empty(),
        "no server advertises an address: name them with --servers"
    );
    Ok(urls)
}
