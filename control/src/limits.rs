//! All limits of the control plane, each with the effect of reaching it.

use std::time::Duration;

pub use kontiki_auth::limits::*;
pub use kontiki_controllers::limits::CONTROLLERS_SILENCE_MAX;
pub use kontiki_informers::limits::FOREIGN_MESSAGE_LENGTH_MAX;

/// Larger request bodies get 413, as in Kubernetes.
pub const REQUEST_BODY_SIZE_MAX: usize = 3 << 20;
/// Largest gRPC message from the store, such as a page of a list. Larger ones fail the request.
pub const STORE_MESSAGE_SIZE_MAX: usize = 512 << 20;
/// How long a request begins new attempts on the store before it gets 503, and the longest wait for
/// one attempt. A write whose attempt is not answered gets 500.
pub const STORE_DEADLINE: Duration = Duration::from_secs(10);
/// Timeout of an attempt on one of several endpoints, before the next is tried.
pub const STORE_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a server may fail to follow the store before it ends its clients' watches. It is far
/// longer than an election.
pub(crate) const STORE_STALL_MAX: Duration = Duration::from_secs(10);
/// Interval of the read with which a server checks that it follows the store.
pub(crate) const STORE_CONTACT_INTERVAL: Duration = Duration::from_secs(5);
/// This timeout is for TCP alone, across up to a second of round trip.
pub const STORE_CONNECT_TIMEOUT: Duration = Duration::from_millis(1200);
/// A silent connection to the store is probed after this time, and closed after the same time
/// again.
pub const STORE_KEEP_ALIVE: Duration = Duration::from_secs(3);
/// Keys per shared lease. The next key gets a new lease.
pub const KEYS_PER_SHARED_LEASE_MAX: usize = 1000;
/// Page size of lists from the store.
pub const STORE_PAGE: i64 = 1000;
/// What a client's list reads from the store at a time, and how much of that it keeps. It reads the
/// rest again while it is sent.
pub(crate) const SCAN_PAGE_SIZE: usize = 512 << 10;
/// The store limits a page by keys alone. The first has this many at most.
pub(crate) const SCAN_PAGE_KEYS_FIRST: usize = 4;
/// A later one may have more: one in this many of the keys that are left, up to the maximum.
pub(crate) const SCAN_PAGE_PART: usize = 64;
pub(crate) const SCAN_PAGE_KEYS_MAX: usize = 256;
/// Pages of unknown size that are read at a time, per resource. Further lists wait.
pub(crate) const SCAN_PAGES_AT_ONCE: usize = 2;

/// Changes kept per resource for watches that start in the past. Older starts get 410 Expired.
pub const WATCH_WINDOW_CHANGES_MAX: usize = 8192;
/// Total size of these changes.
pub const WATCH_WINDOW_BYTES_MAX: usize = 16 << 20;
/// Older changes are dropped. Otherwise every resource that changes at all would fill its window in
/// the end.
pub const WATCH_WINDOW_AGE_MAX: Duration = Duration::from_secs(300);
/// How long after the end of a large list, or after one of its pages, the window stays open for
/// its watch.
pub(crate) const WINDOW_HOLD_GRACE: Duration = Duration::from_secs(30);
/// A list whose objects are larger together is streamed.
pub(crate) const JOINED_LIST_SIZE_MAX: usize = 256 << 10;
/// Size of the objects in a chunk of a streamed list.
pub(crate) const LIST_CHUNK_SIZE: usize = 32 << 10;
/// How often a streamed list past its timeout is checked. It ends once the window has moved on.
pub(crate) const OVERDUE_LIST_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How far before its first list a cache fetches changes for a watch. Older starts get 410 Expired.
pub(crate) const BACKFILL_REVISIONS_MAX: i64 = 8192;
/// Changes that are kept at any age, so that watches of a quiet resource resume without a list.
pub const WATCH_WINDOW_CHANGES_MIN: usize = 100;
/// Slots for the revisions of recent writes. Objects that share one are read from the store more
/// often.
pub const RECENT_WRITES: usize = 4096;
/// Initial room for an encoded object. A larger one is copied as it grows.
pub const ENCODING_BUFFER_SIZE: usize = 4096;
/// How long a read waits for the cache to reach its revision. Then it reads the store, or gets 504.
pub const CACHE_WAIT: Duration = Duration::from_secs(3);
/// Interval between bookmarks on a watch that requests them.
pub const BOOKMARK_INTERVAL: Duration = Duration::from_secs(60);
/// A node agent gets one in the time of this many renewals of its Lease.
pub(crate) const RENEWALS_PER_BOOKMARK: u32 = 5;
/// Watches without `timeoutSeconds` end after one to two times this, which spreads clients over the
/// servers.
pub const WATCH_TIMEOUT_MIN_S: u64 = 1800;
/// Size of a chunk of watch events.
pub const WATCH_CHUNK_SIZE: usize = 64 << 10;

/// Attempts of an eviction, or of an apply or PUT whose object others keep creating and deleting.
/// Other writes that lose races are repeated until their timeout.
pub const CONFLICT_RETRIES_MAX: usize = 16;
/// Random suffixes tried for a `generateName`. Then 409.
pub const GENERATED_NAME_TRIES_MAX: usize = 8;
/// Larger objects get 413. This is etcd's own request limit. In a built-in kind, JSON's escapes and
/// base64 do not count.
pub const OBJECT_SIZE_MAX: usize = (3 << 20) / 2;
/// The same with them. It holds a ConfigMap full of control characters.
pub const OBJECT_JSON_SIZE_MAX: usize = 7 << 20;
/// Deadline of a TLS handshake.
pub const TLS_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// A connection without any request is closed after this time. Upstream's timeout for request
/// headers.
pub const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(32);
/// Headers of a request over HTTP/1, which `exec` uses. Each impersonated group is one. More get
/// 431. Upstream's value.
pub(crate) const API_HEADERS_MAX: usize = 16_384;
/// An idle connection is closed after this time. Upstream's value.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(90);
/// A large response or a watch ends if its client reads nothing of it for this long.
pub const UNREAD_TIMEOUT: Duration = Duration::from_secs(60);
/// How often that is checked for a stream over HTTP/1.
pub(crate) const UNREAD_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// A silent HTTP/2 client is pinged after this time, and disconnected after the same time again.
pub const CLIENT_KEEP_ALIVE: Duration = Duration::from_secs(30);
/// How long a node agent may take to start its response.
pub const AGENT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long an undo waits for the local volume of a deleted claim to be set aside. Then it is
/// refused.
pub(crate) const VOLUME_DELETION_WAIT: Duration = Duration::from_secs(5);
pub(crate) const VOLUME_DELETION_POLL: Duration = Duration::from_millis(100);
/// How long a node gets to confirm its local volumes. Without that, other nodes keep their copies.
/// It is less than the time for which those wait for the server.
pub(crate) const VOLUME_CONFIRMATION_WAIT: Duration = Duration::from_secs(2);
/// The size of a node's list of its local volumes. A larger one confirms none.
pub(crate) const VOLUME_LISTING_BYTES_MAX: usize = 4 << 20;
/// Size of the web pages in which a proxy rewrites links. Larger ones are passed on as they are, or
/// fail if their size is not known in advance.
pub const PROXIED_PAGE_SIZE_MAX: usize = 8 << 20;
/// A client of a watch or a log that sends a larger WebSocket message is disconnected. None is ever
/// read.
pub const IGNORED_MESSAGE_SIZE_MAX: usize = 4 << 10;
/// A kubelet that sends a larger message in a connection to a pod is disconnected. Its own have 32
/// KiB.
pub const POD_MESSAGE_SIZE_MAX: usize = 1 << 20;
/// A longer `Audit-Id` in a request is replaced.
pub const AUDIT_ID_SIZE_MAX: usize = 128;
/// How long connections may finish once the listener is closed.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// A server's address is removed from `endpoints/kubernetes` this long after its last heartbeat.
pub const SERVER_ADDRESS_TTL_S: i64 = 15;
/// Interval of those heartbeats while another server may be dead.
pub(crate) const SERVER_HEARTBEAT_INTERVAL: Duration = Duration::from_millis(750);
/// The others connect to a server that has sent none for this long.
pub(crate) const SERVER_OVERDUE_S: i64 = 1;
/// Time for that connection. It covers one lost SYN.
pub(crate) const SERVER_CONNECT_TIMEOUT: Duration = Duration::from_millis(1200);
/// If it fails, they remove the address this long after the last heartbeat.
pub(crate) const SERVER_DEAD_S: i64 = 2;
/// A server that stops tries this long to remove its address at once.
pub const WITHDRAW_TIMEOUT: Duration = Duration::from_secs(1);
/// It then serves this much longer, while the nodes update their rules.
pub const WITHDRAW_DELAY: Duration = Duration::from_millis(300);
/// How long the store keeps old revisions. The leader compacts what is older.
pub const COMPACTION_INTERVAL: Duration = Duration::from_secs(300);

/// Total size of the `Warning` headers of a response. Beyond it each is truncated to
/// [`WARNING_SIZE_MAX`], and what still does not fit is dropped. Upstream's values, because clients
/// reject responses with too many headers.
pub const WARNINGS_SIZE_MAX: usize = 4 << 10;
pub const WARNING_SIZE_MAX: usize = 256;
/// How long a request may take, unless it is a watch or a stream, or asks for less. Then 504.
/// Upstream's value.
pub const REQUEST_TIMEOUT_MAX: Duration = Duration::from_secs(60);
/// How long a client may take to send a body. Then 504.
pub const BODY_TIMEOUT: Duration = Duration::from_secs(60);
/// Larger bodies are decoded off the async threads.
pub const LARGE_BODY_SIZE: usize = 64 << 10;
/// Total size of large bodies processed at once, each of which needs many times its size. Further
/// ones wait.
pub const LARGE_BODIES_SIZE_MAX: usize = 12 << 20;
/// The share of one user in it.
pub const LARGE_BODIES_SIZE_PER_USER_MAX: usize = 2 * REQUEST_BODY_SIZE_MAX;
/// The share of one namespace, and of all cluster-scoped objects together.
pub const LARGE_BODIES_SIZE_PER_NAMESPACE_MAX: usize = REQUEST_BODY_SIZE_MAX;
/// Unreadable objects that the warning of a list names. Further ones are only counted.
pub const UNREADABLE_NAMED_MAX: usize = 10;
/// How long the response to a request that has panicked waits for its Event to be written.
pub const PANIC_EVENT_TIMEOUT: Duration = Duration::from_secs(2);

/// Larger bodies are left out of audit events, which then have the annotation
/// `audit.k8s.io/truncated`.
pub const AUDITED_BODY_SIZE_MAX: usize = REQUEST_BODY_SIZE_MAX;
/// Smaller responses are never compressed. Upstream's value.
pub const COMPRESSED_SIZE_MIN: u64 = 128 << 10;

/// How long an OpenID Connect provider may take to send its keys.
pub const PROVIDER_TIMEOUT: Duration = Duration::from_secs(10);
/// Shortest interval between requests for a provider's keys. Anybody can send a token with an
/// unknown key.
pub const PROVIDER_INTERVAL: Duration = Duration::from_secs(10);
/// Redirects on the way to a provider's configuration or keys, as in Go. Then the fetch fails.
pub(crate) const PROVIDER_REDIRECTS_MAX: usize = 10;
/// Size of a provider's configuration and keys.
pub const PROVIDER_ANSWER_SIZE_MAX: usize = 1 << 20;

/// Cached verdicts per authentication or authorization webhook. A full cache is emptied, of refused
/// tokens first.
pub const CACHED_VERDICTS_MAX: usize = 8192;
/// JSON of the objects of one resource that stay parsed for admission and authentication. Past it,
/// all are dropped.
pub const PARSED_JSON_SIZE_MAX: usize = 256 << 10;
/// Idle connections to one server of a webhook or an aggregated API. Further ones are closed.
pub const OUTGOING_IDLE_MAX: usize = 64;
/// How long such a connection is kept without a request.
pub const OUTGOING_IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long their TLS settings are used. Then they are built again, and new connections are opened.
pub const OUTGOING_TLS_AGE_MAX: Duration = Duration::from_secs(300);
/// Claims of a pod that the transaction of its binding compares; etcd allows 128 compares. Further
/// ones are only checked before it.
pub(crate) const BINDING_CLAIMS_MAX: usize = 100;
/// Rounds of concurrent writes behind one fence, after which the server pauses so that others get
/// their turn.
pub const FENCE_ROUNDS_MAX: u32 = 8;
/// That pause lasts twice as long as a leader has taken to commit, up to this.
pub const FENCE_PAUSE_MAX: Duration = Duration::from_millis(500);
/// Size of such a webhook's answer. A larger one counts as a failure.
pub const REVIEW_ANSWER_SIZE_MAX: usize = 1 << 20;
/// Calls of such a webhook for one review while it fails transiently, and the delays between them.
pub const REVIEW_ATTEMPTS_MAX: usize = 5;
pub const REVIEW_RETRY_FIRST: Duration = Duration::from_millis(500);
pub const REVIEW_RETRY_MAX: Duration = Duration::from_secs(1);
/// Time for the authentication webhook's verdict, with waiting and retries. Then the token is
/// refused.
pub const TOKEN_REVIEW_TIMEOUT: Duration = Duration::from_secs(30);
/// Calls of it in flight; further ones wait.
pub const TOKEN_REVIEWS_AT_ONCE_MAX: usize = 64;

/// How long an aggregated API server may take to list its resources. Then it is unavailable.
pub const AGGREGATED_DISCOVERY_TIMEOUT: Duration = Duration::from_secs(3);
/// Interval between checks of aggregated API servers.
pub const AVAILABILITY_INTERVAL: Duration = Duration::from_secs(10);
/// Pause after the first failed check. It doubles up to [`AVAILABILITY_INTERVAL`].
pub const AVAILABILITY_RETRY_MIN: Duration = Duration::from_millis(250);
/// How long a conversion webhook may take. Then the request fails.
pub const CONVERSION_TIMEOUT: Duration = Duration::from_secs(30);
/// Objects in one request to a conversion webhook. Further ones go into another.
pub const OBJECTS_PER_CONVERSION_MAX: usize = 100;
/// Longest name of a field manager. Longer ones get 422, and longer user agents are cut.
pub const FIELD_MANAGER_SIZE_MAX: usize = 128;

/// How often the leader deletes the records of kubeconfigs and revocations that have expired.
pub const RECORD_COLLECTION_INTERVAL: Duration = Duration::from_secs(60 * 60);

/// Servers per cluster. Further ones cannot join.
pub const MEMBERS_MAX: usize = 7;

/// A member that has never started is silent if it accepts no connection within this time.
pub const UNSTARTED_MEMBER_TIMEOUT: Duration = Duration::from_secs(1);
/// It is removed once it has been silent, and in the way of another server's join, for this long.
pub const UNSTARTED_MEMBER_GRACE: Duration = Duration::from_secs(20);

/// Longest node name that can join. The certificate adds a suffix, and Linux host names are no
/// longer either.
pub const JOINING_NODE_NAME_MAX: usize = 64;

/// How long a joining machine waits for a response.
pub const JOIN_TIMEOUT: Duration = Duration::from_secs(20);

/// Requests in flight on each default priority level; further ones wait. Upstream's shares.
pub(crate) const LEADER_ELECTION_SEATS: usize = 10;
pub(crate) const NODE_HIGH_SEATS: usize = 40;
pub(crate) const SYSTEM_SEATS: usize = 30;
pub(crate) const WORKLOAD_HIGH_SEATS: usize = 40;
pub(crate) const WORKLOAD_LOW_SEATS: usize = 100;
pub(crate) const GLOBAL_DEFAULT_SEATS: usize = 20;
pub(crate) const CATCH_ALL_SEATS: usize = 5;
/// How long a request waits for a seat. Then 429.
pub const SEAT_WAIT: Duration = Duration::from_secs(15);
/// Waiting requests per user and priority level, not counting writes to other namespaces. Further
/// ones get 429 at once. Upstream's queue length.
pub const WAITING_PER_USER_MAX: usize = 50;
/// The same in all namespaces together.
pub const WAITING_PER_USER_TOTAL_MAX: usize = 200;
/// Waiting requests per default priority level. Further ones get 429 at once.
pub const WAITING_PER_LEVEL_MAX: usize = 1000;
/// Largest `Retry-After` of a 429.
pub const RETRY_AFTER_S_MAX: u64 = 30;

/// Pause between two passes of a control loop in the API server. Changes during it share a pass.
pub(crate) const BACKGROUND_PAUSE: Duration = Duration::from_millis(100);
/// The longest wait before a failed pass is repeated.
pub(crate) const BACKGROUND_RETRY_MAX: Duration = Duration::from_secs(10);
/// A deleted ServiceCIDR stays this long for allocations in flight. A Service that commits later
/// keeps its address without a range.
pub(crate) const SERVICE_CIDR_GRACE: Duration = Duration::from_secs(1);
/// Concurrent writes of the loop that lists cluster IPs as IPAddresses. Further ones wait.
pub(crate) const IP_ADDRESS_WRITES_AT_ONCE: usize = 16;

/// How long a node agent may take to tell its resource usage. Then its node and pods are left out.
pub const USAGE_TIMEOUT: Duration = Duration::from_secs(5);
/// Node agents that one request asks at the same time. The others wait.
pub const AGENTS_ASKED_AT_ONCE_MAX: usize = 64;
/// Size of an agent's answer. Larger ones are ignored.
pub const USAGE_SUMMARY_SIZE_MAX: usize = 4 << 20;
/// How long the store may take to pass a health check.
pub const HEALTH_CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// How often the leader counts the nodes, to choose the pace of their heartbeats.
pub(crate) const NODE_COUNT_INTERVAL: Duration = Duration::from_secs(1);
/// Combinations of labels in the metrics of requests. Further ones are not counted.
pub const REQUEST_SERIES_MAX: usize = 4096;

/// Length of an encryption key's name in messages. A longer one is cut.
pub const KEY_NAME_SIZE_MAX: usize = 256;
/// Interval at which a server checks its encryption keys on disk, and an unfinished rotation.
pub const ROTATION_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout of one such pass. Then it starts again.
pub const ROTATION_PASS_TIMEOUT: Duration = Duration::from_secs(60);
/// Lifetime of a rotation that `kontiki rotate` has not confirmed.
pub const ROTATION_CHECK_TTL_S: i64 = 30;
/// Servers or nodes that a rotation names when it waits for them. Further ones are counted.
pub const ROTATION_NAMED_MAX: usize = 10;
/// Lifetime of a sealed key in the store. It is sent again if nobody has taken it.
pub const SEALED_KEY_TTL_S: i64 = 30;
/// Objects that are read at once to be encrypted anew or migrated, and writes of them in flight.
pub const REWRITE_PAGE: i64 = 200;
pub const REWRITES_AT_ONCE: usize = 16;
/// How long a StorageVersionMigration waits for its resource to be defined. Then it fails.
pub(crate) const MIGRATION_RESOURCE_WAIT: Duration = Duration::from_secs(60);
/// The time that other servers get to learn a new storage version, before objects are migrated.
pub(crate) const MIGRATION_SETTLE_TIME: Duration = Duration::from_secs(1);
/// Age at which node agents renew a pod's token at the latest.
pub const TOKEN_AGE_S_MAX: u64 = 24 * 3600;
/// Time for a renewed token to reach its volume, and for the pod to read it.
pub const TOKEN_RELOAD_S: u64 = 300;

/// The default size of the history of objects, in bytes. Beyond it, the namespaces that have most
/// lose their oldest records.
pub const RECORDS_SIZE_DEFAULT: usize = 96 << 20;
/// The history takes no more than the store's quota divided by this, whatever its size is set to.
pub(crate) const RECORDS_QUOTA_DIVISOR: u64 = 16;
/// The default retention. Older records are not shown, and go with the next trim.
pub const RECORDS_AGE_MAX: Duration = Duration::from_secs(24 * 60 * 60);
/// Counted for each record besides its value. It also bounds their number, and so the store's
/// index.
pub(crate) const RECORD_OVERHEAD: usize = 1024;
/// If object and record are larger together, the record has no content. Stores refuse requests
/// above 1.5 MiB.
pub(crate) const RECORDS_TRANSACTION_SIZE_MAX: usize = OBJECT_SIZE_MAX - (16 << 10);
/// A server trims a pool after it has added the pool's size divided by this, and at least once an
/// interval.
pub(crate) const RECORDS_TRIMS_PER_BUDGET: usize = 8;
pub(crate) const RECORDS_TRIM_INTERVAL: Duration = Duration::from_secs(600);
/// A namespace that has more than the pool's size divided by this loses records before all others.
pub(crate) const RECORDS_SHARES_PER_BUDGET: usize = 32;
/// Beyond so many gaps in the history, the oldest become one that covers all objects.
pub(crate) const RECORDS_GAPS_MAX: usize = 1000;
/// The pause after the store has refused to take gaps, or to empty a history that is off.
pub(crate) const RECORDS_WRITE_RETRY: Duration = Duration::from_secs(1);
/// Ranges that one transaction deletes. Stores take 128 operations by default.
pub(crate) const STORE_RANGES_PER_TXN: usize = 32;
/// An answer has only the newest changes within both limits, and says so.
pub const RECORDS_CHANGES_MAX: usize = 1000;
pub(crate) const RECORDS_ANSWER_SIZE_MAX: usize = 8 << 20;
/// The undo of a user's changes is refused if it would have to read more records, or more bytes of
/// them, and a deleted owner comes back alone. Only the history's size bounds the undo of a
/// namespace or a definition, which cannot be split.
pub(crate) const RECOVERY_RECORDS_MAX: usize = 10_000;
pub(crate) const RECOVERY_SIZE_MAX: usize = 32 << 20;
pub(crate) const RECORDS_READS_AT_ONCE: usize = 32;
/// A request for the next change is answered without one after this time.
pub const RECORDS_WAIT_MAX: Duration = Duration::from_secs(20);
pub(crate) const RECORDS_WATCH_RETRY: Duration = Duration::from_millis(250);
/// Join tokens that the deletion of a Node deletes in its transaction: those that expire last.
pub(crate) const NODE_JOIN_TOKENS_MAX: usize = 32;
/// Keys in one page of a listing without values.
pub(crate) const STORE_KEYS_PAGE: i64 = 5000;

/// `kontiki plan` ends its forecast after so many new pods, or reconciles and scheduling attempts,
/// and says so.
pub(crate) const PLAN_PODS_MAX: usize = 5000;
pub(crate) const PLAN_STEPS_MAX: usize = 100_000;
/// `kontiki plan` says that it cannot read a Helm release that is larger when unpacked.
pub(crate) const PLAN_RELEASE_SIZE_MAX: u64 = 64 << 20;

/// How often a server reads the cluster's identity, which changes when its store is restored under
/// it.
pub(crate) const IDENTITY_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// After this many checks without a change, a server writes the identity again. A restore with
/// etcd's tools is noticed if it goes back beyond such a write.
pub(crate) const IDENTITY_CHECKS_PER_WRITE: u32 = 6;
/// The same while the store has no record of it.
pub(crate) const IDENTITY_RETRY_INTERVAL: Duration = Duration::from_millis(500);
