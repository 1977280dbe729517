//! Starts a container with another OCI runtime: runc, crun or youki.
//!
//! The runtime only creates the first process. That inherits the pod's namespaces from the shim,
//! which adopts it as subreaper. From then on, logs, `exec`, signals and removal work as for any
//! container. Runtimes with a kernel of their own, such as gVisor, cannot work this way.
//!
//! The bundle is a tmpfs in a temporary mount namespace, so secrets in the environment never reach
//! a disk.

#![allow(clippy::disallowed_methods)]

pub(super) mod bundle;
mod config;

use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::SystemTime;

use rustix::process::{Pid, PidfdFlags, pidfd_open};

use super::command::run;
use super::paths::open_directory;
use super::prepare::{Prepared, prepare};
use super::streams::{self, Streams};
use super::{Launch, Launched, adjust_oom_score};
use crate::runtime::error::{Stage, StartError};
use crate::runtime::limits::OCI_RUNTIME_TIMEOUT;
use crate::runtime::plan::Started;
use crate::runtime::sys::{receive_descriptors, unshare_mounts_of_thread};

pub(super) fn launch(program: &Path, launch: &Launch<'_>) -> Result<Launched, StartError> {
    let prepared = prepare(launch, &[])?;
    let written = unshare_mounts_of_thread()
        .and_then(|()| hide_unified_controllers())
        .and_then(|()| bundle::write(launch, &prepared));
    let launched = written
        .map_err(|error| StartError::io(Stage::Mount, "cannot create the bundle", &error))
        .and_then(|bundle| {
            let started = OciRuntime {
                program,
                bundle: &bundle,
            }
            .start(launch, prepared);
            started.map_err(|error| {
                StartError::new(Stage::Exec, format!("{}: {error}", program.display()))
            })
        });

    // Whatever has failed, the shim must leave the temporary mount namespace.
    launch
        .mounts
        .node
        .enter()
        .expect("invariant: the shim can return to its mount namespace");
    launched
}

/// crun refuses a hybrid machine whose unified hierarchy has any controller, although pods use none
/// of these.
fn hide_unified_controllers() -> io::Result<()> {
    match rustix::mount::mount_bind("/dev/null", "/sys/fs/cgroup/unified/cgroup.controllers") {
        Err(rustix::io::Errno::NOENT) => Ok(()),
        result => Ok(result?),
    }
}

struct OciRuntime<'a> {
    program: &'a Path,
    bundle: &'a Path,
}

impl OciRuntime<'_> {
    fn start(&self, launch: &Launch<'_>, prepared: Prepared) -> io::Result<Launched> {
        let plan = launch.plan;
        let streams = self.create(launch)?;
        let pid: u32 = std::fs::read_to_string(self.bundle.join("pid"))?
            .trim()
            .parse()
            .map_err(io::Error::other)?;
        let pidfd = pidfd_open(
            Pid::from_raw(pid.cast_signed()).ok_or(io::ErrorKind::InvalidData)?,
            PidfdFlags::empty(),
        )?;

        // Some runtimes leave out the unified hierarchy of a hybrid machine.
        launch.driver.attach(launch.cgroup, pid, false)?;
        adjust_oom_score(plan, pid);

        let (theirs, errors) = streams::open(None, false)?;
        run(
            self.command("start").arg(&plan.id).stderr(theirs.stderr),
            &errors,
            OCI_RUNTIME_TIMEOUT,
        )?;

        let started = Started {
            pid,
            started_at: SystemTime::now(),
        };
        Ok(Launched {
            started,
            pidfd,
            streams,
            terminals: prepared.pts,
            env: prepared.env,
            warnings: Vec::new(),
        })
    }

    /// The container inherits the runtime's standard streams, unless it has a terminal.
    fn create(&self, Launch { plan, .. }: &Launch<'_>) -> io::Result<Streams> {
        let (theirs, ours) = streams::open(None, plan.stdin)?;
        theirs.give_to(plan.user.uid)?;

        let mut create = self.command("create");
        create
            .arg("--bundle")
            .arg(self.bundle)
            .arg("--pid-file")
            .arg(self.bundle.join("pid"));
        create
            .stdin(theirs.stdin.map_or_else(Stdio::piped, Stdio::from))
            .stdout(theirs.stdout)
            .stderr(theirs.stderr);
        if !plan.tty {
            return run(create.arg(&plan.id), &ours, OCI_RUNTIME_TIMEOUT).map(|()| ours);
        }

        // The real path is too long for a socket.
        let directory = open_directory(self.bundle)?;
        let path = format!(
            "/proc/{}/fd/{}/console",
            std::process::id(),
            directory.as_raw_fd()
        );
        let console = UnixListener::bind(&path)?;
        console.set_nonblocking(true)?;
        run(
            create.args(["--console-socket", &path, &plan.id]),
            &ours,
            OCI_RUNTIME_TIMEOUT,
        )?;

        // The runtime has connected and sent the terminal's master before it exited.
        let [master] = receive_descriptors(&OwnedFd::from(console.accept()?.0))?
            .ok_or(io::ErrorKind::UnexpectedEof)?;
        rustix::io::ioctl_fionbio(&master, true)?;
        Ok(Streams {
            stdin: None,
            stdout: master,
            stderr: None,
        })
    }

    fn command(&self, operation: &str) -> Command {
        let mut command = Command::new(self.program);
        command
            .arg("--root")
            .arg(self.bundle.join("state"))
            .arg(operation);
        command
    }
}
