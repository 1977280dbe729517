//! Finds the CSI drivers of this node, calls them, and announces them to the cluster.
//!
//! A driver's registrar listens on a socket in `plugins_registry`, and tells the driver's name and
//! its own socket. DRA drivers and some device plugins register this way too.

#![allow(clippy::disallowed_methods)]

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt as _};
use k8s_openapi::api::core::v1::Node;
use kube::api::{Patch, PatchParams, Request};
use kube::{Api, ResourceExt as _};
use prost::Message;
use serde_json::json;
use tokio::sync::Notify;
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::messages::{Capabilities, Feature, NodeInfo, PluginInfo, RegistrationStatus};
use super::{Csi, CsiError};
use crate::client::outage::warn_unless_outage;
use crate::client::recorder::{Note, Recorder};
use crate::device::Devices;
use crate::device::claims::Registration;
use crate::io::blocking_at;
use crate::io::grpc::{self, CallError};
use crate::limits::{
    API_RETRY_MAX, CSI_ANNOUNCE_INTERVAL, CSI_CALL_TIMEOUT, CSI_POLL_INTERVAL,
    CSI_REGISTRATION_TIMEOUT,
};
use crate::supervision::{Panic, contain_async};

const REGISTRATION: &str = "/pluginregistration.Registration";
const NODE: &str = "/csi.v1.Node";

/// Path and change time of a registrar's socket. A restarted registrar creates a new one.
pub(super) type Registrar = (PathBuf, i64, i64);

/// A plugin that has registered.
enum Plugin {
    Csi(Arc<Driver>),
    Device,
    Dra { _registration: Registration },
}

pub(super) struct Driver {
    name: String,
    socket: PathBuf,
    node: NodeInfo,
    features: Vec<i32>,
}

impl Driver {
    async fn connect(socket: PathBuf, plugin: PluginInfo) -> Result<Self, CsiError> {
        let is_version_1 = plugin
            .supported_versions
            .iter()
            .any(|version| version.trim_start_matches('v').starts_with("1."));
        if plugin.kind != "CSIPlugin" || !is_version_1 {
            return Err(CsiError::UnsupportedPlugin(
                plugin.kind,
                plugin.supported_versions,
            ));
        }

        let node = call(&socket, NODE, "NodeGetInfo", ()).await?;
        let Capabilities { capabilities } = call(&socket, NODE, "NodeGetCapabilities", ()).await?;
        let features = capabilities
            .into_iter()
            .filter_map(|each| Some(each.rpc?.value))
            .collect();
        Ok(Self {
            name: plugin.name,
            socket,
            node,
            features,
        })
    }

    pub(super) fn has(&self, feature: Feature) -> bool {
        self.features.contains(&(feature as i32))
    }

    pub(super) async fn call(
        &self,
        method: &str,
        request: impl Message + 'static,
    ) -> Result<(), CallError> {
        grpc::call(&self.socket, NODE, method, request, CSI_CALL_TIMEOUT).await
    }

    fn topology(&self) -> impl Iterator<Item = (&String, &String)> {
        self.node
            .accessible_topology
            .iter()
            .flat_map(|topology| &topology.segments)
    }
}

impl Csi {
    pub(super) fn driver(&self, name: &str) -> Result<Arc<Driver>, CsiError> {
        let found = self
            .drivers
            .lock()
            .values()
            .find(|driver| driver.name == name)
            .cloned();
        found.ok_or_else(|| CsiError::NoDriver(name.to_owned()))
    }

    /// Follows the drivers that come and go. Never returns.
    pub(crate) async fn follow_drivers(&self, recorder: &Recorder, devices: &Arc<Devices>) {
        // The manifests of drivers mount these.
        for dir in ["plugins_registry", "plugins", "pods"].map(|name| self.kubelet_dir.join(name)) {
            if let Err(error) = blocking_at(&dir, super::create_private).await.flatten() {
                tracing::warn!(
                    error = error.to_string(),
                    "cannot create a directory for CSI drivers"
                );
            }
        }

        let changed = Notify::new();
        tokio::join!(
            self.keep_registering(recorder, devices, &changed),
            self.keep_announcing(recorder, &changed)
        );
    }

    /// Plugins register concurrently, so that one that hangs delays no other.
    async fn keep_registering(
        &self,
        recorder: &Recorder,
        devices: &Arc<Devices>,
        changed: &Notify,
    ) {
        let attempt = |registrar: Registrar| async move {
            let registering = self.contained(recorder, register(&registrar.0, devices));
            let result = timeout(CSI_REGISTRATION_TIMEOUT, registering).await;
            let result = result.unwrap_or(Err(CsiError::RegistrationTimeout));
            (registrar, result.map_err(|error| error.to_string()))
        };
        let registry = self.kubelet_dir.join("plugins_registry");
        let mut polls = interval(CSI_POLL_INTERVAL);
        polls.set_missed_tick_behavior(MissedTickBehavior::Delay);

        let mut is_starting = true;
        let mut is_changed = true;
        let mut attempts = FuturesUnordered::new();
        let mut pending = BTreeSet::new();
        let mut results: BTreeMap<Registrar, Result<Plugin, String>> = BTreeMap::new();
        loop {
            tokio::select! {
                _ = polls.tick() => {
                    let Ok(present) = blocking_at(&registry, registrars).await else {
                        continue;
                    };
                    results.retain(|registrar, _| present.contains(registrar));
                    for registrar in present {
                        let is_due = results.get(&registrar).is_none_or(Result::is_err);
                        if is_due && pending.insert(registrar.clone()) {
                            attempts.push(attempt(registrar));
                        }
                    }
                }
                Some((registrar, result)) = attempts.next() => {
                    // An error that lasts is logged once.
                    if let Err(error) = &result
                        && !matches!(results.get(&registrar), Some(Err(last)) if last == error)
                    {
                        let socket = registrar.0.display();
                        tracing::warn!(%socket, error, "cannot register a plugin, retrying");
                    }
                    pending.remove(&registrar);
                    results.insert(registrar, result);
                }
            }

            // The first announcement waits for all drivers, or a restart would withdraw some.
            is_changed |= self.set_drivers(&results);
            is_starting &= pending.iter().any(|new| !results.contains_key(new));
            if !is_starting && std::mem::take(&mut is_changed) {
                changed.notify_one();
            }
        }
    }

    /// Takes the CSI drivers among these plugins. Returns whether they have changed.
    fn set_drivers(&self, plugins: &BTreeMap<Registrar, Result<Plugin, String>>) -> bool {
        let new = plugins
            .iter()
            .filter_map(|(registrar, plugin)| match plugin {
                Ok(Plugin::Csi(driver)) => Some((registrar.clone(), driver.clone())),
                Ok(Plugin::Device | Plugin::Dra { .. }) | Err(_) => None,
            });

        let mut drivers = self.drivers.lock();
        let old = std::mem::replace(&mut *drivers, new.collect());
        old.keys().ne(drivers.keys())
    }

    async fn keep_announcing(&self, recorder: &Recorder, changed: &Notify) {
        changed.notified().await;
        loop {
            let announced = self.contained(recorder, self.announce()).await;
            let delay = match announced.and(self.report_in_use().await) {
                Ok(()) if self.drivers.lock().is_empty() && self.pods().is_empty() => Duration::MAX,
                Ok(()) => CSI_ANNOUNCE_INTERVAL,
                Err(error) => {
                    warn_unless_outage!(
                        error = error.to_string(),
                        "cannot announce the CSI drivers, retrying"
                    );
                    API_RETRY_MAX
                }
            };
            tokio::select! {
                _ = timeout(delay, changed.notified()) => {}
                () = self.announcement_due.notified() => {}
            }
        }
    }

    /// A driver may answer anything. A panic over that is an error like any other, and an Event
    /// about the Node.
    async fn contained<T>(
        &self,
        recorder: &Recorder,
        work: impl Future<Output = Result<T, CsiError>>,
    ) -> Result<T, CsiError> {
        contain_async(work).await.unwrap_or_else(|panic| {
            let message = format!("CSI drivers: {panic}");
            let note = Note {
                is_warning: true,
                reason: Panic::REASON,
                message,
                field_path: None,
            };
            recorder.record_node(&self.node_name, note);
            Err(panic.into())
        })
    }

    /// Writes the CSINode, after the labels that it refers to.
    async fn announce(&self) -> Result<(), CsiError> {
        let drivers: BTreeMap<_, _> = self
            .drivers
            .lock()
            .values()
            .map(|driver| (driver.name.clone(), driver.clone()))
            .collect();

        let labels: BTreeMap<_, _> = drivers
            .values()
            .flat_map(|driver| driver.topology())
            .collect();
        let labels = Patch::Merge(json!({"metadata": {"labels": labels}}));
        let node = Api::<Node>::all(self.client.clone())
            .patch(&self.node_name, &PatchParams::default(), &labels)
            .await?;
        let owner =
            json!({"apiVersion": "v1", "kind": "Node", "name": self.node_name, "uid": node.uid()});

        let entries = drivers.values().map(|driver| {
            let keys: Vec<_> = driver.topology().map(|(key, _)| key).collect();
            let mut entry =
                json!({"name": driver.name, "nodeID": driver.node.node_id, "topologyKeys": keys});
            // In CSI, zero means that the driver sets no limit.
            if driver.node.max_volumes_per_node > 0 {
                entry["allocatable"] =
                    json!({"count": driver.node.max_volumes_per_node.min(i32::MAX.into())});
            }
            entry
        });
        let entries: Vec<_> = entries.collect();

        let apply = |entries: &[serde_json::Value]| {
            let object = Patch::Apply(json!({
                "apiVersion": "storage.k8s.io/v1", "kind": "CSINode",
                "metadata": {"name": self.node_name, "ownerReferences": [owner]}, "spec": {"drivers": entries},
            }));
            let path = Request::new("/apis/storage.k8s.io/v1/csinodes");
            let request = path.patch(
                &self.node_name,
                &PatchParams::apply("kubelet").force(),
                &object,
            );
            async {
                self.client
                    .request_text(request.map_err(kube::Error::BuildRequest)?)
                    .await
            }
        };

        let applied = match apply(&entries).await {
            // Entries are immutable, so one that has changed must be removed first.
            Err(kube::Error::Api(status)) if status.code == 422 => {
                apply(&[]).await.and(apply(&entries).await)
            }
            other => other,
        };
        applied.map(drop).map_err(CsiError::from)
    }
}

async fn register(socket: &Path, devices: &Arc<Devices>) -> Result<Plugin, CsiError> {
    let info: PluginInfo = call(socket, REGISTRATION, "GetInfo", ()).await?;
    let endpoint = if info.endpoint.is_empty() {
        socket.to_owned()
    } else {
        info.endpoint.clone().into()
    };
    let plugin = accept(info, endpoint, devices).await;

    // The registrar is told of a failure too.
    let error = plugin.as_ref().err().map(ToString::to_string);
    let status = RegistrationStatus {
        plugin_registered: plugin.is_ok(),
        error: error.unwrap_or_default(),
    };
    let notified = call(socket, REGISTRATION, "NotifyRegistrationStatus", status).await;

    let plugin = plugin?;
    let () = notified?;
    if let Plugin::Csi(driver) = &plugin {
        tracing::info!(driver = driver.name, "registered a CSI driver");
    }
    Ok(plugin)
}

async fn accept(
    info: PluginInfo,
    endpoint: PathBuf,
    devices: &Arc<Devices>,
) -> Result<Plugin, CsiError> {
    let versions = &info.supported_versions;
    match info.kind.as_str() {
        "DevicePlugin" => {
            devices.add_plugin(&info.name, endpoint, versions).await?;
            Ok(Plugin::Device)
        }
        "DRAPlugin" => match devices
            .claims
            .drivers
            .register(&info.name, endpoint, versions)
        {
            Some(_registration) => Ok(Plugin::Dra { _registration }),
            None => Err(CsiError::UnsupportedPlugin(info.kind, versions.clone())),
        },
        _ => Ok(Plugin::Csi(Arc::new(
            Driver::connect(endpoint, info).await?,
        ))),
    }
}

fn registrars(dir: &Path) -> Vec<Registrar> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let sockets = entries.filter_map(|entry| {
        let socket = entry
            .metadata()
            .ok()
            .filter(|found| found.file_type().is_socket())?;
        Some((entry.path(), socket.ctime(), socket.ctime_nsec()))
    });
    sockets.collect()
}

async fn call<T: Message + Default + 'static>(
    socket: &Path,
    service: &str,
    method: &str,
    request: impl Message + 'static,
) -> Result<T, CallError> {
    grpc::call(socket, service, method, request, CSI_CALL_TIMEOUT).await
}
