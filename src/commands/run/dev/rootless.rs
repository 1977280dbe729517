//! Runs a development cluster for a user who is not root, in user, mount and network namespaces.
//!
//! The supervisor enters them itself, and its children follow. Whatever has to stay outside is
//! made before: the listening sockets, whose connections it relays inwards, and the helpers that
//! map ids and give pods a way out.

mod gate;
mod ids;
mod way_out;

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::{Context, Result, ensure};
use kontiki_admin::net;
use kontiki_node_agent::io::id_map::IdMap;
use kontiki_node_agent::runtime::Netlink;
use rustix::fs::Access;
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};
use rustix::thread::UnshareFlags;
use tokio::net::TcpStream;

use self::way_out::Uplink;
use super::ports::Ports;
use super::{control, directory};

/// Set in the scope that [`ask_for_cgroup`] has asked for.
const SCOPE_VARIABLE: &str = "KONTIKI_DEV_SCOPE";
const CGROUPS: &str = "/sys/fs/cgroup";
const LOOPBACK: u32 = 1;

static IS_INSIDE: AtomicBool = AtomicBool::new(false);

pub struct Rootless {
    /// The listeners are in the machine's network namespace.
    listeners: Vec<(TcpListener, Option<OnlyUser>)>,
    run_dir: PathBuf,
    way_out: Result<Uplink>,
}

/// The web view tells local users apart, but to it all relayed connections are the supervisor's.
struct OnlyUser {
    uid: u32,
    connections: net::Connections,
}

/// Whether this process has not entered a user namespace.
pub fn is_outside() -> bool {
    !IS_INSIDE.load(Ordering::Relaxed)
}

/// Starts this program again in a cgroup of its own, if the user's systemd gives one.
pub fn ask_for_cgroup() {
    if has_own_cgroup() || std::env::var_os(SCOPE_VARIABLE).is_some() {
        return;
    }

    let scope = || {
        let mut command = Command::new("systemd-run");
        command.args([
            "--user",
            "--scope",
            "--quiet",
            "--collect",
            "--property=Delegate=yes",
            "--",
        ]);
        command
    };

    // Try it first: after `exec`, a failure of systemd-run would end the cluster.
    let works = scope()
        .arg("true")
        .stderr(Stdio::null())
        .status()
        .is_ok_and(|status| status.success());
    if works && let Ok(program) = std::env::current_exe() {
        // Returns only on failure. Then the cluster does without.
        let _ = scope()
            .arg(program)
            .args(std::env::args_os().skip(1))
            .env(SCOPE_VARIABLE, "1")
            .exec();
    }
}

/// Whether this process is alone in a cgroup that it may manage.
fn has_own_cgroup() -> bool {
    let membership = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let path = membership
        .lines()
        .find_map(|line| line.strip_prefix("0::/"));
    let Some(own) = super::faults::unified()
        .zip(path)
        .map(|(root, path)| root.join(path))
    else {
        return false;
    };

    let processes = std::fs::read_to_string(own.join("cgroup.procs")).unwrap_or_default();
    rustix::fs::access(&own, Access::WRITE_OK).is_ok() && processes.lines().count() == 1
}

/// Removes a directory with files of subordinate ids. This process must have only one
/// thread, and stays in a user namespace.
pub fn remove(dir: &Path) -> Result<()> {
    ensure!(
        !rustix::process::geteuid().is_root(),
        "root needs no user namespace"
    );
    ids::enter(UnshareFlags::empty())?;
    directory::remove(dir)
}

impl Rootless {
    /// This process must have only one thread.
    pub fn enter(root: &Path, ports: &Ports) -> Result<Self> {
        let listen = |port| {
            let address = (Ipv4Addr::LOCALHOST, port).into();
            let listener =
                TcpListener::bind(address).map_err(|error| net::cannot_listen(address, error))?;
            let only = || OnlyUser {
                uid: rustix::process::geteuid().as_raw(),
                connections: net::Connections::open(),
            };
            Ok((listener, (port == ports.view).then(only)))
        };
        let listeners = ports.public().map(listen).collect::<Result<_>>()?;

        let has_cgroup = has_own_cgroup();
        let helpers = way_out::prepare();
        ids::enter(UnshareFlags::NEWNS | UnshareFlags::NEWNET | UnshareFlags::NEWCGROUP)?;
        IS_INSIDE.store(true, Ordering::Relaxed);
        Netlink::open()
            .and_then(|mut netlink| netlink.set_up(LOOPBACK))
            .context("cannot set up the network namespace")?;

        let run_dir = root.join("run");
        std::fs::create_dir_all(&run_dir)?;
        let plain = MountFlags::NOSUID | MountFlags::NODEV;
        mount("tmpfs", &run_dir, "tmpfs", plain, c"mode=700").context("cannot mount a tmpfs")?;
        // It shows this namespace's links, and covers the machine's cgroups.
        mount("sysfs", "/sys", "sysfs", plain | MountFlags::NOEXEC, None)
            .context("cannot mount /sys, of which a container may have masked parts")?;
        if has_cgroup {
            mount(
                "cgroup2",
                CGROUPS,
                "cgroup2",
                plain | MountFlags::NOEXEC,
                None,
            )
            .context("cannot mount the cgroups")?;
        }

        let way_out = helpers.start(&run_dir);
        Ok(Self {
            listeners,
            run_dir,
            way_out,
        })
    }

    /// A tmpfs.
    pub fn run_dir(&self) -> &Path {
        &self.run_dir
    }

    /// Relays connections from the machine's ports to the same ones in the namespace.
    pub fn forward_ports(&mut self) -> Result<()> {
        for (listener, only) in self.listeners.drain(..) {
            listener.set_nonblocking(true)?;
            let address = listener.local_addr()?;
            tokio::spawn(forward(
                tokio::net::TcpListener::from_std(listener)?,
                address,
                only,
            ));
        }
        Ok(())
    }

    /// What is not enforced, or does not work.
    pub fn notes(&self) -> Vec<String> {
        let mut notes = vec!["without root, this machine reaches pods only through Ingresses and `kubectl port-forward`".to_owned()];

        let offered = std::fs::read_to_string(Path::new(CGROUPS).join("cgroup.controllers"))
            .unwrap_or_default();
        let missing: Vec<_> = ["cpu", "memory", "pids"]
            .into_iter()
            .filter(|name| !offered.split_whitespace().any(|offer| offer == *name))
            .collect();
        if !missing.is_empty() {
            notes.push(format!(
                "limits on {} are not enforced: that needs a delegated cgroup v2",
                missing.join(", ")
            ));
        }

        if IdMap::of_this_process() == IdMap::Single {
            notes.push("all containers run as root, whatever they ask for: other users need /etc/subuid, /etc/subgid and newuidmap".to_owned());
        }
        if let Err(error) = &self.way_out {
            notes.push(format!(
                "pods and image pulls reach nothing outside the cluster: {error:#}"
            ));
        }
        notes
    }
}

impl Drop for Rootless {
    fn drop(&mut self) {
        // Removing the cluster's directory would stop at it.
        let _ = unmount(&self.run_dir, UnmountFlags::DETACH);
    }
}

async fn forward(
    listener: tokio::net::TcpListener,
    address: SocketAddr,
    mut only: Option<OnlyUser>,
) {
    loop {
        let Ok((mut outer, client)) = listener.accept().await else {
            // Probably out of file descriptors.
            tokio::time::sleep(control::POLL_INTERVAL).await;
            continue;
        };
        if only
            .as_mut()
            .is_some_and(|only| only.connections.owner(client, address) != Some(only.uid))
        {
            continue;
        }

        tokio::spawn(async move {
            let mut inner = TcpStream::connect(address).await?;
            outer.set_nodelay(true).and(inner.set_nodelay(true))?;
            tokio::io::copy_bidirectional(&mut outer, &mut inner).await
        });
    }
}
