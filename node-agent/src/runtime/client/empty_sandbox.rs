//! Creates a sandbox in two steps: an empty one has a shim, linux namespaces and a network; a
//! complete one also has the pod's hostname and cgroup.
//!
//! The first step is the slow one, and the same for most pods. So the agent keeps one spare empty
//! sandbox. Nothing has ever run in it.

#![allow(clippy::disallowed_methods)]

use std::io;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use super::connection::{Connection, socket_path};
use super::sandbox::blocking;
use super::spawn::ShimProcess;
use super::{Inner, Runtime, remove_directory};
use crate::health::{Part, unless_hung};
use crate::limits::PART_HANG_TIMEOUT;
use crate::runtime::error::RuntimeError;
use crate::runtime::journal::state_dir;
use crate::runtime::lease;
use crate::runtime::limits::{SHIM_EXIT_TIMEOUT, SPARE_DELAY};
use crate::runtime::plan::{NetworkMode, Sandbox, SandboxPlan};
use crate::runtime::protocol::{Address, Answer, Call, CreateSandbox, VERSION};

/// The shim exits when this is dropped.
#[derive(Debug)]
pub(super) struct EmptySandbox {
    pub(super) connection: Connection,
    pub(super) shim: ShimProcess,
    pub(super) shim_version: u32,
    /// The name of its state directory.
    name: String,
    /// The addresses from the node's range. With CNI plugins, there are none.
    allocated: Vec<Address>,
    ips: Vec<IpAddr>,
}

impl Runtime {
    /// Keeps a spare sandbox for the next pod. Returns only with CNI plugins, which need the pod's
    /// identity.
    pub async fn keep_spare(&self) {
        let inner = &self.inner;
        while inner.config.cni.is_none() {
            let dead = inner
                .spare
                .lock()
                .take_if(|spare| spare.connection.is_closed());
            if let Some(dead) = dead {
                inner.discard(&dead.name.clone(), dead).await;
            }

            if !self.has_spare() {
                let plan = SandboxPlan::plain(format!("spare-{:016x}", rand::random::<u64>()));
                match inner.create_empty(&plan).await {
                    Ok(spare) => *inner.spare.lock() = Some(spare),
                    Err(error) => tracing::debug!(%error, "cannot create a spare sandbox"),
                }
            }

            inner.sandbox_wanted.notified().await;
            // Pods that are starting need the CPU more.
            while tokio::time::timeout(SPARE_DELAY, inner.sandbox_wanted.notified())
                .await
                .is_ok()
            {}
        }
    }

    pub fn has_spare(&self) -> bool {
        self.inner.spare.lock().is_some()
    }
}

impl Inner {
    pub(super) fn take_spare(&self, plan: &SandboxPlan) -> Option<EmptySandbox> {
        self.sandbox_wanted.notify_one();
        let directory = |name: &str| state_dir(&self.config.run_dir, name);
        // The rename hands the spare's state directory, with its socket, to the pod.
        self.spare.lock().take_if(|spare| {
            fits_spare(plan)
                && !spare.connection.is_closed()
                && std::fs::rename(directory(&spare.name), directory(&plan.pod_uid)).is_ok()
        })
    }

    pub(super) async fn create_empty(
        self: &Arc<Self>,
        plan: &SandboxPlan,
    ) -> Result<EmptySandbox, RuntimeError> {
        let started = self.start_shim(&plan.pod_uid).await;
        match &started {
            Ok(_) => self.health.works(Part::Runtime),
            // The pod's uid would make each attempt a new cause.
            Err(RuntimeError::ShimLost { reason, .. }) => {
                let cause = format!("a new shim has ended: {reason}");
                self.health.fails(Part::Runtime, cause);
            }
            Err(error) => self.health.fails(Part::Runtime, error),
        }
        if started.is_err() {
            remove_directory(state_dir(&self.config.run_dir, &plan.pod_uid)).await;
        }

        let mut empty = started?;
        if let Err(error) = self.isolate(&mut empty, plan).await {
            self.discard(&plan.pod_uid, empty).await;
            return Err(error);
        }
        Ok(empty)
    }

    pub(super) async fn complete(
        &self,
        empty: &EmptySandbox,
        plan: &SandboxPlan,
    ) -> Result<Sandbox, RuntimeError> {
        let pod_uid = plan.pod_uid.clone();
        let mut ips = empty.ips.iter().copied();
        let sandbox = Sandbox {
            pod_uid,
            ip: ips.next(),
            second_ip: ips.next(),
            shim_pid: empty.shim.pid,
            created_at: SystemTime::now(),
        };

        self.call(
            empty,
            Call::CompleteSandbox {
                request: self.request(plan),
                sandbox: sandbox.clone(),
            },
        )
        .await?;
        Ok(sandbox)
    }

    /// `name` is the current one of its state directory.
    pub(super) async fn discard(self: &Arc<Self>, name: &str, empty: EmptySandbox) {
        empty.shim.kill();
        empty.shim.ended_within(SHIM_EXIT_TIMEOUT).await;
        if let Err(error) = self.clean_up(name, None).await {
            tracing::warn!(%error, name, "cannot clean up an incomplete sandbox");
        }
        if let Some(first) = empty.allocated.first() {
            self.network.release(first.address);
        }
    }

    async fn start_shim(self: &Arc<Self>, name: &str) -> Result<EmptySandbox, RuntimeError> {
        let directory = state_dir(&self.config.run_dir, name);
        let listener =
            listen(&directory).map_err(RuntimeError::io("cannot listen on the shim's socket"))?;

        // First, so that the shim always has a connection by which to notice that the agent is
        // gone.
        let connection = Connection::open(&directory, self.events.clone())
            .await
            .map_err(RuntimeError::io("cannot connect to the shim"))?;

        let inner = Arc::clone(self);
        let log = directory.join("shim.log");
        let zygote = blocking(move || inner.program.spawn(&listener, &log))
            .await
            .map_err(RuntimeError::io("cannot start a shim"))?;

        let greeting = connection.call(Call::Hello { version: VERSION });
        let Some(answer) = unless_hung(PART_HANG_TIMEOUT, greeting).await else {
            tracing::error!("a new shim does not answer: replacing the zygote");
            let inner = Arc::clone(self);
            blocking(move || inner.program.kill_zygote(zygote)).await;
            return Err(RuntimeError::Refused(format!(
                "a new shim has not answered within {PART_HANG_TIMEOUT:?}"
            )));
        };

        match answer {
            Ok(Answer::Hello { pid, version, .. }) => Ok(EmptySandbox {
                connection,
                shim_version: version,
                shim: ShimProcess::open(pid)?,
                name: name.to_owned(),
                allocated: Vec::new(),
                ips: Vec::new(),
            }),
            Ok(other) => Err(RuntimeError::Refused(format!(
                "unexpected reply from the shim: {other:?}"
            ))),
            Err(error) => Err(RuntimeError::ShimLost {
                pod_uid: name.to_owned(),
                reason: format!("{error}; {}", last_log_line(&directory)),
            }),
        }
    }

    async fn isolate(
        self: &Arc<Self>,
        empty: &mut EmptySandbox,
        plan: &SandboxPlan,
    ) -> Result<(), RuntimeError> {
        self.call(empty, Call::CreateSandbox(self.request(plan)))
            .await?;
        if plan.network == NetworkMode::Host {
            return Ok(());
        }

        if self.config.cni.is_none() {
            empty.allocated = self.allocate().await?;
        }
        empty.ips = self
            .connect_network(plan, empty.shim.pid, empty.allocated.clone())
            .await?;
        self.call(empty, Call::ConfigureNetwork(empty.allocated.clone()))
            .await
    }

    /// Discards the spare if no address is free.
    async fn allocate(self: &Arc<Self>) -> Result<Vec<Address>, RuntimeError> {
        let allocated = self.network.allocate();
        if allocated.is_ok() {
            return allocated;
        }

        let Some(spare) = self.spare.lock().take() else {
            return allocated;
        };
        self.discard(&spare.name.clone(), spare).await;
        self.network.allocate()
    }

    async fn connect_network(
        self: &Arc<Self>,
        plan: &SandboxPlan,
        shim_pid: u32,
        addresses: Vec<Address>,
    ) -> Result<Vec<IpAddr>, RuntimeError> {
        if let Some(cni) = &self.config.cni {
            let ranges = *self
                .network
                .ranges
                .get()
                .ok_or(RuntimeError::NetworkNotReady)?;
            return self
                .cni_add(cni, plan, shim_pid, ranges)
                .await
                .map_err(RuntimeError::io("CNI"));
        }

        let inner = Arc::clone(self);
        let ips = addresses.iter().map(|pod| pod.address).collect();
        let connect = move || inner.network.connect(shim_pid, &addresses);
        blocking(connect)
            .await
            .map(|()| ips)
            .map_err(RuntimeError::io("cannot connect the pod to the bridge"))
    }

    fn request(&self, plan: &SandboxPlan) -> Box<CreateSandbox> {
        Box::new(CreateSandbox {
            plan: plan.clone(),
            state_dir: state_dir(&self.config.run_dir, &plan.pod_uid),
            cgroup_parent: self.config.cgroup_parent.clone(),
            lease: lease::path(&self.config.run_dir),
        })
    }

    async fn call(&self, empty: &EmptySandbox, call: Call) -> Result<(), RuntimeError> {
        match empty.connection.call(call).await {
            Ok(Answer::SandboxCreated { warnings }) => self.warn(warnings),
            Ok(Answer::Done) => {}
            Ok(Answer::Failed(reason)) => return Err(RuntimeError::Refused(reason)),
            other => {
                return Err(RuntimeError::Refused(format!(
                    "unexpected reply from the shim: {other:?}"
                )));
            }
        }
        Ok(())
    }
}

/// Whether the plan differs from a plain one only in what the second step applies.
fn fits_spare(plan: &SandboxPlan) -> bool {
    let SandboxPlan {
        pod_uid,
        namespace,
        name,
        hostname,
        lease_period,
        fence_delay,
        oci_runtime,
        qos,
        limits,
        annotations,
        ..
    } = plan.clone();
    // Whole plans are compared, so a new field rules out the spare unless it has its plain value.
    *plan
        == SandboxPlan {
            namespace,
            name,
            hostname,
            lease_period,
            fence_delay,
            oci_runtime,
            qos,
            limits,
            annotations,
            ..SandboxPlan::plain(pod_uid)
        }
}

/// Binds the socket before the shim starts, so that the agent can connect at once.
fn listen(directory: &Path) -> io::Result<OwnedFd> {
    use std::os::unix::fs::DirBuilderExt as _;
    std::fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(directory)?;
    let (_directory, path) = socket_path(directory)?;
    Ok(std::os::unix::net::UnixListener::bind(path)?.into())
}

/// The last message of a dead shim, for the error text.
fn last_log_line(directory: &Path) -> String {
    let log = std::fs::read_to_string(directory.join("shim.log")).unwrap_or_default();
    log.lines().last().unwrap_or("its log is empty").to_owned()
}
