//! Device plugins: gives containers devices such as GPUs, through the kubelet's API `v1beta1`.
//!
//! A plugin registers and lists its devices (`plugins`), which the Node then reports as a
//! resource. A pod gets all its devices when its first container starts, and holds
//! them until it ends. `inventory` chooses them, and `access` turns the plugin's response into
//! parts of a container's plan, with `cdi` for the devices that it only names. Exporters of
//! metrics ask `pod_resources` who holds which.
//!
//! An assignment is on disk before a container uses it, so no restart of agent or plugin gives a
//! device to two pods.
//!
//! With `claims`, the scheduler chooses the devices instead, and they too arrive through `cdi`.

#![allow(clippy::disallowed_methods)]

mod access;
mod cdi;
pub(crate) mod claims;
mod inventory;
mod messages;
mod plugins;
mod pod_resources;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Container, Pod, ResourceStatus};
use kube::ResourceExt as _;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use tokio::task::AbortHandle;

pub(crate) use self::access::Additions;
use self::claims::Claims;
pub(crate) use self::inventory::Count;
use self::inventory::{Assignment, Chooser, Inventory, Plugin};
use self::messages::{Access, CdiDevice};
use self::plugins::VERSION;
use crate::io::files::Files;
use crate::io::grpc::CallError;
use crate::io::{spawn_blocking, with_path};
use crate::keyed_lock::KeyedLock;
use crate::limits::DEVICE_WAIT_TIMEOUT;
use crate::spec::{StartFailure, spec_of};

/// Why a plugin is refused, or a container cannot have its devices.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DeviceError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error(transparent)]
    Cdi(#[from] cdi::CdiError),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("the API versions {0:?} are not supported: only {VERSION} is")]
    Versions(Vec<String>),
    #[error("the ResourceName {0:?} is invalid: it must look like example.com/gpu")]
    ResourceName(String),
    #[error("no containers in the plugin's response")]
    EmptyResponse,
    #[error("the permissions {permissions:?} of {path:?}")]
    Permissions { permissions: String, path: String },
    #[error("device {0:?}: {1}")]
    Lookup(String, io::Error),
    #[error("device {0:?}: not a device node")]
    NoDeviceNode(String),
}

/// What a pod's status has to know of its devices.
#[derive(Debug, Default)]
pub(crate) struct PodDevices {
    /// A claim may still be prepared for the pod.
    pub holds_claims: bool,
    /// `allocatedResourcesStatus`, by container.
    pub health: BTreeMap<String, Vec<ResourceStatus>>,
}

impl PodDevices {
    pub(crate) fn is_empty(&self) -> bool {
        !self.holds_claims && self.health.is_empty()
    }
}

pub struct Devices {
    pub(crate) claims: Arc<Claims>,
    /// Any [`PodDevices`] may have changed.
    changed: watch::Sender<()>,
    /// Has the sockets of agent and plugins.
    sockets_dir: PathBuf,
    record: PathBuf,
    inventory: watch::Sender<Inventory>,
    /// Changes only when the Node's status has to.
    counts: watch::Sender<BTreeMap<String, Count>>,
    /// The task that follows each resource's plugin.
    followers: Mutex<BTreeMap<String, AbortHandle>>,
    /// Held from the choice of a resource's devices until they are recorded.
    assigning: KeyedLock<String>,
    /// Keeps an older inventory from overwriting a newer one.
    saving: tokio::sync::Mutex<()>,
}

impl Devices {
    /// # Errors
    /// If the record of a previous agent is unreadable.
    pub fn open(files: &Files) -> io::Result<Arc<Self>> {
        let inventory: Inventory = read_record(&files.device_record())?;
        let changed = watch::Sender::new(());

        Ok(Arc::new(Self {
            claims: Claims::open(files.claim_records(), changed.clone())?,
            changed,
            sockets_dir: files.kubelet_dir().join("device-plugins"),
            record: files.device_record(),
            counts: watch::Sender::new(inventory.counts()),
            inventory: watch::Sender::new(inventory),
            followers: Mutex::default(),
            assigning: KeyedLock::default(),
            saving: tokio::sync::Mutex::default(),
        }))
    }

    /// Reports the counts of devices, by resource name.
    pub(crate) fn counts(&self) -> watch::Receiver<BTreeMap<String, Count>> {
        self.counts.subscribe()
    }

    /// Tells when to call [`Self::of_pod`] again.
    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }

    pub(crate) fn of_pod(&self, pod: &Pod) -> PodDevices {
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();
        let health = spec_of(pod).containers.iter().filter_map(|container| {
            let mut statuses = self.inventory.borrow().health(uid, &container.name);
            statuses.extend(self.claims.health(pod, container));
            (!statuses.is_empty()).then(|| (container.name.clone(), statuses))
        });

        PodDevices {
            holds_claims: self.claims.holds(uid),
            health: health.collect(),
        }
    }

    /// Reason and message, if a new pod cannot have its devices beside the `others`.
    pub(crate) fn rejection(
        &self,
        pod: &Pod,
        others: impl FnOnce() -> Vec<Pod>,
    ) -> Option<(&'static str, String)> {
        if self.inventory.borrow().wanted_by(pod).is_empty() {
            return None;
        }

        let others = others();
        self.inventory
            .borrow()
            .shortage(pod, &others)
            .map(|why| rejection(&why))
    }

    /// Prepares the devices of a container that is about to start.
    pub(crate) async fn prepare(
        &self,
        pod: &Pod,
        container: &Container,
    ) -> Result<Additions, StartFailure> {
        let mut accesses = Vec::new();
        // All pods take resources in the same order, so two never wait for each other.
        let wanted = self.inventory.borrow().wanted_by(pod);
        for name in wanted {
            let (plugin, mut held) = Box::pin(self.assign(&name, pod)).await?;
            let Some(Assignment { ids, access }) = held.remove(&container.name) else {
                continue;
            };
            Box::pin(plugin.pre_start(ids))
                .await
                .map_err(|error| StartFailure::Config(error.message))?;
            accesses.push(access);
        }

        for granted in self.claims.granted(pod, container) {
            let ids = granted
                .devices
                .into_iter()
                .flat_map(|(_, device)| device.cdi_ids);
            accesses.push(Access {
                cdi_devices: ids.map(|name| CdiDevice { name }).collect(),
                ..Access::default()
            });
        }

        if accesses.is_empty() {
            return Ok(Additions::default());
        }
        let resolve = move || {
            accesses.iter().try_for_each(make_missing_host_paths)?;
            Additions::resolve(&accesses, &cdi::DIRECTORIES.map(PathBuf::from))
        };
        spawn_blocking(resolve)
            .await
            .unwrap_or_else(|error| Err(io::Error::other(error).into()))
            .map_err(|error| StartFailure::Create(error.to_string()))
    }

    /// Frees the devices of a pod whose containers are gone, and begins to unprepare its claims.
    pub(crate) async fn release(&self, pod_uid: &str) {
        self.claims.release(pod_uid);

        let has_held = self.inventory.send_if_modified(|inventory| {
            inventory
                .resources
                .values_mut()
                .filter_map(|resource| resource.holders.remove(pod_uid))
                .count()
                > 0
        });

        // The next agent would release them again.
        if has_held && let Err(error) = self.save().await {
            tracing::warn!(
                pod = pod_uid,
                error = error.to_string(),
                "cannot record that devices are free"
            );
        }
    }

    /// The uids of pods that hold devices.
    pub(crate) fn pods(&self) -> BTreeSet<String> {
        self.inventory
            .borrow()
            .resources
            .values()
            .flat_map(|resource| resource.holders.keys().cloned())
            .chain(self.claims.pods())
            .collect()
    }

    /// The resource's plugin, and the devices of the pod's containers. The first call chooses them.
    async fn assign(
        &self,
        name: &str,
        pod: &Pod,
    ) -> Result<(Plugin, BTreeMap<String, Assignment>), StartFailure> {
        let mut changes = self.inventory.subscribe();
        let is_possible =
            |inventory: &Inventory| inventory.resources[name].obstacle(name, pod).is_none();
        // A timeout is no error here: the check under the lock reports the obstacle.
        let _ = tokio::time::timeout(DEVICE_WAIT_TIMEOUT, async {
            changes.wait_for(is_possible).await.is_ok()
        })
        .await;

        let _assigning = self.assigning.lock(name.to_owned()).await;
        let uid = pod.uid().unwrap_or_default();
        let resource = self.inventory.borrow().resources[name].clone();
        if let Some(obstacle) = resource.obstacle(name, pod) {
            return Err(StartFailure::Config(obstacle));
        }
        let plugin = resource
            .plugin
            .clone()
            .expect("invariant: a missing plugin is an obstacle");
        if let Some(held) = resource.holders.get(&uid) {
            return Ok((plugin, held.clone()));
        }

        let mut chooser = Chooser::new(resource.free());
        let mut held = BTreeMap::new();
        let rejected = |error: DeviceError| {
            let (reason, message) = rejection(&error.to_string());
            StartFailure::Rejected { reason, message }
        };

        for (kind, container, count) in inventory::requests(pod, name) {
            let preferred = plugin
                .preferred(chooser.candidates(count))
                .await
                .map_err(rejected)?;
            let ids = chooser.take(kind, count, &preferred);
            let access = plugin.allocate(ids.clone()).await.map_err(rejected)?;
            held.insert(container.to_owned(), Assignment { ids, access });
        }

        self.change(name, |resource| {
            drop(resource.holders.insert(uid.clone(), held.clone()))
        });
        // No container may use a device whose assignment the next agent would not know.
        if let Err(error) = self.save().await {
            self.change(name, |resource| drop(resource.holders.remove(&uid)));
            return Err(StartFailure::Create(format!(
                "cannot record the pod's devices: {error}"
            )));
        }
        Ok((plugin, held))
    }

    /// Resources are added here, and never removed.
    fn change(&self, name: &str, change: impl FnOnce(&mut inventory::Resource)) {
        self.inventory.send_modify(|inventory| {
            change(inventory.resources.entry(name.to_owned()).or_default());
            let new = inventory.counts();
            self.counts
                .send_if_modified(|counts| std::mem::replace(counts, new) != *counts);
        });
        self.changed.send_replace(());
    }

    async fn save(&self) -> io::Result<()> {
        let _saving = self.saving.lock().await;
        let bytes = serde_json::to_vec(&*self.inventory.borrow())?;
        write_record(&self.record, bytes).await
    }
}

/// As containerd does.
fn make_missing_host_paths(access: &Access) -> io::Result<()> {
    let paths = access
        .mounts
        .iter()
        .map(|mount| Path::new(&mount.host_path));
    paths
        .filter(|path| path.is_absolute() && !path.exists())
        .try_for_each(|path| std::fs::create_dir_all(path).map_err(|error| with_path(path, error)))
}

fn read_record<T: DeserializeOwned + Default>(path: &Path) -> io::Result<T> {
    match std::fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(T::default()),
        bytes => bytes
            .and_then(|bytes| Ok(serde_json::from_slice(&bytes)?))
            .map_err(|error| with_path(path, error)),
    }
}

async fn write_record(path: &Path, bytes: Vec<u8>) -> io::Result<()> {
    let path = path.to_owned();
    let write = move || {
        kontiki_data_dir::durable::write(&path, &bytes).map_err(|error| with_path(&path, error))
    };
    spawn_blocking(write).await.map_err(io::Error::other)?
}

/// Reason and message, in a kubelet's words.
fn rejection(why: &str) -> (&'static str, String) {
    (
        "UnexpectedAdmissionError",
        format!("Pod was rejected: Allocate failed due to {why}, which is unexpected"),
    )
}
