//! What a development cluster consists of, and what a kept one remembers of that.

use std::ffi::OsString;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use kontiki_data_dir::durable;
use serde::{Deserialize, Serialize};

use super::ports::Ports;
use crate::process::spellings::whole_seconds;

const SERVERS: u16 = 3;
const AGENTS: u16 = 2;
const RECORD: &str = "cluster.json";

#[derive(clap::Args, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[group(skip)]
#[serde(default)]
pub struct Shape {
    /// Number of servers, each with a store member, API server, controllers and scheduler [default:
    /// 3, or what a kept cluster has].
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=7))]
    pub servers: Option<u16>,
    /// Number of node agents [default: 2, or what a kept cluster has].
    #[arg(long, value_parser = clap::value_parser!(u16).range(0..=8))]
    pub agents: Option<u16>,
    /// etcd client port of the first server; its peer port and those of other servers follow. 0
    /// picks free ports [default: a kept cluster's, else 2379, and 0 for `start` and `run`].
    #[arg(long)]
    pub client_port: Option<u16>,
    /// Kubernetes API port of the first server; those of other servers follow. 0 picks free ports
    /// [default: a kept cluster's, else 6443, and 0 for `start` and `run`].
    #[arg(long)]
    pub api_port: Option<u16>,
    /// Image to import into every agent: NAME=PATH of a rootfs tar, docker archive or OCI layout.
    /// Repeatable.
    #[arg(long, value_name = "NAME=PATH", value_parser = ImageFile::parse)]
    pub image: Vec<ImageFile>,
    /// Seconds without a heartbeat after which a node becomes NotReady [default: 4, and up to 40
    /// with more than 100 nodes].
    #[arg(long, value_parser = whole_seconds::<u64>)]
    pub node_grace: Option<u64>,
    /// A flag for each `kontiki server`, such as --server-flag=--disable=ingress. Repeatable.
    #[arg(long, value_name = "FLAG", allow_hyphen_values = true)]
    pub server_flag: Vec<OsString>,
    /// A flag for each `kontiki node-agent`, such as --agent-flag=--max-pods=20. Repeatable.
    #[arg(long, value_name = "FLAG", allow_hyphen_values = true)]
    pub agent_flag: Vec<OsString>,
    /// Where those flags were given, for the paths in them.
    #[arg(skip)]
    pub working_dir: Option<PathBuf>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ImageFile {
    /// Overrides the name in the file.
    pub name: Option<String>,
    pub path: PathBuf,
}

/// Written whenever the cluster has become ready. Older releases wrote none.
#[derive(Debug, Serialize, Deserialize)]
pub struct Record {
    pub shape: Shape,
    pub ports: Ports,
    /// The files of a cluster without root have other owners and attributes.
    pub has_root: bool,
}

impl ImageFile {
    fn parse(text: &str) -> Result<Self, String> {
        let (name, path) = text.split_once('=').ok_or("expected NAME=PATH")?;
        let path = std::path::absolute(path).map_err(|error| error.to_string())?;
        Ok(Self {
            name: Some(name.to_owned()),
            path,
        })
    }
}

impl Shape {
    pub fn server_count(&self) -> u16 {
        self.servers.unwrap_or(SERVERS)
    }

    pub fn agent_count(&self) -> u16 {
        self.agents.unwrap_or(AGENTS)
    }

    /// Takes what is not given from an earlier start.
    pub fn or(self, earlier: &Self) -> Self {
        let has_flags = !self.server_flag.is_empty() || !self.agent_flag.is_empty();
        let or_earlier = |given: Vec<OsString>, earlier: &[OsString]| {
            if given.is_empty() {
                earlier.to_vec()
            } else {
                given
            }
        };

        Self {
            servers: self.servers.or(earlier.servers),
            agents: self.agents.or(earlier.agents),
            client_port: self.client_port.or(earlier.client_port),
            api_port: self.api_port.or(earlier.api_port),
            image: self.image,
            node_grace: self.node_grace.or(earlier.node_grace),
            server_flag: or_earlier(self.server_flag, &earlier.server_flag),
            agent_flag: or_earlier(self.agent_flag, &earlier.agent_flag),
            working_dir: if has_flags {
                self.working_dir
            } else {
                earlier.working_dir.clone()
            },
        }
    }

    /// Fixes the numbers of servers and agents for the cluster in `root`.
    ///
    /// # Errors
    /// For another number of servers than it has: the new ones would found a second cluster.
    pub fn fit(&mut self, root: &Path, record: Option<&Record>) -> Result<()> {
        let count = |prefix: &str| {
            (1..)
                .take_while(|number| root.join(format!("{prefix}-{number}")).is_dir())
                .last()
        };
        let kept = match record {
            Some(record) => record.shape.clone(),
            None if root.join("server-1/member").exists() => Self {
                servers: count("server"),
                agents: count("node"),
                ..Self::default()
            },
            None => Self::default(),
        };

        if let (Some(given), Some(kept)) = (self.servers, kept.servers)
            && given != kept
        {
            bail!(
                "the cluster in {} was made with --servers {kept}: leave the flag out, or make a new cluster",
                root.display()
            );
        }
        self.servers = self.servers.or(kept.servers).or(Some(SERVERS));
        self.agents = self.agents.or(kept.agents).or(Some(AGENTS));
        Ok(())
    }
}

impl Record {
    pub fn read(root: &Path) -> Result<Option<Self>> {
        let file = root.join(RECORD);
        let unreadable = || format!("cannot read {}", file.display());
        match std::fs::read(&file) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            text => {
                serde_json::from_slice(&text.with_context(unreadable)?).with_context(unreadable)
            }
        }
    }

    /// Returns the file.
    pub fn write(&self, root: &Path) -> Result<PathBuf> {
        let file = root.join(RECORD);
        durable::write(&file, &serde_json::to_vec_pretty(self)?)
            .with_context(|| format!("cannot write {}", file.display()))?;
        Ok(file)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_without_a_record_keeps_its_servers() {
        let root = tempfile::tempdir().unwrap();
        for dir in ["server-1/member", "node-1"] {
            std::fs::create_dir_all(root.path().join(dir)).unwrap();
        }

        let mut shape = Shape::default();
        shape.fit(root.path(), None).unwrap();
        assert_eq!((shape.servers, shape.agents), (Some(1), Some(1)));

        shape.servers = Some(3);
        let refusal = shape.fit(root.path(), None).unwrap_err().to_string();
        assert!(refusal.contains("was made with --servers 1"), "{refusal}");
    }
}
