//! The agent's side of the runtime: one [`Runtime`] per node, with a connection to each pod's shim.

mod checks;
mod cni_records;
mod confinement;
mod connection;
mod empty_sandbox;
mod resize;
mod sandbox;
mod session;
mod spawn;
mod usage;

use std::collections::HashMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

use kontiki_rules::network::Networks;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};

use self::cni_records::CniRecords;
use self::connection::{CallError, Connection};
use self::empty_sandbox::EmptySandbox;
pub use self::session::CommandResult;
pub(super) use self::session::SessionHandle;
pub(crate) use self::spawn::kill_peer;
use self::spawn::{ShimProcess, ShimProgram};
use super::cgroup::{self, CgroupDriver};
use super::error::{RuntimeError, Stage, StartError};
use super::journal::{pods_dir, state_dir};
use super::limits::EVENT_QUEUE_LEN;
use super::network::{Cni, NodeNetwork};
use super::plan::{
    CgroupLimits, ContainerKey, ContainerPlan, Exit, Sandbox, SandboxPlan, Seccomp, Started,
};
use super::protocol::{
    Answer, Call, HAS_DEVICES, HAS_HOOKS, HAS_PROFILES, HAS_RAW_BYTES, SHARES_PIDS,
};
use super::{lease, raw_bytes};
use crate::health::Health;
use crate::io::removal::remove_tree;

#[derive(Debug, Clone)]
pub struct RuntimeConfig {
    /// Sockets and journals, e.g. `/run/kontiki/<node>`. Must be on a tmpfs; created with
    /// mode 0700.
    pub run_dir: PathBuf,
    /// Relative to the root of each cgroup hierarchy, e.g. `kontiki/node-1`. Pods are in
    /// `<cgroup_parent>/kubepods/…`.
    pub cgroup_parent: PathBuf,
    /// Name of the node's bridge, at most 15 bytes and unique per agent of a machine.
    pub bridge: String,
    /// Plugins that connect pods, instead of the bridge.
    pub cni: Option<Cni>,
    /// Command line of the shim. `None` is the running program with the argument `shim`. Shims run
    /// from a sealed copy.
    pub shim_command: Option<Vec<String>>,
}

/// Notifications from the shims.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RuntimeEvent {
    /// Delivered again after a restart of the agent until [`Runtime::ack`] acknowledges it.
    Exited { container: ContainerKey, exit: Exit },
    /// The shim died, and the pod's processes were killed. The sandbox must be removed and
    /// recreated.
    ShimLost { pod_uid: String },
}

/// A pod started by a previous agent process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoveredPod {
    pub plan: SandboxPlan,
    pub sandbox: Sandbox,
    pub containers: Vec<RecoveredContainer>,
    /// The shim is dead and so are the containers; `remove_sandbox` cleans up.
    pub lost: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoveredContainer {
    pub key: ContainerKey,
    pub plan: ContainerPlan,
    pub state: ContainerState,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ContainerState {
    Running(Started),
    Exited(Exit),
    /// Was running when its shim died, so there is no exit code.
    Unknown,
}

/// A cheaply cloneable handle to the node's runtime.
#[derive(Debug, Clone)]
pub struct Runtime {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    config: RuntimeConfig,
    driver: Arc<dyn CgroupDriver>,
    program: ShimProgram,
    network: NodeNetwork,
    cni_records: CniRecords,
    warnings: Mutex<Vec<String>>,
    health: Health,
    pods: Mutex<HashMap<String, Arc<Pod>>>,
    spare: Mutex<Option<EmptySandbox>>,
    sandbox_wanted: Notify,
    events: mpsc::Sender<RuntimeEvent>,
    receiver: Mutex<Option<mpsc::Receiver<RuntimeEvent>>>,
}

/// A sandbox and the connection to its live shim.
#[derive(Debug)]
struct Pod {
    plan: SandboxPlan,
    connection: Connection,
    shim: ShimProcess,
    /// The version of the protocol.
    shim_version: u32,
    /// The shares as planned, or as of the last resize.
    cpu_shares: AtomicU64,
    /// Set before the shim is asked to exit, so that its exit is not reported as a loss.
    removing: AtomicBool,
}

impl Runtime {
    /// Prepares the run directory, the cgroup driver and the shim's program. Call
    /// [`Runtime::recover`] next.
    pub async fn open(config: RuntimeConfig) -> Result<Self, RuntimeError> {
        crate::io::spawn_blocking(move || Self::open_blocking(config))
            .await
            .expect("invariant: opening the runtime does not panic")
    }

    fn open_blocking(config: RuntimeConfig) -> Result<Self, RuntimeError> {
        use std::os::unix::fs::DirBuilderExt as _;

        let pods = pods_dir(&config.run_dir);
        let created = std::fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&pods);
        created.map_err(RuntimeError::io(pods.display().to_string()))?;

        let driver: Arc<dyn CgroupDriver> =
            Arc::from(cgroup::detect().map_err(RuntimeError::io("cannot detect cgroups"))?);
        let mut warnings = driver.warnings();
        warnings.extend(cgroup::favour_dynamic_modification());

        let program = ShimProgram::prepare(config.shim_command.as_deref())
            .map_err(RuntimeError::io("cannot open the shim program"))?;
        let (events, receiver) = mpsc::channel(EVENT_QUEUE_LEN);
        let network = NodeNetwork::new(&config.bridge, config.cni.is_some(), &config.run_dir);

        Ok(Self {
            inner: Arc::new(Inner {
                config,
                driver,
                program,
                network,
                cni_records: CniRecords::default(),
                warnings: Mutex::new(warnings),
                health: Health::default(),
                pods: Mutex::default(),
                spare: Mutex::default(),
                sandbox_wanted: Notify::new(),
                events,
                receiver: Mutex::new(Some(receiver)),
            }),
        })
    }

    /// Missing features of this machine, e.g. a cgroup controller, one sentence each.
    pub fn warnings(&self) -> Vec<String> {
        self.inner.warnings.lock().clone()
    }

    /// Creates the bridge with the first address of each range. Required before the first sandbox
    /// with [`NetworkMode::Pod`](super::plan::NetworkMode::Pod). Idempotent.
    pub async fn set_pod_cidr(&self, ranges: Networks) -> Result<(), RuntimeError> {
        let warnings = self.inner.network.set_up(ranges)?;
        self.inner.warn(warnings);
        Ok(())
    }

    /// The path by which this process can execute the shims' copy of the program.
    pub(crate) async fn sealed_program(&self) -> io::Result<String> {
        let inner = self.inner.clone();
        crate::io::spawn_blocking(move || inner.program.sealed_path()).await?
    }

    /// Moves a process out of the agent's cgroup, which its service manager expects to be empty
    /// after the agent's end.
    pub(crate) async fn move_beside_shims(&self, pid: u32) -> io::Result<()> {
        let inner = self.inner.clone();
        let attach = move || {
            let shims = cgroup::shim_path(&inner.config.cgroup_parent);
            inner.driver.create(&shims, &CgroupLimits::default())?;
            inner.driver.attach(&shims, pid, false)
        };
        crate::io::spawn_blocking(attach).await?
    }

    pub(crate) fn network(&self) -> &NodeNetwork {
        &self.inner.network
    }

    /// The current period of the node's lease.
    pub fn lease_period(&self) -> u64 {
        lease::read(&lease::path(&self.inner.config.run_dir)).period
    }

    /// Extends the node's lease, by the clock of [`lease::now`].
    pub fn extend_lease(&self, until: Duration) -> io::Result<()> {
        lease::extend(&lease::path(&self.inner.config.run_dir), until)
    }

    /// Until when the lease lasts, which an earlier agent may have extended.
    pub(crate) fn lease_end(&self) -> Duration {
        lease::read(&lease::path(&self.inner.config.run_dir)).until
    }

    /// The pods that were stopped for an expired lease since the last call.
    pub(crate) fn take_fenced(&self) -> Vec<lease::FencedPod> {
        lease::take_fenced(&lease::path(&self.inner.config.run_dir))
    }

    /// The node's address on the pod network. `None` before [`set_pod_cidr`](Self::set_pod_cidr)
    /// has succeeded.
    pub fn gateway(&self) -> Option<std::net::IpAddr> {
        self.inner.network.gateway()
    }

    /// Starts a container. Returns after `execve` has succeeded or failed.
    pub async fn start_container(
        &self,
        pod_uid: &str,
        mut plan: ContainerPlan,
    ) -> Result<Started, StartError> {
        let pod = self
            .inner
            .pod(pod_uid)
            .map_err(|error| StartError::new(Stage::Sandbox, error.to_string()))?;

        // An older shim would ignore what it does not know, or fail to parse the request.
        let features = [
            (
                plan.pid_namespace_of.is_some(),
                SHARES_PIDS,
                "ephemeral containers",
            ),
            (
                matches!(plan.seccomp, Seccomp::Custom(_)),
                HAS_PROFILES,
                "Localhost profiles",
            ),
            (!plan.devices.is_empty(), HAS_DEVICES, "devices"),
            (!plan.hooks().is_empty(), HAS_HOOKS, "hooks of devices"),
        ];
        if let Some((.., feature)) = features
            .iter()
            .find(|(is_used, version, _)| *is_used && pod.shim_version < *version)
        {
            let reason = format!(
                "the pod was started by an older version of the agent, which supports no {feature}"
            );
            return Err(StartError::new(Stage::Plan, reason));
        }

        let profile =
            confinement::choose(plan.apparmor(), plan.attempt, pod.shim_version, |warning| {
                self.inner.warn(vec![warning])
            });
        plan.set_apparmor(Box::pin(profile).await?);

        if pod.shim_version < HAS_RAW_BYTES {
            plan.argv = raw_bytes::lossy(&plan.argv);
            plan.env = raw_bytes::lossy(&plan.env);
        }

        let scratch = plan.scratch_dir.join(&plan.id);
        let error = match pod
            .connection
            .call(Call::StartContainer(Box::new(plan)))
            .await
        {
            Ok(Answer::Started(started)) => return Ok(started),
            Ok(Answer::NotStarted(error)) => error,
            Ok(other) => StartError::new(
                Stage::Sandbox,
                format!("unexpected reply from the shim: {other:?}"),
            ),
            Err(error) => StartError::new(
                Stage::Sandbox,
                format!("cannot reach the pod's shim: {error}"),
            ),
        };
        // The journal has no record of this instance, so removing the sandbox would not find the
        // directory.
        remove_directory(scratch).await;
        Err(error)
    }

    /// Signals the container's first process. Succeeds if it has already exited.
    pub async fn signal(
        &self,
        pod_uid: &str,
        container: &str,
        signal: i32,
    ) -> Result<(), RuntimeError> {
        self.request(
            pod_uid,
            Call::Signal {
                container: container.to_owned(),
                signal,
            },
        )
        .await
    }

    /// Sends the plan's stop signal, and after `grace` SIGKILL to all processes of the container.
    /// Returns immediately; the exit arrives as an event. The timer runs in the shim and survives
    /// the agent. A second call can only shorten the grace period.
    pub async fn stop(
        &self,
        pod_uid: &str,
        container: &str,
        grace: Duration,
    ) -> Result<(), RuntimeError> {
        let grace_ms = u64::try_from(grace.as_millis()).unwrap_or(u64::MAX);
        self.request(
            pod_uid,
            Call::Stop {
                container: container.to_owned(),
                grace_ms,
            },
        )
        .await
    }

    /// Sends SIGKILL to all processes of the container.
    pub async fn kill(&self, pod_uid: &str, container: &str) -> Result<(), RuntimeError> {
        self.request(
            pod_uid,
            Call::Kill {
                container: container.to_owned(),
            },
        )
        .await
    }

    /// Deletes the writable layer and cgroup of an exited container, but not its log. Not required
    /// before a restart.
    pub async fn remove_container(&self, container: &ContainerKey) -> Result<(), RuntimeError> {
        let pod = self.inner.pod(&container.pod_uid)?;
        // First, because the removal takes the container out of the journal.
        let scratch = self.inner.scratch_of(container);
        expect_done(
            &pod,
            pod.connection
                .call(Call::RemoveContainer {
                    container: container.clone(),
                })
                .await,
        )?;

        if let Some(scratch) = scratch {
            remove_directory(scratch).await;
        }
        Ok(())
    }

    /// Acknowledges an exit that the caller has recorded, so that it is not delivered again.
    pub async fn ack(&self, container: &ContainerKey) -> Result<(), RuntimeError> {
        self.request(
            &container.pod_uid,
            Call::Acknowledge {
                container: container.clone(),
            },
        )
        .await
    }

    async fn request(&self, pod_uid: &str, call: Call) -> Result<(), RuntimeError> {
        let name = match &call {
            Call::Signal { container, .. }
            | Call::Stop { container, .. }
            | Call::Kill { container } => container.clone(),
            _ => String::new(),
        };

        let is_stop = matches!(call, Call::Stop { .. } | Call::Kill { .. });

        let pod = self.inner.pod(pod_uid)?;
        match pod.connection.call(call).await {
            // The container has to end, and without its shim it can only do so with its whole pod.
            Err(error @ CallError::Timeout) if is_stop => {
                tracing::error!(pod_uid, "killing a shim that does not stop its container");
                pod.shim.kill();
                Err(lost(&pod, &error))
            }
            Ok(Answer::NoContainer) => Err(RuntimeError::NoContainer {
                pod_uid: pod_uid.to_owned(),
                name,
            }),
            answer => expect_done(&pod, answer),
        }
    }

    /// Takes the event stream.
    ///
    /// # Panics
    /// When called a second time.
    #[must_use]
    pub fn events(&self) -> mpsc::Receiver<RuntimeEvent> {
        self.inner
            .receiver
            .lock()
            .take()
            .expect("the event stream can be taken only once")
    }

    pub fn config(&self) -> &RuntimeConfig {
        &self.inner.config
    }
}

impl Inner {
    fn pod(&self, pod_uid: &str) -> Result<Arc<Pod>, RuntimeError> {
        self.pods
            .lock()
            .get(pod_uid)
            .cloned()
            .ok_or_else(|| RuntimeError::NoSandbox(pod_uid.to_owned()))
    }

    fn warn(&self, warnings: Vec<String>) {
        let mut known = self.warnings.lock();
        for warning in warnings {
            if !known.contains(&warning) {
                tracing::warn!("{warning}");
                known.push(warning);
            }
        }
    }

    /// Looks up a container's writable layer in the journal.
    fn scratch_of(&self, container: &ContainerKey) -> Option<PathBuf> {
        let journal =
            state_dir(&self.config.run_dir, &container.pod_uid).join(super::journal::FILE_NAME);
        let state = super::journal::ShimState::read(&journal).ok()?;
        let record = state
            .containers
            .into_iter()
            .find(|record| record.key == *container)?;
        Some(record.plan.scratch_dir.join(&record.plan.id))
    }
}

fn lost(pod: &Pod, error: &CallError) -> RuntimeError {
    RuntimeError::ShimLost {
        pod_uid: pod.plan.pod_uid.clone(),
        reason: error.to_string(),
    }
}

fn expect_done(pod: &Pod, answer: Result<Answer, CallError>) -> Result<(), RuntimeError> {
    match answer {
        Ok(Answer::Done) => Ok(()),
        Ok(Answer::Failed(reason)) => Err(RuntimeError::Refused(format!("shim: {reason}"))),
        Ok(other) => Err(RuntimeError::Refused(format!(
            "unexpected reply from the shim: {other:?}"
        ))),
        Err(error) => Err(lost(pod, &error)),
    }
}

/// Deletes a directory on a blocking thread. Succeeds if there is none.
async fn remove_directory(path: PathBuf) {
    let removal = crate::io::spawn_blocking(move || {
        // The container controls the contents, so links must not be followed and any depth must be
        // handled.
        if let Err(error) = remove_tree(&path) {
            tracing::warn!(%error, path = %path.display(), "cannot delete a directory");
        }
    });
    removal
        .await
        .expect("invariant: removing a tree does not panic");
}
