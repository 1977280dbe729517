//! Looks after the node's local volumes: sweeps them, makes room, and carries out requests.
//!
//! Each time, it lists the directories, asks an API server who names them, and acts on that
//! [`Survey`]. One does so at a time, so that nobody acts on an answer that another has outdated.
//! Without an answer, nothing is deleted.

#![allow(clippy::disallowed_methods)]

mod room;
mod sizes;

use std::io;
use std::path::Path;
use std::sync::Arc;

use k8s_openapi::jiff::Timestamp;
use kontiki_rules::local_volumes::{
    Change, Contents, Disposal, Form, Inventory, REFERENCES_PATH, Record, Reference, Refusal, Size,
    Survey, VolumeCopy, new_copy_name, stem,
};
use kube::Client;
use tokio::time::timeout;

pub(crate) use self::room::Disk;
use self::sizes::Sizes;
use crate::client::outage::warn_unless_outage;
use crate::client::recorder::Recorder;
use crate::config::AgentConfig;
use crate::io::files::Files;
use crate::io::spawn_blocking;
use crate::limits::{VOLUME_MEASURING_WAIT, VOLUME_REFERENCES_TIMEOUT, VOLUME_SWEEP_INTERVAL};
use crate::pod::driver::pod_table::PodTable;
use crate::pod::driver::volumes::{is_mounted, pods_linking};
use crate::volume::local::{DiskError, Listing, LocalError, LocalVolumes};

#[derive(Debug, thiserror::Error)]
pub(crate) enum KeeperError {
    #[error(transparent)]
    Local(#[from] LocalError),
    #[error("the pod {0} still uses the volume")]
    Busy(String),
    #[error("cannot ask an API server whose data the node holds: {0}")]
    Api(String),
    #[error("the API server is too old to say whose data the node holds")]
    OlderServer,
}

/// What to do if the API server is of release 0.5.0, and cannot name the references.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OlderServer {
    /// The request comes from that server or its commands, which have decided as they always have.
    Trust,
    Refuse,
}

pub(crate) struct VolumeKeeper {
    pub volumes: LocalVolumes,
    config: Arc<AgentConfig>,
    files: Files,
    client: Client,
    recorder: Recorder,
    pod_table: Arc<PodTable>,
    sizes: Sizes,
    turn: Arc<tokio::sync::Mutex<()>>,
}

impl VolumeKeeper {
    pub(crate) fn new(
        config: Arc<AgentConfig>,
        client: Client,
        recorder: Recorder,
        pod_table: Arc<PodTable>,
    ) -> Self {
        let files = config.files();
        Self {
            volumes: LocalVolumes::of(&files),
            sizes: Sizes::new(files.persistent_dir()),
            config,
            files,
            client,
            recorder,
            pod_table,
            turn: Arc::default(),
        }
    }

    pub(crate) async fn inventory(self: &Arc<Self>) -> Result<Inventory, KeeperError> {
        let read = |keeper: &Self, survey| Ok((survey, keeper.room()));
        let (survey, room) = match self.with_survey(OlderServer::Refuse, read).await {
            Err(KeeperError::Local(LocalError::Disk(problem))) => {
                return Ok(Inventory {
                    disk_problem: Some(problem.to_string()),
                    ..Inventory::default()
                });
            }
            surveyed => surveyed?,
        };

        self.measure_kept(&survey.copies).await;
        let kept = survey.copies.iter().filter(|it| it.kept_until().is_some());
        let sizes = kept.filter_map(|copy| Some((copy.file_name(), self.known_size(copy)?.bytes)));
        Ok(Inventory {
            kept_bytes: sizes.collect(),
            survey,
            disk_problem: None,
            room,
        })
    }

    pub(crate) async fn list(&self) -> Result<Listing, KeeperError> {
        let volumes = self.volumes.clone();
        blocking(move || Ok(volumes.list()?)).await
    }

    /// Waits a moment for the sizes of the kept copies. A large one is ready for a later request.
    pub(crate) async fn measure_kept(&self, copies: &[VolumeCopy]) {
        let measure = async {
            for copy in copies.iter().filter(|it| it.kept_until().is_some()) {
                self.sizes.of(copy).await;
            }
        };
        let _ = timeout(VOLUME_MEASURING_WAIT, measure).await;
    }

    pub(crate) fn known_size(&self, copy: &VolumeCopy) -> Option<Size> {
        self.sizes.known(copy)
    }

    /// Returns `None` while the copy is being measured.
    pub(crate) async fn size(&self, file_name: &str) -> Result<Option<Contents>, KeeperError> {
        let mut copies = self.list().await?.copies.into_iter();
        let copy = copies.find(|copy| copy.file_name() == file_name);
        let copy = copy.ok_or_else(|| Refusal::Missing(file_name.to_owned()))?;

        match timeout(VOLUME_MEASURING_WAIT, self.sizes.of(&copy)).await {
            Ok(None) => Err(io::Error::other(format!("cannot measure {file_name}")).into()),
            measured => Ok(measured.ok().flatten()),
        }
    }

    /// Fails unless an undo can bring the directory back.
    pub(crate) async fn find(self: &Arc<Self>, name: String) -> Result<(), KeeperError> {
        let find = move |_: &Self, survey: Survey| Ok(survey.undelete(&name).map(drop)?);
        self.with_survey(OlderServer::Trust, find).await
    }

    pub(crate) async fn undelete(self: &Arc<Self>, name: String) -> Result<(), KeeperError> {
        let undelete = move |keeper: &Self, survey: Survey| keeper.apply(&survey.undelete(&name)?);
        self.with_survey(OlderServer::Trust, undelete).await
    }

    /// Keeps the directory in the name of the claim `kept_for`, or else removes it.
    pub(crate) async fn delete(
        self: &Arc<Self>,
        name: String,
        kept_for: Option<String>,
    ) -> Result<(), KeeperError> {
        let delete = move |keeper: &Self, survey: Survey| {
            let changes = survey.delete(&name, disposal(kept_for.is_some()))?;
            let Some(copy) = VolumeCopy::plain(&name) else {
                return keeper.remove_foreign(&survey, &name);
            };
            if let Some(claim) = kept_for.as_ref().filter(|_| !changes.is_empty()) {
                keeper.volumes.note_owner(&name, Some(claim), None);
            }

            match keeper.volumes.apply(&changes) {
                // The deletion is probably meant to free space.
                Err(error) if error.kind() == io::ErrorKind::StorageFull => {
                    keeper.report_early_deletion(&VolumeCopy {
                        claim: kept_for,
                        ..copy
                    });
                    keeper.apply(&survey.delete(&name, Disposal::Remove)?)
                }
                applied => Ok(applied?),
            }
        };
        self.with_survey(OlderServer::Trust, delete).await?;
        self.purge().await
    }

    /// Removes a directory that an administrator has named, unless a volume still has it.
    fn remove_foreign(&self, survey: &Survey, name: &str) -> Result<(), KeeperError> {
        let mut living = survey.references.iter().filter(|it| !it.is_being_deleted);
        let is_held = living.any(|volume| volume.names(name));

        // The name may also be that of a kept copy, or of one of the agent's files.
        if !is_held && VolumeCopy::parse(name).is_none() && !self.volumes.dir.join(name).is_file() {
            self.volumes.remove_tree(name)?;
        }
        Ok(())
    }

    pub(crate) async fn prepare_export(self: &Arc<Self>, name: String) -> Result<(), KeeperError> {
        let prepare = move |keeper: &Self, survey: Survey| {
            let changes = survey.export(&name)?;
            keeper.ensure_unused(&name)?;
            keeper.apply(&changes)
        };
        self.with_survey(OlderServer::Trust, prepare).await
    }

    /// See [`Survey::adopt`].
    pub(crate) async fn adopt(
        self: &Arc<Self>,
        file_name: String,
        name: String,
    ) -> Result<(), KeeperError> {
        let adopt = move |keeper: &Self, survey: Survey| {
            let changes = survey.adopt(&file_name, &name)?;
            if file_name != name {
                keeper.ensure_unused(&file_name)?;
            }
            keeper.apply(&changes)
        };
        self.with_survey(OlderServer::Refuse, adopt).await
    }

    /// See [`Survey::dismiss`].
    pub(crate) async fn dismiss(
        self: &Arc<Self>,
        file_name: String,
        successor: String,
        keeps: bool,
    ) -> Result<(), KeeperError> {
        let dismiss = move |keeper: &Self, survey: Survey| {
            let volume = stem(&successor);
            let new_name = new_copy_name(volume, rand::random());

            let changes = survey.dismiss(&file_name, &successor, &new_name, disposal(keeps))?;
            keeper.ensure_unused(&file_name)?;
            keeper.apply(&changes)
        };
        self.with_survey(OlderServer::Refuse, dismiss).await?;
        self.purge().await
    }

    /// Sweeps at regular intervals. Never returns.
    pub(crate) async fn keep_sweeping(self: &Arc<Self>) {
        let mut settled_epoch = None;
        let mut last_failure = None;
        loop {
            // A failure that lasts is logged once.
            let failure = self.sweep(&mut settled_epoch).await.err();
            let failure = failure.map(|error| error.to_string());
            if failure.is_some() && failure != last_failure {
                warn_unless_outage!(error = failure, "cannot look after the local volumes");
            }
            last_failure = failure;
            tokio::time::sleep(VOLUME_SWEEP_INTERVAL).await;
        }
    }

    /// Asks the API only if the answer can matter, because most nodes have nothing to do.
    async fn sweep(self: &Arc<Self>, settled_epoch: &mut Option<u64>) -> Result<(), KeeperError> {
        let copies = self.list().await?.copies;
        self.sizes.retain(&copies);
        if copies.is_empty() {
            return Ok(());
        }
        // First, because it needs no API server.
        let purged = self.purge().await;

        let volumes = self.volumes.clone();
        let epoch = Some(blocking(move || Ok(volumes.epoch()?)).await?);
        let now = Timestamp::now();
        let is_pending = |copy: &VolumeCopy| match copy.kept_until() {
            Some(until) => until <= now,
            None => copy.form == Form::Plain && copy.record.is_some(),
        };
        if epoch != *settled_epoch || copies.iter().any(is_pending) {
            let settle = move |keeper: &Self, survey: Survey| keeper.apply(&survey.settle(now));
            self.with_survey(OlderServer::Refuse, settle).await?;
            *settled_epoch = epoch;
            self.purge().await?;
        }
        purged
    }

    async fn purge(&self) -> Result<(), KeeperError> {
        let volumes = self.volumes.clone();
        blocking(move || Ok(volumes.purge()?)).await
    }

    /// Runs `work` on the blocking pool, with a survey that nobody else acts on meanwhile.
    async fn with_survey<T: Send + 'static>(
        self: &Arc<Self>,
        older_server: OlderServer,
        work: impl FnOnce(&Self, Survey) -> Result<T, KeeperError> + Send + 'static,
    ) -> Result<T, KeeperError> {
        let turn = self.turn.clone().lock_owned().await;
        let listing = self.list().await?;
        let references = match references(&self.client, &listing.copies).await {
            Err(KeeperError::OlderServer) if older_server == OlderServer::Trust => Vec::new(),
            answer => answer?,
        };

        let keeper = self.clone();
        blocking(move || {
            // The work goes on if its request is cancelled.
            let _turn = turn;
            let is_mounted = |path: &Path| is_mounted(&keeper.files, path);
            let survey = keeper.volumes.survey(listing, references, &is_mounted)?;
            work(&keeper, survey)
        })
        .await
    }

    fn apply(&self, changes: &[Change]) -> Result<(), KeeperError> {
        Ok(self.volumes.apply(changes)?)
    }

    /// Fails if a pod that has not ended has the directory. A pod that was deleted by force may
    /// still be running, so the pods' directories count, and not only the API's pods.
    fn ensure_unused(&self, file_name: &str) -> Result<(), KeeperError> {
        let pods = self.pod_table.all();
        let has_ended = |uid: &String| {
            let pod = pods.iter().find(|it| it.metadata.uid.as_ref() == Some(uid));
            let phase = pod.and_then(|pod| pod.status.as_ref()?.phase.as_deref());
            matches!(phase, Some("Succeeded" | "Failed"))
        };

        // A link may be from before a move of the data directory.
        let users = pods_linking(&self.files, |target| target.ends_with(file_name));
        match users.into_iter().find(|uid| !has_ended(uid)) {
            Some(uid) => Err(KeeperError::Busy(uid)),
            None => Ok(()),
        }
    }
}

/// Asks an API server which volumes concern these copies, and which else are on the node.
pub(crate) async fn references(
    client: &Client,
    copies: &[VolumeCopy],
) -> Result<Vec<Reference>, KeeperError> {
    let mut names: Vec<&str> = copies.iter().map(|copy| copy.name.as_str()).collect();
    names.extend(copies.iter().filter_map(|copy| match &copy.record {
        Some(Record::Exported { to, .. }) => Some(to.directory.as_str()),
        _ => None,
    }));

    let body = serde_json::json!(names).to_string().into_bytes();
    let request = http::Request::post(REFERENCES_PATH).body(body);
    let asking = client.request(request.expect("invariant: the path is valid"));

    match timeout(VOLUME_REFERENCES_TIMEOUT, asking).await {
        Ok(Ok(references)) => Ok(references),
        Ok(Err(kube::Error::Api(status))) if matches!(status.code, 403 | 404) => {
            Err(KeeperError::OlderServer)
        }
        Ok(Err(error)) => Err(KeeperError::Api(error.to_string())),
        Err(_) => Err(KeeperError::Api("none answers in time".to_owned())),
    }
}

fn disposal(keeps: bool) -> Disposal {
    if keeps {
        Disposal::KeepSince(Timestamp::now())
    } else {
        Disposal::Remove
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, KeeperError> + Send + 'static,
) -> Result<T, KeeperError> {
    spawn_blocking(work).await.map_err(io::Error::other)?
}

impl From<io::Error> for KeeperError {
    fn from(error: io::Error) -> Self {
        Self::Local(error.into())
    }
}

impl From<Refusal> for KeeperError {
    fn from(refusal: Refusal) -> Self {
        Self::Local(refusal.into())
    }
}

impl From<DiskError> for KeeperError {
    fn from(error: DiskError) -> Self {
        Self::Local(error.into())
    }
}
