//! Isolation of members: all share the machine, or each has its own network or disk, which can fail
//! alone.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

use crate::disk::Disk;
use crate::fault::Fault;
use crate::netns::{Link, Network};

/// Of a member with its own network.
pub(crate) const PEER_PORT: u16 = 2380;
const PORTS_PER_MEMBER: usize = 3;

pub(crate) enum Isolation {
    Shared,
    Networks(Network),
    Disks,
    NetworksAndDisks(Network),
}

/// Addresses, directory and devices of one member.
pub(crate) struct Site {
    pub clients: SocketAddr,
    pub peers: SocketAddr,
    /// Of the Kubernetes API, if the member has one.
    pub api: SocketAddr,
    pub data_dir: PathBuf,
    pub link: Option<Link>,
    pub disk: Option<Disk>,
}

impl Isolation {
    /// The isolation that lets this fault hit a single member.
    pub(crate) fn for_fault(fault: Fault) -> Result<Self> {
        Ok(match fault {
            Fault::Kill | Fault::Term | Fault::Stop => Self::Shared,
            Fault::Partition => Self::Networks(Network::enter()?),
            Fault::Disk => Self::Disks,
        })
    }

    /// Sets up `count` members with their data below `dir`.
    pub(crate) fn sites(&mut self, dir: &Path, count: usize) -> Result<Vec<Site>> {
        let ports = match self {
            Self::Networks(_) | Self::NetworksAndDisks(_) => [2379, PEER_PORT, 6443].repeat(count),
            Self::Shared | Self::Disks => {
                free_ports(PORTS_PER_MEMBER * count).context("cannot find free ports")?
            }
        };

        let members = ports.chunks(PORTS_PER_MEMBER).enumerate();
        members
            .map(|(number, ports)| self.site(dir.join(format!("m{number}")), ports))
            .collect()
    }

    /// Sets up one member in its `own` directory.
    fn site(&mut self, own: PathBuf, ports: &[u16]) -> Result<Site> {
        let link = match self {
            Self::Networks(network) | Self::NetworksAndDisks(network) => Some(network.link()?),
            Self::Shared | Self::Disks => None,
        };
        let disk = match self {
            Self::Disks | Self::NetworksAndDisks(_) => {
                Some(Disk::mount(&own.with_extension("ext4"), &own)?)
            }
            Self::Shared | Self::Networks(_) => None,
        };

        // Not the root of the filesystem: etcd requires an empty directory, and `lost+found` is
        // there.
        let data_dir = if disk.is_some() {
            own.join("data")
        } else {
            own
        };
        let address = link
            .as_ref()
            .map_or(Ipv4Addr::LOCALHOST, |link| link.address);
        let at = |port: u16| SocketAddr::from((address, port));
        Ok(Site {
            clients: at(ports[0]),
            peers: at(ports[1]),
            api: at(ports[2]),
            data_dir,
            link,
            disk,
        })
    }
}

fn free_ports(count: usize) -> std::io::Result<Vec<u16>> {
    std::iter::repeat_with(kontiki_connections::ports::reserve)
        .take(count)
        .collect()
}
