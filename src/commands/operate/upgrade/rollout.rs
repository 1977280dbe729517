//! Takes one machine through its upgrade: stages the program, tries it, and gives the verdict.
//!
//! A machine with a server and an agent of their own restarts one after the other, and installs the
//! program only when both are healthy with it.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read as _;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use k8s_openapi::jiff::Timestamp;
use kontiki_admin::text::print;
use kontiki_rules::text::escaped;

use super::cluster::{Cluster, Failure, POLL_INTERVAL};
use super::plan::{Machine, Part, Role, Service};
use super::source::Package;
use crate::upgrade::limits::{CHUNK_BYTES, OUTCOME_TIMEOUT, STEADY_DURATION};
use crate::upgrade::message::{Progress, Release, Request, Runs, Standing, Verdict};

const CUT_SHORT: &str = "the trial was cut short, as by a reboot";

pub struct Rollout<'a> {
    pub cluster: &'a Cluster<'a>,
    pub package: &'a Package,
    /// Each service gets this long to become healthy.
    pub timeout: Duration,
}

/// When each node has last renewed its Lease.
type Heartbeats = BTreeMap<Part, Option<Timestamp>>;

impl Rollout<'_> {
    pub async fn stage(&self, machine: &Machine) -> Result<()> {
        let request = Request::Stage {
            package: self.package.digest.clone(),
            program: self.package.program.clone(),
        };

        let mut version = String::new();
        for service in &machine.services {
            self.upload(service.contact()).await?;
            let release: Release = self.cluster.call(service.contact(), &request, &[]).await?;
            version = release.version;
        }
        show(machine, &format!("can run {version}"));
        Ok(())
    }

    pub async fn discard(&self, machine: &Machine) {
        for service in &machine.services {
            let discarded = self
                .cluster
                .call::<()>(service.contact(), &Request::Discard, &[]);
            if let Err(failure) = discarded.await {
                show(
                    machine,
                    &format!("keeps the staged program until the next upgrade: {failure}"),
                );
            }
        }
    }

    /// The program must be staged.
    pub async fn upgrade(&self, machine: &Machine) -> Result<()> {
        let begun = Instant::now();
        let outcome = match self.try_all(machine).await {
            Ok(()) => self.keep(machine).await,
            Err(why) => Err(self.revert(machine, why).await),
        };

        outcome.map_err(|why| {
            anyhow!(
                "the upgrade has stopped at {}: {why:#}\nRun the command again to resume.",
                machine.name
            )
        })?;
        show(
            machine,
            &format!("upgraded in {} s", begun.elapsed().as_secs()),
        );
        Ok(())
    }

    async fn upload(&self, part: &Part) -> Result<()> {
        let mut file = File::open(&self.package.file)?;
        let mut offset = 0;
        loop {
            let mut chunk = Vec::with_capacity(CHUNK_BYTES);
            (&mut file)
                .take(CHUNK_BYTES as u64)
                .read_to_end(&mut chunk)?;
            self.cluster
                .call::<()>(part, &Request::Upload { offset }, &chunk)
                .await?;

            if chunk.len() < CHUNK_BYTES {
                return Ok(());
            }
            offset += chunk.len() as u64;
        }
    }

    async fn try_all(&self, machine: &Machine) -> Result<()> {
        for (at, service) in machine.services.iter().enumerate() {
            if !service.is_on_trial() {
                show(
                    machine,
                    &format!("restarting {} with the new program", roles(service)),
                );
                self.start_trial(service, machine.services.len() - at)
                    .await?;
            }
            self.await_steady(&machine.services[..=at], Runs::Staged)
                .await?;
        }
        Ok(())
    }

    /// The verdict comes once `trials` services, this one among them, have become healthy.
    async fn start_trial(&self, service: &Service, trials: usize) -> Result<()> {
        // The guard waits a little longer than this command, which knows the better reason.
        let timeout = self.timeout.saturating_mul(u32::try_from(trials)?);
        let request = Request::Try {
            program: self.package.program.clone(),
            timeout: timeout.saturating_add(STEADY_DURATION),
        };

        match self.cluster.call(service.contact(), &request, &[]).await {
            // The restart may have overtaken the answer.
            Ok(()) | Err(Failure::Unanswered(_)) => Ok(()),
            Err(refusal) => Err(refusal.into()),
        }
    }

    async fn keep(&self, machine: &Machine) -> Result<()> {
        show(machine, "is healthy: installing the new program");
        for service in &machine.services {
            if let Some(why) = self.conclude(service, Verdict::Keep).await?.failure {
                let reason = anyhow!("{why}");
                return Err(self.revert(machine, reason).await);
            }
        }

        // A reboot just before the verdict has ended the trial without a word.
        let installed = self.describe(&machine.services[0]).await?.installed;
        ensure!(installed == self.package.program, CUT_SHORT);

        // A rename keeps the running file. In the other cases, the service has restarted again.
        let is_renamed = |service: &Service| {
            service.standing.owner.is_none() && service.standing.installed != self.package.program
        };
        if machine.services.iter().all(is_renamed) {
            let checked = self.check(&machine.services, Runs::Installed).await;
            if checked.is_ok() {
                return Ok(());
            }
        }
        self.await_steady(&machine.services, Runs::Installed).await
    }

    /// Waits until the machine has returned, and says what has happened.
    async fn revert(&self, machine: &Machine, why: anyhow::Error) -> anyhow::Error {
        show(machine, &format!("{why:#}: waiting for the old program"));
        for service in &machine.services {
            if let Err(silence) = self.conclude(service, Verdict::Revert).await {
                return anyhow!(
                    "{why:#}. It returns to the old program by itself, but {silence:#}"
                );
            }
        }
        self.discard(machine).await;

        let now = match self.describe(&machine.services[0]).await {
            Ok(standing) if standing.installed == self.package.program => {
                "The new program is installed nevertheless: see the machine's log"
            }
            Ok(standing) if standing.progress.runs == Runs::Installed => {
                "It runs the old program again"
            }
            Ok(_) => "Its guard has died: restart Kontiki there to run the old program",
            Err(silence) => return anyhow!("{why:#}. Now {silence:#}"),
        };
        anyhow!("{why:#}. {now}.")
    }

    /// Outlasts a restart of the service.
    async fn describe(&self, service: &Service) -> Result<Standing> {
        let contact = service.contact();
        let begun = Instant::now();
        loop {
            match self.cluster.call(contact, &Request::Describe, &[]).await {
                Ok(standing) => return Ok(standing),
                Err(failure) if begun.elapsed() > self.timeout => {
                    bail!("{contact} does not answer: {failure}")
                }
                Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Repeats the verdict until the guard has gone.
    async fn conclude(&self, service: &Service, verdict: Verdict) -> Result<Progress> {
        let contact = service.contact();
        let begun = Instant::now();
        loop {
            let step = async {
                self.cluster
                    .call::<()>(contact, &Request::Judge(verdict), &[])
                    .await?;
                self.progress(contact).await
            };
            let trouble = match step.await {
                Ok(progress) if !progress.is_guarded => return Ok(progress),
                Ok(_) => "its guard is still at work".to_owned(),
                Err(failure) => failure.to_string(),
            };

            ensure!(
                begun.elapsed() < OUTCOME_TIMEOUT,
                "{contact} has not come back within {OUTCOME_TIMEOUT:?}: {trouble}"
            );
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until the services and the cluster have been healthy for [`STEADY_DURATION`].
    async fn await_steady(&self, services: &[Service], runs: Runs) -> Result<()> {
        let begun = Instant::now();
        let mut healthy_since = None;
        let mut trouble = anyhow!("it has not been healthy for {STEADY_DURATION:?} on end");

        while begun.elapsed() < self.timeout {
            if runs == Runs::Staged {
                self.ensure_on_trial(services).await?;
            }

            match self.check(services, runs).await {
                Ok(heartbeats) => {
                    let (since, first) =
                        healthy_since.get_or_insert_with(|| (Instant::now(), heartbeats.clone()));
                    // A Node stays Ready for a while on the word of the previous agent.
                    match first
                        .iter()
                        .find(|(node, time)| heartbeats.get(node) == Some(time))
                    {
                        Some((node, _)) => trouble = anyhow!("{node} does not renew its Lease"),
                        None if since.elapsed() >= STEADY_DURATION => return Ok(()),
                        None => {
                            trouble =
                                anyhow!("it has been healthy only for {:.0?}", since.elapsed())
                        }
                    }
                }
                Err(why) => {
                    healthy_since = None;
                    trouble = why;
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        bail!("it is not healthy after {:?}: {trouble:#}", self.timeout)
    }

    /// Fails if a service says that its trial is over. Silence proves nothing.
    async fn ensure_on_trial(&self, services: &[Service]) -> Result<()> {
        for service in services {
            match self.progress(service.contact()).await {
                Ok(Progress {
                    failure: Some(why), ..
                }) => bail!("{why}"),
                Ok(Progress {
                    is_guarded: false, ..
                }) => {
                    bail!(CUT_SHORT)
                }
                Ok(_) | Err(_) => {}
            }
        }
        Ok(())
    }

    /// Fails unless each part runs the wanted file and works, in a healthy cluster.
    async fn check(&self, services: &[Service], runs: Runs) -> Result<Heartbeats> {
        let mut heartbeats = Heartbeats::new();
        for part in services.iter().flat_map(|service| &service.parts) {
            let progress = self.progress(part).await;
            let progress = progress.with_context(|| format!("{part} does not answer"))?;
            ensure!(progress.runs == runs, "{part} has not restarted");

            match part.role {
                Role::Server => self.cluster.check_api(part).await?,
                Role::Agent => {
                    heartbeats.insert(part.clone(), self.cluster.heartbeat(part).await?);
                }
            }
        }

        self.cluster.health().await?;
        Ok(heartbeats)
    }

    async fn progress(&self, part: &Part) -> Result<Progress, Failure> {
        self.cluster.call(part, &Request::Progress, &[]).await
    }
}

fn roles(service: &Service) -> &'static str {
    match (service.contact().role, service.parts.len()) {
        (Role::Server, 1) => "the server",
        (Role::Server, _) => "the server and the node agent",
        (Role::Agent, _) => "the node agent",
    }
}

/// A reader that has left, as over a broken SSH connection, does not stop the upgrade.
fn show(machine: &Machine, text: &str) {
    print(format_args!(
        "{}\n",
        escaped(&format!("{}: {text}", machine.name))
    ));
}
