//! The Lease that lets one `kontiki upgrade` run at a time, a dry run too.
//!
//! A command that ends in the middle leaves the Lease without a holder, for `kontiki status` to
//! report. Expiry is judged by watching the Lease, so the machines' clocks need not agree.

use std::cell::{Cell, RefCell};
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use k8s_openapi::jiff::Timestamp;
use kontiki_admin::net;
use kontiki_admin::text::print;
use kontiki_rules::text::escaped;
use kube::api::{DeleteParams, PostParams, Preconditions};
use kube::{Api, Client, ResourceExt as _};
use tokio::time::{sleep, timeout};

use super::cluster::{Cluster, POLL_INTERVAL};
use crate::commands::inspect::status::upgrade::{
    DURATION, MACHINE, NAME, NAMESPACE, RELEASE, holder, renewed_at,
};
use crate::upgrade::limits::{FIRST_HEALTH_TIMEOUT, PROGRESS_TIMEOUT};
use crate::upgrade::package::Digest;

/// This annotation identifies the holder's process: its boot, its PID namespace, and its pid.
const PROCESS: &str = "kontiki/process";
/// This annotation has the checksum of the program to which an upgrade leads. A rollback has none.
const PROGRAM: &str = "kontiki/program";
const RENEW_INTERVAL: Duration = Duration::from_secs(2);

pub struct Lock<'a> {
    cluster: &'a Cluster<'a>,
    /// Who runs this command, for an operator to read.
    holder: String,
    process: Process,
    /// What the next renewal states.
    stage: RefCell<Stage>,
    is_settled: Cell<bool>,
    /// The program of the upgrade that an earlier command has left unfinished.
    pub abandoned: Option<Digest>,
}

/// What the Lease says of the upgrade.
pub enum Stage {
    /// The Lease keeps what an abandoned upgrade has written.
    Inherited,
    /// No machine is in the middle of its upgrade.
    Idle,
    Turn {
        machine: String,
        release: String,
        program: Option<Digest>,
    },
}

#[derive(PartialEq, Eq)]
struct Process {
    /// The boot and the PID namespace in which the pid has its meaning.
    scope: String,
    pid: u32,
}

#[derive(Debug, thiserror::Error)]
pub enum Renewal {
    #[error("this command has lost its lock to {0}, and has stopped")]
    Lost(String),
    #[error("{0:#}")]
    Failed(anyhow::Error),
}

impl<'a> Lock<'a> {
    /// Takes the lock. Fails with the name of its holder if another command is running.
    pub async fn acquire(cluster: &'a Cluster<'a>) -> Result<Self> {
        let user = std::env::var("SUDO_USER").or_else(|_| std::env::var("USER"));
        let user = user.unwrap_or_else(|_| "root".to_owned());
        let process = Process::own()?;
        let mut lock = Self {
            cluster,
            holder: format!("{user} on {} (process {})", net::host_name()?, process.pid),
            process,
            stage: RefCell::new(Stage::Inherited),
            abandoned: None,
            is_settled: Cell::new(false),
        };

        loop {
            let found = lock.await_vacancy().await?;
            let mut lease = found.clone().unwrap_or_default();
            lease.metadata.name = Some(NAME.to_owned());
            lock.sign(&mut lease);

            let params = PostParams::default();
            let write = async |leases: Api<Lease>| match &found {
                Some(_) => unless_conflict(leases.replace(NAME, &params, &lease).await),
                None => unless_conflict(leases.create(&params, &lease).await),
            };
            if lock.patiently(write).await?.is_some() {
                let program = lease.annotations().get(PROGRAM);
                lock.abandoned = program.and_then(|text| Digest::parse(text).ok());
                return Ok(lock);
            }
        }
    }

    /// Returns the Lease, if it exists, once no other command is known to hold it.
    async fn await_vacancy(&self) -> Result<Option<Lease>> {
        let mut first_seen: Option<(Option<Timestamp>, Instant)> = None;
        loop {
            let read = async |leases: Api<Lease>| leases.get_opt(NAME).await;
            let Some(lease) = self.patiently(read).await? else {
                return Ok(None);
            };
            let Some(other) = holder(&lease).filter(|_| !self.holds(&lease)) else {
                return Ok(Some(lease));
            };

            let neighbour = Process::of(&lease).filter(|it| it.scope == self.process.scope);
            let is_alive = match (neighbour, first_seen) {
                (Some(process), _) => Some(process.is_alive()),
                (None, Some((first, _))) if first != renewed_at(&lease) => Some(true),
                (None, Some((_, since))) if since.elapsed() > DURATION => Some(false),
                (None, Some(_)) => None,
                (None, None) => {
                    let other = escaped(other);
                    print(format_args!(
                        "Checking whether the upgrade of {other} still runs\n"
                    ));
                    first_seen = Some((renewed_at(&lease), Instant::now()));
                    None
                }
            };

            match is_alive {
                Some(true) => bail!("another upgrade is under way, run by {}", escaped(other)),
                Some(false) => return Ok(Some(lease)),
                None => sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Renews the lock until another command has taken it, and returns that error.
    pub async fn keep(&self) -> anyhow::Error {
        loop {
            sleep(RENEW_INTERVAL).await;
            // While no server answers, nobody else can take the lock either.
            if let Err(lost @ Renewal::Lost(_)) = self.renew().await {
                return lost.into();
            }
        }
    }

    pub async fn is_lost(&self) -> bool {
        matches!(self.renew().await, Err(Renewal::Lost(_)))
    }

    /// Publishes the stage. That proves that this command still holds the lock, also after a pause
    /// of this process.
    pub async fn announce(&self, stage: Stage) -> Result<(), Renewal> {
        self.is_settled.set(false);
        self.stage.replace(stage);
        self.renew().await
    }

    /// Notes that no machine is left in the middle of its upgrade.
    pub fn settle(&self) {
        self.is_settled.set(true);
    }

    async fn renew(&self) -> Result<(), Renewal> {
        let mut outcome = Ok(());
        for server in self.cluster.apis() {
            outcome = self.renew_through(server).await;
            if !matches!(outcome, Err(Renewal::Failed(_))) {
                break;
            }
        }
        outcome
    }

    /// Reads and writes the Lease through one server, which is real work for that server.
    pub async fn renew_through(&self, server: &Client) -> Result<(), Renewal> {
        let renew = async |leases: Api<Lease>| loop {
            let found = leases.get_opt(NAME).await?;
            let mut lease = match found {
                Some(lease) if self.holds(&lease) => lease,
                other => {
                    let thief = other
                        .as_ref()
                        .and_then(holder)
                        .map(|it| escaped(it).to_string());
                    let thief = thief.unwrap_or_else(|| "another command".to_owned());
                    return Ok(Err(Renewal::Lost(thief)));
                }
            };

            self.sign(&mut lease);
            let written = leases.replace(NAME, &PostParams::default(), &lease).await;
            if unless_conflict(written)?.is_some() {
                return Ok(Ok(()));
            }
        };
        in_time(server, renew).await.map_err(Renewal::Failed)?
    }

    /// Frees the lock. If that fails, it expires.
    pub async fn release(&self) {
        let release = async |leases: Api<Lease>| {
            let found = leases.get_opt(NAME).await?;
            let Some(mut lease) = found.filter(|lease| self.holds(lease)) else {
                return Ok(());
            };

            if lease.annotations().contains_key(MACHINE) && !self.is_settled.get() {
                lease.spec.get_or_insert_default().holder_identity = None;
                leases.replace(NAME, &PostParams::default(), &lease).await?;
            } else {
                let unchanged = DeleteParams::default().preconditions(Preconditions {
                    resource_version: lease.resource_version(),
                    uid: None,
                });
                leases.delete(NAME, &unchanged).await?;
            }
            Ok(())
        };
        let _ = self.patiently(release).await;
    }

    fn holds(&self, lease: &Lease) -> bool {
        holder(lease).is_some() && Process::of(lease).as_ref() == Some(&self.process)
    }

    fn sign(&self, lease: &mut Lease) {
        lease.spec = Some(LeaseSpec {
            holder_identity: Some(self.holder.clone()),
            lease_duration_seconds: DURATION.as_secs().try_into().ok(),
            renew_time: Some(MicroTime(Timestamp::now())),
            ..LeaseSpec::default()
        });

        let annotations = lease.annotations_mut();
        let Process { scope, pid } = &self.process;
        annotations.insert(PROCESS.to_owned(), format!("{scope} {pid}"));

        let stage = self.stage.borrow();
        if !matches!(*stage, Stage::Inherited) {
            annotations.retain(|key, _| ![MACHINE, RELEASE, PROGRAM].contains(&key.as_str()));
        }
        if let Stage::Turn {
            machine,
            release,
            program,
        } = &*stage
        {
            annotations.insert(MACHINE.to_owned(), machine.clone());
            annotations.insert(RELEASE.to_owned(), release.clone());
            annotations.extend(
                program
                    .iter()
                    .map(|it| (PROGRAM.to_owned(), it.to_string())),
            );
        }
    }

    /// Tries each server in turn, and waits for a cluster whose only server is restarting.
    async fn patiently<T>(&self, work: impl AsyncFn(Api<Lease>) -> kube::Result<T>) -> Result<T> {
        let begun = Instant::now();
        for server in self.cluster.apis().cycle() {
            match in_time(server, &work).await {
                Ok(outcome) => return Ok(outcome),
                Err(why) if begun.elapsed() > FIRST_HEALTH_TIMEOUT => bail!(
                    "the cluster is not healthy: cannot take the lock for upgrades: {why:#}. See \
                     `kontiki status`"
                ),
                Err(_) => sleep(POLL_INTERVAL).await,
            }
        }
        unreachable!("this machine has a server")
    }
}

impl Process {
    fn own() -> Result<Self> {
        let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id");
        let boot = boot.context("cannot read the boot id")?;
        let namespace = Path::new("/proc/self/ns/pid").read_link();
        let namespace = namespace.context("cannot read this process's PID namespace")?;

        Ok(Self {
            scope: format!("{}/{}", boot.trim(), namespace.display()),
            pid: std::process::id(),
        })
    }

    fn of(lease: &Lease) -> Option<Self> {
        let (scope, pid) = lease.annotations().get(PROCESS)?.split_once(' ')?;
        Some(Self {
            scope: scope.to_owned(),
            pid: pid.parse().ok()?,
        })
    }

    /// The command line tells an upgrade from a zombie, and from a new owner of its pid.
    fn is_alive(&self) -> bool {
        let words = std::fs::read(format!("/proc/{}/cmdline", self.pid)).unwrap_or_default();
        words
            .split(|byte| *byte == 0)
            .any(|word| word == b"upgrade")
    }
}

async fn in_time<T>(
    server: &Client,
    work: impl AsyncFn(Api<Lease>) -> kube::Result<T>,
) -> Result<T> {
    let leases = Api::namespaced(server.clone(), NAMESPACE);
    let outcome = timeout(PROGRESS_TIMEOUT, work(leases)).await;
    let outcome = outcome.map_err(|_| anyhow!("no answer within {PROGRESS_TIMEOUT:?}"))?;
    outcome.map_err(|error| anyhow!("{}", super::cluster::Failure::from(error)))
}

/// Returns `None` if somebody else has written or deleted the Lease first.
fn unless_conflict(written: kube::Result<Lease>) -> kube::Result<Option<Lease>> {
    match written {
        Err(kube::Error::Api(status)) if matches!(status.code, 404 | 409) => Ok(None),
        written => written.map(Some),
    }
}
