//! Calls the DRA drivers of this node, follows their reports of health, and deletes the
//! ResourceSlices of those that have gone.
//!
//! A driver has two instances during its rolling update. Calls go to the newest that is reachable.

#![allow(clippy::disallowed_methods)]

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use kube::Client;
use kube::api::{DeleteParams, ListParams};
use parking_lot::Mutex;
use prost::Message;
use tokio::net::UnixStream;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

use super::PrepareError;
use super::health::{Report, Reports};
use super::messages::{Claim, Device, HealthList, Prepared, Request, Response, Unprepared};
use crate::client::outage::warn_unless_outage;
use crate::io::grpc::{self, CallError};
use crate::limits::{DRA_CALL_TIMEOUT, DRA_POLL_INTERVAL, DRA_WIPE_DELAY};

/// The services are named as drivers list them when they register, with the preferred one first.
const SERVICES: [&str; 2] = ["v1.DRAPlugin", "v1beta1.DRAPlugin"];
const HEALTH_SERVICES: [&str; 2] = ["v1.DRAResourceHealth", "v1alpha1.DRAResourceHealth"];
const PREPARE: &str = "NodePrepareResources";
const UNPREPARE: &str = "NodeUnprepareResources";
const WATCH: &str = "NodeWatchResources";

pub(crate) struct Drivers {
    /// The newest first.
    instances: Mutex<Vec<Arc<Instance>>>,
    /// When to delete each driver's slices. The key `None` stands for all drivers.
    wipes: Mutex<BTreeMap<Option<String>, Instant>>,
    changed: watch::Sender<()>,
}

struct Instance {
    driver: String,
    socket: PathBuf,
    service: String,
    reports: Mutex<Reports>,
}

/// Dropping it removes the instance.
pub(crate) struct Registration {
    drivers: Arc<Drivers>,
    instance: Arc<Instance>,
    follower: Option<AbortHandle>,
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.follower.iter().for_each(AbortHandle::abort);
        self.drivers
            .instances
            .lock()
            .retain(|other| !Arc::ptr_eq(other, &self.instance));
        self.drivers.postpone_wipe(&self.instance.driver);
        self.drivers.changed.send_replace(());
    }
}

impl Drivers {
    pub(super) fn new(changed: watch::Sender<()>) -> Arc<Self> {
        Arc::new(Self {
            instances: Mutex::default(),
            // A driver may have gone while no agent ran. The others publish their slices again.
            wipes: Mutex::new([(None, Instant::now())].into()),
            changed,
        })
    }

    /// `None` if the instance has `offered` no service that the agent knows.
    pub(crate) fn register(
        self: &Arc<Self>,
        driver: &str,
        socket: PathBuf,
        offered: &[String],
    ) -> Option<Registration> {
        let is_offered = |service: &&str| offered.iter().any(|other| other == service);
        let service = SERVICES.into_iter().find(is_offered)?;
        let instance = Arc::new(Instance {
            driver: driver.to_owned(),
            socket,
            service: format!("/k8s.io.kubelet.pkg.apis.dra.{service}"),
            reports: Mutex::default(),
        });
        self.instances.lock().insert(0, instance.clone());
        self.postpone_wipe(driver);
        tracing::info!(driver, service, "registered a DRA driver");

        let follower = HEALTH_SERVICES.into_iter().find(is_offered).map(|service| {
            let following = self
                .clone()
                .follow_health(instance.clone(), format!("/{service}"));
            tokio::spawn(following).abort_handle()
        });
        Some(Registration {
            drivers: self.clone(),
            instance,
            follower,
        })
    }

    pub(super) fn require(&self, driver: &str) -> Result<(), PrepareError> {
        if self.instances_of(driver).is_empty() {
            return Err(PrepareError::NoDriver(driver.to_owned()));
        }
        Ok(())
    }

    pub(super) async fn prepare(
        &self,
        driver: &str,
        claim: &Claim,
    ) -> Result<Vec<Device>, PrepareError> {
        let Prepared { devices, error } = self.call(driver, PREPARE, claim).await?;
        if !error.is_empty() {
            return Err(PrepareError::Failed(PREPARE, claim.name.clone(), error));
        }
        Ok(devices)
    }

    pub(super) async fn unprepare(&self, driver: &str, claim: &Claim) -> Result<(), PrepareError> {
        let Unprepared { error } = self.call(driver, UNPREPARE, claim).await?;
        if !error.is_empty() {
            return Err(PrepareError::Failed(UNPREPARE, claim.name.clone(), error));
        }
        Ok(())
    }

    /// The driver's result for the claim.
    async fn call<T: Message + Default>(
        &self,
        driver: &str,
        method: &'static str,
        claim: &Claim,
    ) -> Result<T, PrepareError> {
        let mut response = Err(PrepareError::NoDriver(driver.to_owned()));
        for instance in self.instances_of(driver) {
            let result = instance.call(method, claim).await;
            let is_away = result
                .as_ref()
                .is_err_and(|error| error.code == Code::Unavailable);
            response = result.map_err(PrepareError::from);
            if !is_away {
                break;
            }
        }

        let failed = |why: String| PrepareError::Failed(method, claim.name.clone(), why);
        let result = response?
            .claims
            .remove(&claim.uid)
            .ok_or_else(|| failed("the driver has skipped it".to_owned()))?;
        T::decode(result.as_slice()).map_err(|error| failed(error.to_string()))
    }

    fn instances_of(&self, driver: &str) -> Vec<Arc<Instance>> {
        let instances = self.instances.lock();
        let own = instances.iter().filter(|other| other.driver == driver);
        own.cloned().collect()
    }

    pub(super) fn report(&self, driver: &str, device: &Device) -> Option<Report> {
        self.instances_of(driver)
            .iter()
            .find_map(|instance| instance.reports.lock().get(device))
    }

    async fn follow_health(self: Arc<Self>, instance: Arc<Instance>, service: String) {
        loop {
            let ended = self.copy_reports(&instance, &service).await;
            tracing::debug!(
                driver = instance.driver,
                ?ended,
                "no more reports of health"
            );
            *instance.reports.lock() = Reports::default();
            self.changed.send_replace(());

            if ended.is_err_and(|error| error.code == Code::Unimplemented) {
                return;
            }
            sleep(DRA_POLL_INTERVAL).await;
        }
    }

    async fn copy_reports(&self, instance: &Instance, service: &str) -> Result<(), CallError> {
        let mut lists = grpc::stream::<HealthList>(&instance.socket, service, WATCH).await?;
        loop {
            let listed = match timeout(DRA_POLL_INTERVAL, lists.message()).await {
                Ok(Ok(Some(list))) => list.devices,
                Ok(Ok(None)) => return Ok(()),
                Ok(Err(status)) => return Err(grpc::failure(WATCH, &status)),
                // The reports of a silent driver must expire too.
                Err(_) => Vec::new(),
            };
            if instance.reports.lock().update(listed, Instant::now()) {
                self.changed.send_replace(());
            }
        }
    }

    /// Keeps the scheduler from allocating devices that nobody would prepare. Never returns.
    pub(super) async fn keep_wiping_slices(&self, client: &Client, node_name: &str) {
        loop {
            // A driver that has crashed leaves its sockets behind, and so stays registered.
            let instances = self.instances.lock().clone();
            for instance in instances {
                if UnixStream::connect(&instance.socket).await.is_ok() {
                    self.postpone_wipe(&instance.driver);
                }
            }

            let now = Instant::now();
            let due: Vec<_> = self
                .wipes
                .lock()
                .extract_if(.., |_, at| *at <= now)
                .collect();
            for (driver, at) in due {
                if let Err(error) = wipe(client, node_name, driver.as_deref()).await {
                    warn_unless_outage!(%error, "cannot delete ResourceSlices, retrying");
                    self.wipes.lock().entry(driver).or_insert(at);
                }
            }
            sleep(DRA_POLL_INTERVAL).await;
        }
    }

    fn postpone_wipe(&self, driver: &str) {
        let at = Instant::now() + DRA_WIPE_DELAY;
        self.wipes.lock().insert(Some(driver.to_owned()), at);
    }
}

impl Instance {
    async fn call(&self, method: &str, claim: &Claim) -> Result<Response, CallError> {
        let request = Request {
            claims: vec![claim.clone()],
        };
        let calling = grpc::call(
            &self.socket,
            &self.service,
            method,
            request,
            DRA_CALL_TIMEOUT,
        );

        // The call's own timeout ends with the response's headers.
        let late = |_| grpc::failure(method, &Status::deadline_exceeded("no response"));
        timeout(DRA_CALL_TIMEOUT, calling).await.map_err(late)?
    }
}

async fn wipe(client: &Client, node_name: &str, driver: Option<&str>) -> kube::Result<()> {
    let mut fields = format!("spec.nodeName={node_name}");
    fields.extend(driver.map(|driver| format!(",spec.driver={driver}")));
    let request = kube::api::Request::new("/apis/resource.k8s.io/v1/resourceslices")
        .delete_collection(
            &DeleteParams::default(),
            &ListParams::default().fields(&fields),
        )
        .map_err(kube::Error::BuildRequest)?;

    match client.request_text(request).await {
        // No slice has a driver of such a name, or the server is too old to allocate devices.
        Err(kube::Error::Api(status)) if matches!(status.code, 400 | 403 | 404) => Ok(()),
        result => result.map(drop),
    }
}
