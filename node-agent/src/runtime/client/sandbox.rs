//! Creates, recovers and removes sandboxes on the agent's side.

#![allow(clippy::disallowed_methods)]

use std::io;
use std::io::ErrorKind::{ConnectionRefused, ConnectionReset, NotADirectory, NotFound, WouldBlock};
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::future::join_all;

use super::connection::Connection;
use super::spawn::ShimProcess;
use super::{
    ContainerState, Inner, Pod, RecoveredContainer, RecoveredPod, Runtime, RuntimeEvent,
    expect_done, remove_directory,
};
use crate::health::unless_hung;
use crate::limits::HOSTNAME_BYTES_MAX;
use crate::runtime::error::RuntimeError;
use crate::runtime::journal::{ContainerRecord, FILE_NAME, ShimState, pods_dir, state_dir};
use crate::runtime::limits::{
    CGROUP_EMPTY_TIMEOUT, FENCE_HEAD_START, FENCE_INTERVAL, SHIM_DEATH_DELAY, SHIM_EXIT_TIMEOUT,
    SHIM_GREETING_TIMEOUT,
};
use crate::runtime::plan::{QosClass, Sandbox, SandboxPlan};
use crate::runtime::protocol::{Answer, Call, VERSION};
use crate::runtime::{cgroup, lease};

impl Runtime {
    /// Starts a shim and creates the pod's linux namespaces, shared mounts and cgroup in it.
    pub async fn create_sandbox(&self, plan: SandboxPlan) -> Result<Sandbox, RuntimeError> {
        let inner = &self.inner;
        check(&plan)?;
        let directory = state_dir(&inner.config.run_dir, &plan.pod_uid);
        if directory.exists() {
            return Err(RuntimeError::Refused(format!(
                "pod {} already has a sandbox",
                plan.pod_uid
            )));
        }

        let empty = match inner.take_spare(&plan) {
            Some(spare) => spare,
            None => inner.create_empty(&plan).await?,
        };
        match inner.complete(&empty, &plan).await {
            Ok(sandbox) => {
                inner.supervise(plan, empty.shim, empty.shim_version, empty.connection);
                Ok(sandbox)
            }
            Err(error) => {
                inner.discard(&plan.pod_uid, empty).await;
                Err(error)
            }
        }
    }

    /// Reconnects to the shims of a previous agent process. Unacknowledged exits are delivered as
    /// events again.
    pub async fn recover(&self) -> Result<Vec<RecoveredPod>, RuntimeError> {
        let pods = pods_dir(&self.inner.config.run_dir);
        let entries =
            std::fs::read_dir(&pods).map_err(RuntimeError::io(pods.display().to_string()))?;
        let uids = entries
            .flatten()
            .filter_map(|entry| entry.file_name().into_string().ok());
        let recovered = join_all(uids.map(|pod_uid| self.inner.recover_pod(pod_uid))).await;
        recovered
            .into_iter()
            .filter_map(Result::transpose)
            .collect()
    }

    /// Leaves the pods to another runtime in this process. The end of their connections is then no
    /// loss.
    pub(crate) fn hand_over(&self) {
        self.inner
            .pods
            .lock()
            .values()
            .for_each(|pod| pod.removing.store(true, Ordering::SeqCst));
    }

    /// Kills the pod's processes and removes its mounts, cgroups, network, writable layers and
    /// state directory. Idempotent.
    pub async fn remove_sandbox(&self, pod_uid: &str) -> Result<(), RuntimeError> {
        let inner = &self.inner;
        let pod = inner.pods.lock().get(pod_uid).cloned();
        let mut qos = None;
        if let Some(pod) = pod {
            qos = Some(pod.plan.qos);
            // While the network namespace still exists. If it fails, `clean_up` tries again.
            let _ = inner.cni_delete(pod_uid, pod.shim.live_pid().await).await;
            pod.removing.store(true, Ordering::SeqCst);
            if let Err(error) = expect_done(&pod, pod.connection.call(Call::RemoveSandbox).await) {
                tracing::warn!(%error, pod_uid, "killing a shim that failed to remove its sandbox");
                pod.shim.kill();
            }
            if !pod.shim.ended_within(SHIM_EXIT_TIMEOUT).await {
                pod.shim.kill();
            }
        }

        // Also without a connection: the shim may have died before this agent started.
        let address = inner.clean_up(pod_uid, qos).await?;
        inner.pods.lock().remove(pod_uid);
        if let Some(class) = qos {
            inner.weigh(class);
        }
        if let Some(address) = address {
            inner.network.release(address);
        }
        Ok(())
    }

    /// Removes the bridge, nftables rules, cgroups and run directory. Fails while there are pods.
    pub async fn tear_down(&self) -> Result<(), RuntimeError> {
        let inner = Arc::clone(&self.inner);
        if !inner.pods.lock().is_empty() {
            return Err(RuntimeError::Refused(
                "cannot tear down the runtime while it has pods".to_owned(),
            ));
        }

        inner
            .network
            .tear_down()
            .map_err(RuntimeError::io("cannot remove the pod network"))?;

        let task = move || {
            let parent = &inner.config.cgroup_parent;
            cgroup::kill_and_remove(inner.driver.as_ref(), parent, CGROUP_EMPTY_TIMEOUT)?;
            crate::io::noswap::unmount_volumes(&inner.config.run_dir)?;
            // Stops at mount points, such as those of NFS shares.
            crate::io::removal::remove_tree(&inner.config.run_dir)
        };
        blocking(task)
            .await
            .map_err(RuntimeError::io("cannot remove cgroups and run directory"))
    }
}

impl Inner {
    /// Registers the pod, and reports the loss of its shim.
    fn supervise(
        self: &Arc<Self>,
        plan: SandboxPlan,
        shim: ShimProcess,
        shim_version: u32,
        connection: Connection,
    ) {
        let cpu_shares = plan.limits.cpu_shares.unwrap_or(0).into();
        let pod = Arc::new(Pod {
            plan,
            cpu_shares,
            connection,
            shim,
            shim_version,
            removing: AtomicBool::new(false),
        });
        self.pods
            .lock()
            .insert(pod.plan.pod_uid.clone(), Arc::clone(&pod));
        self.weigh(pod.plan.qos);

        let inner = Arc::clone(self);
        tokio::spawn(async move {
            tokio::select! {
                () = pod.connection.closed() => {}
                () = inner.fence(&pod.plan), if pod.plan.lease_period.is_some() => {}
            }
            if pod.removing.load(Ordering::SeqCst) {
                return;
            }

            let pod_uid = pod.plan.pod_uid.clone();
            // An exiting process closes its socket shortly before its pidfd becomes readable.
            if !pod.shim.ended_within(SHIM_DEATH_DELAY).await {
                tracing::error!(
                    pod_uid,
                    "another agent has connected to the shim of this pod"
                );
                return;
            }

            tracing::error!(pod_uid, "a pod's shim has died; killing the pod");
            inner.kill_pod(&pod_uid, pod.plan.qos).await;
            // Fails if the agent is shutting down.
            let _ = inner.events.send(RuntimeEvent::ShimLost { pod_uid }).await;
        });
    }

    /// Kills the pod if its shim has not done so at the lease's end: a disk that hangs blocks the
    /// shim when it writes a log. Never returns.
    async fn fence(self: &Arc<Self>, plan: &SandboxPlan) {
        loop {
            // The clock first, so that a pause in between cannot make the lease look expired.
            let now = lease::now();
            let until = lease::read(&lease::path(&self.config.run_dir)).until;
            let left = (until + plan.fence_delay + FENCE_HEAD_START).checked_sub(now);

            // Zero means that the lease could not be read.
            if left.is_none() && !until.is_zero() {
                self.kill_pod(&plan.pod_uid, plan.qos).await;
            }
            tokio::time::sleep(left.map_or(FENCE_INTERVAL, |left| left.min(FENCE_INTERVAL))).await;
        }
    }

    async fn kill_pod(self: &Arc<Self>, pod_uid: &str, qos: QosClass) {
        let path = cgroup::pod_path(&self.config.cgroup_parent, qos, pod_uid);
        let driver = Arc::clone(&self.driver);
        if let Err(error) = blocking(move || driver.kill(&path)).await {
            tracing::error!(%error, pod_uid, "cannot kill the pod's containers");
        }
    }

    async fn recover_pod(
        self: &Arc<Self>,
        pod_uid: String,
    ) -> Result<Option<RecoveredPod>, RuntimeError> {
        let directory = state_dir(&self.config.run_dir, &pod_uid);
        let live = self.connect(&directory).await;
        let context = format!("cannot connect to the shim of pod {pod_uid}");
        let live = live.map_err(RuntimeError::io(context))?;
        let lost = live.is_none();
        let (connection, state) = match live {
            Some((connection, version, state)) => (Some((connection, version)), state),
            None => (
                None,
                ShimState::read(&directory.join(FILE_NAME)).unwrap_or_default(),
            ),
        };

        let Some((plan, sandbox)) = state.sandbox.clone() else {
            // The previous agent died while creating this sandbox.
            if let Some((connection, _)) = connection {
                let _ = connection.call(Call::RemoveSandbox).await;
                connection.closed().await;
            }
            if let Err(error) = self.clean_up(&pod_uid, None).await {
                tracing::warn!(%error, pod_uid, "cannot clean up an incomplete sandbox");
            }
            return Ok(None);
        };

        if let Some(ip) = sandbox.ip {
            self.network.reserve(ip);
        }
        match connection {
            Some((connection, version)) => {
                let shim = ShimProcess::open(sandbox.shim_pid)?;
                self.supervise(plan.clone(), shim, version, connection);

                let addresses: Vec<_> = sandbox.ip.into_iter().chain(sandbox.second_ip).collect();
                if let Err(error) = self.network.adopt(sandbox.shim_pid, &addresses) {
                    tracing::warn!(%error, pod_uid, "cannot filter the pod's interface");
                }
            }
            // Without their shim, nothing supervises the pod's processes.
            None => self.kill_pod(&pod_uid, plan.qos).await,
        }

        Ok(Some(RecoveredPod {
            plan,
            sandbox,
            containers: recovered_containers(&state, lost),
            lost,
        }))
    }

    /// Returns the connection, the shim's protocol version and its state. `None` if it is lost.
    async fn connect(&self, directory: &Path) -> io::Result<Option<(Connection, u32, ShimState)>> {
        // A shim that exits resets the connections in its backlog. Other errors, such as a lack of
        // descriptors, say nothing about the shim.
        let nobody_accepts = [
            ConnectionRefused,
            ConnectionReset,
            NotFound,
            NotADirectory,
            WouldBlock,
        ];
        let connection = match Connection::open(directory, self.events.clone()).await {
            Err(error) if nobody_accepts.contains(&error.kind()) => return Ok(None),
            opened => opened?,
        };

        let greeting = connection.call(Call::Hello { version: VERSION });
        let Some(answer) = unless_hung(SHIM_GREETING_TIMEOUT, greeting).await else {
            // One shim that hangs must not keep the agent from its Lease and its other pods. Its
            // journal has what it would answer, and its pings report it.
            tracing::warn!(directory = %directory.display(), "a shim hangs: reading its journal");
            let state = ShimState::read(&directory.join(FILE_NAME)).ok();
            let state = state.filter(|state| state.sandbox.is_some());
            return Ok(state.map(|state| (connection, VERSION, state)));
        };

        match answer {
            Ok(Answer::Hello { version, state, .. }) => Ok(Some((connection, version, *state))),
            answer => {
                tracing::error!(?answer, directory = %directory.display(), "a shim does not respond");
                Ok(None)
            }
        }
    }

    /// Removes the cgroups, writable layers and state directory of a dead shim, and takes its
    /// interface down. Returns the pod address to release.
    pub(super) async fn clean_up(
        self: &Arc<Self>,
        pod_uid: &str,
        qos: Option<QosClass>,
    ) -> Result<Option<IpAddr>, RuntimeError> {
        let directory = state_dir(&self.config.run_dir, pod_uid);
        let state = ShimState::read(&directory.join(FILE_NAME)).unwrap_or_default();
        // Without a journal the class is unknown, so all three are tried.
        let classes = match qos.or(state.sandbox.as_ref().map(|(plan, _)| plan.qos)) {
            Some(class) => vec![class],
            None => vec![
                QosClass::Guaranteed,
                QosClass::Burstable,
                QosClass::BestEffort,
            ],
        };

        for class in classes {
            let path = cgroup::pod_path(&self.config.cgroup_parent, class, pod_uid);
            let driver = Arc::clone(&self.driver);
            let removal = blocking(move || {
                cgroup::kill_and_remove(driver.as_ref(), &path, CGROUP_EMPTY_TIMEOUT)
            });
            removal
                .await
                .map_err(RuntimeError::io("cannot remove the pod's cgroup"))?;
        }

        if let Err(error) = self.cni_delete(pod_uid, None).await {
            tracing::warn!(%error, pod_uid, "a CNI plugin cannot disconnect the pod");
        }
        let address = state.sandbox.and_then(|(_, sandbox)| sandbox.ip);
        if let Some(address) = address {
            let inner = Arc::clone(self);
            blocking(move || inner.network.disconnect(address))
                .await
                .map_err(RuntimeError::io("cannot take the pod's interface down"))?;
        }

        for container in &state.containers {
            remove_directory(container.plan.scratch_dir.join(&container.plan.id)).await;
        }
        // Last, so that a cleanup that has failed finds the journal again.
        remove_directory(directory).await;
        Ok(address)
    }
}

fn recovered_containers(state: &ShimState, lost: bool) -> Vec<RecoveredContainer> {
    let recover = |record: &ContainerRecord| RecoveredContainer {
        key: record.key.clone(),
        plan: record.plan.clone(),
        state: match (&record.exit, lost) {
            (Some(exit), _) => ContainerState::Exited(exit.clone()),
            (None, false) => ContainerState::Running(record.started),
            (None, true) => ContainerState::Unknown,
        },
    };
    state.containers.iter().map(recover).collect()
}

fn check(plan: &SandboxPlan) -> Result<(), RuntimeError> {
    // These names become parts of paths.
    let plain = |text: &str| {
        !text.is_empty()
            && text
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
    };

    if !plain(&plan.pod_uid) || plan.pod_uid.starts_with('.') {
        return Err(RuntimeError::InvalidPlan(format!(
            "pod uid {:?} has invalid characters",
            plan.pod_uid
        )));
    }
    if plan.hostname.len() > HOSTNAME_BYTES_MAX {
        let reason = format!(
            "hostname {:?} exceeds {HOSTNAME_BYTES_MAX} bytes",
            plan.hostname
        );
        return Err(RuntimeError::InvalidPlan(reason));
    }

    if plan.user_namespace && plan.oci_runtime.is_some() {
        return Err(RuntimeError::InvalidPlan(
            "hostUsers: false needs the built-in runtime".to_owned(),
        ));
    }
    crate::runtime::sysctl::check(plan)
        .map_err(|why| RuntimeError::InvalidPlan(why.to_string()))?;
    match plan.tmpfs.keys().find(|name| !plain(name)) {
        Some(name) => Err(RuntimeError::InvalidPlan(format!(
            "tmpfs name {name:?} has invalid characters"
        ))),
        None => Ok(()),
    }
}

pub(super) async fn blocking<T: Send + 'static>(task: impl FnOnce() -> T + Send + 'static) -> T {
    crate::io::spawn_blocking(task)
        .await
        .expect("invariant: the task does not panic")
}
