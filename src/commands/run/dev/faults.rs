//! Injects faults into the servers and nodes of a development cluster, and heals them.
//!
//! A node stands for a machine, so its pods share its fate.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use kontiki_node_agent::runtime::{DiskStall, ImpairedNetwork, Impairment};
use rustix::process::Signal;
use serde::{Deserialize, Serialize};

use super::child::Child;
use super::layout::Layout;

/// Where the unified hierarchy is with cgroup v2, and beside v1.
const UNIFIED: [&str; 2] = ["/sys/fs/cgroup", "/sys/fs/cgroup/unified"];
/// The thread that writes a server's log.
const LOG_THREAD: &str = "wal";

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Fault {
    Kill,
    Pause,
    Partition,
    Impair(Impairment),
    StallDisk,
}

pub struct Faults {
    /// Has a cgroup for each process, by which network faults know its sockets.
    cgroups: Option<PathBuf>,
    victims: BTreeMap<String, Injected>,
}

/// Dropping it ends the faults.
#[derive(Default)]
struct Injected {
    /// The faults of the network, by their kind.
    network: BTreeMap<&'static str, (Impairment, ImpairedNetwork)>,
    disk: Option<DiskStall>,
}

impl Injected {
    fn has_stalled_disk(&self) -> bool {
        self.disk.as_ref().is_some_and(DiskStall::is_active)
    }
}

impl Faults {
    pub fn new(wants_cgroups: bool) -> Self {
        let root = if wants_cgroups { unified() } else { None };
        let parent =
            root.map(|root| root.join(format!("kontiki-dev-{}-processes", std::process::id())));
        Self {
            cgroups: parent.filter(|parent| fs::create_dir_all(parent).is_ok()),
            victims: BTreeMap::new(),
        }
    }

    /// Creates the cgroup in which a process has to start. A socket stays in the one that it was
    /// opened in.
    pub fn cgroup_for(&self, name: &str) -> Option<PathBuf> {
        Some(self.cgroups.as_ref()?.join(name)).filter(|cgroup| fs::create_dir_all(cgroup).is_ok())
    }

    pub fn is_partitioned(&self, name: &str) -> bool {
        self.victims
            .get(name)
            .is_some_and(|injected| injected.network.contains_key(Impairment::Cut.kind()))
    }

    /// The faults that leave a process running and connected, in the words of their commands.
    pub fn impairments(&self, name: &str) -> Vec<String> {
        let Some(injected) = self.victims.get(name) else {
            return Vec::new();
        };

        let network = injected
            .network
            .values()
            .filter_map(|(impairment, _)| match impairment {
                Impairment::Cut => None,
                Impairment::Delay(delay) => Some(format!("delay {delay:?}")),
                Impairment::Loss { percent } => Some(format!("loss {percent}%")),
                Impairment::Mtu { bytes } => Some(format!("mtu {bytes}")),
            });
        let disk = injected.has_stalled_disk().then(|| "stall-disk".to_owned());
        network.chain(disk).collect()
    }

    pub async fn inject(
        &mut self,
        fault: Fault,
        name: &str,
        children: &mut [Child],
        layout: &Layout,
    ) -> Result<()> {
        let child = find(name, children)?;
        match fault {
            Fault::Kill => {
                child.kill().await;
                if layout.agent(name).is_some() {
                    freeze_pods(name, layout, false);
                    child.remove_pods().await;
                }
            }
            Fault::Pause => {
                ensure!(!child.has_exited(), "{name} is not running");
                child.signal(Signal::STOP);
                freeze_pods(name, layout, true);
            }
            Fault::Partition if self.is_partitioned(name) => {}
            Fault::Partition => self.impair(name, Impairment::Cut, layout)?,
            Fault::Impair(impairment) => self.impair(name, impairment, layout)?,
            Fault::StallDisk => {
                ensure!(
                    layout.agent(name).is_none(),
                    "only a server's disk can stall: the pods of {name} write to this machine's file system"
                );
                ensure!(!child.has_exited(), "{name} is not running");
                self.stall_disk(name, child.pid())?;
            }
        }
        Ok(())
    }

    /// Replaces an earlier impairment of the same kind.
    fn impair(&mut self, name: &str, impairment: Impairment, layout: &Layout) -> Result<()> {
        let kind = impairment.kind();
        let Some(cgroup) = self.cgroup_for(name) else {
            bail!(
                "`{kind}` needs a cluster of `kontiki dev start` or `run`, and root or a delegated cgroup"
            );
        };
        let bridge = layout.agent(name).map(|agent| agent.bridge.as_str());
        let modules = match impairment {
            Impairment::Cut | Impairment::Mtu { .. } => "nft_socket",
            Impairment::Loss { .. } => "nft_socket and nft_numgen",
            Impairment::Delay(_) => "nft_socket, nft_compat, nfnetlink_queue and xt_NFQUEUE",
        };

        let injected = self.victims.entry(name.to_owned()).or_default();
        injected.network.remove(kind);
        // A cgroup's ID is the inode number of its directory.
        let network = ImpairedNetwork::new(fs::metadata(cgroup)?.ino(), bridge, impairment)
            .with_context(|| {
                format!("`{kind}` needs root or agents, and Linux 5.13 with {modules}")
            })?;
        injected.network.insert(kind, (impairment, network));
        Ok(())
    }

    fn stall_disk(&mut self, name: &str, pid: u32) -> Result<()> {
        let injected = self.victims.entry(name.to_owned()).or_default();
        if injected.has_stalled_disk() {
            return Ok(());
        }

        match DiskStall::begin(pid, LOG_THREAD) {
            Ok(stall) => injected.disk = Some(stall),
            Err(error) if error.kind() == ErrorKind::NotFound => {
                bail!("{name} has not opened its log yet")
            }
            Err(error) => bail!(
                "`stall-disk` needs ptrace, which a debugger, seccomp or kernel.yama.ptrace_scope may prevent: {error}"
            ),
        }
        Ok(())
    }

    /// All, without a name.
    pub async fn heal(
        &mut self,
        name: Option<&str>,
        children: &mut [Child],
        layout: &Layout,
    ) -> Result<()> {
        let children = match name {
            Some(name) => std::slice::from_mut(find(name, children)?),
            None => children,
        };

        self.release(children, layout);
        for child in children.iter_mut().filter(|child| child.has_exited()) {
            child.restart().await?;
        }
        Ok(())
    }

    /// Ends all faults but kills.
    pub fn release(&mut self, children: &mut [Child], layout: &Layout) {
        for child in children {
            self.victims.remove(child.name());
            freeze_pods(child.name(), layout, false);
            child.signal(Signal::CONT);
        }
    }
}

impl Drop for Faults {
    fn drop(&mut self) {
        if let Some(parent) = &self.cgroups {
            for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
                // Fails for control files.
                let _ = fs::remove_dir(entry.path());
            }
            let _ = fs::remove_dir(parent);
        }
    }
}

pub fn unified() -> Option<&'static Path> {
    UNIFIED
        .into_iter()
        .map(Path::new)
        .find(|root| root.join("cgroup.controllers").exists())
}

/// Does nothing for a server, or without the unified hierarchy.
fn freeze_pods(name: &str, layout: &Layout, is_frozen: bool) {
    if let Some((root, agent)) = unified().zip(layout.agent(name)) {
        let switch = root
            .join(&agent.cgroup_parent)
            .join("kubepods/cgroup.freeze");
        // It is missing until the node has had a pod.
        let _ = fs::write(switch, if is_frozen { "1" } else { "0" });
    }
}

fn find<'a>(name: &str, children: &'a mut [Child]) -> Result<&'a mut Child> {
    let names = children
        .iter()
        .map(Child::name)
        .collect::<Vec<_>>()
        .join(", ");
    let child = children.iter_mut().find(|child| child.name() == name);
    child.with_context(|| format!("the cluster has no {name:?}, only {names}"))
}
