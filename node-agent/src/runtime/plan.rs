//! Descriptions of sandboxes and containers, similar to an OCI runtime configuration.
//!
//! A plan is fully resolved: users are numeric, defaults are applied, environment variables are
//! expanded. Plans are sent to the shim as JSON and stored in its journal. A shim may outlive the
//! agent that started it, so new fields need `#[serde(default)]` and existing ones never change
//! their meaning.

mod annotated;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

pub use kontiki_rules::resources::QosClass;
use serde::{Deserialize, Serialize};

pub(crate) use self::annotated::{
    AppArmor, BANDWIDTH_ANNOTATIONS, Dns, Hook, HugePages, Moment, PortMapping,
};
pub use super::capability::CapabilitySet;

/// What the containers of a pod share: network, IPC and UTS namespaces, `/dev/shm` and a cgroup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SandboxPlan {
    pub pod_uid: String,
    pub namespace: String,
    pub name: String,
    /// The hostname has at most 63 bytes. It is ignored with [`NetworkMode::Host`], which keeps the
    /// node's hostname.
    pub hostname: String,
    #[serde(default)]
    pub network: NetworkMode,
    /// Share the node's IPC namespace (`spec.hostIPC`).
    #[serde(default)]
    pub host_ipc: bool,
    /// All containers are in one PID namespace (`spec.shareProcessNamespace`).
    #[serde(default)]
    pub share_pids: bool,
    /// The pod must never run twice, and was confirmed during this period of the node's
    /// [lease](super::lease).
    #[serde(default)]
    pub lease_period: Option<u64>,
    /// How long such a pod outlives the lease.
    #[serde(default)]
    pub fence_delay: Duration,
    /// Root in the containers is an unprivileged user of the node (`spec.hostUsers: false`).
    #[serde(default)]
    pub user_namespace: bool,
    /// The program, such as runc, that starts the containers instead of the shim.
    #[serde(default)]
    pub oci_runtime: Option<PathBuf>,
    #[serde(default)]
    pub qos: QosClass,
    /// Limits of the whole pod.
    #[serde(default)]
    pub limits: CgroupLimits,
    /// Size of `/dev/shm` in bytes.
    #[serde(default = "default_shm_size")]
    pub shm_size: u64,
    /// Named tmpfs mounts with the lifetime of the sandbox, for `emptyDir` with `medium: Memory`.
    /// Containers refer to them by [`MountSource::SandboxTmpfs`].
    #[serde(default)]
    pub tmpfs: BTreeMap<String, TmpfsPlan>,
    /// Namespaced sysctls in dotted form, e.g. `net.ipv4.ip_unprivileged_port_start`.
    #[serde(default)]
    pub sysctls: BTreeMap<String, String>,
    /// Stored with the sandbox and returned by `recover`. Keys below `kontiki/` are reserved.
    #[serde(default)]
    pub annotations: BTreeMap<String, String>,
}

impl SandboxPlan {
    /// A pod that asks for nothing special.
    pub fn plain(pod_uid: String) -> Self {
        Self {
            pod_uid,
            namespace: String::new(),
            name: String::new(),
            hostname: String::new(),
            network: NetworkMode::Pod,
            host_ipc: false,
            share_pids: false,
            lease_period: None,
            fence_delay: Duration::ZERO,
            user_namespace: false,
            oci_runtime: None,
            qos: QosClass::BestEffort,
            limits: CgroupLimits::default(),
            shm_size: default_shm_size(),
            tmpfs: BTreeMap::new(),
            sysctls: BTreeMap::new(),
            annotations: BTreeMap::new(),
        }
    }
}

fn default_shm_size() -> u64 {
    super::limits::SHM_SIZE_DEFAULT
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TmpfsPlan {
    /// The size is in bytes. `None` is the kernel's default, half of the memory.
    pub size: Option<u64>,
    pub mode: u32,
    /// The group of its root directory. `None` is root.
    #[serde(default)]
    pub group: Option<u32>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum NetworkMode {
    /// A network namespace connected to the node's bridge.
    #[default]
    Pod,
    /// The node's network namespace (`spec.hostNetwork`).
    Host,
}

/// `None` is no limit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CgroupLimits {
    pub memory_bytes: Option<u64>,
    /// cgroup v1 shares (2..=262144), converted to a weight on v2.
    pub cpu_shares: Option<u64>,
    /// Microseconds of CPU time per [`CPU_PERIOD_US`].
    pub cpu_quota_us: Option<u64>,
    pub pids: Option<u64>,
}

/// The kernel's range for `cpu_shares`.
pub const CPU_SHARES_MIN: u64 = 2;
pub const CPU_SHARES_MAX: u64 = 262_144;
/// The period of `cpu_quota_us`.
pub const CPU_PERIOD_US: u64 = 100_000;

impl CgroupLimits {
    /// Converts a CPU request in thousandths of a core, as the kubelet does.
    pub fn shares_from_milli_cpu(milli: u64) -> u64 {
        (milli.saturating_mul(1024) / 1000).clamp(CPU_SHARES_MIN, CPU_SHARES_MAX)
    }

    /// Converts a CPU limit in thousandths of a core. The kernel's minimum is one millisecond.
    pub fn quota_from_milli_cpu(milli: u64) -> u64 {
        (milli.saturating_mul(CPU_PERIOD_US) / 1000).max(1000)
    }
}

/// One instance of a container. A restart needs a new plan with a higher `attempt` and a new `id`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerPlan {
    pub name: String,
    /// 0 for the first start.
    pub attempt: u32,
    /// 64 hexadecimal digits, never reused.
    pub id: String,
    /// Layer directories, lowest first, with overlayfs whiteouts. Never written to.
    pub layers: Vec<PathBuf>,
    /// Parent of the writable layer, which is created in a directory named `id` and deleted by
    /// `remove_container`. Must be on a file system that supports an overlayfs upper directory.
    pub scratch_dir: PathBuf,
    /// `readOnlyRootFilesystem`.
    #[serde(default)]
    pub read_only_root: bool,
    /// Directories that are exempt from `read_only_root`. Paths with `..`, or where none can be
    /// created, are skipped.
    #[serde(default)]
    pub writable_paths: Vec<PathBuf>,
    /// The argv is not empty. `argv[0]` is searched for in the container's `PATH` unless it
    /// contains a slash.
    pub argv: Vec<String>,
    /// `NAME=value`. The runtime adds a default `PATH`, and `HOME` from the image's `passwd`, when
    /// absent. Here and in `argv`, bytes that are not UTF-8 are [escaped](super::raw_bytes).
    pub env: Vec<String>,
    /// Absolute path, created if missing. Empty is `/`.
    pub cwd: PathBuf,
    #[serde(default)]
    pub user: UserPlan,
    #[serde(default)]
    pub capabilities: CapabilitySet,
    #[serde(default)]
    pub seccomp: Seccomp,
    /// Read only by the shims of earlier releases, whose default seccomp profile denies `AF_PACKET`
    /// without it.
    #[serde(default)]
    pub packet_sockets: bool,
    #[serde(default)]
    pub no_new_privileges: bool,
    /// Grants all devices of the node and a writable `/sys`, without masked paths and seccomp. Does
    /// not change `capabilities`.
    #[serde(default)]
    pub privileged: bool,
    /// Mounted after `/proc`, `/sys` and `/dev`, ordered by depth of their destination.
    #[serde(default)]
    pub mounts: Vec<Mount>,
    /// Besides the standard ones, and with `privileged` those of the node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub devices: Vec<Device>,
    #[serde(default = "default_masked_paths")]
    pub masked_paths: Vec<PathBuf>,
    #[serde(default = "default_read_only_paths")]
    pub read_only_paths: Vec<PathBuf>,
    #[serde(default)]
    pub rlimits: Vec<Rlimit>,
    #[serde(default)]
    pub oom_score_adj: Option<i32>,
    /// Share the node's PID namespace (`spec.hostPID`).
    #[serde(default)]
    pub host_pid: bool,
    /// Share the PID namespace of this running container (`targetContainerName`).
    #[serde(default)]
    pub pid_namespace_of: Option<String>,
    #[serde(default)]
    pub limits: CgroupLimits,
    /// Receives stdout and stderr in CRI format. Parent directories are created.
    pub log_path: PathBuf,
    #[serde(default)]
    pub log_limits: LogLimits,
    /// An empty file with mode 0666 that is bind-mounted to the container's
    /// `terminationMessagePath`.
    #[serde(default)]
    pub termination_log: Option<TerminationLog>,
    #[serde(default)]
    pub tty: bool,
    /// Gives the container a stdin, to which clients can attach. It is `/dev/null` otherwise, or an
    /// idle terminal.
    #[serde(default)]
    pub stdin: bool,
    /// Closes stdin after the first client has detached. Without effect on a terminal.
    #[serde(default)]
    pub stdin_once: bool,
    /// Signal that `stop` sends first: a name with or without `SIG`, or a number.
    #[serde(default = "default_stop_signal")]
    pub stop_signal: String,
    /// Stored with the container and returned by `recover`. Keys below `kontiki/` are reserved.
    #[serde(default)]
    pub annotations: BTreeMap<String, String>,
}

fn default_stop_signal() -> String {
    "SIGTERM".to_owned()
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserPlan {
    pub uid: u32,
    pub gid: u32,
    /// Supplementary groups.
    pub groups: Vec<u32>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Seccomp {
    #[default]
    RuntimeDefault,
    Unconfined,
    /// JSON as in `linux.seccomp` of an OCI runtime configuration.
    Custom(String),
}

/// A device node that is created in a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Device {
    /// Absolute path in the container.
    pub path: PathBuf,
    pub is_block: bool,
    pub major: u32,
    pub minor: u32,
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    /// The cgroup enforces these two, also for root.
    pub may_read: bool,
    pub may_write: bool,
}

impl Device {
    /// The type and the access, in the letters of cgroup v1 and OCI.
    pub(super) fn letters(&self) -> (char, String) {
        let access = [(self.may_read, 'r'), (self.may_write, 'w'), (true, 'm')];
        let access = access
            .into_iter()
            .filter_map(|(is_allowed, letter)| is_allowed.then_some(letter));
        (if self.is_block { 'b' } else { 'c' }, access.collect())
    }
}

/// The symlink to the current files in a volume of API objects.
pub(crate) const DATA_LINK: &str = "..data";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mount {
    /// Absolute path in the container. A missing directory, or an empty file for a file source, is
    /// created, even in a read-only volume if that is made of API objects.
    pub destination: PathBuf,
    pub source: MountSource,
    #[serde(default)]
    pub read_only: bool,
    #[serde(default)]
    pub propagation: Propagation,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MountSource {
    /// A recursive bind mount of a directory or file of the node.
    Bind(PathBuf),
    /// A bind mount of `sub_path`, resolved beneath `root` and created as a directory if missing.
    BindBelow { root: PathBuf, sub_path: PathBuf },
    /// A tmpfs private to this container.
    Tmpfs(TmpfsPlan),
    /// One of [`SandboxPlan::tmpfs`].
    SandboxTmpfs {
        name: String,
        sub_path: Option<PathBuf>,
    },
    /// The merged layers of an image, lowest first.
    Image {
        layers: Vec<PathBuf>,
        sub_path: Option<PathBuf>,
    },
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Propagation {
    #[default]
    Private,
    HostToContainer,
    Bidirectional,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rlimit {
    /// E.g. `RLIMIT_NOFILE`.
    pub name: String,
    pub soft: u64,
    pub hard: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TerminationLog {
    pub host_path: PathBuf,
    pub container_path: PathBuf,
}

/// Size at which a log file is rotated, and the number of files kept, including the current one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogLimits {
    pub file_size_max: u64,
    pub files_max: u32,
}

impl Default for LogLimits {
    fn default() -> Self {
        Self {
            file_size_max: super::limits::LOG_FILE_SIZE_MAX,
            files_max: super::limits::LOG_FILES_MAX,
        }
    }
}

/// The usual masked paths of OCI runtimes: they leak information about the host or let a container
/// disturb it.
pub fn default_masked_paths() -> Vec<PathBuf> {
    [
        "/proc/asound",
        "/proc/acpi",
        "/proc/kcore",
        "/proc/keys",
        "/proc/latency_stats",
        "/proc/timer_list",
        "/proc/timer_stats",
        "/proc/sched_debug",
        "/proc/scsi",
        "/proc/interrupts",
        "/sys/firmware",
        "/sys/devices/virtual/powercap",
    ]
    .map(PathBuf::from)
    .to_vec()
}

/// The usual read-only paths of OCI runtimes: writing to them changes the host's kernel.
pub fn default_read_only_paths() -> Vec<PathBuf> {
    [
        "/proc/bus",
        "/proc/fs",
        "/proc/irq",
        "/proc/sys",
        "/proc/sysrq-trigger",
    ]
    .map(PathBuf::from)
    .to_vec()
}

/// A running sandbox.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sandbox {
    pub pod_uid: String,
    /// `None` with [`NetworkMode::Host`].
    pub ip: Option<IpAddr>,
    /// The pod has a second address with dual stack.
    #[serde(default)]
    pub second_ip: Option<IpAddr>,
    pub shim_pid: u32,
    pub created_at: SystemTime,
}

impl Sandbox {
    pub fn ips(&self) -> Vec<IpAddr> {
        self.ip.into_iter().chain(self.second_ip).collect()
    }
}

/// A running container: `execve` has succeeded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Started {
    /// The process ID in the node's PID namespace.
    pub pid: u32,
    pub started_at: SystemTime,
}

/// How a container ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exit {
    /// The exit code of the first process, or 128 + `signal`.
    pub code: i32,
    pub signal: Option<i32>,
    /// The kernel's OOM killer killed a process of the container.
    pub oom: bool,
    pub started_at: SystemTime,
    pub finished_at: SystemTime,
}

/// Identifies one instance of a container.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ContainerKey {
    pub pod_uid: String,
    pub name: String,
    pub attempt: u32,
    pub id: String,
}
