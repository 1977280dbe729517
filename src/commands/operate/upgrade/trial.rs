//! Judges a machine that runs a new program.
//!
//! An answer proves only that a process runs. So a server has to read and write an object, and a
//! node agent has to renew its Lease and pass its self-test. The cluster must be healthy too, or
//! else the program may be what harms it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use k8s_openapi::jiff::Timestamp;
use kontiki_node_agent::health::State;
use tokio::time::sleep;

use super::cluster::{Cluster, POLL_INTERVAL};
use super::health::Obstacle;
use super::lock::Lock;
use super::plan::{Part, Role, Service};
use crate::upgrade::limits::{FAILURE_DURATION_MAX, STEADY_DURATION};
use crate::upgrade::message::Runs;

pub const CUT_SHORT: &str = "the trial was cut short, as by a reboot";
const WATCH_INTERVAL: Duration = Duration::from_secs(1);

pub struct Trial<'a> {
    pub cluster: &'a Cluster<'a>,
    pub lock: &'a Lock<'a>,
    pub services: &'a [Service],
    /// The file that the services must run.
    pub runs: Runs,
    /// The services get this long to become healthy.
    pub timeout: Duration,
}

/// What one successful check has seen of each part.
pub struct Pulses(BTreeMap<Part, Pulse>);

struct Pulse {
    pid: Option<u32>,
    /// When the node has last renewed its Lease.
    heartbeat: Option<Timestamp>,
    /// Whether the part has done real work. An agent of release 0.5.0 has no self-test.
    is_tested: bool,
}

/// An unbroken series of successful checks.
struct Streak {
    since: Instant,
    first: Pulses,
}

/// A node agent says that one of its parts has failed.
#[derive(Debug, thiserror::Error)]
#[error("on {0}, {1}")]
struct Broken(Part, String);

impl Trial<'_> {
    /// Waits until the services and the cluster have been healthy for [`STEADY_DURATION`].
    pub async fn await_steady(&self) -> Result<Pulses> {
        let begun = Instant::now();
        let mut streak: Option<Streak> = None;
        let mut broken_since = None;
        let mut trouble = anyhow!("it has not been healthy for {STEADY_DURATION:?} on end");

        while begun.elapsed() < self.timeout {
            self.ensure_on_trial().await?;

            trouble = match (self.check().await, &streak) {
                (Ok(pulses), Some(streak)) if streak.first.restarted(&pulses).is_none() => {
                    match streak.ensure_steady(&pulses) {
                        Ok(()) => return Ok(pulses),
                        Err(why) => why,
                    }
                }
                (Ok(first), earlier) => {
                    let crashed = earlier.as_ref().and_then(|it| it.first.restarted(&first));
                    let trouble = crashed.map_or(trouble, |part| anyhow!("{part} keeps crashing"));
                    let since = Instant::now();
                    streak = Some(Streak { since, first });
                    trouble
                }
                (Err(why), _) => {
                    streak = None;
                    why
                }
            };

            let is_broken = streak.is_none() && trouble.is::<Broken>();
            broken_since = is_broken.then(|| broken_since.unwrap_or_else(Instant::now));
            if broken_since.is_some_and(|since| since.elapsed() > FAILURE_DURATION_MAX) {
                return Err(trouble);
            }
            sleep(POLL_INTERVAL).await;
        }

        if self.is_about_others(&trouble) {
            bail!("it works, but its trial proves nothing while {trouble:#}");
        }
        bail!("it is not healthy after {:?}: {trouble:#}", self.timeout)
    }

    /// Fails if a part crashes within `duration`, or the machine is unhealthy for more than a
    /// moment. `steady` is from the end of [`Self::await_steady`].
    pub async fn watch(&self, steady: &Pulses, duration: Duration) -> Result<()> {
        let begun = Instant::now();
        let mut healthy_at = begun;
        loop {
            sleep(WATCH_INTERVAL).await;
            self.ensure_on_trial().await?;

            let after = begun.elapsed().as_secs();
            match self.check().await {
                Ok(pulses) => {
                    if let Some(part) = steady.restarted(&pulses) {
                        bail!("{part} has crashed after {after} s");
                    }
                    if begun.elapsed() >= duration {
                        return Ok(());
                    }
                    healthy_at = Instant::now();
                }
                Err(why) if self.is_about_others(&why) => ensure!(
                    healthy_at.elapsed() < self.timeout,
                    "it works, but its trial proves nothing while {why:#}"
                ),
                Err(why) => ensure!(
                    healthy_at.elapsed() < FAILURE_DURATION_MAX,
                    "it has become unhealthy within {after} s: {why:#}"
                ),
            }
        }
    }

    /// Fails if a service says that its trial is over. Silence proves nothing.
    async fn ensure_on_trial(&self) -> Result<()> {
        for service in self.services.iter().filter(|_| self.runs == Runs::Staged) {
            let Ok(progress) = self.cluster.progress(service.contact()).await else {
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
    pub async fn check(&self) -> Result<Pulses> {
        let mut pulses = BTreeMap::new();
        for part in self.parts() {
            pulses.insert(part.clone(), self.check_part(part).await?);
        }

        self.cluster.health().await?;
        Ok(Pulses(pulses))
    }

    async fn check_part(&self, part: &Part) -> Result<Pulse> {
        let progress = self.cluster.progress(part).await;
        let progress = progress.with_context(|| format!("{part} does not answer"))?;
        ensure!(progress.runs == self.runs, "{part} has not restarted");

        let mut pulse = Pulse {
            pid: progress.pid,
            heartbeat: None,
            is_tested: true,
        };
        match part.role {
            Role::Server => {
                let api = self.cluster.ready_api(part).await?;
                let written = self.lock.renew_through(api).await;
                written.with_context(|| format!("{part} cannot write an object"))?;
            }
            Role::Agent => {
                match self.cluster.self_test(part).await? {
                    Some(State::Working) => {}
                    Some(State::Starting(what)) => bail!("on {part}, {what}"),
                    Some(State::Failed(why)) => return Err(Broken(part.clone(), why).into()),
                    None => pulse.is_tested = false,
                }
                pulse.heartbeat = self.cluster.heartbeat(part).await?;
            }
        }
        Ok(pulse)
    }

    fn parts(&self) -> impl Iterator<Item = &Part> {
        self.services.iter().flat_map(|service| &service.parts)
    }

    fn is_about_others(&self, trouble: &anyhow::Error) -> bool {
        let culprit = trouble
            .downcast_ref::<Obstacle>()
            .and_then(|obstacle| obstacle.culprit.as_ref());
        culprit.is_some_and(|culprit| self.parts().all(|part| part.name != *culprit))
    }
}

impl Pulses {
    pub fn are_all_tested(&self) -> bool {
        self.0.values().all(|pulse| pulse.is_tested)
    }

    /// Returns a part that has another process in the `later` check.
    fn restarted(&self, later: &Self) -> Option<&Part> {
        let mut pairs = self.0.iter().zip(later.0.values());
        pairs.find_map(|((part, before), after)| (before.pid != after.pid).then_some(part))
    }
}

impl Streak {
    /// Fails until the streak is long enough, and each node has renewed its Lease during it.
    fn ensure_steady(&self, latest: &Pulses) -> Result<()> {
        // A Node stays Ready for a while on the word of the previous agent.
        for ((part, first), latest) in self.first.0.iter().zip(latest.0.values()) {
            let has_renewed = part.role == Role::Server || first.heartbeat != latest.heartbeat;
            ensure!(has_renewed, "{part} does not renew its Lease");
        }

        let length = self.since.elapsed();
        ensure!(
            length >= STEADY_DURATION,
            "it has been healthy only for {length:.0?}"
        );
        Ok(())
    }
}
