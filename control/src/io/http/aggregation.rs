//! API groups that other servers serve: an APIService with a Service sends the requests of its group and version there.
//!
//! The other server trusts this one to have authenticated the user, whom it names in headers. It finds the authority of
//! our certificate in the ConfigMap `extension-apiserver-authentication`.

use axum::body::Body;
use futures::future::join_all;
use http::header::{AUTHORIZATION, HeaderMap, HeaderName, HeaderValue};
use http::{Request, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use kontiki_kinds::catalog::json_fields::{flag, items, text};
use kontiki_kinds::catalog::{Context, User, kind};
use kontiki_kinds::verbs::{Target, group_version, meta};
use kontiki_schema::status::ApiError;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use super::outgoing::Destination;
use super::{Call, HandlerResult, HttpServer};
use crate::authentication::user::APISERVER;
use crate::io::api::{ObjectKey, WriteOptions};
use crate::limits;

const GROUP: &str = "apiregistration.k8s.io";

/// Resources of an aggregated group-version, as its server lists them.
#[derive(Clone, Debug)]
pub(super) struct Remote {
    pub(super) group: String,
    pub(super) version: String,
    /// An `APIResourceList`, or why it could not be read.
    pub(super) resources: Result<Value, String>,
}

impl HttpServer {
    /// The APIServices that name a Service.
    fn remote_services(&self) -> Vec<Value> {
        let all = self.inner.api.cache(kind(GROUP, "apiservices")).all();
        all.iter().map(|entry| entry.object()).filter(|service| service["spec"]["service"].is_object()).collect()
    }

    /// The APIService that serves a group and version elsewhere.
    pub(super) fn aggregated(&self, group: &str, version: &str) -> Option<Value> {
        if group.is_empty() {
            return None;
        }
        let entry = self.inner.api.cache(kind(GROUP, "apiservices")).get(&format!("{version}.{group}"))?;
        Some(entry.object()).filter(|service| service["spec"]["service"].is_object())
    }

    /// Forwards a request to the server of an APIService.
    pub(super) async fn forward(&self, service: &Value, call: Call, body: Body) -> HandlerResult {
        let path = call.uri.path_and_query().map_or("/", |path| path.as_str());
        let mut request = Request::builder().method(&call.method).uri(path).body(body).map_err(ApiError::internal)?;
        *request.headers_mut() = call.headers;
        request.headers_mut().remove(AUTHORIZATION);
        name_user(request.headers_mut(), &call.user);
        let unavailable = |why: String| ApiError::unavailable(format!("error trying to reach service: {why}"), 1);
        let destination = destination(service).map_err(unavailable)?;
        Ok(self.send_out(&destination, request).await.map_err(unavailable)?.map(Body::new))
    }

    /// Discovery of all aggregated group-versions. Servers that do not answer in time are listed without resources.
    pub(super) async fn remote_groups(&self) -> Vec<Remote> {
        let services = self.remote_services();
        join_all(services.iter().map(|service| self.discover(service))).await
    }

    async fn discover(&self, service: &Value) -> Remote {
        let (group, version) = (text(service, "/spec/group").to_owned(), text(service, "/spec/version").to_owned());
        let asked =
            tokio::time::timeout(limits::AGGREGATED_DISCOVERY_TIMEOUT, self.list_resources(service, &group, &version));
        let resources = asked.await.unwrap_or_else(|_| Err("timed out".to_owned()));
        Remote { group, version, resources }
    }

    async fn list_resources(&self, service: &Value, group: &str, version: &str) -> Result<Value, String> {
        let path = format!("/apis/{}", group_version(group, version));
        let mut request = Request::get(path).body(Body::empty()).map_err(|error| error.to_string())?;
        name_user(request.headers_mut(), &User::new(APISERVER, vec!["system:masters".to_owned()]));
        let response = self.send_out(&destination(service)?, request).await?;
        let status = response.status();
        let limited = Limited::new(response.into_body(), limits::REQUEST_BODY_SIZE_MAX);
        let bytes = limited.collect().await.map_err(|error| error.to_string())?.to_bytes();
        if status != StatusCode::OK {
            return Err(format!("bad status from /apis/{}: {status}", group_version(group, version)));
        }
        serde_json::from_slice(&bytes).map_err(|error| error.to_string())
    }

    /// Keeps the condition `Available` of remote APIServices up to date.
    pub async fn watch_availability(self) {
        let mut tick = tokio::time::interval(limits::AVAILABILITY_INTERVAL);
        loop {
            tokio::select! {
                () = self.inner.shutdown.cancelled() => return,
                _ = tick.tick() => {}
            }
            for service in self.remote_services() {
                let remote = self.discover(&service).await;
                if let Err(error) = self.report(&service, &remote).await {
                    tracing::debug!(%error, "cannot update the status of an APIService");
                }
            }
        }
    }

    async fn report(&self, service: &Value, remote: &Remote) -> Result<(), ApiError> {
        let (status, reason, message) = match &remote.resources {
            Ok(_) => ("True", "Passed", "all checks passed".to_owned()),
            Err(why) => ("False", "FailedDiscoveryCheck", format!("failing or missing response: {why}")),
        };
        let is_current = |condition: &Value| {
            condition["type"] == "Available"
                && condition["status"] == status
                && condition["message"] == message.as_str()
        };
        if items(service, "/status/conditions").iter().any(is_current) {
            return Ok(());
        }
        let key = ObjectKey { kind: kind(GROUP, "apiservices"), namespace: None, name: meta(service, "name") };
        let options =
            WriteOptions { subresource: "status".to_owned(), ..WriteOptions::of(User::new(APISERVER, Vec::new())) };
        let edit = |old: &Value, ctx: &Context| {
            let mut new = old.clone();
            new["status"] = json!({"conditions": [{
                "type": "Available", "status": status, "reason": reason, "message": message, "lastTransitionTime": ctx.now,
            }]});
            Ok(new)
        };
        self.inner.api.modify(key, Target::Status, &options, edit).await.map(drop)
    }
}

fn destination(service: &Value) -> Result<Destination, String> {
    let spec = &service["spec"];
    let config = json!({"service": spec["service"], "caBundle": spec["caBundle"].as_str().unwrap_or_default()});
    Destination::aggregated(&config, !flag(spec, "/insecureSkipTLSVerify"))
}

/// Replaces the headers that name the user. A client must not choose them.
fn name_user(headers: &mut HeaderMap, user: &User) {
    let is_ours = |name: &HeaderName| ["x-remote-", "impersonate-"].iter().any(|ours| name.as_str().starts_with(ours));
    let sent: Vec<HeaderName> = headers.keys().filter(|name| is_ours(name)).cloned().collect();
    sent.iter().for_each(|name| drop(headers.remove(name)));
    if let Ok(name) = HeaderValue::from_str(&user.name) {
        headers.insert("x-remote-user", name);
    }
    for group in user.groups.iter().filter_map(|group| HeaderValue::from_str(group).ok()) {
        headers.append("x-remote-group", group);
    }
    for (key, values) in &user.extra {
        let name = format!("x-remote-extra-{}", utf8_percent_encode(key, NON_ALPHANUMERIC));
        let Ok(name) = HeaderName::try_from(name) else { continue };
        for value in values.iter().filter_map(|value| HeaderValue::from_str(value).ok()) {
            headers.append(&name, value);
        }
    }
}

impl Remote {
    /// The group-version in aggregated discovery.
    #[must_use]
    pub(super) fn aggregated(&self) -> Value {
        let Ok(list) = &self.resources else {
            return json!({"version": self.version, "resources": [], "freshness": "Stale"});
        };
        let all = items(list, "/resources");
        let kind_of = |resource: &Value| {
            let or = |field: &str, default: &str| match text(resource, field) {
                "" => default.to_owned(),
                value => value.to_owned(),
            };
            json!({"group": or("/group", &self.group), "version": or("/version", &self.version), "kind": resource["kind"]})
        };
        let main = all.iter().filter(|resource| !text(resource, "/name").contains('/'));
        let resources: Vec<Value> = main
            .map(|resource| {
                let prefix = format!("{}/", text(resource, "/name"));
                let parts = all.iter().filter_map(|part| Some((text(part, "/name").strip_prefix(&prefix)?, part)));
                let parts: Vec<Value> = parts
                    .map(|(name, part)| json!({"subresource": name, "responseKind": kind_of(part), "verbs": part["verbs"]}))
                    .collect();
                json!({
                    "resource": resource["name"],
                    "responseKind": kind_of(resource),
                    "scope": if flag(resource, "/namespaced") { "Namespaced" } else { "Cluster" },
                    "singularResource": resource["singularName"],
                    "verbs": resource["verbs"],
                    "shortNames": items(resource, "/shortNames"),
                    "categories": items(resource, "/categories"),
                    "subresources": parts,
                })
            })
            .collect();
        json!({"version": self.version, "resources": resources, "freshness": "Current"})
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_cannot_name_the_user() {
        let mut headers = HeaderMap::new();
        headers.insert("x-remote-user", HeaderValue::from_static("root"));
        headers.insert("x-remote-extra-a", HeaderValue::from_static("b"));
        name_user(&mut headers, &User::new("ann", vec!["dev".to_owned()]));
        assert_eq!(
            (headers.len(), &headers["x-remote-user"], &headers["x-remote-group"]),
            (2, &HeaderValue::from_static("ann"), &HeaderValue::from_static("dev"))
        );
    }

    #[test]
    fn resources_are_listed_with_their_subresources() {
        let resources = json!({"resources": [
            {"name": "pods", "singularName": "pod", "namespaced": true, "kind": "PodMetrics", "verbs": ["get", "list"]},
            {"name": "pods/log", "kind": "Log", "verbs": ["get"]},
        ]});
        let remote = Remote { group: "m.io".to_owned(), version: "v1".to_owned(), resources: Ok(resources) };
        let found = remote.aggregated();
        assert_eq!(
            found["resources"][0]["responseKind"],
            json!({"group": "m.io", "version": "v1", "kind": "PodMetrics"})
        );
        assert_eq!(found["resources"][0]["subresources"][0]["subresource"], "log");
        let stale = Remote { resources: Err("gone".to_owned()), ..remote };
        assert_eq!(stale.aggregated()["freshness"], "Stale");
    }
}
