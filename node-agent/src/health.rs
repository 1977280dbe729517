//! Whether the parts on which the node's pods depend are working.
//!
//! Each part reports the outcome of its own work, and repairs itself where a restart helps. What
//! remains becomes the Node's condition [`CONDITION`]. It does not make the node NotReady, because
//! a flaw that all nodes share would then take every running pod out of its Services.

mod watchdog;

use std::collections::BTreeMap;
use std::fmt;
use std::pin::pin;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::watch;

pub(crate) use self::watchdog::feed_watchdog;
use crate::limits::PART_HANG_TIMEOUT;

/// The Node's condition that is `True` while a part of its agent has failed.
pub const CONDITION: &str = "AgentDegraded";
/// The route of the agent's server that tries the parts, and answers with a [`State`].
pub const SELF_TEST_PATH: &str = "/kontiki/v1/self-test";

/// Timeouts are counted in steps of this length.
const STEP: Duration = Duration::from_secs(1);
const START_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// How a part is doing, or the worst of all parts. Other releases read this JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum State {
    Working,
    /// The part has not worked yet. The text names it.
    Starting(String),
    /// The text says which part has failed, and why.
    Failed(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Part {
    DataPlane,
    /// The sockets of cluster DNS.
    Dns,
    /// The zygote, and the start of new shims.
    Runtime,
    /// The shims of running pods.
    Shims,
    /// The file system of the containers' writable layers.
    Storage,
    ServiceRules,
    PolicyRules,
}

/// The parts that have not worked yet, or have failed. It is cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Health(watch::Sender<Troubles>);

type Troubles = BTreeMap<Part, Trouble>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Trouble {
    Starting,
    Failed(String),
}

impl Default for Health {
    fn default() -> Self {
        let starting = [
            Part::DataPlane,
            Part::Runtime,
            Part::ServiceRules,
            Part::PolicyRules,
        ];
        let troubles = starting.map(|part| (part, Trouble::Starting));
        Self(watch::Sender::new(troubles.into()))
    }
}

impl Health {
    pub(crate) fn works(&self, part: Part) {
        let mut has_recovered = false;
        self.0.send_if_modified(|troubles| {
            has_recovered = matches!(troubles.remove(&part), Some(Trouble::Failed(_)));
            has_recovered
        });

        if has_recovered {
            tracing::info!("{part} has recovered");
        }
    }

    /// Each new cause rewrites the Node, so a part that retries must repeat its words.
    pub(crate) fn fails(&self, part: Part, cause: impl fmt::Display) {
        let failed = Trouble::Failed(cause.to_string());
        self.0
            .send_if_modified(|troubles| troubles.insert(part, failed.clone()) != Some(failed));
    }

    /// Runs one step of a part's work, and records its outcome or that it hangs.
    pub(crate) async fn track<T, E: fmt::Display>(
        &self,
        part: Part,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        self.track_within(PART_HANG_TIMEOUT, part, work).await
    }

    async fn track_within<T, E: fmt::Display>(
        &self,
        timeout: Duration,
        part: Part,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let mut work = pin!(work);
        let outcome = match unless_hung(timeout, &mut work).await {
            Some(outcome) => outcome,
            None => {
                self.fails(part, format!("no progress for {timeout:?}"));
                work.await
            }
        };

        match &outcome {
            Ok(_) => self.works(part),
            Err(error) => self.fails(part, error),
        }
        outcome
    }

    /// Counts the parts as failed that have not worked within `timeout`.
    pub(crate) async fn end_start(&self, timeout: Duration) {
        unless_hung(timeout, std::future::pending::<()>()).await;

        let troubles = self.0.borrow().clone();
        for (part, trouble) in troubles {
            if trouble == Trouble::Starting {
                self.fails(part, format!("no start within {timeout:?}"));
            }
        }
    }

    /// Waits until a part has worked or failed for the first time.
    pub(crate) async fn await_start(&self, part: Part) {
        // A good start wakes no subscriber, because that would rewrite the Node.
        while self.0.borrow().get(&part) == Some(&Trouble::Starting) {
            tokio::time::sleep(START_POLL_INTERVAL).await;
        }
    }

    pub(crate) fn is_working(&self, part: Part) -> bool {
        !self.0.borrow().contains_key(&part)
    }

    pub(crate) fn state(&self) -> State {
        let troubles = self.0.borrow();
        let failures = troubles.iter().filter_map(|(part, trouble)| match trouble {
            Trouble::Failed(cause) => Some(format!("{part} has failed: {cause}")),
            Trouble::Starting => None,
        });
        let failures: Vec<_> = failures.collect();

        match troubles.keys().next() {
            None => State::Working,
            Some(part) if failures.is_empty() => State::Starting(format!("{part} is starting")),
            Some(_) => State::Failed(failures.join("; ")),
        }
    }

    /// The receiver wakes when a part fails or recovers.
    pub(crate) fn subscribe(&self) -> watch::Receiver<Troubles> {
        self.0.subscribe()
    }
}

impl fmt::Display for Part {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::DataPlane => "the data plane",
            Self::Dns => "cluster DNS",
            Self::Runtime => "the container runtime",
            Self::Shims => "a pod's shim",
            Self::Storage => "the storage of containers",
            Self::ServiceRules => "the routing of Services",
            Self::PolicyRules => "the enforcement of NetworkPolicies",
        })
    }
}

/// Returns `None` if the work takes longer than `timeout`. A pause of this process, as of a whole
/// virtual machine, counts as one [`STEP`].
pub(crate) async fn unless_hung<T>(timeout: Duration, work: impl Future<Output = T>) -> Option<T> {
    let mut work = pin!(work);
    for _ in 0..timeout.as_secs() / STEP.as_secs() {
        if let Ok(outcome) = tokio::time::timeout(STEP, &mut work).await {
            return Some(outcome);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn started() -> Health {
        let health = Health::default();
        health.0.send_modify(Troubles::clear);
        health
    }

    #[tokio::test]
    async fn a_part_that_never_starts_has_failed_in_the_end() {
        let health = Health::default();
        for part in [Part::Runtime, Part::ServiceRules, Part::PolicyRules] {
            health.works(part);
        }
        let starting = State::Starting("the data plane is starting".to_owned());
        assert_eq!(health.state(), starting);

        health.end_start(Duration::ZERO).await;

        let failed = "the data plane has failed: no start within 0ns";
        assert_eq!(health.state(), State::Failed(failed.to_owned()));
    }

    #[tokio::test]
    async fn work_that_hangs_is_a_failure_until_it_succeeds() {
        let health = started();
        let mut changes = health.subscribe();
        let slow = async {
            changes.changed().await.unwrap();
            Ok::<_, String>(health.state())
        };

        let meanwhile = health
            .track_within(Duration::ZERO, Part::ServiceRules, slow)
            .await
            .unwrap();

        let failed = "the routing of Services has failed: no progress for 0ns";
        assert_eq!(meanwhile, State::Failed(failed.to_owned()));
        assert_eq!(health.state(), State::Working);
    }

    #[test]
    fn only_a_new_cause_wakes_the_reporter() {
        let health = started();
        health.fails(Part::Dns, "first");
        let changes = health.subscribe();

        health.fails(Part::Dns, "first");
        assert!(!changes.has_changed().unwrap());

        health.fails(Part::Dns, "second");
        assert!(changes.has_changed().unwrap());
        let failed = "cluster DNS has failed: second";
        assert_eq!(health.state(), State::Failed(failed.to_owned()));
    }
}
