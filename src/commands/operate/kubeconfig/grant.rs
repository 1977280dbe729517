//! `--namespace`: gives the kubeconfig's user a role in one namespace.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Context, Result, bail, ensure};
use k8s_openapi::api::rbac::v1::{RoleBinding, RoleRef, Subject};
use kontiki_admin::api;
use kontiki_schema::typed::core_v1;
use kube::api::ObjectMeta;
use kube::{Client, ResourceExt as _};
use serde_json::Value;

const RBAC: &str = "rbac.authorization.k8s.io";

pub struct Grant<'a> {
    pub user: &'a str,
    pub namespace: &'a str,
    /// The name of a ClusterRole.
    pub role: &'a str,
}

impl Grant<'_> {
    /// Creates the RoleBinding unless an equal binding exists, and returns its name.
    pub async fn bind(&self, client: &Client) -> Result<String> {
        require(client, "v1/namespaces", "namespace", self.namespace).await?;
        // The API would accept a binding to a role that does not exist.
        let roles = format!("{RBAC}/v1/clusterroles");
        require(client, &roles, "ClusterRole", self.role).await?;

        let wanted = self.binding();
        let collection = format!("{RBAC}/v1/rolebindings");
        let bindings: Vec<RoleBinding> = api::list(client, &collection, self.namespace).await?;
        let existing = bindings
            .iter()
            .find(|it| it.role_ref == wanted.role_ref && it.subjects == wanted.subjects);
        if let Some(existing) = existing {
            return Ok(existing.name_any());
        }

        let path = api::collection_path(&collection, self.namespace);
        let created: RoleBinding = api::post(client, &path, &wanted).await?;
        Ok(created.name_any())
    }

    fn binding(&self) -> RoleBinding {
        let prefix = format!("{}-{}-", self.user, self.role).replace(['/', '%'], "-");
        RoleBinding {
            metadata: ObjectMeta {
                generate_name: Some(prefix),
                ..ObjectMeta::default()
            },
            role_ref: RoleRef {
                api_group: Some(RBAC.to_owned()),
                kind: "ClusterRole".to_owned(),
                name: self.role.to_owned(),
            },
            subjects: Some(vec![Subject {
                api_group: Some(RBAC.to_owned()),
                kind: "User".to_owned(),
                name: self.user.to_owned(),
                namespace: None,
            }]),
        }
    }
}

/// Fails unless a cluster-wide object exists.
async fn require(client: &Client, collection: &str, kind: &str, name: &str) -> Result<()> {
    match api::get::<Value>(client, &api::object_path(collection, "", name)).await {
        Ok(_) => Ok(()),
        Err(failure) if failure.code == Some(404) => bail!("the {kind} {name} does not exist"),
        Err(failure) => Err(failure.into()),
    }
}

/// Returns the URLs that the servers advertise to other machines.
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
