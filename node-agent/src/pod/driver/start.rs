//! Starts containers: builds the runtime's plans from pod specs.

#![allow(clippy::disallowed_methods)]

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read as _};
use std::path::PathBuf;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Container, ContainerUser, LinuxContainerUser, Pod, PodSpec};
use k8s_openapi::jiff::Timestamp;
use kontiki_rules::images::HOST_IMAGE;
use kube::ResourceExt as _;
use rand::Rng as _;

use super::context::Context;
use super::volumes::{block, look_up, look_up_mounted, make_missing_host_paths, probe_shares};
use crate::client::recorder::Note;
use crate::image::Image;
use crate::io::blocking;
use crate::io::directory::Directory;
use crate::io::files::write_text;
use crate::io::id_map::{GROUPS, MissingId, USERS};
use crate::io::machine::HUGE_PAGE_POOLS;
use crate::io::start_records::StartRecord;
use crate::limits::{ENV_FILES_BYTES_MAX, IMAGE_VOLUME_PATHS_MAX};
use crate::pod::argv;
use crate::pod::machine::Input;
use crate::runtime::plan::{
    ContainerPlan, Mount, MountSource, Propagation, TerminationLog, UserPlan, default_masked_paths,
    default_read_only_paths,
};
use crate::runtime::raw_bytes;
use crate::spec::environment::{Inputs, services};
use crate::spec::resources::Amounts;
use crate::spec::security::{ImageUser, Privileges};
use crate::spec::{
    StartFailure, apparmor, container_path, environment, huge_pages, name_resolution, resources,
    security, spec_of,
};
use crate::volume::{mount_points, plan, read_only};

/// Annotation of a plan: the image as the spec named it.
pub(crate) const IMAGE: &str = "image";

/// A request to start a container.
pub(crate) struct Start {
    pub pod: Arc<Pod>,
    pub container: usize,
    pub spec: Container,
    /// The container whose processes it sees, besides its own.
    pub target: Option<String>,
    /// Which start of the container this is, from 0.
    pub attempt: u32,
    /// The start must be on disk before it happens.
    pub runs_once: bool,
    pub image: Image,
    /// Addresses of the sandbox.
    pub ips: Vec<String>,
}

/// Starts the container and returns the result as the machine's next input.
pub(crate) async fn start(context: Arc<Context>, start: Start) -> Input {
    let container = start.container;
    let attempt = start.attempt;
    let failed = |failure| Input::StartFailed {
        container,
        attempt,
        failure,
    };

    let plan = match plan(&context, &start).await {
        Ok(plan) => plan,
        Err(failure) => return failed(failure),
    };

    let uid = start.pod.uid().unwrap_or_default();
    let container_id = plan.id.clone();
    let supplemental_groups = Some(plan.user.groups.iter().copied().map(i64::from).collect());
    let user = LinuxContainerUser {
        uid: plan.user.uid.into(),
        gid: plan.user.gid.into(),
        supplemental_groups,
    };

    let pod_dir = context.files.pod_dir(&uid);
    let record = start.runs_once.then(|| StartRecord {
        container: plan.name.clone(),
        attempt,
        container_id: container_id.clone(),
    });
    // Recorded before the start, so that no crash in between lets the container run twice.
    if let Some(record) = record.clone()
        && let Err(message) = record_start(record, pod_dir.clone()).await
    {
        return failed(StartFailure::Create(message));
    }

    context.pod_table.mark(
        &start.pod,
        &format!("{}: starting", plan.name),
        Timestamp::now(),
    );
    match context.containers.start(&uid, plan).await {
        Ok(started) => {
            if let Err(error) = link_log(&context, &start, &container_id).await {
                tracing::warn!(pod = uid, %error, "cannot link the container's log");
            }

            let at = Timestamp::try_from(started.started_at).unwrap_or_else(|_| Timestamp::now());
            Input::Started {
                container,
                attempt,
                container_id,
                at,
                user: Some(ContainerUser { linux: Some(user) }),
            }
        }
        // A command that cannot be executed counts as a run, so its record stays.
        Err(error) if error.is_exec() => failed(StartFailure::Command {
            container_id,
            message: error.message,
        }),
        Err(error) => {
            // It has not run. Should the record stay, a reboot fails the pod, which is the safe side.
            if let Some(record) = record {
                let _ = crate::io::spawn_blocking(move || record.remove(&pod_dir)).await;
            }
            failed(StartFailure::Create(error.message))
        }
    }
}

/// Announces the log of a started container to log collectors.
async fn link_log(context: &Context, start: &Start, container_id: &str) -> io::Result<()> {
    let files = context.files.clone();
    let pod = Arc::clone(&start.pod);
    let name = start.spec.name.clone();
    let attempt = start.attempt;
    let container_id = container_id.to_owned();
    crate::io::spawn_blocking(move || files.link_log(&pod, &name, attempt, &container_id)).await?
}

async fn record_start(record: StartRecord, pod_dir: PathBuf) -> Result<(), String> {
    blocking(move || {
        let written = record.write(&pod_dir);
        written
            .map_err(|error| format!("cannot record the start in {}: {error}", pod_dir.display()))
    })
    .await
}

async fn plan(context: &Arc<Context>, start: &Start) -> Result<ContainerPlan, StartFailure> {
    let config = StartFailure::Config;
    let pod = &*start.pod;
    let container = &start.spec;
    let image = &start.image;
    let spec = spec_of(pod);

    let mut devices = context.devices.prepare(pod, container).await?;
    let mut mounts = std::mem::take(&mut devices.mounts);
    let defaults = [image.config.env.as_slice(), &devices.env].concat();

    let mut objects = context
        .fetch(pod, &environment::references(container))
        .await
        .map_err(config)?;
    objects.files = env_files(context, &start.pod, container)
        .await
        .map_err(config)?;

    let services = context.api.services().await;
    let namespace = pod.namespace().unwrap_or_default();
    let links = spec.enable_service_links != Some(false);
    let cluster_dns = context.cluster_dns(&services);
    let services =
        services::variables(services.iter().map(|service| &**service), &namespace, links);

    let user = image_user(context, spec, container, image).await?;
    let privileges = privileges(context, start, &user).await.map_err(config)?;
    check_ids(&privileges.user).map_err(|error| config(error.to_string()))?;

    let (short, full) = name_resolution::names(spec, &pod.name_any(), &namespace, &context.names);
    let facts = context.facts(&start.ips);
    let inputs = Inputs {
        pod,
        container,
        image: &defaults,
        services: &services,
        objects: &objects,
        facts: &facts,
        hostname: &short,
        home: user.home.as_deref(),
    };
    let env = environment::build(&inputs).map_err(|error| config(error.to_string()))?;
    let argv = argv::resolve(
        container.command.as_deref(),
        container.args.as_deref(),
        &image.config.entrypoint,
        &image.config.cmd,
        &env,
    );
    let argv = argv.map_err(|error| StartFailure::Create(error.to_string()))?;

    let volumes = look_up_mounted(&context.files, &start.pod, container)
        .await
        .map_err(|error| config(error.to_string()))?;
    let locate = |name: &str| volumes.get(name).cloned();
    mounts
        .extend(plan::mounts(container, locate, &env).map_err(|error| config(error.to_string()))?);
    let block_devices = block::devices(&context.files, pod, container)
        .await
        .map_err(|error| config(error.to_string()))?;
    probe_shares(&context.files, &volumes)
        .await
        .map_err(config)?;
    make_missing_host_paths(pod, container)
        .await
        .map_err(|error| StartFailure::Create(error.to_string()))?;

    let hosts = name_resolution::hosts(spec, &start.ips, &short, full.as_deref(), &context.names);
    let (resolv_conf, warning) =
        name_resolution::resolv_conf(spec, &namespace, &context.names, &cluster_dns);
    if let Some(message) = warning {
        context.api.record(
            pod,
            Note {
                is_warning: true,
                reason: "DNSConfigForming",
                message,
                field_path: None,
            },
        );
    }

    let texts = [
        ManagedFile {
            target: mount_points::HOSTS,
            path: context.files.hosts(uid_of(pod)),
            text: hosts,
        },
        ManagedFile {
            target: mount_points::RESOLV_CONF,
            path: context.files.resolv_conf(uid_of(pod)),
            text: resolv_conf,
        },
        ManagedFile {
            target: mount_points::HOSTNAME,
            path: context.files.hostname(uid_of(pod)),
            text: format!("{short}\n"),
        },
    ];
    mounts.extend(
        managed_files(texts, &mounts, privileges.read_only_root)
            .await
            .map_err(StartFailure::Create)?,
    );

    let mut plan = assemble(context, start, &privileges, argv, env, mounts);
    plan.set_apparmor(apparmor::profile(pod, container));
    plan.set_writable_submounts(&read_only::writable_submounts(spec, container));
    plan.set_huge_pages(&huge_pages::container_limits(
        spec,
        container,
        &HUGE_PAGE_POOLS,
    ));
    devices.complete(&mut plan);
    // A block volume replaces a plugin's device at the same path.
    plan.devices
        .retain(|device| block_devices.iter().all(|own| own.path != device.path));
    plan.devices.extend(block_devices);
    Ok(plan)
}

/// Resolves the container's security context, which may name a seccomp profile on the node's disk.
async fn privileges(
    context: &Context,
    start: &Start,
    user: &ImageUser,
) -> Result<Privileges, String> {
    let files = context.files.clone();
    let pod = Arc::clone(&start.pod);
    let container = start.spec.clone();
    let user = user.clone();

    blocking(move || {
        let read_profile = |name: &str| files.seccomp_profile(name);
        security::resolve(&pod, &container, &user, read_profile).map_err(|error| error.to_string())
    })
    .await
}

/// Reads the files of `fileKeyRef`, without following the pod's symlinks. A missing one is empty.
async fn env_files(
    context: &Context,
    pod: &Arc<Pod>,
    container: &Container,
) -> Result<BTreeMap<(String, String), String>, String> {
    let sources = container
        .env
        .iter()
        .flatten()
        .filter_map(|variable| variable.value_from.as_ref()?.file_key_ref.as_ref());
    let keys: BTreeSet<_> = sources
        .map(|source| (source.volume_name.clone(), source.path.clone()))
        .collect();

    let mut files = BTreeMap::new();
    for (name, path) in keys {
        let is_empty_dir = spec_of(pod)
            .volumes
            .iter()
            .flatten()
            .any(|volume| volume.name == name && volume.empty_dir.is_some());
        let location = look_up(&context.files, pod, &name).await;
        let root = match location.map_err(|error| error.to_string())? {
            Some(plan::VolumeLocation::Path(root)) if is_empty_dir => root,
            _ => {
                return Err(format!(
                    "fileKeyRef: volume {name:?} is not an emptyDir on disk"
                ));
            }
        };

        let room = ENV_FILES_BYTES_MAX - files.values().map(String::len).sum::<usize>();
        let key = (name, path.clone());
        let read = move || {
            let file = Directory::open(&root).and_then(|volume| volume.open_file(&path));
            let mut bytes = Vec::new();
            // One byte more than fits shows that the file is too large.
            let read = file.and_then(|file| file.take(room as u64 + 1).read_to_end(&mut bytes));
            match read.map(|_| raw_bytes::encode(&bytes)) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
                Ok(text) if text.len() > room => Err(format!(
                    "fileKeyRef: the files exceed {ENV_FILES_BYTES_MAX} bytes"
                )),
                text => text.map_err(|error| format!("fileKeyRef: {path}: {error}")),
            }
        };
        files.insert(key, blocking(read).await?);
    }
    Ok(files)
}

fn check_ids(user: &UserPlan) -> Result<(), MissingId> {
    USERS.check(user.uid)?;
    user.groups
        .iter()
        .try_for_each(|group| GROUPS.check(*group))
}

/// Looks up the pod's `runAsUser`, or else the image's `USER`, in the image's files.
async fn image_user(
    context: &Arc<Context>,
    spec: &PodSpec,
    container: &Container,
    image: &Image,
) -> Result<ImageUser, StartFailure> {
    let uid = security::requested_uid(spec, container);
    let spec = uid.map_or_else(|| image.config.user.clone(), |uid| uid.to_string());
    let layers = image.layers.clone();
    let containers = context.containers.clone();
    let lookup = spec.clone();
    let user = blocking(move || containers.user(&layers, &lookup))
        .await
        .map_err(StartFailure::Create)?;

    let name = spec.split(':').next().unwrap_or_default();
    let is_named = !name.is_empty() && name.parse::<u32>().is_err();
    Ok(ImageUser {
        uid: user.uid,
        gid: user.gid,
        groups: user.groups,
        home: user.home,
        name: is_named.then(|| name.to_owned()),
    })
}

/// A file that the agent writes for a pod's containers.
struct ManagedFile {
    /// The path in the container.
    target: &'static str,
    /// The path on the node.
    path: PathBuf,
    text: String,
}

/// Writes `/etc/hosts` and similar files, except where the pod mounts its own.
async fn managed_files(
    texts: [ManagedFile; 3],
    mounts: &[Mount],
    is_root_read_only: bool,
) -> Result<Vec<Mount>, String> {
    let wanted: Vec<_> = texts
        .into_iter()
        .filter(|file| {
            mounts
                .iter()
                .all(|mount| mount.destination.as_os_str() != file.target)
        })
        .collect();

    blocking(move || {
        let write = |ManagedFile { target, path, text }| {
            write_text(&path, &text).map_err(|error| format!("{}: {error}", path.display()))?;
            Ok(Mount {
                destination: target.into(),
                source: MountSource::Bind(path),
                // A kubelet mounts `/etc/hosts` itself, and always writable.
                read_only: is_root_read_only && target != mount_points::HOSTS,
                propagation: Propagation::Private,
            })
        };
        wanted.into_iter().map(write).collect()
    })
    .await
}

fn assemble(
    context: &Context,
    start: &Start,
    privileges: &Privileges,
    argv: Vec<String>,
    env: Vec<(String, String)>,
    mounts: Vec<Mount>,
) -> ContainerPlan {
    let pod = &*start.pod;
    let container = &start.spec;
    let image = &start.image;
    let spec = spec_of(pod);
    let uid = uid_of(pod);
    let id = container_id();
    let amounts = Amounts::of_container(spec, container);
    let memory_bytes = u64::try_from(context.allocatable.memory_bytes).unwrap_or(0);
    let cwd = container
        .working_dir
        .as_deref()
        .filter(|dir| !dir.is_empty())
        .unwrap_or(&image.config.working_dir);

    let termination_log = TerminationLog {
        host_path: context.files.termination_log(uid, &container.name, &id),
        container_path: mount_points::termination_log(
            container.termination_message_path.as_deref(),
        ),
    };

    ContainerPlan {
        name: container.name.clone(),
        attempt: start.attempt,
        layers: image.layers.clone(),
        scratch_dir: context.files.scratch_dir(),
        read_only_root: privileges.read_only_root || image.id == HOST_IMAGE,
        argv,
        env: env
            .into_iter()
            .map(|(key, value)| format!("{key}={value}"))
            .collect(),
        cwd: container_path(cwd),
        user: privileges.user.clone(),
        capabilities: privileges.capabilities,
        seccomp: privileges.seccomp.clone(),
        packet_sockets: privileges.capabilities.contains("NET_RAW"),
        no_new_privileges: privileges.no_new_privileges,
        privileged: privileges.privileged,
        mounts,
        devices: Vec::new(),
        masked_paths: if privileges.unmasked_proc {
            Vec::new()
        } else {
            default_masked_paths()
        },
        read_only_paths: if privileges.unmasked_proc {
            Vec::new()
        } else {
            default_read_only_paths()
        },
        writable_paths: image
            .config
            .volumes
            .iter()
            .take(IMAGE_VOLUME_PATHS_MAX)
            .map(|path| PathBuf::from("/").join(path))
            .collect(),
        rlimits: Vec::new(),
        oom_score_adj: Some(resources::oom_score_adj(
            spec,
            &resources::for_oom_score(spec, container),
            memory_bytes,
        )),
        host_pid: spec.host_pid == Some(true),
        pid_namespace_of: start.target.clone(),
        limits: resources::container_limits(&amounts),
        log_path: context.files.log(pod, &container.name, start.attempt),
        log_limits: context.pod_limits.logs,
        termination_log: Some(termination_log),
        tty: container.tty == Some(true),
        stdin: container.stdin == Some(true),
        stdin_once: container.stdin_once == Some(true),
        stop_signal: container
            .lifecycle
            .as_ref()
            .and_then(|lifecycle| lifecycle.stop_signal.clone())
            .or_else(|| image.config.stop_signal.clone())
            .unwrap_or_else(|| "SIGTERM".to_owned()),
        annotations: container
            .image
            .iter()
            .map(|image| (IMAGE.to_owned(), image.clone()))
            .collect(),
        id,
    }
}

/// 64 hexadecimal digits.
fn container_id() -> String {
    let mut bytes = [0_u8; 32];
    rand::rng().fill_bytes(&mut bytes);
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn uid_of(pod: &Pod) -> &str {
    pod.metadata.uid.as_deref().unwrap_or_default()
}
