//! Creates a sandbox in the shim: linux namespaces, shared mounts, sysctls, cgroup and journal.

use std::path::PathBuf;

use rustix::thread::UnshareFlags;

use super::Shim;
use crate::io::id_map::IdMap;
use crate::runtime::cgroup::{self, CgroupDriver};
use crate::runtime::container::{self, PodMounts, UserNamespace};
use crate::runtime::journal::{FILE_NAME, Journal, Record};
use crate::runtime::limits::POD_PIDS_MAX;
use crate::runtime::plan::{CgroupLimits, NetworkMode, Sandbox, SandboxPlan};
use crate::runtime::protocol::{Answer, CreateSandbox};
use crate::runtime::sys::{self, Child, SingleThreaded};
use crate::runtime::{RuntimeError, sysctl};

/// The sandbox of this shim.
#[derive(Debug)]
pub(super) struct ShimSandbox {
    pub(super) pod_uid: String,
    pub(super) cgroup: PathBuf,
    pub(super) mounts: PodMounts,
    /// The first process of the PID namespace that all containers share.
    pub(super) init: Option<Child>,
    pub(super) oci_runtime: Option<PathBuf>,
    pub(super) journal: Journal,
    pub(super) journal_path: PathBuf,
}

/// A sandbox that belongs to no pod yet.
pub(super) struct EmptySandbox {
    mounts: PodMounts,
    init: Option<Child>,
    journal: Journal,
}

/// The usual reasons are the kernel's version and `user.max_user_namespaces`.
const NO_USERS: &str = "hostUsers: false needs user namespaces and Linux 6.3 or later";

/// As in containerd, binding low ports and `ping` need no capability in a pod with its own network
/// namespace.
fn network_sysctls() -> [(&'static str, &'static str); 2] {
    // The kernel refuses groups that the user namespace lacks.
    let groups = match IdMap::of_this_process() {
        IdMap::Whole => "0 2147483647",
        IdMap::Subordinate => "0 65535",
        IdMap::Single => "0 0",
    };
    [
        ("net.ipv4.ip_unprivileged_port_start", "0"),
        ("net.ipv4.ping_group_range", groups),
    ]
}

impl EmptySandbox {
    /// Moves the shim into new linux namespaces and starts its journal. Returns warnings about
    /// sysctls that were not set.
    pub(super) fn create(
        proof: &SingleThreaded,
        driver: &dyn CgroupDriver,
        request: &CreateSandbox,
    ) -> Result<(Self, Vec<String>), RuntimeError> {
        let CreateSandbox {
            plan,
            state_dir,
            cgroup_parent,
            ..
        } = request;

        // Out of the agent's cgroup, so that the shim survives the end of the service.
        let pid = std::process::id();
        let shims = cgroup::shim_path(cgroup_parent);
        let mut warnings = driver
            .create(&shims, &Default::default())
            .map_err(RuntimeError::io("cannot enter the shims' cgroup"))?;
        driver
            .attach(&shims, pid, false)
            .map_err(RuntimeError::io("cannot enter the shims' cgroup"))?;

        let users = if plan.user_namespace {
            Some(
                UserNamespace::create(proof, pid, namespaces(plan))
                    .map_err(RuntimeError::io(NO_USERS))?,
            )
        } else {
            sys::unshare(proof, namespaces(plan))
                .map_err(RuntimeError::io("cannot create namespaces"))?;
            None
        };

        let mounts = PodMounts::create(plan, state_dir, users)
            .map_err(RuntimeError::io("cannot mount the pod's file systems"))?;
        mounts.check_users().map_err(RuntimeError::io(NO_USERS))?;

        if plan.network == NetworkMode::Pod {
            for (name, value) in network_sysctls() {
                if let Err(error) = sysctl::set(name, value) {
                    warnings.push(error.to_string());
                }
            }
            // Router advertisements would let a neighbour become this pod's gateway
            // (CVE-2020-10749). Fails without IPv6.
            let _ = sysctl::set("net.ipv6.conf.default.accept_ra", "0");
        }

        // The pod's own come after the defaults, which they override.
        sysctl::check(plan).map_err(|why| RuntimeError::Refused(why.to_string()))?;
        for (name, value) in &plan.sysctls {
            sysctl::set(name, value)?;
        }

        let init = plan
            .share_pids
            .then(|| container::start_init(proof, &mounts))
            .transpose();
        let init = init.map_err(RuntimeError::io("cannot create the shared PID namespace"))?;
        let journal = Journal::create(&state_dir.join(FILE_NAME))
            .map_err(RuntimeError::io("cannot create the journal"))?;

        Ok((
            Self {
                mounts,
                init,
                journal,
            },
            warnings,
        ))
    }

    /// Sets the hostname and creates the pod's cgroup. Returns warnings about limits that were not
    /// set.
    pub(super) fn complete(
        self,
        driver: &dyn CgroupDriver,
        request: &CreateSandbox,
    ) -> Result<(ShimSandbox, Vec<String>), RuntimeError> {
        let Self {
            mounts,
            init,
            journal,
        } = self;
        let CreateSandbox {
            plan,
            cgroup_parent,
            ..
        } = request;

        // A pod on the host network keeps the node's hostname.
        if plan.network == NetworkMode::Pod {
            rustix::system::sethostname(plan.hostname.as_bytes())
                .map_err(|error| RuntimeError::io("cannot set the hostname")(error.into()))?;
        }

        let pod_cgroup = cgroup::pod_path(cgroup_parent, plan.qos, &plan.pod_uid);
        let limits = CgroupLimits {
            pids: plan.limits.pids.or(Some(POD_PIDS_MAX)),
            ..plan.limits
        };
        let mut warnings = driver
            .create(&pod_cgroup, &limits)
            .map_err(RuntimeError::io("cannot create the pod's cgroup"))?;
        warnings.extend(cgroup::limit_huge_pages(
            driver,
            &pod_cgroup,
            &plan.huge_pages(),
        ));

        let pod_uid = plan.pod_uid.clone();
        let oci_runtime = plan.oci_runtime.clone();
        Ok((
            ShimSandbox {
                pod_uid,
                cgroup: pod_cgroup,
                mounts,
                init,
                oci_runtime,
                journal,
                journal_path: request.state_dir.join(FILE_NAME),
            },
            warnings,
        ))
    }
}

impl Shim {
    pub(super) fn create_sandbox(
        &mut self,
        request: &CreateSandbox,
    ) -> Result<Answer, RuntimeError> {
        if self.empty.is_some() || self.sandbox.is_some() {
            return Err(RuntimeError::Refused(
                "this shim already has a sandbox".to_owned(),
            ));
        }
        let (empty, warnings) = EmptySandbox::create(&self.proof, self.driver.as_ref(), request)?;
        self.empty = Some(empty);
        Ok(Answer::SandboxCreated { warnings })
    }

    pub(super) fn complete_sandbox(
        &mut self,
        request: CreateSandbox,
        sandbox: Sandbox,
    ) -> Result<Answer, RuntimeError> {
        let missing = || RuntimeError::Refused("this shim has no empty sandbox".to_owned());
        let empty = self.empty.take().ok_or_else(missing)?;
        let (complete, warnings) = empty.complete(self.driver.as_ref(), &request)?;
        self.watch_lease(&request)
            .map_err(RuntimeError::io("cannot watch the node's lease"))?;

        self.sandbox = Some(complete);
        self.record(Record::Sandbox {
            plan: Box::new(request.plan),
            sandbox,
        });
        Ok(Answer::SandboxCreated { warnings })
    }
}

fn namespaces(plan: &SandboxPlan) -> UnshareFlags {
    let mut flags = UnshareFlags::empty();
    if plan.network == NetworkMode::Pod {
        flags |= UnshareFlags::NEWNET | UnshareFlags::NEWUTS;
    }
    if !plan.host_ipc {
        flags |= UnshareFlags::NEWIPC;
    }
    flags
}
