//! Limits of the node agent, and what happens when each is reached. The runtime's are in
//! [`runtime::limits`](crate::runtime::limits).

use std::time::Duration;

use kontiki_connections::Timeouts;
use kontiki_connections::limits::Limits;

/// Longer hostnames are truncated. The kernel's limit is 64 bytes.
pub const HOSTNAME_BYTES_MAX: usize = 63;
/// libc's resolver reads no more than these; the rest is omitted from a pod's `resolv.conf`.
pub const NAMESERVERS_MAX: usize = 3;
pub const SEARCH_DOMAINS_MAX: usize = 32;
pub const SEARCH_CHARS_MAX: usize = 2048;

/// The kernel's `NGROUPS_MAX`. A user in more groups than this cannot run a container.
pub const GROUPS_MAX: usize = 65536;

/// Initial backoff for a crashing container or a failing image pull; doubles with each failure.
pub const BACKOFF_FIRST: Duration = Duration::from_secs(10);
/// Upper bound of that backoff. It resets after twice this time without a failure.
pub const BACKOFF_MAX: Duration = Duration::from_secs(300);
/// Backoff after failures that are probably transient: sandboxes, volumes, container configuration.
pub const RETRY_FIRST: Duration = Duration::from_millis(500);
pub const RETRY_MAX: Duration = Duration::from_secs(15);

/// Longer termination messages are truncated.
pub const TERMINATION_MESSAGE_BYTES_MAX: usize = 4096;
/// The containers of a pod get equal shares of this for their messages, which are truncated to fit.
pub const POD_TERMINATION_MESSAGES_BYTES_MAX: usize = 12 << 10;
/// With `FallbackToLogsOnError`, this much of the end of the log becomes the message.
pub const TERMINATION_LOG_BYTES_MAX: usize = 2048;
pub const TERMINATION_LOG_LINES_MAX: usize = 80;

/// Default capacity of a node; further pods are rejected with `OutOfpods`.
pub const PODS_MAX_DEFAULT: u32 = 110;
/// Grace period of pods that no longer exist in the API.
pub const ORPHAN_GRACE_S: i64 = 1;
/// How long after a pod's grace period others wait for its ports, volumes and resources. Then they
/// start: a process that has outlived SIGKILL for so long is stuck in the kernel.
pub const HANDOVER_TIMEOUT: Duration = Duration::from_secs(30);
/// Grace period of a pod without `terminationGracePeriodSeconds`.
pub const GRACE_DEFAULT_S: i64 = 30;

/// Inputs queued for one pod's worker; a full queue blocks the sender.
pub const POD_QUEUE_LEN: usize = 64;

/// A server that sends no response headers within this time is skipped for the next one.
pub const API_RESPONSE_TIMEOUT: Duration = Duration::from_secs(8);
/// The same for the first attempt to renew the node lease, so that the second is in time for the
/// cluster's grace period. It then follows the time that renewals take. The lower bound keeps a
/// dead server from looking like an outage, which begins after two seconds without most nodes; the
/// upper one covers a renewal across 500 ms of round trip.
pub const LEASE_RESPONSE_TIMEOUT: Duration = Duration::from_millis(1500);
pub const LEASE_RESPONSE_TIMEOUT_MIN: Duration = Duration::from_millis(700);
pub const LEASE_RESPONSE_TIMEOUT_MAX: Duration = Duration::from_secs(3);
pub const API_CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// At a failover, each server has this head start over the next one in the list.
pub(crate) const API_CONNECT_STAGGER: Duration = Duration::from_millis(100);
pub const API_RETRY_FIRST: Duration = Duration::from_millis(50);
pub const API_RETRY_MAX: Duration = Duration::from_secs(5);
/// Requested duration of a watch; bounds how long a dead connection stays unnoticed.
pub const WATCH_TIMEOUT_S: u32 = 60;
/// A watch is resumed on a new connection after this many intervals without a promised bookmark.
pub(crate) const BOOKMARKS_MISSED_MAX: u32 = 2;

/// Interval at which an agent reads the Lease of a Node that another machine holds.
pub(crate) const HOLDER_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Pause between two writes that probe the data disk.
pub(crate) const DISK_PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// The Node is not ready once such a write has not succeeded for this many intervals.
pub(crate) const DISK_PROBE_INTERVALS_MAX: u32 = 4;
/// The wall clock is compared with the monotonic one this often.
pub(crate) const CLOCK_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// After a larger step of the wall clock, pods set their timers and check their tokens again.
pub(crate) const CLOCK_STEP_MAX: Duration = Duration::from_secs(10);
/// Servers refuse a token whose issue is further in the future, so it is replaced.
pub(crate) const TOKEN_CLOCK_SKEW_S: i64 = 60;

/// Size of the chunks in which a log is sent.
pub const LOG_CHUNK_BYTES: usize = 64 * 1024;
/// A longer line in a log file is treated as corruption and passed on in pieces.
pub const LOG_LINE_BYTES_MAX: usize = 256 * 1024;
/// Chunks buffered for a slow client before reading pauses.
pub const LOG_CHUNKS_IN_FLIGHT: usize = 8;
/// Total size of a projected volume; larger ones fail to mount.
pub const PROJECTED_BYTES_MAX: usize = 16 * 1024 * 1024;
/// How often volumes from ConfigMaps, Secrets and tokens are refreshed.
pub const VOLUME_REFRESH_S: i64 = 60;
/// Wait for the signer of a pod's certificate. Then the mount fails, and is retried with the same
/// request.
pub const SIGNER_WAIT: Duration = Duration::from_secs(5);
/// Minimum grace period for the stop signal after a `preStop` hook or other containers have used up
/// the rest.
pub const GRACE_AFTER_WAIT_S: i64 = 2;
/// How often a probe that cannot run is attempted before it counts as failed.
pub const PROBE_ATTEMPTS: u32 = 3;
/// Redirects that an HTTP probe follows before it fails.
pub const PROBE_REDIRECTS_MAX: usize = 10;
/// What the warning about a redirect shows of its body.
pub const PROBE_BODY_BYTES_MAX: usize = 512;
/// How much of a body a probe waits for, as in the kubelet.
pub(crate) const PROBE_READ_BYTES_MAX: usize = 10 << 10;
/// A larger response to a gRPC health check fails the probe.
pub const HEALTH_RESPONSE_BYTES_MAX: usize = 4096;
/// Output of a probe's or hook's command that is kept, for the Event. The rest is discarded.
pub const COMMAND_OUTPUT_BYTES_MAX: usize = 10 << 10;
/// How long output is awaited after a command has exited. Only processes that it left in the
/// background delay it.
pub const COMMAND_OUTPUT_TIMEOUT: Duration = Duration::from_millis(200);
/// Images listed in the Node's status, largest first.
pub const NODE_IMAGES_MAX: usize = 50;
/// How long the cluster may take to assign the Node's `podCIDR`. Then the Node shows that it is
/// missing.
pub const POD_CIDR_TIMEOUT: Duration = Duration::from_secs(3);
/// Interval at which a node without a CNI configuration looks for one.
pub(crate) const CNI_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Connections to the agent's server that do not complete the handshake in time are dropped.
pub const TLS_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Such connections at once. More replace the oldest, or are closed. One address cannot take the
/// permits of all others.
pub const HANDSHAKES: Limits = Limits {
    open_max: 512,
    per_source_max: 32,
    spare: 64,
    buffered_max: 0,
};

/// Size of the pieces in which exec, attach and port-forward pass on data.
pub const STREAM_CHUNK_BYTES: usize = 32 * 1024;
/// Pieces buffered for a slow reader before the writer has to wait.
pub const STREAM_CHUNKS_IN_FLIGHT: usize = 8;
/// Without any data or ping, exec, attach and port-forward end after this time. The kubelet's
/// default.
pub const STREAM_IDLE_TIMEOUT: Duration = Duration::from_secs(4 * 60 * 60);
/// How long a client may take to open the streams of an exec. Then the connection is closed.
pub const STREAMS_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a connection that is ending may take to close. Then the agent closes it.
pub const CLOSE_LINGER: Duration = Duration::from_secs(2);
/// How long a client of exec, attach or port-forward may be silent once everything is sent. Megabytes
/// may still be on their way to it, which a ping to a closed socket would destroy.
pub(crate) const STREAM_DRAIN_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a command's output may pause after its exit, if other processes keep it open. Then the
/// session ends.
pub const OUTPUT_LINGER: Duration = Duration::from_secs(1);
/// How long a pod may take to accept the connection of an API server.
pub(crate) const POD_CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Streams that are open at once in a SPDY connection. Further ones are refused.
pub const SPDY_STREAMS_MAX: usize = 512;
/// Size of a SPDY header block, compressed or not. Larger ones end the connection.
pub const SPDY_HEADERS_BYTES_MAX: usize = 16 * 1024;
/// Longest text on a terminal's resize stream without a complete size. Further ones are ignored.
pub const RESIZE_BYTES_MAX: usize = 1024;
/// Largest WebSocket message. Larger ones end the connection.
pub const WEBSOCKET_MESSAGE_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Ports of one port-forward over WebSocket channels, whose numbers are bytes. More get 400.
pub const FORWARDED_PORTS_MAX: usize = 127;

/// Interval between samples of the pods' resource usage.
pub const USAGE_INTERVAL: Duration = Duration::from_secs(15);
/// CPU usage is averaged over at least this time, once the agent has run for so long.
pub const USAGE_WINDOW_MIN: Duration = Duration::from_secs(5);

/// Interval between checks of what the node has left, and of what pods with storage limits use.
pub const EVICTION_INTERVAL: Duration = Duration::from_secs(10);
/// Interval between checks of which images are in use, and of how full their disk is.
pub const IMAGE_COLLECTION_INTERVAL_S: i64 = 60;
/// How long the Node's condition stays after the last shortage.
pub const PRESSURE_TRANSITION: Duration = Duration::from_secs(300);
/// Time to stop an evicted pod, before the next one has to go.
pub const EVICTION_TIMEOUT: Duration = Duration::from_secs(30);
/// Pods to evict that wait for the agent. More pods are not even chosen.
pub const EVICTION_QUEUE_LEN: usize = 16;
/// Grace period of evicted pods.
pub const EVICTION_GRACE_S: i64 = 1;
/// After measuring what pods have on disk, the agent pauses for this many times as long.
pub const DISK_MEASURING_PAUSE: i32 = 20;
/// Interval between checks of a local volume's size.
pub(crate) const VOLUME_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// The same while the volume is full, or its pod is starting.
pub(crate) const VOLUME_RECHECK_INTERVAL: Duration = Duration::from_secs(10);
/// After walking local volumes, the agent uses the results for this many times as long.
pub(crate) const VOLUME_MEASURING_PAUSE: u32 = 100;
/// Interval between checks for kept volumes that have to go.
pub(crate) const VOLUME_SWEEP_INTERVAL: Duration = Duration::from_secs(10);
/// Below this share of free space on a disk that has only volumes, kept ones are deleted.
pub(crate) const VOLUME_DISK_FREE_PERCENT_MIN: u64 = 10;
/// Less than this share of a disk's reserve is too little to evict a pod for ahead of its rank, or
/// to delete kept volumes for if that leaves the disk short.
pub(crate) const DISK_RESERVE_TRIFLE_PERCENT: u64 = 10;
/// How long a request waits for the sizes of volumes. Then it goes without.
pub(crate) const VOLUME_MEASURING_WAIT: Duration = Duration::from_millis(500);
/// How long the size of a volume in use is good. Clients that wait for it ask more often.
pub(crate) const VOLUME_SIZE_KEPT: Duration = Duration::from_secs(2);
/// How long an API server gets to say who names the node's volumes. Then nothing is changed.
pub(crate) const VOLUME_REFERENCES_TIMEOUT: Duration = Duration::from_secs(5);
/// More than any note about a volume, or its record.
pub(crate) const VOLUME_NOTE_BYTES_MAX: u64 = 4096;
/// Directories in directories of a volume that moves. A deeper one fails the move.
pub(crate) const MOVED_DEPTH_MAX: usize = 256;
/// The piece in which a volume is read and sent. A multiple of the block size.
pub(crate) const VOLUME_CHUNK_BYTES: usize = 256 * 1024;
/// The description of one file of a moving volume, with its attributes. More fails the move.
pub(crate) const VOLUME_FRAME_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// A copy fails when no data arrives for this long.
pub(crate) const VOLUME_COPY_SILENCE_MAX: Duration = Duration::from_secs(30);
pub(crate) const VOLUME_PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// Directories in directories when measuring, each of which needs two descriptors. A deeper tree
/// counts as infinitely large: only an attacker makes one.
pub const MEASURED_DEPTH_MAX: usize = 128;

/// Changes of Services and endpoints that are written to the kernel at once. Further ones follow in
/// another transaction.
pub const SERVICE_EVENTS_AT_ONCE: usize = 1024;
/// Kernel entries for the endpoints of one Service, over all its ports and addresses. With more,
/// each node uses a subset.
pub const SERVICE_CHOICES_MAX: usize = 100_000;
/// The same for one port and address. The kernel's rules number them with 16 bits.
pub const FRONTEND_CHOICES_MAX: usize = 1 << 16;
/// Chains that may be added to the rules of Services. Then the table is replaced, which drops the
/// unused ones.
pub const SERVICE_CHAINS_ADDED_MAX: usize = 4096;
/// A handshake with a removed endpoint is routed anew if it stays unanswered for this long. That is
/// more than a round trip, and less than TCP waits before it sends the SYN again.
pub(crate) const HANDSHAKE_STUCK_AFTER: Duration = Duration::from_millis(500);
/// Changes of endpoints that wait for that. The handshakes of further ones time out by themselves.
pub(crate) const HANDSHAKE_SWEEPS_WAITING: usize = 1024;
/// Delay before the rules of Services are written again, after the kernel has refused them.
pub const SERVICE_RULES_RETRY: Duration = Duration::from_secs(5);
/// A part of the agent that has not worked this long after the Node's registration has failed.
pub(crate) const PART_START_TIMEOUT: Duration = Duration::from_secs(60);
/// A part that makes no progress for this long hangs. It is reported, and restarted if it can be.
pub(crate) const PART_HANG_TIMEOUT: Duration = Duration::from_secs(10);
/// How often the agent checks the shims, and retries a runtime that has failed.
pub(crate) const RUNTIME_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// An agent whose main loop does not run for this long exits.
pub(crate) const MAIN_LOOP_HANG_TIMEOUT: Duration = Duration::from_secs(30);
/// A self-test fails if cluster DNS takes longer to answer.
pub(crate) const SELF_TEST_DNS_TIMEOUT: Duration = Duration::from_secs(2);
/// An agent and its data plane exchange a message at least this often.
pub(crate) const DATA_PLANE_PING_INTERVAL: Duration = Duration::from_secs(2);
/// A data plane without an agent turns clients away once others could have served them this long.
pub(crate) const DATA_PLANE_CLOSE_DELAY: Duration = Duration::from_secs(1);
/// It serves them again once no others could have done so for this long.
pub(crate) const DATA_PLANE_REOPEN_DELAY: Duration = Duration::from_secs(10);
/// A node whose Lease has expired, and without which the cluster has gone on for this long, stops
/// connecting to other nodes' pods. With the longest Lease, that is as long as an address rests.
pub(crate) const DATA_PLANE_OUTDATED_AFTER: Duration = Duration::from_secs(20);
/// A server or a node that takes longer to answer a data plane's probe counts as silent.
pub(crate) const DATA_PLANE_PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// A data plane knows at most this many other nodes.
pub(crate) const DATA_PLANE_PEERS_MAX: usize = 8;
/// An agent whose data plane has not taken over in this time has the previous one refuse clients.
pub(crate) const DATA_PLANE_STALE_AFTER: Duration = Duration::from_secs(30);
/// A data plane that fails twice within this time is reported, until it has run for as long.
pub(crate) const DATA_PLANE_FAILURE_MEMORY: Duration = Duration::from_secs(60);
/// How often a data plane without an agent checks whether it has been replaced.
pub(crate) const DATA_PLANE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A replaced data plane keeps its idle connections for this long.
pub(crate) const DATA_PLANE_DRAIN_DELAY: Duration = Duration::from_secs(3);
/// An outgoing data plane ends its remaining requests and WebSockets after this time.
pub(crate) const DATA_PLANE_DRAIN_MAX: Duration = Duration::from_secs(60 * 60);
/// A previous data plane that does not hand its sockets over in this time is killed.
pub(crate) const DATA_PLANE_HANDOVER_TIMEOUT: Duration = Duration::from_secs(5);
/// Once the Services are known, the new data plane takes over after this time at the latest.
pub(crate) const DATA_PLANE_TAKEOVER_TIMEOUT: Duration = Duration::from_secs(30);
/// A data plane gets this much more than [`PART_HANG_TIMEOUT`] for each change of a batch.
pub(crate) const DATA_PLANE_TIME_PER_CHANGE: Duration = Duration::from_millis(5);
/// Backoff before a failed data plane is started again.
pub(crate) const DATA_PLANE_RESTART_FIRST: Duration = Duration::from_millis(20);
pub(crate) const DATA_PLANE_RESTART_MAX: Duration = Duration::from_secs(10);
/// A stopping agent tries this long to announce its restart, which is what its Lease has left when
/// a renewal is due. It then stops without the notice.
pub(crate) const RESTART_NOTICE_TIMEOUT: Duration = Duration::from_secs(3);
/// With no server up, each attempt fails at once, and the agent gives up after this many retries.
pub(crate) const RESTART_NOTICE_RETRIES: usize = 3;
/// Connections to one `healthCheckNodePort`. Further ones wait.
pub const HEALTH_CHECKS_AT_ONCE: usize = 32;
/// Such a connection is closed after this time.
pub const HEALTH_CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// Changes of network policies and pods that are written to the kernel at once. Further ones follow
/// in another transaction.
pub const POLICY_EVENTS_AT_ONCE: usize = 1024;
/// Ports of a pod that share a name. For further ones, network policies do not know the name.
pub const POLICY_PORTS_PER_NAME_MAX: usize = 8;
/// Delay before the rules of network policies are written again, after the kernel has refused them.
pub const POLICY_RULES_RETRY: Duration = Duration::from_secs(5);
/// After a flush, the rules of Services wait this long for those of policies, and then retry later.
pub(crate) const POLICY_RULES_AWAITED: Duration = Duration::from_secs(2);

/// Changes of nodes that are written to the kernel at once. Further ones follow.
pub const NODE_EVENTS_AT_ONCE: usize = 1024;
/// Nodes that are in memory at once with their whole objects, which list images and more.
pub const NODES_PER_PAGE: u32 = 100;
/// Interval at which sysctls and legacy iptables are checked, and failed repairs of the host's
/// network are retried.
pub const HOST_POLL_INTERVAL: Duration = Duration::from_millis(800);

/// Delay between a change of the host's links or firewall and its repair, in which related changes
/// gather.
pub const HOST_SETTLE_TIME: Duration = Duration::from_millis(100);

/// Interval at which the kernel's routes to other nodes are checked.
pub const POD_ROUTES_CHECK: Duration = Duration::from_secs(10);
/// Interval between tests whether the link carries packets of pods, until the result is certain.
pub const LINK_TEST_INTERVAL: Duration = Duration::from_secs(1);
/// A neighbour that takes longer to answer counts as silent.
pub const LINK_TEST_TIMEOUT: Duration = Duration::from_millis(500);

/// Longest DNS query or answer over UDP. The rest of a longer one is lost.
pub const DNS_MESSAGE_BYTES_MAX: usize = 4096;
/// `SRV` records in an answer. Further ones are left out; no DNS message has room for more.
pub const DNS_TARGETS_MAX: usize = 4096;
/// Aliases that are followed within the cluster. A longer chain, or a circle, has no addresses.
pub const DNS_ALIASES_MAX: usize = 8;
/// DNS queries that wait for the node's resolvers. Further ones for outside names get `SERVFAIL`.
pub const DNS_QUERIES_MAX: usize = 1024;
/// DNS connections over TCP at once. Further ones wait.
pub const DNS_CONNECTIONS_MAX: usize = 256;
/// The most connections from one address. Further ones are closed.
pub(crate) const DNS_CONNECTIONS_PER_CLIENT_MAX: usize = 128;
/// An idle DNS connection is closed after this time.
pub const DNS_IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long one of the node's resolvers may take before the next one is asked.
pub const DNS_SERVER_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause between the health checks of one that has failed, as in CoreDNS.
pub(crate) const DNS_HEALTH_INTERVAL: Duration = Duration::from_millis(500);
/// How often each of them is asked before the query fails.
pub const DNS_ROUNDS: usize = 2;
/// Answers of the node's resolvers that are kept. When full, all are forgotten.
pub const DNS_CACHE_ENTRIES_MAX: usize = 10_000;
/// Cached answers are kept at most this long, whatever their lifetime is.
pub const DNS_CACHE_TTL_MAX_S: u32 = 30;

/// Attempts to open a path while files are being renamed. A pod that does nothing else could
/// otherwise stall the start of others forever.
pub const OPEN_ATTEMPTS_MAX: u32 = 128;

/// How long a pod may take to accept a connection of the Ingress proxy. Then another one is tried.
pub const INGRESS_CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// A pod that has not accepted a connection in time is tried last for this long, by when its node
/// is NotReady.
pub const INGRESS_SUSPECT_FOR: Duration = Duration::from_secs(6);
/// Time without a response on a kept connection after which the proxy checks that the pod can still
/// be reached.
pub const INGRESS_CHECK_AFTER: Duration = Duration::from_secs(1);
/// Headers of a request or a response over HTTP/2, twice what ingress-nginx takes. A larger request
/// gets 431, a larger response 502.
pub(crate) const INGRESS_HEADER_BYTES_MAX: u32 = 64 << 10;
/// Pods that are tried for one request. Then it fails.
pub const INGRESS_ATTEMPTS_MAX: usize = 3;
/// Without any data in either direction, the proxy closes its connection to a pod after this time,
/// also during a request. With HTTP/2, signs of life count as data, since streams of gRPC may be
/// silent for long.
pub const INGRESS_SILENCE_MAX: Duration = Duration::from_secs(10 * 60);
/// How long an unused connection to a pod is kept for the next request. Some servers close theirs
/// after 5 seconds.
pub const INGRESS_KEPT_FOR: Duration = Duration::from_secs(4);
/// Unused connections that are kept per pod. Further ones are closed.
pub const INGRESS_KEPT_MAX: usize = 64;
/// How often clients and pods that speak HTTP/2 have to show that they are alive.
pub const INGRESS_KEEP_ALIVE: Duration = Duration::from_secs(30);
/// Clients that send no request in time are disconnected.
pub const INGRESS_FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// An idle client is disconnected after this time.
pub const INGRESS_IDLE_TIMEOUT: Duration = Duration::from_secs(3 * 60);
/// How long an authentication service may take. Then the client gets 500.
pub const INGRESS_AUTH_TIMEOUT: Duration = Duration::from_secs(30);
/// Bytes of its answer's body that are read. After a longer one, the connection is closed.
pub const INGRESS_AUTH_BODY_MAX: usize = 64 << 10;
/// Bytes of a password, with which the work of some hashes grows. A longer one is wrong.
pub const INGRESS_PASSWORD_SIZE_MAX: usize = 256;
/// The cost of a bcrypt hash; this one takes about a second. With a higher one, the user cannot log
/// in.
pub const INGRESS_BCRYPT_COST_MAX: u32 = 14;
/// The same for the rounds of SHA-256 and SHA-512 crypt.
pub const INGRESS_CRYPT_ROUNDS_MAX: u32 = 1_000_000;
/// Passwords that are hashed at once. Others wait.
pub const INGRESS_HASHES_AT_ONCE: usize = 2;
/// How long a password waits behind others of its namespace. Then the client gets 503.
pub const INGRESS_HASH_WAIT: Duration = Duration::from_secs(10);
/// Correct passwords that need not be hashed again. With one more, all are forgotten.
pub const INGRESS_PASSWORDS_REMEMBERED: usize = 1024;
/// ExternalNames that may lead to each other. With more, the client gets 503.
pub const INGRESS_ALIASES_MAX: usize = 4;
/// How often proxies may send one request out of the cluster. Then it is taken for a loop, and
/// gets 508.
pub const INGRESS_PASSES_MAX: usize = 3;
/// Host names outside of the cluster that are resolved at once. Others wait.
pub const INGRESS_LOOKUPS_AT_ONCE: usize = 16;
/// How long that may take. Then the name has no address.
pub const INGRESS_LOOKUP_TIMEOUT: Duration = Duration::from_secs(8);
/// How long the result is used, counted from the start of the lookup.
pub const INGRESS_NAME_KEPT_FOR: Duration = Duration::from_secs(10);
/// How often the certificates and passwords of Ingresses are fetched again.
pub const INGRESS_SECRET_REFRESH: Duration = Duration::from_secs(60);
/// How often those that are missing are.
pub const INGRESS_SECRET_RETRY: Duration = Duration::from_secs(10);
/// Secrets that are fetched at once.
pub const INGRESS_SECRETS_AT_ONCE: usize = 8;
/// Delay before the proxy tries again to listen on a port that another program has.
pub const INGRESS_LISTEN_RETRY: Duration = Duration::from_secs(10);
/// Ingresses that get an Event when the proxy cannot listen. The others have none, so that the
/// queue keeps room.
pub const INGRESS_EVENTS_MAX: usize = 100;
/// How often the agent repeats where its proxy listens, because the Node may have been created
/// anew.
pub const INGRESS_REPORT_INTERVAL: Duration = Duration::from_secs(5 * 60);
/// How long a shutdown waits beyond the grace period, for the API to learn how pods have ended.
pub const SHUTDOWN_REPORT_TIME: Duration = Duration::from_secs(3);
/// How often the manifests of static pods are read.
pub const MANIFEST_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How long a static pod that the node has rejected shows the reason, before it is created again.
pub(crate) const STATIC_POD_RETRY: Duration = Duration::from_secs(30);

/// Lifetime of a service account token, unless a pod or a driver specifies one.
pub const TOKEN_LIFETIME_S: i64 = 3600;

/// A call to a CSI or FlexVolume driver, or to `iscsiadm`, fails after this, and is retried.
pub const CSI_CALL_TIMEOUT: Duration = Duration::from_secs(120);
/// A driver that takes longer to register is tried again.
pub const CSI_REGISTRATION_TIMEOUT: Duration = Duration::from_secs(30);
/// A pod whose volume is not attached by then gets an Event, and keeps waiting.
pub const CSI_ATTACH_TIMEOUT: Duration = Duration::from_secs(15);
/// Poll interval for new drivers and for attachments.
pub const CSI_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Drivers and volumes in use are announced again, in case the Node was recreated.
pub const CSI_ANNOUNCE_INTERVAL: Duration = Duration::from_secs(60);

/// How long a scan may take to bring up a LUN's disk, and `multipathd` to join its paths.
pub const SCSI_DISK_TIMEOUT: Duration = Duration::from_secs(10);
/// An iSCSI volume with more portals is not mounted.
pub const ISCSI_PORTALS_MAX: usize = 32;
/// `mkfs` or `fsck` of a volume is killed after this, and is retried.
pub const DISK_FORMAT_TIMEOUT: Duration = Duration::from_secs(3600);

/// Mounting an NFS share fails after this, and is retried. The pod's deletion waits for it.
pub const NFS_MOUNT_TIMEOUT: Duration = Duration::from_secs(30);
/// The server of a mounted share that takes longer is away: containers do not start, and unmounting
/// goes on without it.
pub const NFS_CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// A call to a device plugin fails after this. The API sets it for `PreStartContainer`.
pub const DEVICE_CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a start waits for devices, and a registration for the plugin's socket, before it fails.
pub const DEVICE_WAIT_TIMEOUT: Duration = Duration::from_secs(10);
/// Poll interval for the socket of a plugin that has registered.
pub const DEVICE_RETRY_DELAY: Duration = Duration::from_millis(100);
/// The devices of a plugin that has stopped are unhealthy for this long, and then leave the Node's
/// capacity.
pub const DEVICE_PLUGIN_GRACE: Duration = Duration::from_secs(300);
/// A call to a DRA driver fails after this, and is retried.
pub(crate) const DRA_CALL_TIMEOUT: Duration = Duration::from_secs(45);
/// Poll interval for whether a DRA driver still listens, and for expired reports of health.
pub(crate) const DRA_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// A DRA driver that is away for longer loses its ResourceSlices. An update takes less.
pub(crate) const DRA_WIPE_DELAY: Duration = Duration::from_secs(30);
/// A device's health is unknown this long after its last report, unless that sets another time.
pub(crate) const DRA_HEALTH_TIMEOUT: Duration = Duration::from_secs(30);
/// Devices of one DRA driver with a report. The health of further ones is unknown.
pub(crate) const DRA_HEALTH_DEVICES_MAX: usize = 16_384;
/// The API's limit for the message of such a report. A longer one is cut.
pub(crate) const DRA_HEALTH_MESSAGE_BYTES_MAX: usize = 1024;
/// Connections to each `kubelet.sock`. Further ones wait.
pub const DEVICE_REGISTRATIONS_MAX: usize = 256;
/// Size of a request to a `kubelet.sock`. A larger one is refused.
pub const DEVICE_REQUEST_BYTES_MAX: usize = 16 << 10;

/// Size of all `fileKeyRef` files of a container. With more, it does not start.
pub const ENV_FILES_BYTES_MAX: usize = 1 << 20;

/// A new pod reports its status once it runs, or after this.
pub const PENDING_REPORT_DELAY: Duration = Duration::from_millis(100);
/// What references may add to a container's environment, to its argv or to its subpaths. With more,
/// it does not start. By default, the kernel allows no more for environment and argv together.
pub const EXPANDED_BYTES_MAX: usize = 2 << 20;
/// For reading the Node's labels before a pod is rejected. After it, the pod is admitted.
pub const NODE_READ_TIMEOUT: Duration = Duration::from_secs(2);
/// `VOLUME` paths of an image that stay writable in a read-only root. Each takes a mount; further
/// ones are read-only.
pub const IMAGE_VOLUME_PATHS_MAX: usize = 64;
/// An older token is renewed, however long it is valid.
pub const TOKEN_AGE_MAX_S: i64 = 24 * 3600;

/// Connections to the agent's port from clients other than API servers. More replace idle ones, or
/// are closed.
pub const GUEST_CONNECTIONS: Limits = Limits {
    open_max: GUEST_CONNECTIONS_MAX,
    per_source_max: GUEST_CONNECTIONS_PER_SOURCE_MAX,
    spare: 8,
    buffered_max: 0,
};
const GUEST_CONNECTIONS_MAX: usize = 128;
const GUEST_CONNECTIONS_PER_SOURCE_MAX: usize = 32;
/// Requests in flight on such a connection, and its buffer for them. Beyond these, the client waits
/// or is refused.
pub const GUEST_STREAMS_MAX: u32 = 8;
pub const GUEST_BUFFER_BYTES: u32 = 64 << 10;
/// Only permitted requests keep such a connection open.
pub const GUEST_TIMEOUTS: Timeouts = Timeouts {
    first_request: Duration::from_secs(15),
    idle: Some(Duration::from_secs(90)),
    unread: None,
};
/// Reviews of tokens and permissions in flight. More wait, so that a flood cannot delay the agent's
/// other requests.
pub const REVIEWS_AT_ONCE: usize = 2;
/// The reviews of one request may take this long, with the wait. After that, the answer is 503.
pub const REVIEW_TIMEOUT: Duration = Duration::from_secs(10);
/// How often the certificate of a client with a stream, such as `exec`, is checked again.
pub const CERTIFICATE_REVIEW_INTERVAL: Duration = Duration::from_secs(1);
/// The containers of a deleted Node get this long to stop. Then they are killed. The cluster
/// replaces their pods after 40 seconds.
pub const LOCK_OUT_GRACE: Duration = Duration::from_secs(10);
/// The file systems of all claims get this long to tell their usage. After that, a page of metrics
/// goes without them.
pub const VOLUME_STATS_TIMEOUT: Duration = Duration::from_secs(2);
/// How long `/stats/summary` repeats what a pod has on disk, before it walks its files again.
pub(crate) const DISK_USAGE_AGE_MAX: Duration = Duration::from_secs(60);
/// A longer token is refused without a review.
pub const TOKEN_BYTES_MAX: usize = 16 << 10;
/// Volumes of one pod that are prepared side by side. More wait their turn.
pub const VOLUMES_AT_ONCE: usize = 8;
