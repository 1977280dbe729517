//! Accepts device plugins, follows their lists of devices, and calls them.

#![allow(clippy::disallowed_methods)]

use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::TryFutureExt as _;
use kontiki_rules::names::qualified_name;
use prost::Message;
use tokio::net::UnixStream;
use tokio::time::{sleep, timeout};
use tonic::Status;

use super::inventory::Plugin;
use super::messages::{
    Access, AllocateResponse, Candidates, DeviceList, Ids, IdsOfContainers, Options,
    PreferenceRequest, RegisterRequest,
};
use super::{DeviceError, Devices};
use crate::io::grpc::{self, CallError};
use crate::io::grpc_server::{self, Call, Reply};
use crate::limits::{
    DEVICE_CALL_TIMEOUT, DEVICE_PLUGIN_GRACE, DEVICE_RETRY_DELAY, DEVICE_WAIT_TIMEOUT,
};

pub(super) const VERSION: &str = "v1beta1";
const SERVICE: &str = "/v1beta1.DevicePlugin";

impl Devices {
    /// Serves `kubelet.sock`. Returns only if that is impossible, which leaves the node without
    /// plugins.
    pub(crate) async fn serve(self: &Arc<Self>) {
        let devices = self.clone();
        let route = move |call| devices.clone().route(call);
        if let Err(error) = grpc_server::serve(&self.sockets_dir, route).await {
            tracing::warn!(directory = %self.sockets_dir.display(), %error, "cannot serve device plugins");
        }
    }

    async fn route(self: Arc<Self>, call: Call) -> Reply {
        let register = |request| {
            self.register(request)
                .map_err(|error| Status::unknown(error.to_string()))
        };
        match call.uri().path() {
            "/v1beta1.Registration/Register" => grpc_server::unary(call, register).await,
            _ => grpc_server::unimplemented(&call),
        }
    }

    async fn register(self: &Arc<Self>, request: RegisterRequest) -> Result<(), DeviceError> {
        let RegisterRequest {
            version,
            endpoint,
            resource_name,
        } = request;
        let socket = self.sockets_dir.join(endpoint.trim_start_matches('/'));
        let added = self.add_plugin(&resource_name, socket, &[version]).await;
        added.inspect_err(|error| {
            let error = error.to_string();
            tracing::warn!(resource = ?resource_name, ?error, "refused a device plugin");
        })
    }

    /// Replaces the resource's previous plugin. Pods keep their devices.
    pub(crate) async fn add_plugin(
        self: &Arc<Self>,
        name: &str,
        socket: PathBuf,
        versions: &[String],
    ) -> Result<(), DeviceError> {
        check(name, versions)?;
        let options = await_options(&socket).await?;

        // So that the next agent takes the resource back from the Node's status until the plugin
        // returns.
        self.change(name, |_| {});
        self.save().await?;
        tracing::info!(resource = name, "registered a device plugin");

        let plugin = Plugin {
            socket,
            options,
            ..Plugin::default()
        };
        // Held across the spawn, so that the task finds itself registered when it first publishes.
        let mut followers = self.followers.lock();
        followers.remove(name).inspect(|previous| previous.abort());
        followers.insert(
            name.to_owned(),
            tokio::spawn(self.clone().follow(name.to_owned(), plugin)).abort_handle(),
        );
        Ok(())
    }

    async fn follow(self: Arc<Self>, name: String, mut plugin: Plugin) {
        let error = self.copy_lists(&name, &mut plugin).await.err();
        tracing::warn!(
            resource = name,
            error = ?error.map(|error| error.message),
            "a device plugin has stopped listing its devices"
        );

        // No new pod gets the devices, but they stay in the Node's capacity while the plugin may
        // only be restarting.
        plugin
            .devices
            .values_mut()
            .for_each(|is_healthy| *is_healthy = false);
        self.publish(&name, &plugin);
        sleep(DEVICE_PLUGIN_GRACE).await;
        plugin.devices.clear();
        self.publish(&name, &plugin);
    }

    async fn copy_lists(&self, name: &str, plugin: &mut Plugin) -> Result<(), CallError> {
        const METHOD: &str = "ListAndWatch";
        let mut lists = grpc::stream::<DeviceList>(&plugin.socket, SERVICE, METHOD).await?;
        while let Some(list) = lists
            .message()
            .await
            .map_err(|status| grpc::failure(METHOD, &status))?
        {
            plugin.devices = list
                .devices
                .into_iter()
                .map(|device| (device.id, device.health == "Healthy"))
                .collect();
            self.publish(name, plugin);
        }
        Ok(())
    }

    /// Does nothing in a task that has been replaced: an aborted one runs on until it next waits.
    fn publish(&self, name: &str, plugin: &Plugin) {
        let followers = self.followers.lock();
        if followers
            .get(name)
            .is_some_and(|follower| follower.id() == tokio::task::id())
        {
            self.change(name, |resource| resource.plugin = Some(plugin.clone()));
        }
    }
}

impl Plugin {
    pub(super) async fn preferred(
        &self,
        candidates: Option<Candidates>,
    ) -> Result<Vec<String>, DeviceError> {
        if !self.options.has_preferences {
            return Ok(Vec::new());
        }
        let Some(candidates) = candidates else {
            return Ok(Vec::new());
        };

        let request = PreferenceRequest {
            containers: vec![candidates],
        };
        let response: IdsOfContainers =
            call(&self.socket, "GetPreferredAllocation", request).await?;
        Ok(response
            .containers
            .into_iter()
            .next()
            .unwrap_or_default()
            .ids)
    }

    pub(super) async fn allocate(&self, ids: Vec<String>) -> Result<Access, DeviceError> {
        let request = IdsOfContainers {
            containers: vec![Ids { ids }],
        };
        let response: AllocateResponse = call(&self.socket, "Allocate", request).await?;
        let access = response
            .containers
            .into_iter()
            .next()
            .ok_or(DeviceError::EmptyResponse)?;
        access.checked()
    }

    pub(super) async fn pre_start(&self, ids: Vec<String>) -> Result<(), CallError> {
        if !self.options.pre_start_required {
            return Ok(());
        }
        call(&self.socket, "PreStartContainer", Ids { ids }).await
    }
}

fn check(name: &str, versions: &[String]) -> Result<(), DeviceError> {
    if !versions.iter().any(|version| version == VERSION) {
        return Err(DeviceError::Versions(versions.to_vec()));
    }

    let is_extended =
        name.contains('/') && !name.contains("kubernetes.io/") && !name.starts_with("requests.");
    // The name must also be valid as a key of a ResourceQuota.
    if !is_extended || qualified_name(&format!("requests.{name}")).is_some() {
        return Err(DeviceError::ResourceName(name.to_owned()));
    }
    Ok(())
}

/// A plugin may register before it serves.
async fn await_options(socket: &Path) -> Result<Options, CallError> {
    let serving = async {
        while UnixStream::connect(socket).await.is_err() {
            sleep(DEVICE_RETRY_DELAY).await;
        }
    };
    // After a timeout, the call fails with the cause.
    let _ = timeout(DEVICE_WAIT_TIMEOUT, serving).await;
    call(socket, "GetDevicePluginOptions", ()).await
}

async fn call<T: Message + Default + 'static>(
    socket: &Path,
    method: &str,
    request: impl Message + 'static,
) -> Result<T, CallError> {
    grpc::call(socket, SERVICE, method, request, DEVICE_CALL_TIMEOUT).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plugin_needs_our_version_and_an_extended_resource() {
        let versions = [VERSION.to_owned()];
        check("example.com/gpu", &versions).unwrap();
        assert!(
            check("example.com/gpu", &["v1alpha2".to_owned()])
                .unwrap_err()
                .to_string()
                .contains("v1alpha2")
        );

        for name in [
            "",
            "cpu",
            "kubernetes.io/gpu",
            "a.kubernetes.io/gpu",
            "requests.a.com/b",
            "a.com/b c",
            "a/b/c",
        ] {
            let error = check(name, &versions).unwrap_err().to_string();
            assert!(error.starts_with("the ResourceName"), "{error}");
        }
    }
}
