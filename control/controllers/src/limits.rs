//! Limits of the controllers, and what happens when they are reached.

use std::time::Duration;

/// Initial retry delays of a key by type of failure, doubled with each consecutive failure up to
/// `RETRY_MAX`.
pub(crate) const RETRY_STALE_FIRST: Duration = Duration::from_millis(10);
pub(crate) const RETRY_REJECTED_FIRST: Duration = Duration::from_millis(200);
pub(crate) const RETRY_NO_RESPONSE_FIRST: Duration = Duration::from_millis(100);
pub(crate) const RETRY_MAX: Duration = Duration::from_secs(60);

/// Plans executed concurrently; further keys remain queued.
pub(crate) const PLANS_AT_ONCE_MAX: usize = 128;
/// The shares in them of one controller, of one namespace, and of one controller in one namespace.
pub(crate) const PLANS_PER_CONTROLLER_MAX: usize = 64;
pub(crate) const PLANS_PER_NAMESPACE_MAX: usize = 32;
pub(crate) const PLANS_PER_CONTROLLER_AND_NAMESPACE_MAX: usize = 16;
/// Concurrent requests of one batch, and writes of one controller in one namespace.
pub(crate) const REQUESTS_AT_ONCE_MAX: usize = 32;
/// Watch events buffered for each subscriber; a full buffer slows down the watch.
pub(crate) const WATCHED_QUEUE_MAX: usize = 1024;
/// A burst begins with this many changes of pods in a row, and ends with a pause of this length.
pub(crate) const BURST_CHANGES_MIN: usize = 32;
pub(crate) const BURST_PAUSE: Duration = Duration::from_millis(20);
/// During a burst, changes that can wait lead to one write of an object in this time.
pub(crate) const BURST_ROUND: Duration = Duration::from_millis(500);
/// Initial and maximum delay before a failed watch is restarted.
pub(crate) const WATCH_RETRY_FIRST: Duration = Duration::from_millis(50);
pub(crate) const WATCH_RETRY_MAX: Duration = Duration::from_secs(5);
/// The server's kinds are listed this often, and this long after a change of definitions.
pub(crate) const DISCOVERY_PERIOD: Duration = Duration::from_secs(30);
pub(crate) const DISCOVERY_DELAY: Duration = Duration::from_millis(100);
/// Metrics are read, and workloads are scaled, this often.
pub(crate) const AUTOSCALING_PERIOD: Duration = Duration::from_secs(15);
/// Time for an autoscaler's request, with its wait for a share, and size of the answer. Past them,
/// it has failed.
pub(crate) const MEASUREMENT_TIMEOUT: Duration = Duration::from_secs(10);
pub(crate) const MEASUREMENT_SIZE_MAX: usize = 4 << 20;
/// Such requests in flight to one API group, and the share in them of one namespace. Further ones
/// wait.
pub(crate) const MEASUREMENTS_PER_GROUP_MAX: usize = 64;
pub(crate) const MEASUREMENTS_PER_NAMESPACE_MAX: usize = 16;
/// Further metrics of an autoscaler count as failed.
pub(crate) const METRICS_PER_AUTOSCALER_MAX: usize = 128;
/// Interval at which a budget asks again for a `scale` that it could not read. Meanwhile, it allows
/// no eviction.
pub(crate) const SCALE_RETRY: Duration = Duration::from_secs(15);
/// Shortest interval between measurements of a quota's use.
pub(crate) const QUOTA_INTERVAL: Duration = Duration::from_secs(1);
/// In a large namespace, the interval is this time for each of its objects, up to the maximum.
pub(crate) const QUOTA_INTERVAL_PER_OBJECT: Duration = Duration::from_micros(500);
pub(crate) const QUOTA_INTERVAL_MAX: Duration = Duration::from_secs(30);
/// The controllers show this often that they work.
pub(crate) const WATCHDOG_PERIOD: Duration = Duration::from_secs(1);
/// All objects are reconciled this often, in case a change was missed.
pub(crate) const RESYNC_PERIOD: Duration = Duration::from_secs(600);
/// Objects of a resync that are queued before other work gets a turn.
pub(crate) const RESYNC_BATCH: usize = 256;

/// Pods created or deleted for one owner in one reconcile; the next one continues.
pub(crate) const PODS_PER_SYNC_MAX: usize = 500;

/// Names of lost pods that a Job remembers. A replacement may get an older one.
pub(crate) const RETIRED_POD_NAMES_MAX: usize = 200;
/// Total size, as JSON, of the templates of the pods that one reconcile creates. It creates at
/// least one.
pub(crate) const TEMPLATES_PER_SYNC_SIZE_MAX: usize = 4 << 20;
/// Size of the annotation with a ReplicaSet's earlier revisions. The oldest are dropped.
pub(crate) const REVISION_HISTORY_SIZE_MAX: usize = 2000;
/// Time after which a disruption that has not deleted its pod counts as abandoned.
pub(crate) const DISRUPTION_TIMEOUT: Duration = Duration::from_secs(120);
/// Terminated pods to keep; the oldest are deleted first.
pub(crate) const TERMINATED_PODS_MAX: usize = 12_500;
/// Time after which pods of a deleted node are deleted.
pub(crate) const ORPHANED_POD_GRACE: Duration = Duration::from_secs(40);
/// Time that nodes get to return after a start or an outage of the control plane, if their grace
/// period is shorter.
pub(crate) const NODE_RETURN_GRACE: Duration = Duration::from_secs(40);
/// While heartbeats lag, a silent node keeps its pods for this many times the lag longer, up to
/// [`NODE_RETURN_GRACE`]. Its agent may have to time out, connect to another server and try again,
/// and each step is as slow.
pub(crate) const HEARTBEAT_LAG_FACTOR: u32 = 8;
/// How long a lag counts.
pub(crate) const HEARTBEAT_LAG_MEMORY: Duration = Duration::from_secs(20);
/// A longer lag is a step of a clock: an agent has given up on such a renewal.
pub(crate) const HEARTBEAT_LAG_MAX: Duration = Duration::from_secs(12);
/// Other grace periods of nodes are rounded to these.
pub(crate) const NODE_GRACE_MIN: Duration = Duration::from_millis(100);
pub(crate) const NODE_GRACE_MAX: Duration = Duration::from_secs(10 * 365 * 86_400);
/// Interval at which a place is sought for the replicas that have stayed on a failed node.
pub(crate) const STRANDED_REPLICA_RETRY: Duration = Duration::from_secs(2);
/// Time that a node needs to end its exclusive pods after its lease has expired.
pub(crate) const POD_END_TIME: Duration = Duration::from_millis(500);
/// Addresses in one Endpoints object; the rest is left out and an annotation set.
pub(crate) const ENDPOINTS_MAX: usize = 1000;
/// Endpoints in one EndpointSlice; further ones go into another one.
pub(crate) const ENDPOINTS_PER_SLICE_MAX: usize = 100;
/// Size of an HTTPRoute or GRPCRoute with each rule repeated for every match and hostname. It is
/// what the Secret of a Gateway can hold. A larger route is not accepted.
pub(crate) const ROUTE_SIZE_MAX: usize = 1 << 20;
/// Age at which a failed daemon pod is replaced, so that a pod that fails at once does not keep the
/// cluster busy.
pub(crate) const FAILED_DAEMON_POD_KEPT: Duration = Duration::from_secs(10);
/// Objects listed and deleted at a time when a namespace is emptied.
pub(crate) const LIST_PAGE: u32 = 500;
/// Retry interval of the garbage collector until all kinds are listed.
pub(crate) const UNLISTED_RETRY: Duration = Duration::from_secs(1);
/// How long foreground and orphan deletions wait for the first list of a kind, as in Kubernetes.
/// Then they go on without its objects.
pub(crate) const FIRST_LIST_WAIT_MAX: Duration = Duration::from_secs(30);
/// Time until an expired join token is deleted. Meanwhile, its users learn why it is refused.
pub(crate) const EXPIRED_TOKEN_KEPT_S: i64 = 3600;

/// Kinds against which a policy is type-checked, as in Kubernetes. Further ones are left out.
pub(crate) const TYPE_CHECKED_KINDS_MAX: usize = 10;
/// Fields of such a kind, and their depth including references. Further ones have the type `dyn`.
pub(crate) const TYPE_CHECKED_FIELDS_MAX: usize = 50_000;
pub(crate) const TYPE_CHECKED_DEPTH_MAX: usize = 64;
/// Size of a policy's expressions times its kinds, and size of all its warnings. Later expressions
/// are not checked, and the last warning says so.
pub(crate) const TYPE_CHECKED_SIZE_MAX: usize = 2 << 20;
pub(crate) const TYPE_WARNINGS_SIZE_MAX: usize = 128 << 10;
/// Size of the warning about one expression and one kind. The rest is cut off.
pub(crate) const TYPE_WARNING_SIZE_MAX: usize = 8 << 10;
/// Policies that are type-checked at once. Others wait.
pub(crate) const TYPE_CHECKS_AT_ONCE_MAX: usize = 2;
/// Time for an OpenAPI document, which may come from an aggregated server. After it, the check is
/// retried.
pub(crate) const OPENAPI_TIMEOUT: Duration = Duration::from_secs(30);

/// After a node has been unready for this long, volumes that no pod needs there are detached
/// although they may be mounted.
pub(crate) const FORCED_DETACH_S: i64 = 360;

/// How long a leader's controllers may take to start, or be stuck. Then `/readyz` fails.
pub const CONTROLLERS_SILENCE_MAX: Duration = Duration::from_secs(15);

/// A CronJob whose last time is further in the future goes on from the present. Up to this, it
/// waits, so that leaders whose clocks differ start no Job twice.
pub(crate) const CRON_CLOCK_SKEW_MAX: Duration = Duration::from_secs(300);

/// Claims that one reconcile creates for a pod. The next one goes on.
pub(crate) const CLAIMS_PER_SYNC_MAX: usize = 8;
/// What the API allows in a claim's `reservedFor`. Further pods wait for a free entry.
pub(crate) const RESERVATIONS_MAX: usize = 256;
/// Shortest interval between counts of the pods that a DeviceTaintRule has yet to evict.
pub(crate) const TAINT_RULE_INTERVAL: Duration = Duration::from_secs(2);

/// Ports of mirrored subsets that share a slice. Further subsets get slices of their own.
pub(crate) const MERGED_PORTS_MAX: usize = 100;
/// How long the move of a local volume keeps pods from it after the mover's last renewal.
pub(crate) const VOLUME_MOVE_LEASE: Duration = Duration::from_secs(30);
