//! Guards the trial of a new program: installs it on the verdict `Keep`, and otherwise brings the
//! old program back.
//!
//! The guard is a process of the old program, and needs neither the new program nor the command.
//! Only the guard changes the installed file, so a late verdict cannot race with the deadline.
//! It never restarts a server on which the quorum depends, and waits for the other servers instead.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File};
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use kontiki_admin::local;
use kontiki_data_dir::format;
use rustix::process::Signal;

use super::files::{Entry, Files, Order};
use super::limits::{HAND_BACK_TIMEOUT, PACKAGE_LOCK_TIMEOUT, SUPERVISOR_TIMEOUT};
use super::message::{Runs, Verdict, Wait};
use super::owner::Owner;
use super::package::Digest;
use super::service::{START_INSTALLED, START_STAGED, Service};
use super::subprocess::output_of;
use super::{dpkg, previous, stage};

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const WAIT_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Tells whether the restart of the server in a data directory would cost its cluster the quorum.
pub type QuorumCheck = fn(&Path) -> bool;

struct Guard<'a> {
    files: &'a Files,
    order: &'a Order,
    service: &'a Service,
    starter: Starter,
    is_needed_for_quorum: QuorumCheck,
}

/// How the service is started again after it has died.
enum Starter {
    Systemd { unit: String },
    Guard(Box<Command>),
}

pub fn run(files: &Files, order: &Order, is_needed_for_quorum: QuorumCheck) -> Result<()> {
    // The guard outlives the service's terminal. Under systemd it has a session already.
    let _ = rustix::process::setsid();
    let _lock = files.lock().context("cannot lock the upgrade's folder")?;
    let service = &order.service;
    // If the staged program is missing, the trial fails and says so.
    let _staged = service.program.hold_staged();
    let starter = Starter::of(service).context("cannot find out how the service was started")?;
    let mut guard = Guard {
        files,
        order,
        service,
        starter,
        is_needed_for_quorum,
    };

    let outcome = guard
        .try_staged()
        .inspect_err(|_| guard.await_other_servers())
        .or_else(|why| guard.unless_irreversible(why))
        .and_then(|()| guard.install());
    let recorded = record(outcome, files);
    guard.await_other_servers();

    // No failure may keep the service from running. The staged file goes first, so that a service
    // that is still shutting down cannot start it afterwards.
    let discarded = stage::discard(files, &service.program);
    guard.run_installed().and(discarded).and(recorded)
}

/// Logs the outcome of a trial, and leaves a failure where the endpoint reads it.
fn record(outcome: Result<()>, files: &Files) -> Result<()> {
    let Err(why) = outcome else {
        tracing::info!("upgrade: the new program is installed");
        return Ok(());
    };

    tracing::error!("upgrade: {why:#}: returning to the installed program");
    files.write(Entry::Failure, &format!("{why:#}"))
}

impl Guard<'_> {
    /// Restarts the service with the staged program, and succeeds on the verdict `Keep`.
    fn try_staged(&self) -> Result<()> {
        let staged = Digest::of_file(&self.service.program.staged())?;
        ensure!(
            staged == self.order.program,
            "another program has been staged meanwhile"
        );

        // The service runs the staged program already if an earlier guard was killed.
        if self.service.runs() != Some(Runs::Staged) {
            self.service.signal(START_STAGED);
        }

        let timeout = self.order.timeout;
        let begun = Instant::now();
        loop {
            ensure!(
                self.service.runs().is_some(),
                "the new program has exited, for a reason that is in its log"
            );
            match self.files.read(Entry::Verdict)? {
                Some(Verdict::Keep) => return Ok(()),
                Some(Verdict::Revert) => bail!("the cluster was not healthy with the new program"),
                // The guard of another service may be waiting to install the program.
                None if begun.elapsed() > timeout && !self.service.program.has_passed() => {
                    bail!("nobody has confirmed the new program within {timeout:?}")
                }
                None => std::thread::sleep(POLL_INTERVAL),
            }
        }
    }

    /// Waits while the service has to restart, and the cluster cannot spare it.
    fn await_other_servers(&self) {
        let must_restart = || matches!(self.service.runs(), Some(Runs::Staged | Runs::Other));
        while must_restart() && (self.is_needed_for_quorum)(&self.files.data_dir) {
            self.pause_for(Wait::Quorum);
        }
        let _ = self.files.remove(Entry::Waiting);
    }

    /// Takes dpkg's lock at a moment when the cluster can spare the service, which the package's
    /// script restarts.
    fn await_package_lock(&self) -> Result<File> {
        let mut waited = Duration::ZERO;
        loop {
            let mut lock = dpkg::lock()?;
            while lock.is_none() && waited < PACKAGE_LOCK_TIMEOUT {
                self.pause_for(Wait::PackageLock);
                waited += WAIT_POLL_INTERVAL;
                lock = dpkg::lock()?;
            }
            let _ = self.files.remove(Entry::Waiting);
            let lock = lock.with_context(|| {
                format!("another program has held dpkg's lock for {PACKAGE_LOCK_TIMEOUT:?}")
            })?;

            if !(self.is_needed_for_quorum)(&self.files.data_dir) {
                return Ok(lock);
            }
            // Others may need dpkg meanwhile.
            drop(lock);
            self.pause_for(Wait::Quorum);
            self.await_other_servers();
        }
    }

    /// Tells the command why nothing happens. The guard waits even if it cannot write that.
    fn pause_for(&self, wait: Wait) {
        if self.files.read(Entry::Waiting).ok().flatten() != Some(wait) {
            tracing::warn!(?wait, "upgrade: waiting before the restart");
            let _ = self.files.write(Entry::Waiting, &wait);
        }
        std::thread::sleep(WAIT_POLL_INTERVAL);
    }

    /// Lets a failed trial pass if the service cannot return to the old program.
    fn unless_irreversible(&self, why: anyhow::Error) -> Result<()> {
        if let Err(format::FormatError::Newer { found, .. }) = format::check(&self.files.data_dir) {
            tracing::warn!("upgrade: {why:#}, but the old program cannot read data format {found}");
            return Ok(());
        }

        // The guard of another service has installed the program, and dpkg may have restarted this
        // service.
        if self.is_installed() {
            Ok(())
        } else {
            Err(why)
        }
    }

    fn install(&self) -> Result<()> {
        let program = &self.service.program;
        let is_interrupted = self.files.path(Entry::Installing).exists();
        if self.is_installed() && !is_interrupted {
            return Ok(());
        }

        let _passed = program.mark_passed();
        let package = self.files.path(Entry::Package);
        let owner = Owner::of(&program.installed)?;
        let is_dpkg = matches!(owner, Some(Owner::Dpkg { .. }));
        let _lock = is_dpkg.then(|| self.await_package_lock()).transpose()?;

        let installation = match owner {
            Some(owner) => owner.installation(&package)?,
            None => None,
        };
        match installation {
            Some(command) => self.install_with(command)?,
            None => self
                .rename_staged()
                .with_context(|| format!("cannot replace {}", program.installed.display()))?,
        }

        if let Err(error) = previous::prune(program, &self.order.program) {
            tracing::warn!("upgrade: an older program stays: {error:#}");
        }
        self.files.remove(Entry::Installing)
    }

    fn install_with(&self, mut installation: Command) -> Result<()> {
        // Unlike a rename, a package manager can be interrupted halfway.
        self.files.write(Entry::Installing, &())?;
        output_of(&mut installation).context("the package cannot be installed")?;

        ensure!(
            self.is_installed(),
            "the package has not replaced {}",
            self.service.program.installed.display()
        );
        Ok(())
    }

    fn rename_staged(&self) -> io::Result<()> {
        let program = &self.service.program;
        fs::rename(program.staged(), &program.installed)?;
        File::open(program.installed.with_file_name("."))?.sync_all()
    }

    /// Whether the installed file is the new program.
    fn is_installed(&self) -> bool {
        let installed = Digest::of_file(&self.service.program.installed);
        installed.is_ok_and(|digest| digest == self.order.program)
    }

    /// Leaves the service running the installed program, whichever that is by now.
    fn run_installed(&mut self) -> Result<()> {
        let service = self.service;
        let is_settled = || matches!(service.runs(), None | Some(Runs::Installed));
        if !is_settled() {
            service.signal(START_INSTALLED);
        }
        if !holds_within(HAND_BACK_TIMEOUT, is_settled) {
            service.signal(Signal::KILL);
            holds_within(HAND_BACK_TIMEOUT, is_settled);
        }
        if service.runs() == Some(Runs::Installed) {
            return Ok(());
        }

        self.starter.start(service, self.files)
    }
}

impl Starter {
    fn of(service: &Service) -> Result<Self> {
        if let Some(unit) = service.unit() {
            return Ok(Self::Systemd { unit });
        }

        let process = format!("/proc/{}", service.pid);
        let words = strings(&fs::read(format!("{process}/cmdline"))?);
        let (name, arguments) = words.split_first().context("it has exited")?;
        let mut command = Command::new(&service.program.installed);
        command.arg0(name).args(arguments).env_clear();

        for variable in strings(&fs::read(format!("{process}/environ"))?) {
            let mut parts = variable.as_bytes().splitn(2, |byte| *byte == b'=');
            if let (Some(name), Some(value)) = (parts.next(), parts.next()) {
                command.env(OsStr::from_bytes(name), OsStr::from_bytes(value));
            }
        }
        // The working directory is the guard's own, which it has inherited from the service.
        Ok(Self::Guard(Box::new(command)))
    }

    fn start(&mut self, service: &Service, files: &Files) -> Result<()> {
        match self {
            // Kontiki's units restart by themselves, unless an operator has stopped them.
            Self::Systemd { unit } => {
                let systemctl =
                    |verb| output_of(Command::new("systemctl").args([verb, unit.as_str()]));
                if holds_within(SUPERVISOR_TIMEOUT, || systemctl("is-failed").is_ok()) {
                    systemctl("start")?;
                }
            }
            Self::Guard(command) => {
                let is_held = || local::holder(&service.dir).is_some();
                let is_supervised = holds_within(SUPERVISOR_TIMEOUT, is_held);
                // After `kontiki reset`, the service would found a new cluster.
                if !is_supervised && files.folder().exists() {
                    command.spawn().context("cannot start the service")?;
                }
            }
        }
        Ok(())
    }
}

/// Splits a file of `/proc` in which each string ends with a NUL.
fn strings(file: &[u8]) -> Vec<OsString> {
    file.split_inclusive(|byte| *byte == 0)
        .map(|string| string.strip_suffix(b"\0").unwrap_or(string))
        .map(|string| OsStr::from_bytes(string).to_owned())
        .collect()
}

/// Blocks until the condition holds. Returns `false` if the timeout passes first.
pub(super) fn holds_within(timeout: Duration, condition: impl Fn() -> bool) -> bool {
    let begun = Instant::now();
    while !condition() {
        if begun.elapsed() > timeout {
            return false;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    true
}
