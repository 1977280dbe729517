//! Probes the running containers of a pod, with one task per container.
//!
//! Liveness and readiness probes start once the startup probe has succeeded. While a deleted pod
//! stops, only readiness probes go on: they tell Services whether it still serves.

#![allow(clippy::disallowed_methods)]

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, ExecAction, Pod, Probe};
use k8s_openapi::jiff::Timestamp;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::context::Context;
use super::http_probe::{DEADLINE_EXCEEDED, ProbeError};
use super::{grpc_probe, http_probe, quarantine};
use crate::client::recorder::Note;
use crate::limits::{POD_QUEUE_LEN, PROBE_ATTEMPTS};
use crate::pod::machine::{Machine, RunState, Verdict};
use crate::pod::probe::{Counter, ProbeSeries, initial_delay};
use crate::spec::environment::{Budget, TooLarge, expand};
use crate::supervision::contain_async;

/// One run of a container. A verdict about an earlier run says nothing about the next one.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Instance {
    pub container: usize,
    pub attempt: u32,
}

pub(crate) struct Update {
    pub instance: Instance,
    pub verdict: Verdict,
}

pub(crate) struct Probes {
    tasks: HashMap<Instance, AbortOnDropHandle<()>>,
    sender: mpsc::Sender<Update>,
    verdicts: mpsc::Receiver<Update>,
    ending: CancellationToken,
}

impl Default for Probes {
    fn default() -> Self {
        let (sender, verdicts) = mpsc::channel(POD_QUEUE_LEN);
        Self {
            tasks: HashMap::new(),
            sender,
            verdicts,
            ending: CancellationToken::new(),
        }
    }
}

impl Probes {
    /// Probes exactly the `running` containers from now on.
    pub(crate) fn follow(
        &mut self,
        running: &[Instance],
        machine: &Machine,
        context: &Arc<Context>,
    ) {
        if machine.ending.is_some() {
            self.ending.cancel();
        }
        self.tasks.retain(|instance, _| running.contains(instance));

        for &instance in running {
            let spec = machine.container_spec(instance.container);
            let has_probes = spec.startup_probe.is_some()
                || spec.liveness_probe.is_some()
                || spec.readiness_probe.is_some();
            if !has_probes || self.tasks.contains_key(&instance) {
                continue;
            }
            let record = &machine.containers[instance.container];
            let RunState::Running { started_at, .. } = record.run else {
                continue;
            };

            let task = ProbeTask {
                context: context.clone(),
                pod: machine.pod.clone(),
                container: spec.clone(),
                ip: machine.ips.first().cloned().unwrap_or_default(),
                field_path: machine.field_path(instance.container),
                instance,
                started_at,
                is_started: record.is_started,
                sender: self.sender.clone(),
                ending: self.ending.clone(),
            };

            let context = context.clone();
            let pod = machine.pod.clone();
            let probing = async move {
                if let Err(panic) = contain_async(task.run()).await {
                    quarantine::report(&context, &pod, &panic);
                }
            };
            self.tasks
                .insert(instance, AbortOnDropHandle::new(tokio::spawn(probing)));
        }
    }

    /// The next verdict. Never `None`, since `self` holds a sender.
    pub(crate) async fn next(&mut self) -> Option<Update> {
        self.verdicts.recv().await
    }
}

struct ProbeTask {
    context: Arc<Context>,
    pod: Arc<Pod>,
    container: Container,
    ip: String,
    field_path: String,
    instance: Instance,
    started_at: Timestamp,
    /// The startup probe has succeeded under a previous agent, or there is none.
    is_started: bool,
    sender: mpsc::Sender<Update>,
    ending: CancellationToken,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Startup,
    Liveness,
    Readiness,
}

impl Kind {
    fn name(self) -> &'static str {
        match self {
            Self::Startup => "startup",
            Self::Liveness => "liveness",
            Self::Readiness => "readiness",
        }
    }

    fn title(self) -> &'static str {
        match self {
            Self::Startup => "Startup",
            Self::Liveness => "Liveness",
            Self::Readiness => "Readiness",
        }
    }
}

impl ProbeTask {
    async fn run(self) {
        if let Some(probe) = &self.container.startup_probe
            && !self.is_started
            && self
                .ending
                .run_until_cancelled(self.repeat(Kind::Startup, probe))
                .await
                != Some(true)
        {
            return;
        }

        let liveness = async {
            if let Some(probe) = &self.container.liveness_probe {
                self.ending
                    .run_until_cancelled(self.repeat(Kind::Liveness, probe))
                    .await;
            }
        };
        let readiness = async {
            if let Some(probe) = &self.container.readiness_probe {
                self.repeat(Kind::Readiness, probe).await;
            }
        };

        tokio::join!(liveness, readiness);
    }

    /// Probes until a verdict is final: success of a startup probe, or failure of a startup or
    /// liveness probe. Returns whether it was success.
    async fn repeat(&self, kind: Kind, probe: &Probe) -> bool {
        let seconds = |value: Option<i32>, default: i32| {
            Duration::from_secs(u64::try_from(value.unwrap_or(default).max(0)).unwrap_or(0))
        };
        tokio::time::sleep(initial_delay(probe, self.started_at, Timestamp::now())).await;
        let mut counter = Counter::new(probe);
        let mut ticks =
            tokio::time::interval(seconds(probe.period_seconds, 10).max(Duration::from_secs(1)));
        // A slow probe must not be followed by a burst of others.
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);

        loop {
            ticks.tick().await;
            let timeout = seconds(probe.timeout_seconds, 1).max(Duration::from_secs(1));
            let result = self.with_retries(probe, timeout).await;
            self.record(kind, &result);

            // That says nothing about the container, and a restart would not help.
            if matches!(result, Err(Failure::Impossible(_))) {
                continue;
            }
            let Some(is_success) = counter.add(result.is_ok()) else {
                continue;
            };

            let failed = Verdict::Failed {
                probe: kind.name(),
                grace_s: probe.termination_grace_period_seconds,
            };
            let (verdict, is_final) = match (kind, is_success) {
                (Kind::Startup, true) => (Some(Verdict::Started), true),
                (Kind::Liveness, true) => (None, false),
                (Kind::Readiness, true) => (Some(Verdict::Ready), false),
                (Kind::Readiness, false) => (Some(Verdict::NotReady), false),
                (Kind::Startup | Kind::Liveness, false) => (Some(failed), true),
            };

            if let Some(verdict) = verdict
                && self
                    .sender
                    .send(Update {
                        instance: self.instance,
                        verdict,
                    })
                    .await
                    .is_err()
            {
                return false;
            }
            if is_final {
                return is_success;
            }
        }
    }

    fn record(&self, kind: Kind, outcome: &Outcome) {
        let result = match outcome {
            Ok(_) => "successful",
            Err(Failure::Unhealthy(_)) => "failed",
            Err(Failure::Impossible(_)) => "unknown",
        };
        let series = ProbeSeries {
            container: self.container.name.clone(),
            probe_type: kind.title(),
            result,
        };
        self.context.pod_table.count_probe(&self.pod, series);

        let (reason, message) = match outcome {
            Ok(None) => return,
            Ok(Some(warning)) => (
                "ProbeWarning",
                format!("{} probe warning: {warning}", kind.title()),
            ),
            Err(failure) => ("Unhealthy", failure.message(kind)),
        };
        let note = Note {
            is_warning: true,
            reason,
            message,
            field_path: Some(self.field_path.clone()),
        };
        self.context.api.record(&self.pod, note);
    }

    /// Probes again if it was impossible to probe, as the kubelet does.
    async fn with_retries(&self, probe: &Probe, timeout: Duration) -> Outcome {
        let mut result = self.once(probe, timeout).await;
        for _ in 1..PROBE_ATTEMPTS {
            if !matches!(result, Err(Failure::Impossible(_))) {
                break;
            }
            result = self.once(probe, timeout).await;
        }
        result
    }

    async fn once(&self, probe: &Probe, timeout: Duration) -> Outcome {
        if let Some(action) = &probe.exec {
            return self.exec(action, timeout).await.map(|()| None);
        }
        if let Some(action) = &probe.grpc {
            return grpc_probe::check(action, &self.ip, timeout)
                .await
                .map(|()| None)
                .map_err(|error| Failure::Unhealthy(error.to_string()));
        }
        if let Some(action) = &probe.http_get {
            let deadline = tokio::time::Instant::now() + timeout;
            let result = http_probe::probe(action, &self.ip, &self.container, deadline).await;
            return result.map_err(|error| match error {
                ProbeError::Failed(why) => Failure::Unhealthy(why),
                ProbeError::Body(why) => Failure::Impossible(why),
            });
        }

        let Some(action) = &probe.tcp_socket else {
            return Err(Failure::Unhealthy("missing probe handler".to_owned()));
        };
        let connecting = http_probe::connect(action, &self.ip, &self.container);
        let result = tokio::time::timeout(timeout, connecting).await;
        result
            .unwrap_or_else(|_| Err(DEADLINE_EXCEEDED.to_owned()))
            .map(|()| None)
            .map_err(Failure::Unhealthy)
    }

    /// Runs the command, and kills it after `timeout`.
    async fn exec(&self, action: &ExecAction, timeout: Duration) -> Result<(), Failure> {
        let argv = expanded(action, &self.container)
            .map_err(|error| Failure::Impossible(error.to_string()))?;
        let command = argv.join(" ");
        let uid = self.pod.metadata.uid.as_deref().unwrap_or_default();
        let run = self.context.containers.run(uid, &self.container.name, argv);

        match tokio::time::timeout(timeout, run).await {
            Ok(Ok(result)) if result.code == 0 => Ok(()),
            Ok(Ok(result)) => Err(Failure::Unhealthy(
                String::from_utf8_lossy(&result.output).into_owned(),
            )),
            Ok(Err(error)) => Err(Failure::Impossible(error.to_string())),
            Err(_) => {
                let seconds = timeout.as_secs();
                Err(Failure::Unhealthy(format!(
                    "command timed out: {command:?} timed out after {seconds}s"
                )))
            }
        }
    }
}

/// A success may come with a warning.
type Outcome = Result<Option<String>, Failure>;

/// Why a probe did not succeed.
#[derive(Debug)]
enum Failure {
    /// The probe has failed with this output.
    Unhealthy(String),
    /// The probe could not run, e.g. because its command does not exist.
    Impossible(String),
}

impl Failure {
    /// The message of the Event.
    fn message(&self, kind: Kind) -> String {
        match self {
            Self::Unhealthy(output) => format!("{} probe failed: {output}", kind.title()),
            Self::Impossible(error) => {
                format!(
                    "{} probe errored and resulted in unknown state: {error}",
                    kind.title()
                )
            }
        }
    }
}

/// The command, in which variables with a literal value are expanded.
fn expanded(action: &ExecAction, container: &Container) -> Result<Vec<String>, TooLarge> {
    let variables = container.env.iter().flatten();
    let values: HashMap<_, _> = variables
        .filter(|variable| variable.value_from.is_none())
        .map(|variable| (variable.name.as_str(), variable.value.as_deref()))
        .collect();
    let lookup = |name: &str| *values.get(name)?;

    let mut budget = Budget::default();
    action
        .command
        .iter()
        .flatten()
        .map(|word| expand(word, lookup, &mut budget))
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn literal_variables_are_expanded_in_commands() {
        let env = json!([{"name": "A", "value": "1"}, {"name": "B", "valueFrom": {}}, {"name": "A", "value": "2"}]);
        let container = serde_json::from_value(json!({"name": "c", "env": env})).unwrap();
        let words = ["$(A)", "$(B)", "$$(A)", "$(C)x"]
            .map(str::to_owned)
            .to_vec();

        assert_eq!(
            expanded(
                &ExecAction {
                    command: Some(words)
                },
                &container
            )
            .unwrap(),
            ["2", "$(B)", "$(A)", "$(C)x"]
        );
    }
}
