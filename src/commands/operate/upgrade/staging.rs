//! Puts the program on the machines, and removes it from those whose turn has not come.

use std::cell::RefCell;
use std::time::Instant;

use anyhow::{Result, ensure};
use futures::StreamExt as _;
use kontiki_rules::text::escaped;
use tokio::fs::File;
use tokio::io::AsyncReadExt as _;

use super::cluster::{Cluster, Failure};
use super::plan::{Machine, Part};
use super::show;
use super::source::Package;
use crate::upgrade::limits::{CHUNK_BYTES, MACHINES_AT_ONCE, RESTAGE_AGE};
use crate::upgrade::message::{Release, Request};
use crate::upgrade::package::Digest;

pub struct Staging<'a> {
    cluster: &'a Cluster<'a>,
    /// A rollback has no package, because each machine has its own copy.
    package: Option<&'a Package>,
    /// The machines that may have staged files, and no guard to remove them.
    staged: RefCell<Vec<Staged>>,
}

struct Staged {
    machine: Machine,
    since: Instant,
}

impl<'a> Staging<'a> {
    pub fn new(cluster: &'a Cluster<'a>, package: Option<&'a Package>) -> Self {
        Self {
            cluster,
            package,
            staged: RefCell::default(),
        }
    }

    /// Returns the checksum of the package's program, or `None` for a rollback.
    pub fn package_program(&self) -> Option<&Digest> {
        self.package.map(|package| &package.program)
    }

    /// Stages the program on the machines that lack it. Returns the release that they report.
    pub async fn stage_all(
        &self,
        machines: &[&Machine],
        program: &Digest,
    ) -> Result<Option<String>> {
        let stage = async |machine: &&Machine| {
            let staged = self.stage(machine, program).await;
            staged.map_err(|refusal| format!("{}: {refusal:#}", machine.name))
        };
        let outcomes = futures::stream::iter(machines).map(stage);
        let outcomes: Vec<_> = outcomes.buffered(MACHINES_AT_ONCE).collect().await;

        let refusals = outcomes.iter().filter_map(|outcome| outcome.as_ref().err());
        let refusals: String = refusals.map(|it| format!("\n  {}", escaped(it))).collect();
        let what = self
            .package
            .map_or("the previous program", |_| "the package");
        ensure!(
            refusals.is_empty(),
            "nothing was changed, because these machines refuse {what}:{refusals}"
        );
        Ok(outcomes.into_iter().find_map(|outcome| outcome.ok()?))
    }

    /// Gives the program to each of the machine's services that is not on trial, and lets it check
    /// the program. Returns the release, unless the machine has got the program recently.
    pub async fn stage(&self, machine: &Machine, program: &Digest) -> Result<Option<String>> {
        let is_fresh = |it: &Staged| it.machine == *machine && it.since.elapsed() < RESTAGE_AGE;
        if self.staged.borrow().iter().any(is_fresh) {
            return Ok(None);
        }
        self.hand_over(machine);
        self.staged.borrow_mut().push(Staged {
            machine: machine.clone(),
            since: Instant::now(),
        });

        let mut version = None;
        for service in machine.services.iter().filter(|it| !it.is_on_trial()) {
            let program = program.clone();
            let request = match self.package {
                Some(package) => {
                    self.upload(package, service.contact()).await?;
                    let package = package.digest.clone();
                    Request::Stage { package, program }
                }
                None => Request::StagePrevious { program },
            };
            let release: Release = self.cluster.call(service.contact(), &request).await?;
            version = Some(release.version);
        }

        if let Some(version) = &version {
            show(machine, &format!("can run {version}"));
        }
        Ok(version)
    }

    async fn upload(&self, package: &Package, part: &Part) -> Result<()> {
        let mut file = File::open(&package.file).await?;
        let mut offset = 0;
        loop {
            let mut chunk = Vec::with_capacity(CHUNK_BYTES);
            let mut limited = (&mut file).take(CHUNK_BYTES as u64);
            limited.read_to_end(&mut chunk).await?;

            let request = Request::Upload { offset };
            self.cluster
                .call_with_payload::<()>(part, &request, &chunk)
                .await?;

            if chunk.len() < CHUNK_BYTES {
                return Ok(());
            }
            offset += chunk.len() as u64;
        }
    }

    /// Leaves the machine's staged files to its guards.
    pub fn hand_over(&self, machine: &Machine) {
        self.staged.borrow_mut().retain(|it| it.machine != *machine);
    }

    pub async fn discard_all(&self) {
        let staged = self.staged.take();
        futures::stream::iter(&staged)
            .for_each_concurrent(MACHINES_AT_ONCE, |it| self.discard(&it.machine))
            .await;
    }

    /// Removes the staged program from the machine, and only reports a failure.
    pub async fn discard(&self, machine: &Machine) {
        for service in &machine.services {
            let contact = service.contact();
            let discard = async || {
                // A machine that has died must not hold the command up for long.
                self.cluster.progress(contact).await?;
                self.cluster.call::<()>(contact, &Request::Discard).await
            };

            let outcome: Result<(), Failure> = discard().await;
            if let Err(failure) = outcome {
                let text = format!("removes the staged program later by itself: {failure}");
                show(machine, &text);
            }
        }
    }
}
