//! The server on this machine, as the commands for operators reach it: through the files in its
//! data directory.

use std::fs::File;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use clap::parser::ValueSource;
use kontiki_auth::pki::store::StoreFiles;
use kontiki_control::encryption;
use kontiki_data_dir::{durable, format};
use kontiki_node_agent::io::directory::make_private;
use kube::config::KubeConfigOptions;
use rustix::fs::{AtFlags, CWD, FlockOperation, StatxAttributes, StatxFlags, flock, statx};
use rustix::process::Pid;

use crate::etcd::{self, Access, Connection};
use crate::layout::SERVER_DIR;
use crate::{kubeconfig, retries};

/// The server writes these into its data directory.
pub const ETCDCTL_ENV: &str = "etcdctl.env";
pub const KUBECONFIG: &str = "admin.kubeconfig";
/// This file exists in a data directory while `kontiki reset` deletes it.
pub const BEING_RESET: &str = "being-reset";

/// Longer than a server needs to hand over and drain.
const PREDECESSOR_TIMEOUT: Duration = Duration::from_secs(8);
pub const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(clap::Args, Clone, Debug)]
#[group(skip)]
pub struct Server {
    /// Data directory of the server on this machine, or of `kontiki up`.
    #[arg(long, global = true, value_name = "DIR", default_value = SERVER_DIR, value_parser = server_dir)]
    pub data_dir: PathBuf,
}

/// Whether the flags of a [`Server`] name it, or leave it at the default.
#[derive(Clone, Copy, Debug)]
pub struct Intent {
    is_named: bool,
}

impl Intent {
    pub fn is_named(self) -> bool {
        self.is_named
    }

    /// Names the server's cluster, for a command that is about to change all of it.
    ///
    /// # Errors
    /// If the server is only the default, and kubectl uses another cluster.
    pub fn check(self, server: &Server) -> Result<()> {
        if !self.is_named
            && let Ok(own) = kubeconfig::read(Some(&server.data_dir.join(KUBECONFIG)))
            && let Ok(chosen) = kubeconfig::Source::default().choose()
            && !chosen.has_server(&own)
        {
            bail!(
                "this command changes the cluster of the server on this machine, but kubectl uses another \
                 ({chosen}): pass --data-dir {} if you mean this one",
                server.data_dir.display()
            );
        }
        server.announce();
        Ok(())
    }
}

impl clap::FromArgMatches for Intent {
    fn from_arg_matches(matches: &clap::ArgMatches) -> Result<Self, clap::Error> {
        let is_named = matches.value_source("data_dir") == Some(ValueSource::CommandLine);
        Ok(Self { is_named })
    }

    fn update_from_arg_matches(&mut self, matches: &clap::ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

/// An `Intent` has no flags. It has to come before the [`Server`], which takes its own out of the
/// matches.
impl clap::Args for Intent {
    fn augment_args(command: clap::Command) -> clap::Command {
        command
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        command
    }
}

fn server_dir(text: &str) -> Result<PathBuf, std::convert::Infallible> {
    Ok(Server::in_dir(Path::new(text)).data_dir)
}

impl Server {
    /// The server on this machine, in the default directory.
    pub fn here() -> Self {
        Self {
            data_dir: SERVER_DIR.into(),
        }
    }

    /// The server in this directory, or in that of `kontiki up`.
    pub fn in_dir(dir: &Path) -> Self {
        let below = dir.join(crate::layout::SERVER);
        let is_of_up = below.join("format").exists() || dir == Path::new(crate::layout::UP_DIR);
        Self {
            data_dir: if is_of_up { below } else { dir.to_owned() },
        }
    }

    /// Names the cluster that a command is about to change.
    pub fn announce(&self) {
        let file = kubeconfig::read(Some(&self.data_dir.join(KUBECONFIG))).ok();
        let url = file.and_then(|file| file.clusters.into_iter().next()?.cluster?.server);
        let url = url.map(|url| url + ", ").unwrap_or_default();
        kubeconfig::announce(format_args!(
            "{url}the server in {}",
            self.data_dir.display()
        ));
    }

    /// Connects to the server's member.
    pub async fn store(&self) -> Result<Connection> {
        let (endpoint, access) = self.store_access(Access::from_environment()?)?;
        access
            .connect(&endpoint)
            .await
            .context("the server on this machine does not answer")
    }

    /// The endpoint of the server's member, and `access` with its certificates unless they are the
    /// user's own.
    pub fn store_access(&self, access: Access) -> Result<(String, Access)> {
        let file = self.data_dir.join(ETCDCTL_ENV);
        let text = std::fs::read_to_string(&file).with_context(|| self.absent(&file))?;
        let endpoint = etcd::first_endpoint(&text)
            .with_context(|| format!("{} has no endpoint", file.display()))?;

        let files = StoreFiles::in_folder(&self.data_dir.join("pki"));
        let is_certified = text.contains("ETCDCTL_CERT");
        let access = if is_certified {
            access.with_certificate(files.authority, files.client)
        } else {
            access
        };
        Ok((endpoint.to_owned(), access))
    }

    /// The administrator's access to the server's own API, which it has without a quorum too.
    pub async fn api_config(&self) -> Result<kube::Config> {
        let file = self.data_dir.join(KUBECONFIG);
        File::open(&file).with_context(|| self.absent(&file))?;

        let mut kubeconfig = kubeconfig::read(Some(&file))?;
        kubeconfig.current_context = kubeconfig.contexts.last().map(|own| own.name.clone());
        kontiki_kubeconfig::direct(kubeconfig, &KubeConfigOptions::default())
            .await
            .context("invalid kubeconfig")
    }

    /// The URL of the cluster's `--api-address`, if it has one.
    pub fn shared_url(&self) -> Option<String> {
        match kubeconfig::read(Some(&self.data_dir.join(KUBECONFIG)))
            .ok()?
            .clusters
            .as_slice()
        {
            [shared, _own] => shared.cluster.as_ref()?.server.clone(),
            _ => None,
        }
    }

    pub async fn api(&self) -> Result<kube::Client> {
        retries::client(self.api_config().await?)
    }

    fn absent(&self, file: &Path) -> String {
        format!(
            "cannot read {}: run this as root on a server, with its --data-dir",
            file.display()
        )
    }
}

/// Keeps other processes of Kontiki out of an existing directory until the file is dropped.
pub fn lock(data_dir: &Path) -> Result<File> {
    let dir =
        File::open(data_dir).with_context(|| format!("cannot open {}", data_dir.display()))?;

    // A dying process keeps its locks for a moment after `/proc` has ceased to list its files.
    let begun = Instant::now();
    let try_lock = || flock(&dir, FlockOperation::NonBlockingLockExclusive);
    let mut locked = try_lock();
    while locked == Err(rustix::io::Errno::WOULDBLOCK)
        && begun.elapsed() < PREDECESSOR_TIMEOUT
        && holder(data_dir).is_none()
    {
        std::thread::sleep(LOCK_POLL_INTERVAL);
        locked = try_lock();
    }

    match locked {
        Ok(()) => Ok(dir),
        Err(rustix::io::Errno::WOULDBLOCK) => bail!(
            "{} is in use by another process of Kontiki{}: stop it first, as with `systemctl stop kontiki`",
            data_dir.display(),
            holder(data_dir)
                .map(|pid| format!(" (pid {})", pid.as_raw_pid()))
                .unwrap_or_default(),
        ),
        Err(error) => Err(error).with_context(|| format!("cannot lock {}", data_dir.display())),
    }
}

/// [`lock`] for a server or an agent, whose predecessor may still be stopping.
pub async fn lock_to_run(data_dir: &Path) -> Result<File> {
    if data_dir.join(BEING_RESET).exists() {
        bail!(
            "{} is half deleted: run `kontiki reset` again",
            data_dir.display()
        );
    }

    let begun = Instant::now();
    while begun.elapsed() < PREDECESSOR_TIMEOUT && holder(data_dir).is_some() {
        tokio::time::sleep(LOCK_POLL_INTERVAL).await;
    }
    lock(data_dir)
}

/// Checks the destination for a file that gets its name when it is complete. The rename would
/// replace a pipe, a device or a link to one.
pub fn ensure_replaceable(file: &Path) -> Result<()> {
    // Like `/dev/stdout`, which leads to a regular file if the output is redirected.
    let is_descriptor =
        std::fs::read_link(file).is_ok_and(|to| to.starts_with("/proc") || to.starts_with("/dev"));

    if is_descriptor
        || file
            .metadata()
            .is_ok_and(|found| !found.is_file() && !found.is_dir())
    {
        bail!(
            "{} is not a regular file: name one, which is written under another name first",
            file.display()
        );
    }
    Ok(())
}

/// Does not follow a link, and does not trigger an automount.
pub fn is_mount_point(path: &Path) -> std::io::Result<bool> {
    let about = statx(
        CWD,
        path,
        AtFlags::SYMLINK_NOFOLLOW | AtFlags::NO_AUTOMOUNT,
        StatxFlags::empty(),
    )?;
    Ok(about.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
}

/// Where `kontiki up` keeps the node agent that belongs to this server's directory.
pub fn agent_beside(server_dir: &Path) -> Option<PathBuf> {
    server_dir
        .ends_with(crate::layout::SERVER)
        .then(|| server_dir.with_file_name(crate::layout::AGENT))
}

/// The process that has locked a directory.
pub fn holder(data_dir: &Path) -> Option<Pid> {
    let dir = data_dir.canonicalize().ok()?;
    // If a shared lock can be taken, there is no holder to search `/proc` for.
    if flock(
        File::open(&dir).ok()?,
        FlockOperation::NonBlockingLockShared,
    )
    .is_ok()
    {
        return None;
    }

    let inode = |path: &Path| path.metadata().ok().map(|it| (it.dev(), it.ino()));
    let own = inode(&dir)?;
    let holds = |process: &Path, fd: std::fs::DirEntry| {
        let details = || {
            std::fs::read_to_string(process.join("fdinfo").join(fd.file_name())).unwrap_or_default()
        };
        // Another mount namespace may have another directory at this path. The path is compared
        // first all the same, because `stat` may hang on another process's share.
        std::fs::read_link(fd.path()).is_ok_and(|link| link == dir)
            && inode(&fd.path()) == Some(own)
            && details().contains("FLOCK")
    };
    std::fs::read_dir("/proc")
        .ok()?
        .flatten()
        .find_map(|process| {
            let pid = Pid::from_raw(process.file_name().to_str()?.parse().ok()?)?;
            let mut descriptors = std::fs::read_dir(process.path().join("fd")).ok()?.flatten();
            descriptors
                .any(|fd| holds(&process.path(), fd))
                .then_some(pid)
        })
}

/// Creates the data directory for the agent alone, unless a newer release has written to it.
pub fn open_agent_dir(dir: &Path) -> Result<()> {
    format::check(dir)?;
    let created = durable::create_dir(dir).and_then(|()| make_private(dir));
    created.with_context(|| format!("--data-dir {}", dir.display()))?;
    format::open(dir)?;
    Ok(())
}

/// Parses the value of a flag that names an EncryptionConfiguration.
pub fn encryption_configuration(path: &str) -> Result<encryption::Configuration, String> {
    encryption::Configuration::parse(path, &read_text(Path::new(path))?)
}

pub fn read_text(path: &Path) -> Result<String, String> {
    std::fs::read(path)
        .and_then(kontiki_encodings::text::decode)
        .map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_has_one_holder_at_a_time() {
        let dir = tempfile::tempdir().unwrap();
        let _held = lock(dir.path()).unwrap();
        assert!(
            lock(dir.path())
                .unwrap_err()
                .to_string()
                .contains("is in use")
        );
        assert_eq!(holder(dir.path()), Some(rustix::process::getpid()));
    }

    #[test]
    fn a_lock_that_outlives_the_files_of_its_holder_is_awaited() {
        use std::io::IoSlice;
        use std::mem::MaybeUninit;
        use std::os::fd::AsFd as _;
        use std::os::unix::net::UnixDatagram;

        use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};

        // As in a dying process, a descriptor in flight holds the lock and is not in `/proc`.
        let (dir, sockets) = (tempfile::tempdir().unwrap(), UnixDatagram::pair().unwrap());
        let held = lock(dir.path()).unwrap();
        let (descriptors, mut space) = ([held.as_fd()], [MaybeUninit::uninit(); 64]);
        let mut rights = SendAncillaryBuffer::new(&mut space);
        rights.push(SendAncillaryMessage::ScmRights(&descriptors));
        sendmsg(
            &sockets.0,
            &[IoSlice::new(b"a")],
            &mut rights,
            SendFlags::empty(),
        )
        .unwrap();
        drop(held);

        std::thread::scope(|scope| {
            let successor = scope.spawn(|| lock(dir.path()));
            // It cannot be seen waiting, only giving up.
            std::thread::sleep(4 * LOCK_POLL_INTERVAL);
            drop(sockets);
            successor.join().unwrap().unwrap();
        });
    }
}
