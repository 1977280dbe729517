//! What is wrong with one pod.

use k8s_openapi::jiff::Timestamp;
use kontiki_control::history::Verb;
use kontiki_rules::keywords::{ContainerReason, Keyword, PodConditionReason, RestartPolicy};
use kontiki_schema::typed::{self, core_v1};
use serde_json::{Value, json};

use super::culprit::Suspect;
use super::kind::Kind;
use super::snapshot::{Snapshot, Warning, condition, is_deleted, last_seen, quoted_after, time};
use super::{Cause, Name, Trouble, claims, lost_volumes};
use crate::text::age;

/// A pod that is not ready for so long needs attention, even without a known cause.
const NOT_READY_MAX_S: i64 = 120;
/// A sandbox may fail at first, while its node starts.
const NO_SANDBOX_MAX_S: i64 = 10;
/// A failed mount of a pod that has never run counts for so long, unless it is repeated.
const MOUNT_MEMORY_S: i64 = 30;
/// The reasons with which an agent and containerd end a container that a reboot has taken.
const LOST_REASONS: [&str; 2] = ["ContainerStatusUnknown", "Unknown"];
/// A container that runs again still counts as crashing for so long.
const CRASH_MEMORY_S: i64 = 60;
const CRASH_LOOP_RESTARTS: i64 = 2;

type Status<'a> = core_v1::ContainerStatus<'a>;

/// The phase of a pod, as far as a diagnosis tells phases apart.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    Unfinished,
    Succeeded,
    Failed,
}

impl Phase {
    pub(super) fn of(pod: core_v1::Pod<'_>) -> Self {
        match pod.status().phase() {
            "Succeeded" => Self::Succeeded,
            "Failed" => Self::Failed,
            _ => Self::Unfinished,
        }
    }
}

/// What a container waits for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Waiting {
    /// The container does not wait, or only for its ordinary start.
    Nothing,
    Image,
    ImageBackOff,
    CrashBackOff,
    /// The container cannot be created or started, for example without a Secret that it needs.
    Other,
}

impl Waiting {
    fn of(status: Status<'_>) -> Self {
        match status.state().waiting().reason() {
            "" | "ContainerCreating" | "PodInitializing" => Self::Nothing,
            "ErrImagePull" | "ErrImageNeverPull" | "InvalidImageName" | "ImageInspectError" => {
                Self::Image
            }
            "ImagePullBackOff" => Self::ImageBackOff,
            "CrashLoopBackOff" => Self::CrashBackOff,
            _ => Self::Other,
        }
    }
}

pub(super) fn is_ready(pod: &Value) -> bool {
    condition(pod, "Ready", "True").is_some() && !is_deleted(pod)
}

/// Keeps only the parts of a healthy pod that Services and claims ask about.
pub(super) fn slimmed(mut pod: Value) -> Value {
    let view = core_v1::Pod::of(&pod);
    let has_restarted = statuses(view).any(|status| status.restart_count() > 0);
    if !is_ready(&pod) || has_restarted {
        return pod;
    }

    let containers: Vec<_> = view
        .spec()
        .all_containers()
        .map(|container| json!({"ports": container.ports()}))
        .collect();
    let volumes = view
        .spec()
        .volumes()
        .iter()
        .filter(|volume| volume.persistent_volume_claim().is_present());
    let spec = json!({"containers": containers, "volumes": volumes.map(core_v1::Volume::json).collect::<Vec<_>>()});
    let status = json!({"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]});
    json!({"metadata": pod["metadata"].take(), "spec": spec, "status": status})
}

fn statuses(pod: core_v1::Pod<'_>) -> impl Iterator<Item = Status<'_>> {
    pod.status()
        .init_container_statuses()
        .iter()
        .chain(pod.status().container_statuses())
}

pub(super) fn trouble(snapshot: &Snapshot, json: &Value) -> Option<Trouble> {
    let pod = core_v1::Pod::of(json);
    if is_deleted(json) || Phase::of(pod) == Phase::Succeeded {
        return None;
    }
    if Phase::of(pod) != Phase::Failed
        && let Some(lost) = lost_volumes::trouble(snapshot, pod)
    {
        return Some(lost);
    }
    if let Some(unscheduled) = condition(json, "PodScheduled", "False") {
        return placement(snapshot, pod, unscheduled);
    }

    let node = pod.spec().node_name();
    if snapshot
        .get(Kind::Node, "", node)
        .is_some_and(|node| condition(node, "Ready", "True").is_none())
        && Phase::of(pod) != Phase::Failed
    {
        return Some(Trouble::new(
            Cause::NotReady,
            format!("Its node {node} is not ready"),
        ));
    }
    if Phase::of(pod) == Phase::Failed && !pod.status().reason().is_empty() {
        let status = pod.status();
        return Some(Trouble::new(
            Cause::Exit,
            format!(
                "The pod has failed, {}: {}",
                status.reason(),
                status.message()
            ),
        ));
    }

    if let Some(unmounted) = unmounted(snapshot, pod) {
        return Some(unmounted);
    }

    let of_container = statuses(pod).find_map(|status| {
        let spec = pod
            .spec()
            .all_containers()
            .find(|spec| spec.name() == status.name())?;
        container(snapshot, pod, spec, status)
    });
    of_container.or_else(|| stuck(snapshot, pod))
}

/// Finds the volume for which a pod waits now. How its containers have ended before is the past.
fn unmounted(snapshot: &Snapshot, pod: core_v1::Pod<'_>) -> Option<Trouble> {
    let json = pod.json();
    let is_running = statuses(pod).any(|status| status.state().running().is_present());
    if is_running || Phase::of(pod) == Phase::Failed {
        return None;
    }

    let ends = statuses(pod).flat_map(|status| [status.state(), status.last_state()]);
    let ends: Vec<_> = ends.filter_map(|it| it.terminated().present()).collect();
    let last_start = ends.iter().filter_map(|end| time(end.started_at())).max();
    let is_new = ends.is_empty();
    if is_new && snapshot.seconds_since(since(json)) < NO_SANDBOX_MAX_S {
        return None;
    }

    // The Event stays while a new pod goes on to pull its images.
    let is_current = |seen: Timestamp| {
        Some(seen) > last_start
            && (!is_new || snapshot.now.as_second() - seen.as_second() < MOUNT_MEMORY_S)
    };
    let message = snapshot.warning(json, |event| {
        Warning::FailedMount.is(event.reason()) && last_seen(event).is_some_and(is_current)
    })?;

    match reference(pod, message) {
        Some(trouble) if is_resolved(snapshot, pod, &trouble) => None,
        Some(trouble) => Some(trouble),
        None => Some(Trouble::new(
            Cause::NotReady,
            format!("The pod cannot start: {message}"),
        )),
    }
}

fn placement(
    snapshot: &Snapshot,
    pod: core_v1::Pod<'_>,
    unscheduled: core_v1::PodCondition<'_>,
) -> Option<Trouble> {
    if PodConditionReason::SchedulingGated.is(unscheduled.reason()) {
        return None;
    }

    let namespace = pod.metadata().namespace();
    for name in claims::used_by(pod) {
        if snapshot.lacks(Kind::PersistentVolumeClaim, namespace, name) {
            return Some(missing("PersistentVolumeClaim", namespace, name));
        }
        let claim = snapshot.get(Kind::PersistentVolumeClaim, namespace, name);
        if let Some(mut trouble) = claim.and_then(|claim| claims::trouble(snapshot, claim)) {
            trouble.sentence = format!("It waits for the claim {name}. {}", trouble.sentence);
            return Some(trouble);
        }
    }

    // Preemption's part repeats the nodes.
    let why = unscheduled
        .message()
        .split(" preemption:")
        .next()
        .unwrap_or_default();
    let is_provisioning = why.contains("unbound immediate PersistentVolumeClaims")
        && snapshot.has_read(Kind::PersistentVolumeClaim);
    (!is_provisioning)
        .then(|| Trouble::new(Cause::NoRoom, format!("No node can take the pod: {why}")))
}

pub(super) fn missing(kind: &str, namespace: &str, name: &str) -> Trouble {
    Trouble::new(
        Cause::MissingObject,
        format!("The {kind} {name} does not exist"),
    )
    .suspecting([Suspect::Deleted(Name::new(kind, namespace, name))])
}

fn container(
    snapshot: &Snapshot,
    pod: core_v1::Pod<'_>,
    spec: core_v1::Container<'_>,
    status: Status<'_>,
) -> Option<Trouble> {
    let name = spec.name();
    let waiting = status.state().waiting();
    match Waiting::of(status) {
        reason @ (Waiting::Image | Waiting::ImageBackOff) => {
            // During the back-off, only the Event still has the reason.
            let event = snapshot.warning(pod.json(), |event| {
                is_of(event, name) && event.message().starts_with("Failed to pull")
            });
            let why = match event {
                Some(message) if reason == Waiting::ImageBackOff => message,
                _ => waiting.message(),
            };
            Some(Trouble::new(
                Cause::Image,
                format!(
                    "The container {name} cannot get its image {}: {why}",
                    spec.image()
                ),
            ))
        }
        Waiting::Nothing | Waiting::CrashBackOff => {
            crash(snapshot, pod, spec, status).or_else(|| unready(snapshot, pod, spec, status))
        }
        Waiting::Other => reference(pod, waiting.message()).or_else(|| {
            Some(Trouble::new(
                Cause::Exit,
                format!("The container {name} cannot start: {}", waiting.message()),
            ))
        }),
    }
}

fn is_of(event: core_v1::Event<'_>, container: &str) -> bool {
    event
        .involved_object()
        .field_path()
        .ends_with(&format!("{{{container}}}"))
}

fn crash(
    snapshot: &Snapshot,
    pod: core_v1::Pod<'_>,
    spec: core_v1::Container<'_>,
    status: Status<'_>,
) -> Option<Trouble> {
    let state = status.state();
    let name = spec.name();
    let end = state
        .terminated()
        .present()
        .or(status.last_state().terminated().present())?;
    if LOST_REASONS.contains(&end.reason()) {
        let sentence = format!("The container {name} was lost, as in a reboot of its node");
        return (Phase::of(pod) == Phase::Failed).then(|| Trouble::new(Cause::Exit, sentence));
    }

    let is_looping = status.restart_count() >= CRASH_LOOP_RESTARTS
        || Waiting::of(status) == Waiting::CrashBackOff;
    let is_recent = snapshot.seconds_since(state.running().started_at()) < CRASH_MEMORY_S;
    let is_main = pod
        .spec()
        .containers()
        .iter()
        .any(|main| main.name() == name);
    let should_run_on = is_main && RestartPolicy::Always.is(pod.spec().restart_policy());
    if (state.running().is_present() && !(is_looping && is_recent))
        || (end.exit_code() == 0 && !(should_run_on && is_looping))
    {
        return None;
    }

    if ContainerReason::OomKilled.is(end.reason()) {
        let limit = spec.resources().limits().at("memory").as_str();
        let limit = limit.map_or("its node had none left".to_owned(), |limit| {
            format!("its limit is {limit}")
        });
        return Some(Trouble::new(
            Cause::OutOfMemory,
            format!("The container {name} ran out of memory: {limit}"),
        ));
    }

    let ran_s = time(end.finished_at())
        .zip(time(end.started_at()))
        .map_or(0, |(end, start)| end.as_second() - start.as_second());
    for (title, probe) in [
        ("Liveness", spec.liveness_probe()),
        ("Startup", spec.startup_probe()),
    ] {
        // The first probe comes at once.
        let may_have_killed =
            probe.is_present() && ran_s >= verdict_s(probe) - probe.period_seconds();
        if may_have_killed && let Some(why) = probe_failure(snapshot, pod, name, title) {
            let sentence = format!(
                "The container {name} is restarted because its {} probe fails: {why}",
                title.to_lowercase()
            );
            return Some(Trouble::new(Cause::Probe, sentence));
        }
    }

    let message = end.message().lines().rfind(|line| !line.trim().is_empty());
    let sentence = match (end.exit_code(), message) {
        (0, _) => {
            format!("The container {name} ends with exit code 0, but is expected to keep running")
        }
        (code, Some(message)) => {
            format!("The container {name} ends with exit code {code}: {message}")
        }
        (code, None) => {
            format!("The container {name} ends with exit code {code}; its log may say why")
        }
    };
    Some(Trouble::new(Cause::Exit, sentence))
}

/// After this time from the start, a probe that always fails has reached its threshold.
fn verdict_s(probe: core_v1::Probe<'_>) -> i64 {
    probe.initial_delay_seconds() + probe.period_seconds() * probe.failure_threshold()
}

fn probe_failure<'a>(
    snapshot: &'a Snapshot,
    pod: core_v1::Pod<'_>,
    container: &str,
    title: &str,
) -> Option<&'a str> {
    let message = snapshot.warning(pod.json(), |event| {
        Warning::Unhealthy.is(event.reason())
            && is_of(event, container)
            && event.message().starts_with(title)
    })?;
    let output = message
        .split_once(':')
        .map_or(message, |(_, output)| output.trim());
    Some(if output.is_empty() {
        "it has no output"
    } else {
        output
    })
}

fn unready(
    snapshot: &Snapshot,
    pod: core_v1::Pod<'_>,
    spec: core_v1::Container<'_>,
    status: Status<'_>,
) -> Option<Trouble> {
    let probe = spec.readiness_probe().present()?;
    let running = status.state().running().present()?;
    if status.ready()
        || status.started() == Some(false)
        || snapshot.seconds_since(running.started_at()) <= verdict_s(probe)
    {
        return None;
    }

    let name = spec.name();
    let why = probe_failure(snapshot, pod, name, "Readiness")
        .map_or_else(String::new, |why| format!(": {why}"));
    Some(Trouble::new(
        Cause::Probe,
        format!("The readiness probe of the container {name} fails{why}"),
    ))
}

/// Finds the trouble for a pod whose containers say nothing.
fn stuck(snapshot: &Snapshot, pod: core_v1::Pod<'_>) -> Option<Trouble> {
    let json = pod.json();
    if is_ready(json) {
        return None;
    }

    let has_started = statuses(pod)
        .any(|status| !status.state().waiting().is_present() || status.restart_count() > 0);
    let mount = if has_started {
        None
    } else {
        snapshot.warning(json, |event| Warning::FailedMount.is(event.reason()))
    };
    let unmounted = mount.and_then(|message| reference(pod, message));
    if let Some(trouble) = unmounted.filter(|trouble| !is_resolved(snapshot, pod, trouble)) {
        return Some(trouble);
    }

    let waited_s = snapshot.seconds_since(since(json));
    // The Event stays after the sandbox has been created.
    let has_sandbox = has_started || condition(json, "PodReadyToStartContainers", "True").is_some();
    if !has_sandbox
        && waited_s >= NO_SANDBOX_MAX_S
        && let Some(message) =
            snapshot.warning(json, |it| Warning::FailedCreatePodSandBox.is(it.reason()))
    {
        let sentence = format!("The pod cannot start: {message}");
        return Some(Trouble::new(Cause::NotReady, sentence));
    }

    let running_init = pod
        .status()
        .init_container_statuses()
        .iter()
        .find(|init| init.state().running().is_present() && !init.ready());
    let why = match (mount.or(snapshot.warning(json, |_| true)), running_init) {
        _ if waited_s < NOT_READY_MAX_S => return None,
        (_, Some(init)) => format!(": the init container {} still runs", init.name()),
        (Some(message), None) => format!(": {message}"),
        _ if pod.spec().node_name().is_empty() => ": no scheduler has taken it".to_owned(),
        _ => String::new(),
    };
    Some(Trouble::new(
        Cause::NotReady,
        format!("The pod has not been ready for {}{why}", age(waited_s)),
    ))
}

/// The Event stays while the pod goes on to pull its images.
fn is_resolved(snapshot: &Snapshot, pod: core_v1::Pod<'_>, trouble: &Trouble) -> bool {
    let Some(Suspect::Deleted(Name {
        kind,
        namespace,
        name,
    })) = trouble.suspects.first()
    else {
        return false;
    };

    let last = snapshot.changes.iter().rfind(|change| {
        (
            &change.write.kind,
            &change.subject.namespace,
            &change.subject.name,
        ) == (kind, namespace, name)
    });
    last.is_some_and(|last| {
        last.write.verb == Verb::Created
            && Some(last.time) > time(pod.metadata().creation_timestamp())
    })
}

/// When the pod's trouble began.
pub(super) fn since(pod: &Value) -> Option<&str> {
    let unready = condition(pod, "Ready", "False").and_then(|ready| ready.last_transition_time());
    unready.or(typed::metadata(pod).creation_timestamp())
}

/// Reads a kubelet's message about a Secret or a ConfigMap.
fn reference(pod: core_v1::Pod<'_>, message: &str) -> Option<Trouble> {
    let namespace = pod.metadata().namespace();
    for (lead, kind) in [("secret", "Secret"), ("configmap", "ConfigMap")] {
        if message.ends_with("not found")
            && let Some(name) = quoted_after(message, lead)
        {
            return Some(missing(kind, namespace, name));
        }
    }

    let (key, kind, name) = match message.split_once("couldn't find key ") {
        Some((_, rest)) => {
            let (key, source) = rest.split_once(" in ")?;
            let (kind, path) = source.split_once(' ')?;
            (key, kind, path.rsplit('/').next()?)
        }
        None => {
            let (_, key) = message.split_once("non-existent")?.1.split_once("key: ")?;
            let name = quoted_after(message, "volume")?;
            let (kind, name) = sources_of(
                pod.spec()
                    .volumes()
                    .iter()
                    .find(|volume| volume.name() == name)?,
            )
            .next()?;
            (key, kind, name)
        }
    };

    let suspect = Suspect::KeyRemoved(Name::new(kind, namespace, name), key.to_owned());
    Some(
        Trouble::new(
            Cause::MissingKey,
            format!("The {kind} {name} has no key {key:?}"),
        )
        .suspecting([suspect]),
    )
}

fn sources_of(volume: core_v1::Volume<'_>) -> impl Iterator<Item = (&'static str, &str)> {
    let projected = volume.projected().sources().iter();
    [
        ("Secret", volume.secret().secret_name()),
        ("ConfigMap", volume.config_map().name()),
    ]
    .into_iter()
    .chain(projected.flat_map(|source| {
        [
            ("Secret", source.secret().name()),
            ("ConfigMap", source.config_map().name()),
        ]
    }))
    .filter(|(_, name)| !name.is_empty())
}

/// The Secrets and ConfigMaps that a pod reads.
pub(super) fn configuration(pod: &Value) -> Vec<Name> {
    let pod = core_v1::Pod::of(pod);
    let mut sources: Vec<_> = pod.spec().volumes().iter().flat_map(sources_of).collect();
    for container in pod.spec().all_containers() {
        for from in container.env().iter().map(|variable| variable.value_from()) {
            sources.extend([
                ("Secret", from.secret_key_ref().name()),
                ("ConfigMap", from.config_map_key_ref().name()),
            ]);
        }
        for from in container.env_from() {
            sources.extend([
                ("Secret", from.secret_ref().name()),
                ("ConfigMap", from.config_map_ref().name()),
            ]);
        }
    }

    let named = sources.into_iter().filter(|(_, name)| !name.is_empty());
    named
        .map(|(kind, name)| Name::new(kind, pod.metadata().namespace(), name))
        .collect()
}
