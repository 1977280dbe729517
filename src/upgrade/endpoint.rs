//! Answers the messages of `kontiki upgrade` in a server or a node agent.
//!
//! The API server and the agent's server have checked that the caller is an administrator. The
//! state is in [`Files`], because each trial replaces this process.

use std::fmt;
use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use kontiki_admin::net;
use kontiki_data_dir::durable;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use super::files::{Entry, Files, Order, link_or_copy};
use super::guard::holds_within;
use super::helper::{self, Task};
use super::limits::{GUARD_START_TIMEOUT, PACKAGE_BYTES_MAX, STAGED_AGE_MAX, SWEEP_INTERVAL};
use super::message::{
    Answer, CANNOT_KEEP, Description, Direction, Installation, Progress, Release, Request, Runs,
    ServiceId, Verdict,
};
use super::owner::Owner;
use super::package::Digest;
use super::previous;
use super::service::{self, Service};

#[derive(clap::Args, Clone, Copy, Debug)]
#[group(skip)]
pub struct Flags {
    /// Do not let `kontiki upgrade` replace the program on this machine.
    #[arg(long)]
    no_upgrade: bool,
}

pub struct Endpoint {
    files: Files,
    service: Service,
    exemption: Option<Exemption>,
    /// Requests that change something run one at a time.
    turn: Mutex<()>,
}

/// Why a service takes no part in upgrades.
#[derive(Clone, Copy)]
enum Exemption {
    OptedOut,
    Development,
    /// The guard would die together with the new program.
    FirstProcess,
}

impl fmt::Display for Exemption {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::OptedOut => "it runs with --no-upgrade",
            Self::Development => "it belongs to `kontiki dev`",
            Self::FirstProcess => "it is the first process of a container",
        })
    }
}

impl Flags {
    /// Makes the endpoint. A process that runs alone also begins to follow the guard's signals,
    /// which otherwise go to its parent.
    pub fn endpoint(
        self,
        data_dir: &Path,
        ends_with_parent: bool,
        shutdown: &CancellationToken,
    ) -> Result<Arc<Endpoint>> {
        if !ends_with_parent {
            service::follow_signals(shutdown)?;
        }

        let data_dir = std::path::absolute(data_dir).context("--data-dir")?;
        let service = Service::of_this_process(&data_dir, ends_with_parent)?;
        let exemption = match &service {
            _ if self.no_upgrade => Some(Exemption::OptedOut),
            None => Some(Exemption::Development),
            Some(service) if service.pid == 1 => Some(Exemption::FirstProcess),
            Some(_) => None,
        };

        // An exempt process still describes itself.
        let service = match service {
            Some(service) => service,
            None => Service::of_process(std::process::id(), &data_dir)?,
        };
        let endpoint = Arc::new(Endpoint {
            files: Files { data_dir },
            service,
            exemption,
            turn: Mutex::default(),
        });

        if exemption.is_none() {
            tokio::spawn(endpoint.clone().keep_sweeping());
        }
        Ok(endpoint)
    }
}

impl Endpoint {
    /// Returns the handler of the route, which turns the body of a request into an [`Answer`].
    pub fn handler(self: Arc<Self>) -> impl Fn(Bytes) -> BoxFuture<'static, Value> + Send + Sync {
        move |message| {
            let endpoint = self.clone();
            let work = tokio::task::spawn_blocking(move || endpoint.answer(&message));
            work.map(|done| {
                let answer = done.map_err(Into::into).flatten();
                let answer: Answer<Value> = answer.map_err(|error| format!("{error:#}"));
                json!(answer)
            })
            .boxed()
        }
    }

    /// Blocks on the disk and on the helper. A request without a result is answered with `null`.
    fn answer(&self, message: &[u8]) -> Result<Value> {
        let (request, payload) = Request::decode(message).context("cannot read the request")?;

        Ok(match request {
            Request::Describe => serde_json::to_value(self.describe()?)?,
            Request::Progress => json!(self.progress()?),
            Request::Judge(verdict) => json!(self.judge(verdict)?),
            Request::Upload { offset } => json!(self.receive(offset, payload)?),
            Request::Stage { package, program } => json!(self.stage(&package, program)?),
            Request::StagePrevious { program } => json!(self.stage_previous(program)?),
            Request::Try {
                program,
                timeout,
                direction,
            } => json!(self.start_trial(&Order {
                timeout,
                direction,
                ..self.order(program)
            })?),
            Request::Discard => json!(self.discard()?),
        })
    }

    /// Admits a request that changes something, once the earlier requests have finished.
    fn take_turn(&self) -> Result<MutexGuard<'_, ()>> {
        if let Some(exemption) = self.exemption {
            bail!("{exemption}");
        }
        Ok(self.turn.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Like [`Self::take_turn`], for a request that would disturb a trial.
    fn take_turn_between_trials(&self) -> Result<MutexGuard<'_, ()>> {
        let turn = self.take_turn()?;
        ensure!(
            !self.files.is_guarded(),
            "it is in the middle of an upgrade"
        );
        Ok(turn)
    }

    fn describe(&self) -> Result<Description> {
        let program = &self.service.program.installed;
        let boot_id = std::fs::read_to_string("/proc/sys/kernel/random/boot_id");
        let progress = self.progress()?;
        let trial: Option<Order> = if progress.is_guarded {
            self.files.read(Entry::Order)?
        } else {
            None
        };

        let installed = Digest::of_file(program)?;
        let owner = Owner::of(program)?;
        let exemption = match (self.exemption, &owner) {
            (Some(exemption), _) => Some(exemption.to_string()),
            (None, Some(owner)) => owner.hold()?,
            (None, None) => None,
        };

        Ok(Description {
            installation: Installation {
                host_name: net::host_name()?,
                boot_id: boot_id.context("cannot read the boot id")?,
                program: program.clone(),
            },
            service: ServiceId(self.service.dir.clone()),
            version: crate::version::VERSION.to_owned(),
            previous: previous::find(&self.service.program, &installed),
            has_both_parts: self.service.pid != std::process::id(),
            installed,
            owner,
            exemption,
            on_trial: trial.map(|order| order.program),
            progress,
        })
    }

    fn progress(&self) -> Result<Progress> {
        // The lock is read first: once the guard has gone, the other fields are final.
        let is_guarded = self.files.is_guarded();

        Ok(Progress {
            is_guarded,
            runs: self.service.runs().context("it is shutting down")?,
            is_installing: self.files.path(Entry::Installing).exists(),
            failure: self.files.read(Entry::Failure)?,
            waits_for: self.files.read(Entry::Waiting)?.filter(|_| is_guarded),
            pid: Some(std::process::id()),
        })
    }

    fn judge(&self, verdict: Verdict) -> Result<()> {
        let _turn = self.take_turn()?;

        // Without a guard the trial is over, and the command learns its outcome from the progress.
        if !self.files.is_guarded() {
            return Ok(());
        }

        let is_first = !self.files.path(Entry::Verdict).exists();
        if verdict == Verdict::Keep && is_first && self.service.runs() == Some(Runs::Staged) {
            let order = self
                .files
                .read(Entry::Order)?
                .context("there is no order")?;
            helper::call(Task::KeepPrevious, &self.files, &order).context(CANNOT_KEEP)?;
        }
        self.files.write(Entry::Verdict, &verdict)
    }

    fn receive(&self, offset: u64, chunk: &[u8]) -> Result<()> {
        let _turn = self.take_turn_between_trials()?;

        let end = offset.saturating_add(chunk.len() as u64);
        ensure!(end <= PACKAGE_BYTES_MAX, "the package is too large");
        if offset == 0 {
            self.files.remove(Entry::Package)?;
            self.files.remove(Entry::Failure)?;
        }

        let path = self.files.path(Entry::Package);
        let append = || {
            durable::create_dir(&self.files.folder())?;
            let mut file = File::options().create(true).append(true).open(&path)?;
            ensure!(
                file.metadata()?.len() == offset,
                "another upload is under way"
            );
            Ok(file.write_all(chunk)?)
        };
        append().with_context(|| format!("cannot write {}", path.display()))
    }

    fn stage(&self, package: &Digest, program: Digest) -> Result<Release> {
        let _turn = self.take_turn_between_trials()?;

        let received = Digest::of_file(&self.files.path(Entry::Package))?;
        ensure!(received == *package, "the package has arrived damaged");

        self.stage_package(program)
    }

    fn stage_previous(&self, wanted: Digest) -> Result<Release> {
        let _turn = self.take_turn_between_trials()?;

        let program = &self.service.program;
        let kept = previous::package(program, &Digest::of_file(&program.installed)?);
        // An interrupted rollback may have installed the program, and not restarted this service.
        let kept = kept.unwrap_or_else(|| program.installed.clone());

        self.files.remove(Entry::Package)?;
        self.files.remove(Entry::Failure)?;
        durable::create_dir(&self.files.folder()).context("cannot create the upgrade's folder")?;
        link_or_copy(&kept, &self.files.path(Entry::Package))?;
        self.stage_package(wanted)
    }

    fn stage_package(&self, program: Digest) -> Result<Release> {
        let release = helper::call(Task::Stage, &self.files, &self.order(program))?;
        serde_json::from_str(&release).context("cannot read the helper's answer")
    }

    fn start_trial(&self, order: &Order) -> Result<()> {
        let _turn = self.take_turn_between_trials()?;

        let program = &order.program;
        tracing::info!(%program, "upgrade: an administrator has started the trial of a new program");
        for entry in [Entry::Verdict, Entry::Failure, Entry::Waiting] {
            self.files.remove(entry)?;
        }
        helper::start_guard(&self.files, order)?;

        let has_started = || self.files.is_guarded() || self.files.path(Entry::Failure).exists();
        ensure!(
            holds_within(GUARD_START_TIMEOUT, has_started),
            "the guard has not started, for a reason that is in the log"
        );
        Ok(())
    }

    fn discard(&self) -> Result<()> {
        let _turn = self.take_turn_between_trials()?;
        self.remove_staged()
    }

    fn remove_staged(&self) -> Result<()> {
        // The package goes first, which on a full disk makes room for the order.
        self.files.remove(Entry::Package)?;

        let Some(last) = self.files.read::<Order>(Entry::Order)? else {
            return Ok(());
        };
        helper::call(Task::Discard, &self.files, &self.order(last.program)).map(drop)
    }

    /// Removes what a command that was killed, or a reboot, has left. Never returns.
    async fn keep_sweeping(self: Arc<Self>) {
        loop {
            let endpoint = self.clone();
            if let Ok(Err(error)) = tokio::task::spawn_blocking(move || endpoint.sweep()).await {
                tracing::warn!("upgrade: cannot remove an abandoned program: {error:#}");
            }
            tokio::time::sleep(SWEEP_INTERVAL).await;
        }
    }

    fn sweep(&self) -> Result<()> {
        let _turn = self.take_turn()?;
        let program = &self.service.program;
        let has_leftovers = self.files.path(Entry::Package).exists() || program.owns_staging_dir();
        let ages = [Entry::Package, Entry::Order].map(|entry| self.files.age(entry));
        let is_old = ages.into_iter().flatten().min() > Some(STAGED_AGE_MAX);

        // A service whose guard was killed still starts its parts from the staged file.
        let is_used = || {
            self.files.is_guarded()
                || program.is_staged_held()
                || self.service.runs() == Some(Runs::Staged)
        };
        if has_leftovers && is_old && !is_used() {
            tracing::info!("upgrade: removing the program of an abandoned upgrade");
            self.remove_staged()?;
        }
        Ok(())
    }

    /// Returns the order for a task that needs only the program.
    fn order(&self, program: Digest) -> Order {
        Order {
            service: self.service.clone(),
            program,
            timeout: Duration::ZERO,
            direction: Direction::Forward,
        }
    }
}
