//! Takes one machine through its upgrade: stages the program, tries it, and gives the verdict.
//!
//! If a machine's server and agent are separate services, they restart one after the other. The
//! program is installed only when both are healthy with it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use k8s_openapi::jiff::Timestamp;
use kontiki_admin::text::print;
use kontiki_rules::text::escaped;
use tokio::fs::File;
use tokio::io::AsyncReadExt as _;

use super::cluster::{Cluster, Failure, POLL_INTERVAL};
use super::plan::{Machine, Part, Role, Service};
use super::source::Package;
use crate::upgrade::limits::{CHUNK_BYTES, OUTCOME_TIMEOUT, STEADY_DURATION};
use crate::upgrade::message::{Description, Progress, Release, Request, Runs, Verdict};

const CUT_SHORT: &str = "the trial was cut short, as by a reboot";

pub struct Rollout<'a> {
    pub cluster: &'a Cluster<'a>,
    pub package: &'a Package,
    /// Each service gets this long to become healthy.
    pub timeout: Duration,
}

/// When each node has last renewed its Lease.
type Heartbeats = BTreeMap<Part, Option<Timestamp>>;

/// An unbroken series of successful health checks.
struct Streak {
    since: Instant,
    /// The heartbeats at the first of these checks.
    first_heartbeats: Heartbeats,
}

impl Rollout<'_> {
    /// Uploads the package to each of the machine's services, and lets it check the program.
    pub async fn stage(&self, machine: &Machine) -> Result<()> {
        let request = Request::Stage {
            package: self.package.digest.clone(),
            program: self.package.program.clone(),
        };

        let mut version = String::new();
        for service in &machine.services {
            self.upload(service.contact()).await?;
            let release: Release = self.cluster.call(service.contact(), &request).await?;
            version = release.version;
        }
        show(machine, &format!("can run {version}"));
        Ok(())
    }

    /// Removes the staged program from the machine, and only reports a failure.
    pub async fn discard(&self, machine: &Machine) {
        for service in &machine.services {
            let contact = service.contact();
            if let Err(failure) = self.cluster.call::<()>(contact, &Request::Discard).await {
                let text = format!("keeps the staged program until the next upgrade: {failure}");
                show(machine, &text);
            }
        }
    }

    /// Tries the program, which must be staged, and then keeps it or returns to the old program.
    pub async fn upgrade(&self, machine: &Machine) -> Result<()> {
        let begun = Instant::now();
        let outcome = match self.try_all(machine).await {
            Ok(()) => self.keep(machine).await,
            Err(why) => Err(self.revert(machine, why).await),
        };

        if let Err(why) = outcome {
            let name = &machine.name;
            bail!("the upgrade has stopped at {name}: {why:#}\nRun the command again to resume.");
        }

        let seconds = begun.elapsed().as_secs();
        show(machine, &format!("upgraded in {seconds} s"));
        Ok(())
    }

    async fn upload(&self, part: &Part) -> Result<()> {
        let mut file = File::open(&self.package.file).await?;
        let mut offset = 0;
        loop {
            let mut chunk = Vec::with_capacity(CHUNK_BYTES);
            let mut limited = (&mut file).take(CHUNK_BYTES as u64);
            limited.read_to_end(&mut chunk).await?;

            let request = Request::Upload { offset };
            self.cluster
                .call_with_payload::<()>(part, &request, &chunk)
                .await?;

            if chunk.len() < CHUNK_BYTES {
                return Ok(());
            }
            offset += chunk.len() as u64;
        }
    }

    /// Puts the services on trial one after the other, and waits each time until all are healthy.
    async fn try_all(&self, machine: &Machine) -> Result<()> {
        for (index, service) in machine.services.iter().enumerate() {
            if !service.is_on_trial() {
                let roles = roles(service);
                show(machine, &format!("restarting {roles} with the new program"));

                let trials = machine.services.len() - index;
                self.start_trial(service, trials).await?;
            }

            let on_trial = &machine.services[..=index];
            self.await_steady(on_trial, Runs::Staged).await?;
        }
        Ok(())
    }

    /// Restarts the service with the new program. Its guard has to wait for `trials` services to
    /// become healthy, including this service.
    async fn start_trial(&self, service: &Service, trials: usize) -> Result<()> {
        // The guard waits a little longer than this command, which knows the better reason.
        let timeout = self.timeout.saturating_mul(u32::try_from(trials)?);
        let request = Request::Try {
            program: self.package.program.clone(),
            timeout: timeout.saturating_add(STEADY_DURATION),
        };

        match self.cluster.call(service.contact(), &request).await {
            // The restart may have overtaken the answer.
            Ok(()) | Err(Failure::Unanswered(_)) => Ok(()),
            Err(refusal) => Err(refusal.into()),
        }
    }

    /// Lets the guards install the program, and waits until the machine is healthy with it.
    async fn keep(&self, machine: &Machine) -> Result<()> {
        show(machine, "is healthy: installing the new program");
        for service in &machine.services {
            if let Some(why) = self.conclude(service, Verdict::Keep).await?.failure {
                return Err(self.revert(machine, anyhow!(why)).await);
            }
        }

        // A reboot just before the verdict has ended the trial without a word.
        let installed = self.describe(&machine.services[0]).await?.installed;
        ensure!(installed == self.package.program, CUT_SHORT);

        // A rename keeps the running file. In the other cases, the service has restarted again.
        let is_renamed = |service: &Service| {
            let before = &service.description;
            before.owner.is_none() && before.installed != self.package.program
        };
        if machine.services.iter().all(is_renamed) {
            let checked = self.check(&machine.services, Runs::Installed).await;
            if checked.is_ok() {
                return Ok(());
            }
        }
        self.await_steady(&machine.services, Runs::Installed).await
    }

    /// Returns the machine to the old program. The result is `why`, with what the machine runs now.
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
            Ok(description) if description.installed == self.package.program => {
                "The new program is installed nevertheless: see the machine's log"
            }
            Ok(description) if description.progress.runs == Runs::Installed => {
                "It runs the old program again"
            }
            Ok(_) => "Its guard has died: restart Kontiki there to run the old program",
            Err(silence) => return anyhow!("{why:#}. Now {silence:#}"),
        };
        anyhow!("{why:#}. {now}.")
    }

    /// Asks the service for its description, and keeps asking while the service restarts.
    async fn describe(&self, service: &Service) -> Result<Description> {
        let contact = service.contact();
        let begun = Instant::now();
        loop {
            match self.cluster.call(contact, &Request::Describe).await {
                Ok(description) => return Ok(description),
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
            let trouble = match self.judge(contact, verdict).await {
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
        let mut streak: Option<Streak> = None;
        let mut trouble = anyhow!("it has not been healthy for {STEADY_DURATION:?} on end");

        while begun.elapsed() < self.timeout {
            if runs == Runs::Staged {
                self.ensure_on_trial(services).await?;
            }

            match self.check(services, runs).await {
                Ok(heartbeats) => {
                    let streak = streak.get_or_insert_with(|| Streak {
                        since: Instant::now(),
                        first_heartbeats: heartbeats.clone(),
                    });
                    match streak.ensure_steady(&heartbeats) {
                        Ok(()) => return Ok(()),
                        Err(why) => trouble = why,
                    }
                }
                Err(why) => {
                    streak = None;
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
            let Ok(progress) = self.progress(service.contact()).await else {
                continue;
            };

            if let Some(why) = progress.failure {
                bail!("{why}");
            }
            ensure!(progress.is_guarded, CUT_SHORT);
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

    /// Sends the verdict, and returns the progress afterwards.
    async fn judge(&self, part: &Part, verdict: Verdict) -> Result<Progress, Failure> {
        let request = Request::Judge(verdict);
        self.cluster.call::<()>(part, &request).await?;
        self.progress(part).await
    }

    async fn progress(&self, part: &Part) -> Result<Progress, Failure> {
        self.cluster.call(part, &Request::Progress).await
    }
}

impl Streak {
    /// Fails until the streak is long enough, and each node has renewed its Lease during it.
    fn ensure_steady(&self, heartbeats: &Heartbeats) -> Result<()> {
        // A Node stays Ready for a while on the word of the previous agent.
        for (node, first) in &self.first_heartbeats {
            let has_renewed = heartbeats.get(node) != Some(first);
            ensure!(has_renewed, "{node} does not renew its Lease");
        }

        let length = self.since.elapsed();
        ensure!(
            length >= STEADY_DURATION,
            "it has been healthy only for {length:.0?}"
        );
        Ok(())
    }
}

fn roles(service: &Service) -> &'static str {
    match (service.contact().role, service.parts.len()) {
        (Role::Server, 1) => "the server",
        (Role::Server, _) => "the server and the node agent",
        (Role::Agent, _) => "the node agent",
    }
}

/// Prints a line about a machine. A reader that has left, as over a broken SSH connection, does not
/// stop the upgrade.
fn show(machine: &Machine, text: &str) {
    let line = format!("{}: {text}", machine.name);
    print(format_args!("{}\n", escaped(&line)));
}
