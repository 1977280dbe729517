//! Drives one pod: feeds events to its state machine, executes the steps that it returns, and
//! reports the status to the API.
//!
//! Steps run concurrently and their results become inputs. Two orderings prevent data loss: an exit
//! is acknowledged to the runtime only after the API has it, and a sandbox is removed only after
//! its exits are acknowledged.

#![allow(clippy::disallowed_methods)]

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use futures::stream::{FuturesUnordered, StreamExt as _};
use k8s_openapi::api::core::v1::{Pod, PodStatus};
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use kube::ResourceExt as _;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use super::context::Context;
use super::handover::Left;
use super::hooks::Hooks;
use super::image_pull::{ensure_image, image_ref};
use super::probes::{Instance, Probes, Update};
use super::start::{self, Start};
use super::status_sync::{Saved, StatusSync};
use super::{expulsion_record, quarantine, sandbox};
use crate::client::api_backoff::retry;
use crate::eviction::{Eviction, Stopped};
use crate::image::Image;
use crate::io::files::read_start;
use crate::io::spawn_blocking;
use crate::limits::{TERMINATION_LOG_BYTES_MAX, TERMINATION_MESSAGE_BYTES_MAX, VOLUME_REFRESH_S};
use crate::pod::backoff::after;
use crate::pod::machine::{Ending, Input, Machine, RunState, Sandbox, Step, Volumes};
use crate::pod::termination::{self, Termination};
use crate::pod::timeline;
use crate::runtime::RuntimeError;
use crate::runtime::plan::{ContainerKey, Exit};
use crate::spec::resources::{Amounts, container_limits, pod_limits};
use crate::supervision::contain_async;

/// Events from the API and the runtime.
#[derive(Debug)]
pub enum Message {
    Pod(Arc<Pod>),
    Gone,
    /// The cluster took the node for dead, and has marked the pod as not ready.
    StatusOverwritten,
    /// Why a resize has to wait; `None` if it no longer does.
    ResizeDeferred(Option<String>),
    Exited {
        container: ContainerKey,
        exit: Exit,
    },
    SandboxLost,
    /// Timers have to be set again, and tokens may be invalid.
    ClockStepped,
    Evicted {
        eviction: Eviction,
        stopped: Stopped,
    },
    /// A critical pod needs this one's room.
    Preempted,
}

/// What a worker tells the task that follows the API. Each is cancelled once it holds.
#[derive(Clone, Default)]
pub(super) struct Milestones {
    /// A status update has shown that the pod has left the API. The watch may never show it.
    pub gone: CancellationToken,
    /// The pod's processes have ended, and its address and host ports are free.
    pub ended: CancellationToken,
}

/// The result of a finished step or request.
enum Done {
    Input(Input),
    Image { container: usize, image: Box<Image> },
    ClaimsFailed(String),
    Saved(Saved),
    Refreshed,
    RoomMade,
    Nothing,
}

pub struct Worker {
    context: Arc<Context>,
    machine: Machine,
    inbox: mpsc::Receiver<Message>,
    in_flight: FuturesUnordered<BoxFuture<'static, Done>>,
    images: HashMap<usize, Image>,
    status_sync: StatusSync,
    published_status: watch::Sender<PodStatus>,
    volume_states: super::volumes::States,
    refresh_at: Timestamp,
    /// Whether volumes are being refreshed. Meanwhile they are not removed, or the refresh would
    /// bring them back.
    is_refreshing: bool,
    /// Steps that wait until the API is up to date.
    deferred: Vec<Step>,
    probes: Probes,
    /// Dropping these tells those who have evicted the pod that it has left.
    evicted: Vec<Stopped>,
    pub(super) milestones: Milestones,
}

impl Worker {
    pub fn new(
        context: Arc<Context>,
        machine: Machine,
        inbox: mpsc::Receiver<Message>,
        now: Timestamp,
    ) -> Self {
        let published_status = context.pod_table.insert(machine.pod.clone());
        context
            .pod_table
            .mark(&machine.pod, "seen by the agent", now);
        Self {
            status_sync: StatusSync::for_new_pod(now),
            in_flight: FuturesUnordered::new(),
            images: HashMap::new(),
            volume_states: super::volumes::states(&machine.pod),
            refresh_at: after(now, SignedDuration::from_secs(VOLUME_REFRESH_S)),
            is_refreshing: false,
            deferred: Vec::new(),
            probes: Probes::default(),
            evicted: Vec::new(),
            milestones: Milestones::default(),
            published_status,
            context,
            machine,
            inbox,
        }
    }

    /// Delays the start of the pod until the pods that have what it needs have left.
    pub(super) fn start_after(&mut self, predecessors: Vec<Left>) {
        if predecessors.is_empty() {
            return;
        }

        self.machine.awaits_room = true;
        self.in_flight.push(Box::pin(async move {
            join_all(predecessors).await;
            Done::RoomMade
        }));
    }

    /// Runs until the pod is removed from node and API. If the inbox closes, returns early and
    /// leaves containers running.
    pub async fn run(mut self) {
        if let Err(panic) = contain_async(self.drive()).await {
            let context = self.context;
            let pod = self.machine.pod.clone();
            // Cancels steps and probes, and releases whoever waits for the eviction.
            drop((self.in_flight, self.probes, self.evicted));
            quarantine::run(&context, pod, self.inbox, &panic).await;
        }
    }

    async fn drive(&mut self) {
        self.reapply_limits().await;

        let mut device_changes = self.context.devices.changes();
        loop {
            let now = Timestamp::now();
            self.machine.devices = self.context.devices.of_pod(&self.machine.pod);
            let next = self.machine.next(now);
            if self.machine.has_ended() && self.machine.sandbox == Sandbox::Absent {
                self.milestones.ended.cancel();
            }

            let timer = next.wake;
            for step in next.steps {
                self.execute(step);
            }
            if self.machine.is_over() {
                break;
            }

            // Dropping the sender reports that the pod's resources are free.
            if matches!(self.machine.volumes, Volumes::Removed | Volumes::TornDown) {
                self.evicted.clear();
            }
            self.report_status(now);
            self.start_deferred();
            self.probe();

            let wake = self.wake(timer, now);
            tokio::select! {
                message = self.inbox.recv() => match message {
                    Some(message) => self.handle_message(message),
                    None => return,
                },
                Some(done) = self.in_flight.next(), if !self.in_flight.is_empty() => self.handle_done(done),
                Some(Update { instance, verdict }) = self.probes.next() => {
                    let Instance { container, attempt } = instance;
                    self.handle(Input::Probed { container, attempt, verdict }, Timestamp::now());
                }
                Ok(()) = device_changes.changed(), if !self.machine.devices.is_empty() => {}
                () = tokio::time::sleep(wake) => self.refresh(),
            }
        }

        self.context.pod_table.remove(&self.machine.pod);
    }

    /// Gives the cgroups of an adopted pod the limits in its status. They differ if a resize has
    /// followed the backup that was restored, or if the previous agent died before it reported one.
    async fn reapply_limits(&mut self) {
        if !matches!(self.machine.sandbox, Sandbox::Ready) || self.machine.is_resizing() {
            return;
        }

        let uid = self.machine.pod.uid().unwrap_or_default();
        let containers: Vec<usize> = (0..self.machine.containers.len()).collect();
        let done = self.resize(uid.clone(), &containers).await;
        if let Done::Input(Input::Resized { error: Some(error) }) = done {
            tracing::warn!(pod = uid, %error, "cannot reapply the pod's limits");
        }
    }

    /// Returns how long the worker may sleep.
    fn wake(&self, timer: Option<Timestamp>, now: Timestamp) -> Duration {
        let times = [
            timer,
            self.status_sync.retry_at(),
            self.can_refresh().then_some(self.refresh_at),
        ];
        let first = times
            .into_iter()
            .flatten()
            .min()
            .map(|at| at.duration_since(now));
        // Without a timer, any long sleep will do.
        let wait = first.map_or(Duration::from_secs(3600), |wait| {
            Duration::try_from(wait).unwrap_or_default()
        });
        // Rounds up, because a timer that fires a fraction early would cause a busy loop.
        wait + Duration::from_millis(1)
    }

    fn handle(&mut self, input: Input, now: Timestamp) {
        if let Some(stage) = timeline::stage(&input, &self.machine) {
            self.context.pod_table.mark(&self.machine.pod, &stage, now);
        }
        self.machine.handle(input, now);
    }

    fn handle_message(&mut self, message: Message) {
        let now = Timestamp::now();
        match message {
            Message::Pod(pod) => {
                // The downward API shows labels and annotations. As with a kubelet, changing them
                // also lets users hurry a changed ConfigMap or Secret.
                if (pod.labels(), pod.annotations())
                    != (self.machine.pod.labels(), self.machine.pod.annotations())
                {
                    self.refresh_at = now;
                }
                self.context.pod_table.update(&pod);
                self.handle(Input::Pod(pod), now);
            }
            Message::Gone => self.handle(Input::Gone, now),
            Message::StatusOverwritten => self.status_sync.overwritten(),
            Message::ResizeDeferred(reason) => self.handle(Input::ResizeDeferred(reason), now),
            Message::Evicted { eviction, stopped } => {
                self.handle(Input::Evicted(eviction), now);
                self.record_expulsion();
                self.evicted.retain(|earlier| !earlier.is_closed());
                self.evicted.push(stopped);
            }
            Message::Preempted => {
                self.machine.on_preempted();
                self.record_expulsion();
            }
            Message::ClockStepped => self.refresh_at = now,
            Message::SandboxLost => self.handle(Input::SandboxLost, now),
            Message::Exited { container, exit } => self.handle_exit(container, exit),
        }
    }

    /// Comes before the first signal to a container, whose exit would otherwise look like its own.
    fn record_expulsion(&self) {
        if let Some(expulsion) = self.machine.expulsion() {
            let uid = self.machine.pod.uid().unwrap_or_default();
            expulsion_record::write(&self.context.files, &uid, &expulsion);
        }
    }

    /// Reads the termination message, then passes the exit to the machine.
    fn handle_exit(&mut self, key: ContainerKey, exit: Exit) {
        let Some(container) = self.machine.find(&key.name) else {
            self.acknowledge(vec![key]);
            return;
        };

        let spec = self.machine.container_spec(container);
        let is_fallback =
            spec.termination_message_policy.as_deref() == Some("FallbackToLogsOnError");
        let file = self
            .context
            .files
            .termination_log(&key.pod_uid, &key.name, &key.id);
        let log = self
            .context
            .files
            .log(&self.machine.pod, &key.name, key.attempt);

        self.status_sync.exit_received(key.clone());
        self.in_flight.push(Box::pin(async move {
            let code = exit.code;
            let message = spawn_blocking(move || {
                let text = read_start(&file, TERMINATION_MESSAGE_BYTES_MAX);
                termination::message(&text, is_fallback, code, || {
                    crate::pod::log_file::tail_text(&log, TERMINATION_LOG_BYTES_MAX)
                })
            });

            let time = |at| Timestamp::try_from(at).ok();
            let termination = Termination {
                attempt: key.attempt,
                container_id: key.id,
                exit_code: code,
                reason: termination::reason(code, exit.oom).to_owned(),
                message: message.await.unwrap_or_default(),
                started_at: time(exit.started_at),
                finished_at: time(exit.finished_at).unwrap_or_else(Timestamp::now),
            };
            Done::Input(Input::Exited {
                container,
                termination,
            })
        }));
    }

    fn handle_done(&mut self, done: Done) {
        let now = Timestamp::now();
        match done {
            Done::Input(input) => {
                if let Input::Exited { termination, .. } = &input {
                    self.status_sync.exit_processed(&termination.container_id);
                }
                self.handle(input, now);
            }
            Done::Image { container, image } => {
                let image_ref = image_ref(self.machine.container_spec(container), &image);
                self.images.insert(container, *image);
                self.handle(
                    Input::ImageReady {
                        container,
                        image: image_ref,
                    },
                    now,
                );
            }
            Done::ClaimsFailed(error) => self.machine.on_claims_failed(&error, now),
            Done::Saved(saved) => {
                let outcome = self.status_sync.complete(saved, now);
                if outcome.is_gone {
                    self.milestones.gone.cancel();
                    self.handle(Input::Gone, now);
                }
                self.acknowledge(outcome.acknowledge);
            }
            Done::Refreshed => self.is_refreshing = false,
            Done::RoomMade => self.machine.awaits_room = false,
            Done::Nothing => {}
        }
    }

    /// Lets the runtime forget these exits and removes what is left of the containers.
    fn acknowledge(&mut self, keys: Vec<ContainerKey>) {
        if keys.is_empty() {
            return;
        }

        let context = self.context.clone();
        self.in_flight.push(Box::pin(async move {
            for key in keys {
                if let Err(error) = remove_exited(&context, &key).await {
                    let container = key.name;
                    tracing::debug!(container, %error, "cannot remove an exited container");
                }
            }
            Done::Nothing
        }));
    }

    fn report_status(&mut self, now: Timestamp) {
        // There is no status left to write, so exits need not wait for the API.
        if self.machine.ending == Some(Ending::Gone) {
            let keys = self.status_sync.abandon();
            return self.acknowledge(keys);
        }

        let (status, patch) = self
            .status_sync
            .compute(&self.machine, &self.context.host_ips, now);
        self.published_status.send_if_modified(|published| {
            let is_new = *published != status;
            *published = status;
            is_new
        });

        let Some(patch) = self.status_sync.begin(patch, now) else {
            return;
        };

        let context = self.context.clone();
        let pod = self.machine.pod.clone();
        self.in_flight.push(Box::pin(async move {
            let namespace = pod.namespace().unwrap_or_default();
            let uid = pod.uid().unwrap_or_default();
            let result = context
                .api
                .patch_status(&namespace, &pod.name_any(), &uid, &patch)
                .await;
            Done::Saved(Saved { patch, result })
        }));
    }

    fn start_deferred(&mut self) {
        if !self.is_refreshing
            && (self.machine.ending == Some(Ending::Gone) || self.status_sync.is_up_to_date())
        {
            for step in std::mem::take(&mut self.deferred) {
                match step {
                    // The cluster would give the pod's devices to others.
                    Step::Delete if self.machine.devices.holds_claims => self.deferred.push(step),
                    step => self.spawn(step),
                }
            }
        }
    }

    fn execute(&mut self, step: Step) {
        match step {
            Step::RecordEvent(note) => self.context.api.record(&self.machine.pod, note),
            // Both destroy the evidence of exits, so the API must have those first.
            step @ (Step::RemoveSandbox | Step::Delete) => self.deferred.push(step),
            step @ (Step::RemoveVolumes | Step::TearDown) if self.is_refreshing => {
                self.deferred.push(step)
            }
            step => self.spawn(step),
        }
    }

    fn spawn(&mut self, step: Step) {
        let context = self.context.clone();
        let pod = self.machine.pod.clone();
        let uid = pod.uid().unwrap_or_default();

        let work: BoxFuture<'static, Done> = match step {
            Step::RecordEvent(_) => return,
            Step::PrepareVolumes => {
                let states = self.volume_states.clone();
                input(async move {
                    match super::volumes::prepare(context, pod, states).await {
                        Ok(()) => Input::VolumesReady,
                        Err(message) => Input::VolumesFailed { message },
                    }
                })
            }
            Step::CreateSandbox => self.create_sandbox(),
            Step::EnsureImage { container } => self.ensure_image(container),
            Step::Start { container, attempt } => self.start(container, attempt),
            Step::Resize { containers } => self.resize(uid, &containers),
            Step::PostStart { container, attempt } => {
                let hooks = Hooks::new(context, &self.machine, container);
                input(async move {
                    Input::PostStartEnded {
                        container,
                        attempt,
                        is_success: hooks.post_start().await,
                    }
                })
            }
            Step::PreStop {
                container,
                attempt,
                grace_s,
            } => self.pre_stop(container, attempt, grace_s),
            Step::Stop { container, grace_s } => self.stop(uid, container, grace_s),
            Step::RemoveSandbox => input(async move {
                sandbox::remove(&context, &uid).await;
                Input::SandboxRemoved
            }),
            Step::RemoveVolumes => input(async move {
                let files = context.files.clone();
                let owner = uid.clone();
                let remove = move || files.remove_volumes(&owner);
                if let Err(error) = release_and_remove(&context, &uid, remove).await {
                    tracing::warn!(pod = uid, %error, "cannot remove all volumes of the pod");
                }
                Input::VolumesRemoved
            }),
            Step::TearDown => self.tear_down(uid),
            Step::Delete => input(async move {
                let namespace = pod.namespace().unwrap_or_default();
                let name = pod.name_any();
                retry("delete the pod", || {
                    context.api.delete(&namespace, &name, &uid)
                })
                .await;
                Input::Deleted
            }),
        };
        self.in_flight.push(work);
    }

    fn tear_down(&self, uid: String) -> BoxFuture<'static, Done> {
        let context = self.context.clone();
        let files = context.files.clone();
        let pod = self.machine.pod.clone();
        // A deletion or an eviction is over only when the disk has the space back.
        let is_awaited = self.machine.ending != Some(Ending::Gone) || !self.evicted.is_empty();

        let owner = uid.clone();
        let remove = move || {
            if !is_awaited {
                files.remove_pod_dir_in_background(&owner);
            }
            files.remove_pod(&pod)
        };
        input(async move {
            if let Err(error) = release_and_remove(&context, &uid, remove).await {
                tracing::warn!(pod = uid, %error, "cannot remove all files of the pod");
            }
            Input::TornDown
        })
    }

    fn create_sandbox(&self) -> BoxFuture<'static, Done> {
        let context = self.context.clone();
        let pod = self.machine.pod.clone();
        let has_run = self
            .machine
            .containers
            .iter()
            .any(|record| record.attempt.is_some());

        Box::pin(async move {
            let preparing = context.devices.claims.prepare(&*context.api, &pod, has_run);
            if let Err(error) = preparing.await {
                return Done::ClaimsFailed(error.to_string());
            }

            Done::Input(match sandbox::create(&context, &pod).await {
                Ok(ips) => Input::SandboxReady { ips },
                Err(error) => Input::SandboxFailed {
                    message: error.to_string(),
                },
            })
        })
    }

    fn ensure_image(&self, container: usize) -> BoxFuture<'static, Done> {
        let context = self.context.clone();
        let pod = self.machine.pod.clone();
        let spec = self.machine.container_spec(container).clone();
        let field_path = Some(self.machine.field_path(container));
        Box::pin(async move {
            match ensure_image(&context, &pod, &spec, field_path).await {
                Ok(image) => Done::Image {
                    container,
                    image: Box::new(image),
                },
                Err(failure) => Done::Input(Input::ImageFailed {
                    container,
                    reason: failure.reason,
                    message: failure.message,
                }),
            }
        })
    }

    fn start(&self, container: usize, attempt: u32) -> BoxFuture<'static, Done> {
        let image = self
            .images
            .get(&container)
            .cloned()
            .expect("invariant: the image is found before the container starts");
        let start = Start {
            pod: self.machine.pod.clone(),
            spec: self.machine.container_spec(container).clone(),
            target: self.machine.target_of(container).map(str::to_owned),
            ips: self.machine.ips.clone(),
            runs_once: self.machine.runs_once(container),
            container,
            attempt,
            image,
        };

        let context = self.context.clone();
        input(async move {
            if attempt > 0 {
                let files = context.files.clone();
                let pod = start.pod.clone();
                let name = start.spec.name.clone();
                let _ = spawn_blocking(move || files.prune_logs(&pod, &name, attempt)).await;
            }
            start::start(context, start).await
        })
    }

    fn resize(&self, uid: String, containers: &[usize]) -> BoxFuture<'static, Done> {
        let limits = |container: &usize| {
            let RunState::Running { container_id, .. } = &self.machine.containers[*container].run
            else {
                return None;
            };
            let amounts =
                Amounts::of_container(self.machine.spec(), self.machine.container_spec(*container));
            Some((container_id.clone(), container_limits(&amounts)))
        };
        let containers = containers.iter().filter_map(limits).collect();

        let context = self.context.clone();
        let pod = pod_limits(self.machine.spec());
        input(async move {
            let result = context.containers.resize(&uid, pod, containers).await;
            Input::Resized {
                error: result.err().map(|error| error.to_string()),
            }
        })
    }

    fn pre_stop(&self, container: usize, attempt: u32, grace_s: i64) -> BoxFuture<'static, Done> {
        let hooks = Hooks::new(self.context.clone(), &self.machine, container);
        input(async move {
            hooks.pre_stop(seconds(grace_s)).await;
            Input::PreStopEnded { container, attempt }
        })
    }

    fn stop(&self, uid: String, container: usize, grace_s: i64) -> BoxFuture<'static, Done> {
        let context = self.context.clone();
        let name = self.machine.containers[container].name.clone();
        Box::pin(async move {
            if let Err(error) = context.containers.stop(&uid, &name, seconds(grace_s)).await {
                tracing::warn!(pod = uid, container = name, %error, "cannot stop the container");
            }
            Done::Nothing
        })
    }

    fn can_refresh(&self) -> bool {
        self.machine.volumes == Volumes::Ready
            && !self.is_refreshing
            && !self.machine.has_ended()
            && super::volumes::needs_refresh(&self.context, &self.machine.pod)
    }

    fn refresh(&mut self) {
        let now = Timestamp::now();
        if self.refresh_at > now || !self.can_refresh() {
            return;
        }

        self.refresh_at = after(now, SignedDuration::from_secs(VOLUME_REFRESH_S));
        self.is_refreshing = true;
        let refreshing = super::volumes::refresh(
            self.context.clone(),
            self.machine.pod.clone(),
            self.volume_states.clone(),
        );
        self.in_flight.push(Box::pin(async move {
            refreshing.await;
            Done::Refreshed
        }));
    }

    /// Probes exactly the running containers, while the pod may serve.
    fn probe(&mut self) {
        let running: Vec<Instance> = self
            .machine
            .containers
            .iter()
            .enumerate()
            .filter(|(_, record)| record.is_up() && self.machine.may_serve())
            .map(|(container, record)| Instance {
                container,
                attempt: record.attempt.unwrap_or(0),
            })
            .collect();
        self.probes.follow(&running, &self.machine, &self.context);
    }
}

/// Releases a pod's devices and unmounts its volumes. Only then does `remove` delete its files.
async fn release_and_remove(
    context: &Arc<Context>,
    uid: &str,
    remove: impl FnOnce() -> std::io::Result<()> + Send + 'static,
) -> std::io::Result<()> {
    context.devices.release(uid).await;
    super::volumes::unmount(context, uid).await;
    spawn_blocking(remove).await?
}

async fn remove_exited(context: &Context, key: &ContainerKey) -> Result<(), RuntimeError> {
    context.containers.ack(key).await?;
    // The message must outlast the acknowledgement: until then, a restarted agent reads it again.
    let message = context
        .files
        .termination_log(&key.pod_uid, &key.name, &key.id);
    let _ = spawn_blocking(move || std::fs::remove_file(message)).await;
    context.containers.remove_container(key).await
}

fn seconds(count: i64) -> Duration {
    Duration::from_secs(u64::try_from(count).unwrap_or(0))
}

fn input(work: impl Future<Output = Input> + Send + 'static) -> BoxFuture<'static, Done> {
    Box::pin(async move { Done::Input(work.await) })
}
