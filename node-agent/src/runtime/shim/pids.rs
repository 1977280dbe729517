//! PID namespaces that several containers share: with `shareProcessNamespace`, or with an ephemeral
//! container's target.

use std::os::fd::{AsFd as _, BorrowedFd};
use std::path::Path;

use super::Shim;
use super::running::Running;
use super::sandbox::ShimSandbox;
use crate::runtime::cgroup::CgroupDriver;
use crate::runtime::container::PidNamespace;
use crate::runtime::error::{Stage, StartError};
use crate::runtime::plan::ContainerPlan;

/// The PID namespace for a new container. Its present members are frozen until this is dropped:
/// they can see the new process, which starts with the shim's privileges, and could trace it, or
/// stop it and the shim with it.
pub(super) struct Pids<'a> {
    namespace: PidNamespace<'a>,
    driver: &'a dyn CgroupDriver,
    frozen: Vec<&'a Path>,
}

impl<'a> std::ops::Deref for Pids<'a> {
    type Target = PidNamespace<'a>;

    fn deref(&self) -> &Self::Target {
        &self.namespace
    }
}

impl Drop for Pids<'_> {
    fn drop(&mut self) {
        for cgroup in &self.frozen {
            // Fails only if the container has been removed.
            let _ = self.driver.freeze(cgroup, false);
        }
    }
}

impl Shim {
    pub(super) fn pids_for<'a>(
        &'a self,
        plan: &ContainerPlan,
        sandbox: &'a ShimSandbox,
    ) -> Result<Pids<'a>, StartError> {
        let mut pids = Pids {
            namespace: PidNamespace::New,
            driver: self.driver.as_ref(),
            frozen: Vec::new(),
        };
        if plan.host_pid {
            pids.namespace = PidNamespace::Node;
            return Ok(pids);
        }
        let Some((first, members)) = self.shared_pids(plan, sandbox)? else {
            return Ok(pids);
        };

        for member in members {
            pids.driver.freeze(&member.cgroup, true).map_err(|error| {
                StartError::io(
                    Stage::Cgroup,
                    format!("cannot pause container {:?}", member.key.name),
                    &error,
                )
            })?;
            pids.frozen.push(&member.cgroup);
        }
        pids.namespace = PidNamespace::Of(first);
        Ok(pids)
    }

    /// A process of the namespace to share, and the containers in it.
    fn shared_pids<'a>(
        &'a self,
        plan: &ContainerPlan,
        sandbox: &'a ShimSandbox,
    ) -> Result<Option<(BorrowedFd<'a>, Vec<&'a Running>)>, StartError> {
        if let Some(init) = &sandbox.init {
            return Ok(Some((init.pidfd.as_fd(), self.running.values().collect())));
        }
        let Some(target) = &plan.pid_namespace_of else {
            return Ok(None);
        };

        let shares = |running: &&Running| {
            let record = self
                .state
                .containers
                .iter()
                .find(|record| record.key == running.key);
            record.is_some_and(|record| record.plan.pid_namespace_of.as_ref() == Some(target))
        };
        let Some((running, _)) = self.container(target) else {
            return Err(StartError::new(
                Stage::Plan,
                format!("container {target:?} is not running"),
            ));
        };

        let members = self
            .running
            .values()
            .filter(shares)
            .chain([running])
            .collect();
        Ok(Some((running.pidfd.as_fd(), members)))
    }
}
