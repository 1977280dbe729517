//! Checks that the runtime works: that shims start and answer, and that a container could start.

#![allow(clippy::disallowed_methods)]

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::future::join_all;
use serde_json::json;

use super::connection::CallError;
use super::{Inner, Pod, Runtime};
use crate::health::{Health, Part, unless_hung};
use crate::limits::{PART_HANG_TIMEOUT, RUNTIME_CHECK_INTERVAL};
use crate::runtime::error::{RuntimeError, Stage};
use crate::runtime::journal::state_dir;
use crate::runtime::plan::{ContainerPlan, NetworkMode, SandboxPlan};
use crate::runtime::protocol::{Call, HAS_SESSIONS};

/// Sessions are numbered from 1, so ending this one does nothing. Old shims know no other ping.
const PING: Call = Call::EndSession { session: 0 };

impl Runtime {
    pub(crate) fn health(&self) -> &Health {
        &self.inner.health
    }

    /// Keeps [`Part::Runtime`] and [`Part::Shims`] up to date. Never returns.
    pub(crate) async fn keep_checking(&self) {
        let inner = &self.inner;
        // Without CNI plugins, the spare sandbox starts the first shim.
        if inner.config.cni.is_some() {
            inner.try_shim().await;
        }

        loop {
            tokio::time::sleep(RUNTIME_CHECK_INTERVAL).await;
            if !inner.health.is_working(Part::Runtime) {
                inner.try_shim().await;
            }
            inner.ping_shims().await;
        }
    }

    /// Takes a container in a new sandbox as far as `execve`, which needs no image: the command
    /// does not exist, and only the last step can find that out.
    pub(crate) async fn rehearse(&self, scratch_dir: &Path) -> Result<(), RuntimeError> {
        let mut plan = throwaway_sandbox();
        // CNI plugins would ask the API about the pod.
        if self.inner.config.cni.is_none() {
            plan.network = NetworkMode::Pod;
        }
        let uid = plan.pod_uid.clone();

        self.create_sandbox(plan).await?;
        let outcome = self.start_missing_command(&uid, scratch_dir).await;
        outcome.and(self.remove_sandbox(&uid).await)
    }

    async fn start_missing_command(
        &self,
        uid: &str,
        scratch_dir: &Path,
    ) -> Result<(), RuntimeError> {
        let state = state_dir(&self.inner.config.run_dir, uid);
        let layer = state.join("empty-layer");
        std::fs::create_dir(&layer).map_err(RuntimeError::io("cannot create an empty layer"))?;

        // All other fields have the defaults of the shims' protocol.
        let plan = serde_json::from_value::<ContainerPlan>(json!({
            "name": "self-test",
            "attempt": 0,
            "id": format!("{:064x}", rand::random::<u128>()),
            "layers": [layer],
            "scratch_dir": scratch_dir,
            "argv": ["/missing"],
            "env": [],
            "cwd": "/",
            "log_path": state.join("self-test.log"),
        }));
        let plan = plan.map_err(|error| RuntimeError::InvalidPlan(error.to_string()))?;

        match self.start_container(uid, plan).await {
            Err(error) if error.stage == Stage::Exec && error.errno == libc::ENOENT => Ok(()),
            Err(error) => Err(RuntimeError::Refused(error.message)),
            Ok(_) => Err(RuntimeError::Refused(
                "the shim claims to have started a command that does not exist".to_owned(),
            )),
        }
    }
}

impl Inner {
    /// Starts a shim and discards it. The start reports its own outcome.
    async fn try_shim(self: &Arc<Self>) {
        let plan = throwaway_sandbox();
        if let Ok(empty) = self.create_empty(&plan).await {
            self.discard(&plan.pod_uid, empty).await;
        }
    }

    /// Only reports a shim that hangs. A restart would kill its pod, and the cause may be a disk.
    async fn ping_shims(&self) {
        let pods: Vec<_> = self.pods.lock().values().cloned().collect();
        let hanging = join_all(pods.iter().map(|pod| hangs(pod))).await;

        let names = pods.iter().zip(hanging).filter(|(_, hangs)| *hangs);
        let names = names.map(|(pod, _)| format!("{}/{}", pod.plan.namespace, pod.plan.name));
        match names.min() {
            Some(name) => {
                let cause = format!("it does not answer for {name}: delete that pod");
                self.health.fails(Part::Shims, cause);
            }
            None => self.health.works(Part::Shims),
        }
    }
}

async fn hangs(pod: &Pod) -> bool {
    if pod.shim_version < HAS_SESSIONS {
        return false;
    }

    // The supervision of the pod deals with a closed connection.
    let answer = unless_hung(PART_HANG_TIMEOUT, pod.connection.call(PING)).await;
    matches!(answer, None | Some(Err(CallError::Timeout))) && !pod.removing.load(Ordering::SeqCst)
}

fn throwaway_sandbox() -> SandboxPlan {
    let uid = format!("self-test-{:016x}", rand::random::<u64>());
    SandboxPlan {
        network: NetworkMode::Host,
        ..SandboxPlan::plain(uid)
    }
}
