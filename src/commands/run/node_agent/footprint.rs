//! What an agent changes on its machine outside of its data directory, recorded there for
//! `kontiki reset`.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use kontiki_data_dir::durable;
use kontiki_node_agent::agent::ClusterAccess;
use kontiki_node_agent::config::{AgentConfig, Mode};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

pub const FILE: &str = kontiki_admin::layout::FOOTPRINT;
const FORWARDING: [&str; 2] = [
    "/proc/sys/net/ipv4/ip_forward",
    "/proc/sys/net/ipv6/conf/all/forwarding",
];

#[derive(Debug, Serialize, Deserialize)]
pub struct Footprint {
    pub node_name: String,
    run_dir: PathBuf,
    cgroup_parent: PathBuf,
    bridge: String,
    log_dir: Option<PathBuf>,
    kubelet_dir: Option<PathBuf>,
    /// Directories of the configuration and of the plugins.
    cni: Option<(PathBuf, PathBuf)>,
    pub before: Before,
}

/// The machine before the agent's first start.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Before {
    pub lacked_kubelet_dir: bool,
    sysctls: BTreeMap<String, String>,
    links: BTreeSet<String>,
}

impl Footprint {
    /// Call before the agent changes anything.
    pub fn record(config: &AgentConfig) -> Result<()> {
        // Only the first start has seen the machine unchanged.
        let before = Self::read(&config.data_dir)
            .ok()
            .flatten()
            .map_or_else(|| Before::now(config), |old| old.before);
        let run_dir = std::path::absolute(&config.run_dir)?;
        let text = serde_json::to_vec(&Self {
            run_dir,
            ..Self::of(config, before)
        })?;

        let file = config.data_dir.join(FILE);
        if std::fs::read(&file).is_ok_and(|old| old == text) {
            return Ok(());
        }
        durable::write(&file, &text).with_context(|| format!("cannot write {}", file.display()))
    }

    pub fn of(config: &AgentConfig, before: Before) -> Self {
        Self {
            node_name: config.node_name.clone(),
            run_dir: config.run_dir.clone(),
            cgroup_parent: config.cgroup_parent.clone(),
            bridge: config.bridge.clone(),
            log_dir: config.log_dir.clone(),
            kubelet_dir: config.kubelet_dir.clone(),
            cni: (config.network == Mode::Cni)
                .then(|| (config.cni.config_dir.clone(), config.cni.bin_dir.clone())),
            before,
        }
    }

    /// Returns the footprint of an agent with default flags, for an agent that has left no record.
    pub fn assumed(data_dir: &Path) -> Result<Self> {
        let usual_dir = Path::new(kontiki_admin::layout::AGENT_DIR);
        ensure!(
            data_dir == usual_dir || !usual_dir.join(FILE).exists(),
            "{} has no record of its pods, and those in the default places belong to the agent in {}: delete the directory by hand",
            data_dir.display(),
            usual_dir.display()
        );

        let usual = |dir: &str| (data_dir == usual_dir).then(|| dir.into());
        let mut config = offline_config(
            &kontiki_admin::net::host_name()?,
            data_dir,
            Path::new(super::RUN_DIR),
        );
        config.cgroup_parent = super::CGROUP_PARENT.into();
        config.log_dir = usual(super::LOG_DIR);
        config.kubelet_dir = usual(super::KUBELET_DIR);
        Ok(Self::of(&config, Before::default()))
    }

    pub fn read(data_dir: &Path) -> Result<Option<Self>> {
        let file = data_dir.join(FILE);
        let read = match std::fs::read(&file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            read => read.and_then(|text| Ok(serde_json::from_slice(&text)?)),
        };
        read.map(Some)
            .with_context(|| format!("cannot read {}", file.display()))
    }

    /// Enough to remove the agent's pods.
    pub fn config(&self, data_dir: &Path) -> AgentConfig {
        let mut config = offline_config(&self.node_name, data_dir, &self.run_dir);
        config.cgroup_parent.clone_from(&self.cgroup_parent);
        config.bridge.clone_from(&self.bridge);
        config.log_dir.clone_from(&self.log_dir);
        config.kubelet_dir.clone_from(&self.kubelet_dir);
        if let Some(dirs) = &self.cni {
            config.network = Mode::Cni;
            (config.cni.config_dir, config.cni.bin_dir) = dirs.clone();
        }
        config
    }
}

fn offline_config(node_name: &str, data_dir: &Path, run_dir: &Path) -> AgentConfig {
    AgentConfig::new(node_name, data_dir, run_dir, no_access())
}

/// Makes the access for an agent that contacts no API server.
pub fn no_access() -> watch::Receiver<ClusterAccess> {
    let none = ClusterAccess {
        servers: Vec::new(),
        certificate: Vec::new(),
        key: Vec::new(),
        client_authority: Vec::new(),
    };
    watch::Sender::new(none).subscribe()
}

impl Before {
    fn now(config: &AgentConfig) -> Self {
        let sysctl = |path: &&str| Some(((*path).to_owned(), std::fs::read_to_string(path).ok()?));
        Self {
            lacked_kubelet_dir: !config.files().kubelet_dir().exists(),
            sysctls: FORWARDING.iter().filter_map(sysctl).collect(),
            links: links(),
        }
    }

    /// Turns forwarding off again, unless there are new links: Docker or a VPN may have come to
    /// rely on it.
    pub fn restore_forwarding(&self) -> io::Result<()> {
        if !links().is_subset(&self.links) {
            return Ok(());
        }

        let was_off = |path: &&&str| {
            self.sysctls
                .get(**path)
                .is_some_and(|value| value.trim() == "0")
        };
        let is_on =
            |path: &&&str| std::fs::read_to_string(path).is_ok_and(|value| value.trim() != "0");
        FORWARDING
            .iter()
            .filter(was_off)
            .filter(is_on)
            .try_for_each(|path| std::fs::write(path, "0"))
    }
}

fn links() -> BTreeSet<String> {
    let table = std::fs::read_to_string("/proc/net/dev").unwrap_or_default();
    table
        .lines()
        .filter_map(|line| Some(line.split_once(':')?.0.trim().to_owned()))
        .collect()
}
