//! Dynamic resource allocation on the node: drivers prepare the ResourceClaims of its pods.
//!
//! The scheduler has chosen the devices. Before a pod's sandbox is created, the `drivers` of each
//! claim prepare them, and name the CDI devices for the containers. After the claim's last pod they
//! unprepare them. Meanwhile they report their `health`.
//!
//! A pod is in the `records` on disk before a driver is called for it, and until the driver has
//! confirmed the end. So no crash leaves a device prepared. Calls hold only their claim's lock.

#![allow(clippy::disallowed_methods)]

mod drivers;
mod health;
mod messages;
mod records;

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Container, Pod, ResourceStatus};
use kontiki_rules::devices::{ClaimName, claim_name, claim_names, entries};
use kube::{Client, ResourceExt as _};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

pub(crate) use self::drivers::{Drivers, Registration};
pub(super) use self::records::Granted;
use self::records::{Record, Records, State};
use crate::client::api_backoff::retry;
use crate::client::pod_api::{ApiFailure, PodApi};
use crate::io::grpc::CallError;
use crate::keyed_lock::KeyedLock;

/// Why a claim is not prepared or unprepared. Users search Events for a kubelet's words.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PrepareError {
    #[error("the ResourceClaim for {0:?} is not created yet")]
    NotCreated(String),
    #[error("ResourceClaim {0} does not exist")]
    NotFound(String),
    #[error("fetch ResourceClaim {0}: {1}")]
    Fetch(String, ApiFailure),
    #[error("ResourceClaim {0} was not created for the pod")]
    NotOwned(String),
    #[error("the pod is not allowed to use ResourceClaim {0}: it is not reserved for it")]
    NotReserved(String),
    #[error("old ResourceClaim with same name {0} and different UID {1} still exists")]
    Replaced(String, String),
    #[error("ResourceClaim {0} is being unprepared")]
    Unpreparing(String),
    #[error("DRA driver {0} is not registered")]
    NoDriver(String),
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("{0} failed for ResourceClaim {1}: {2}")]
    Failed(&'static str, String, String),
    #[error("cannot record the claim: {0}")]
    Record(#[from] io::Error),
}

pub(crate) struct Claims {
    pub drivers: Arc<Drivers>,
    path: PathBuf,
    records: Mutex<Records>,
    /// Held during a change of the records.
    saving: tokio::sync::Mutex<()>,
    /// The locks are by [`Record::key`]. One is held while its claim's drivers are called.
    calling: KeyedLock<String>,
    changed: watch::Sender<()>,
    /// Ends the retries of [`Self::release`] with the agent.
    stopped: CancellationToken,
}

/// Whether the pod needs any claim.
pub(crate) fn has_claims(pod: &Pod) -> bool {
    entries(pod).next().is_some() || claim_names(pod).next().is_some()
}

impl Claims {
    /// Tells `changed` of all that may alter a pod's status.
    pub(super) fn open(path: PathBuf, changed: watch::Sender<()>) -> io::Result<Arc<Self>> {
        Ok(Arc::new(Self {
            drivers: Drivers::new(changed.clone()),
            records: Mutex::new(super::read_record(&path)?),
            path,
            saving: tokio::sync::Mutex::default(),
            calling: KeyedLock::default(),
            changed,
            stopped: CancellationToken::new(),
        }))
    }

    /// Runs as long as the agent.
    pub(crate) async fn serve(&self, client: &Client, node_name: &str) {
        let _stop = self.stopped.clone().drop_guard();
        self.drivers.keep_wiping_slices(client, node_name).await;
    }

    /// Prepares all claims of a pod, also those that no container uses.
    pub(crate) async fn prepare(
        &self,
        api: &dyn PodApi,
        pod: &Pod,
        has_run: bool,
    ) -> Result<(), PrepareError> {
        use PrepareError::{NotCreated, NotFound, NotReserved};

        let uid = pod.uid().unwrap_or_default();
        let wanted = match fetch(api, pod).await {
            // An older release has started the pod without devices. It will never get any.
            Err(NotCreated(_) | NotFound(_) | NotReserved(_)) if has_run && !self.holds(&uid) => {
                return Ok(());
            }
            wanted => wanted?,
        };

        // Once on record, the pod cannot end without its drivers.
        for driver in wanted.iter().flat_map(Record::drivers) {
            self.drivers.require(driver)?;
        }
        for record in wanted {
            self.prepare_one(record, &uid).await?;
        }
        Ok(())
    }

    async fn prepare_one(&self, wanted: Record, pod_uid: &str) -> Result<(), PrepareError> {
        let _calling = self.calling.lock(wanted.key()).await;
        let mut record = self.records.lock().joined(wanted, pod_uid)?;
        self.save(record.clone()).await?;
        if record.state == State::Prepared {
            return Ok(());
        }

        let mut prepared = record.devices.clone();
        for driver in record.drivers() {
            let devices = self.drivers.prepare(driver, &record.claim).await?;
            prepared.insert(driver.to_owned(), devices);
        }

        record.devices = prepared;
        record.state = State::Prepared;
        Ok(self.save(record).await?)
    }

    /// Takes a pod whose containers are gone off its claims. That goes on in the background, so
    /// that a driver keeps nothing else of the pod in use.
    pub(super) fn release(self: &Arc<Self>, pod_uid: &str) {
        for key in self.records.lock().of_pod(pod_uid).map(Record::key) {
            let claims = self.clone();
            let uid = pod_uid.to_owned();
            tokio::spawn(async move {
                let leaving = retry("unprepare a ResourceClaim", || claims.leave(&key, &uid));
                claims.stopped.run_until_cancelled(leaving).await;
            });
        }
    }

    async fn leave(&self, key: &str, pod_uid: &str) -> Result<(), PrepareError> {
        let _calling = self.calling.lock(key.to_owned()).await;
        let Some(record) = self.records.lock().begin_leaving(key, pod_uid) else {
            return Ok(());
        };

        if record.pods.is_empty() {
            for driver in record.drivers() {
                self.drivers.unprepare(driver, &record.claim).await?;
            }
        }
        Ok(self.save(record).await?)
    }

    /// Memory changes only after the disk has.
    async fn save(&self, record: Record) -> io::Result<()> {
        let _saving = self.saving.lock().await;
        let mut next = self.records.lock().clone();
        if !next.set(record.clone()) {
            return Ok(());
        }

        super::write_record(&self.path, serde_json::to_vec(&next)?).await?;
        self.records.lock().set(record);
        self.changed.send_replace(());
        Ok(())
    }

    /// Whether a claim may be prepared for the pod.
    pub(crate) fn holds(&self, pod_uid: &str) -> bool {
        self.records.lock().of_pod(pod_uid).next().is_some()
    }

    /// Waits for the end of [`Self::release`].
    pub(crate) async fn released(&self, pod_uid: &str) {
        let mut changes = self.changed.subscribe();
        while self.holds(pod_uid) && changes.changed().await.is_ok() {}
    }

    pub(super) fn pods(&self) -> BTreeSet<String> {
        self.records.lock().pods()
    }

    pub(super) fn granted(&self, pod: &Pod, container: &Container) -> Vec<Granted> {
        self.records.lock().granted(pod, container)
    }

    pub(super) fn health(&self, pod: &Pod, container: &Container) -> Vec<ResourceStatus> {
        health::statuses(self.granted(pod, container), |driver, device| {
            self.drivers.report(driver, device)
        })
    }
}

/// The pod's claims, if it may use all of them.
async fn fetch(api: &dyn PodApi, pod: &Pod) -> Result<Vec<Record>, PrepareError> {
    if let Some(entry) = entries(pod).find(|entry| claim_name(pod, entry) == ClaimName::Pending) {
        return Err(PrepareError::NotCreated(entry.name.clone()));
    }

    let namespace = pod.namespace().unwrap_or_default();
    let names: BTreeSet<&str> = claim_names(pod).collect();
    let mut records = Vec::new();
    for name in names {
        let claim = api
            .resource_claim(&namespace, name)
            .await
            .map_err(|error| PrepareError::Fetch(name.to_owned(), error))?
            .ok_or_else(|| PrepareError::NotFound(name.to_owned()))?;
        records.push(Record::of(&claim, pod)?);
    }
    Ok(records)
}
