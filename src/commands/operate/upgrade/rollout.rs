//! Takes one machine through its upgrade: restarts it with the program, and gives the verdict.
//!
//! If a machine's server and agent are separate services, they restart one after the other. The
//! program is installed only when both are healthy with it.

use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, bail};

use super::cluster::{Cluster, Failure, POLL_INTERVAL};
use super::lock::{Lock, Stage};
use super::plan::{Machine, Part, Plan, Role, Service, Step};
use super::staging::Staging;
use super::trial::{CUT_SHORT, Trial};
use super::{health, show};
use crate::upgrade::limits::{OUTCOME_TIMEOUT, STEADY_DURATION};
use crate::upgrade::message::{
    CANNOT_KEEP, Description, Direction, Progress, Request, Runs, Verdict, Wait,
};

pub struct Rollout<'a> {
    pub cluster: &'a Cluster<'a>,
    pub lock: &'a Lock<'a>,
    pub staging: &'a Staging<'a>,
    pub plan: &'a Plan,
    /// Each service gets this long to become healthy.
    pub timeout: Duration,
}

/// Why a guard has not ended its trial.
#[derive(Debug, thiserror::Error)]
enum Unfinished {
    #[error("its restart would cost the quorum, so it waits until another server is back")]
    Needed,
    #[error("{0}")]
    Refused(String),
    #[error("{0} has not come back in time: {1}")]
    Silent(Part, String),
}

impl Rollout<'_> {
    /// Tries the program, and then keeps it or returns to the old program. With `watch`, the trial
    /// lasts that much longer.
    pub async fn upgrade(&self, machine: &Machine, watch: Option<Duration>) -> Result<()> {
        let begun = Instant::now();
        self.staging.stage(machine, &self.plan.program).await?;
        if !machine.services.iter().any(Service::is_on_trial) {
            health::ensure_spare(machine, &self.cluster.await_health().await?.members)?;
        }

        let release = self.plan.release.as_deref().unwrap_or("a new program");
        let is_forward = self.plan.direction == Direction::Forward;
        let stage = Stage::Turn {
            machine: machine.name.clone(),
            release: release.to_owned(),
            program: is_forward.then(|| self.plan.program.clone()),
        };
        self.lock.announce(stage).await?;
        self.staging.hand_over(machine);
        self.cluster.expect_health_of(machine);

        match self.try_all(machine, watch).await {
            Ok(()) => self.keep(machine).await?,
            Err(why) => return Err(self.revert(machine, why).await),
        }

        let done = match self.plan.step(machine) {
            Step::Upgrade => "upgraded",
            Step::Downgrade => "downgraded",
            Step::Rollback => "rolled back",
        };
        let seconds = begun.elapsed().as_secs();
        show(machine, &format!("{done} in {seconds} s"));
        Ok(())
    }

    /// Ends the trial that an earlier command has left, and waits for the old program.
    pub async fn abort(&self, machine: &Machine) -> Result<()> {
        show(machine, "ending its trial");
        for service in &machine.services {
            let concluded = self.conclude(machine, service, Verdict::Revert).await;
            concluded.map_err(|why| anyhow!("{} stays on trial: {why}", machine.name))?;
        }
        self.staging.discard(machine).await;

        let trial = self.trial(&machine.services, Runs::Installed);
        trial.await_steady().await.map(drop)
    }

    /// Puts the services on trial one after the other, and waits each time until all are healthy.
    async fn try_all(&self, machine: &Machine, watch: Option<Duration>) -> Result<()> {
        let mut steady = None;
        for (index, service) in machine.services.iter().enumerate() {
            if !service.is_on_trial() {
                let roles = roles(service);
                show(machine, &format!("restarting {roles} with the new program"));

                let trials = machine.services.len() - index;
                self.start_trial(service, trials, watch).await?;
            }

            let trial = self.trial(&machine.services[..=index], Runs::Staged);
            steady = Some(trial.await_steady().await?);
        }

        let steady = steady.expect("a machine that has its turn has a service");
        if !steady.are_all_tested() {
            let text = "this release has no self-test: DNS and new pods were not checked";
            show(machine, text);
        }
        if let Some(duration) = watch {
            show(machine, &format!("watching it for {duration:?}"));
            let trial = self.trial(&machine.services, Runs::Staged);
            trial.watch(&steady, duration).await?;
        }
        Ok(())
    }

    fn trial<'a>(&'a self, services: &'a [Service], runs: Runs) -> Trial<'a> {
        Trial {
            cluster: self.cluster,
            lock: self.lock,
            services,
            runs,
            timeout: self.timeout,
        }
    }

    /// Restarts the service with the new program. Its guard has to wait for `trials` services to
    /// become healthy, including this service, and for the `watch`.
    async fn start_trial(
        &self,
        service: &Service,
        trials: usize,
        watch: Option<Duration>,
    ) -> Result<()> {
        // The guard waits a little longer than this command, which knows the better reason.
        let timeout = self
            .timeout
            .saturating_mul(u32::try_from(trials)?)
            .saturating_add(watch.map_or(Duration::ZERO, |it| it.saturating_add(self.timeout)))
            .saturating_add(STEADY_DURATION);
        let request = Request::Try {
            program: self.plan.program.clone(),
            timeout,
            direction: self.plan.direction,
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
        for (index, service) in machine.services.iter().enumerate() {
            let failure = match self.conclude(machine, service, Verdict::Keep).await {
                // The first guard installs. Another may have given up while that one waited.
                Ok(progress) => progress.failure.filter(|_| index == 0),
                Err(Unfinished::Refused(why)) => Some(why),
                Err(unfinished) => bail!("it has passed its trial, but {unfinished}"),
            };
            if let Some(why) = failure {
                return Err(self.revert(machine, anyhow!(why)).await);
            }
        }

        // A reboot just before the verdict has ended the trial without a word.
        let installed = self.describe(&machine.services[0]).await?.installed;
        if installed != self.plan.program {
            self.lock.settle();
            bail!(CUT_SHORT);
        }

        // A rename keeps the running file. In the other cases, the service has restarted again.
        let is_renamed = |service: &Service| {
            let before = &service.description;
            before.owner.is_none() && before.installed != self.plan.program
        };
        let trial = self.trial(&machine.services, Runs::Installed);
        if machine.services.iter().all(is_renamed) && trial.check().await.is_ok() {
            return Ok(());
        }
        let steady = trial.await_steady().await.map(drop);
        steady.map_err(|why| anyhow!("{why:#}. It has installed the new program, which `kontiki upgrade --rollback` undoes."))
    }

    /// Returns the machine to the old program. The result is `why`, with what the machine runs now.
    async fn revert(&self, machine: &Machine, why: anyhow::Error) -> anyhow::Error {
        show(machine, &format!("{why:#}: waiting for the old program"));

        // Each service gets the verdict, also if another has to wait.
        let mut unfinished = None;
        for service in &machine.services {
            let concluded = self.conclude(machine, service, Verdict::Revert).await;
            unfinished = unfinished.or(concluded.err());
        }
        if let Some(unfinished) = unfinished {
            return anyhow!("{why:#}. It returns to the old program by itself, but {unfinished}.");
        }
        self.staging.discard(machine).await;

        let now = match self.describe(&machine.services[0]).await {
            Ok(description) if description.installed == self.plan.program => {
                "The new program is installed nevertheless: see the machine's log"
            }
            Ok(description) if description.progress.runs == Runs::Installed => {
                self.lock.settle();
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
    async fn conclude(
        &self,
        machine: &Machine,
        service: &Service,
        verdict: Verdict,
    ) -> Result<Progress, Unfinished> {
        let contact = service.contact();
        let patience = OUTCOME_TIMEOUT.max(self.timeout);
        let mut waited_since = Instant::now();
        let mut last_wait = None;
        loop {
            let (trouble, wait) = match self.judge(contact, verdict).await {
                Ok(progress) if !progress.is_guarded => return Ok(progress),
                Ok(progress) => ("its guard is still at work".to_owned(), progress.waits_for),
                Err(Failure::Refused(why)) if why.starts_with(CANNOT_KEEP) => {
                    return Err(Unfinished::Refused(why));
                }
                Err(failure) => (failure.to_string(), None),
            };

            match wait {
                Some(Wait::Quorum) => return Err(Unfinished::Needed),
                // The guard has its own limit for this.
                Some(Wait::PackageLock) => {
                    if last_wait != wait {
                        show(
                            machine,
                            "waiting for dpkg's lock, which another program holds",
                        );
                    }
                    waited_since = Instant::now();
                }
                Some(Wait::Unknown) | None => {}
            }
            last_wait = wait;

            if waited_since.elapsed() > patience {
                return Err(Unfinished::Silent(contact.clone(), trouble));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Sends the verdict, and returns the progress afterwards.
    async fn judge(&self, part: &Part, verdict: Verdict) -> Result<Progress, Failure> {
        let request = Request::Judge(verdict);
        self.cluster.call::<()>(part, &request).await?;
        self.cluster.progress(part).await
    }
}

fn roles(service: &Service) -> &'static str {
    match (service.contact().role, service.parts.len()) {
        (Role::Server, 1) => "the server",
        (Role::Server, _) => "the server and the node agent",
        (Role::Agent, _) => "the node agent",
    }
}
