//! Limits of the runtime, and what happens when each is reached.

use std::time::Duration;

/// A larger frame on a shim's socket can only be a bug; the connection is closed. The largest is
/// the greeting, with the environments of all the pod's containers.
pub(crate) const FRAME_SIZE_MAX: usize = 256 << 20;

/// Descriptors that a shim passes with one frame: a process's standard streams.
pub(crate) const FRAME_DESCRIPTORS_MAX: usize = 3;

/// Commands that run in the containers of one pod at the same time, probes and `kubectl exec`
/// together. Another one is refused.
pub(crate) const EXECS_PER_POD_MAX: usize = 64;

/// Clients that are attached to the containers of one pod. Another one is refused.
pub(crate) const ATTACHMENTS_PER_POD_MAX: usize = 16;

/// How long a command in a running container may take until `execve`. Then it is killed: a
/// container can stop it, and a volume may not respond. Less than [`SHIM_REPLY_TIMEOUT`].
pub(crate) const EXEC_START_TIMEOUT: Duration = Duration::from_secs(20);

/// Output that is read after a container has exited: more than fits into a pipe. What writes more
/// than that is not the container, but a process of another one that it has given its pipe to.
pub(crate) const LAST_OUTPUT_SIZE_MAX: usize = 2 << 20;

/// After this time without a reply to a request, the agent considers the shim lost.
pub(crate) const SHIM_REPLY_TIMEOUT: Duration = Duration::from_secs(30);

/// A starting agent waits this long for a running shim, and then goes on without its answer.
pub(super) const SHIM_GREETING_TIMEOUT: Duration = Duration::from_secs(3);

/// Runtime events queued for the agent. A full queue blocks the tasks that read from shims; nothing
/// is dropped.
pub(crate) const EVENT_QUEUE_LEN: usize = 1024;

/// Default size of a pod's `/dev/shm`.
pub const SHM_SIZE_DEFAULT: u64 = 64 << 20;

/// Longer log lines are split into parts tagged `P`.
pub const LOG_LINE_SIZE_MAX: usize = 16 << 10;

/// A log file of this size is rotated before the next write.
pub const LOG_FILE_SIZE_MAX: u64 = 10 << 20;

/// Log files kept per container instance, including the current one.
pub const LOG_FILES_MAX: u32 = 5;

/// Bytes read from one pipe before the shim serves its other descriptors.
pub(crate) const PIPE_READ_SIZE: usize = 64 << 10;

/// A larger `etc/passwd` or `etc/group` is rejected: the agent reads these files into memory, and
/// the image controls them.
pub(crate) const USER_FILE_SIZE_MAX: u64 = 4 << 20;

/// Dangling symlinks that are followed to create one mount point, as many as the kernel follows in
/// a path. With more, the container does not start.
pub(crate) const DANGLING_LINKS_MAX: usize = 40;

/// The address of a removed pod is not reused for this long, because peers may still hold
/// connections to it.
pub(crate) const ADDRESS_REUSE_DELAY: Duration = Duration::from_secs(60);

/// How long a killed cgroup may take to become empty.
pub(crate) const CGROUP_EMPTY_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the processes of a container may take to stop while another one joins them. Then the
/// other one fails to start.
pub(crate) const FREEZE_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a shim may take to exit after its containers were killed, before it is killed itself.
pub(crate) const SHIM_EXIT_TIMEOUT: Duration = Duration::from_secs(15);

/// How long a shim may take to exit after it closed its socket. One that is still alive has
/// accepted another agent.
pub(crate) const SHIM_DEATH_DELAY: Duration = Duration::from_secs(2);

/// `mount(2)` reads one page of options, including the terminating NUL. Longer strings are
/// rejected, because the kernel would silently truncate them and mount something else.
pub(crate) const MOUNT_OPTIONS_SIZE_MAX: usize = 4095;

/// Default limit on processes and threads per pod. `fork` then fails with `EAGAIN`, so a fork bomb
/// cannot exhaust the node's process ids (32,768 by default).
pub const POD_PIDS_MAX: u64 = 4096;

/// No kernel has more process ids, and cgroups refuse a higher limit.
pub const PIDS_UNLIMITED: u64 = 4 << 20;

/// Clients whose endpoint a node remembers for `sessionAffinity: ClientIP`. Further ones are sent
/// to any endpoint.
pub(crate) const REMEMBERED_CLIENTS_MAX: u32 = 65_536;

/// How often a node that takes over the address of a load balancer tells its neighbours, in case
/// packets get lost.
pub const ARP_ANNOUNCEMENTS: u32 = 5;
pub const ARP_ANNOUNCEMENT_INTERVAL: Duration = Duration::from_secs(1);
/// A virtual address that is not renewed for this long leaves its link. The kernel counts whole
/// seconds.
pub const VIRTUAL_ADDRESS_LIFETIME: Duration = Duration::from_secs(2);
/// A CNI plugin that takes longer is killed.
pub const CNI_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval at which a DEL that has failed is repeated.
pub(crate) const CNI_RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Only this much of the end of a hook's or an OCI runtime's stderr goes into its error.
pub(crate) const COMMAND_ERROR_SIZE_MAX: usize = 4 << 10;

/// Each command of an OCI runtime gets this long, and is then killed. Two must fit into
/// [`SHIM_REPLY_TIMEOUT`].
pub const OCI_RUNTIME_TIMEOUT: Duration = Duration::from_secs(12);

/// All hooks of a container that have no `timeout` get this long together. The running hook is then
/// killed. This is less than [`SHIM_REPLY_TIMEOUT`], because the shim answers nothing meanwhile.
pub(crate) const HOOKS_TIMEOUT: Duration = Duration::from_secs(25);

/// This timeout is for loading the default AppArmor profile. The parser is then killed, and the
/// next container tries again.
pub(super) const APPARMOR_PARSER_TIMEOUT: Duration = Duration::from_secs(30);

/// Time without a new pod after which the spare sandbox is replaced. Most pods have started by
/// then.
pub(super) const SPARE_DELAY: Duration = Duration::from_millis(25);

/// Packets that one `kontiki dev delay` holds back. Further ones are dropped, as by a router.
pub(super) const DELAYED_PACKETS_MAX: u32 = 8192;

/// How long the agent leaves it to a shim to fence its pod. The cluster waits half a second.
pub(super) const FENCE_HEAD_START: Duration = Duration::from_millis(200);
/// The agent checks at least this often, because its timers stand still during a suspend.
pub(super) const FENCE_INTERVAL: Duration = Duration::from_secs(1);
