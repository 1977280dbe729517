//! Every limit of the store, with what happens when it is reached.

use std::time::Duration;

/// Size at which a group commit is split into frames, each written and synced on its own.
pub const LOG_FRAME_BYTES_MAX: usize = 8 << 20;
/// Size of a log segment. New segments are filled with zeros before use until old ones can be
/// recycled; smaller segments are recycled sooner.
pub const LOG_SEGMENT_BYTES: u64 = 16 << 20;
/// Idle time after which the log writes the commit index on its own. Under load, the next write
/// carries it.
pub const LOG_MARK_PAUSE: Duration = Duration::from_millis(5);
/// Upper bound of that pause, which doubles while entries wait for a quorum.
pub const LOG_MARK_PAUSE_MAX: Duration = Duration::from_secs(1);
/// Newest log entries cached in memory; older ones are read from disk.
pub const LOG_CACHE_BYTES: usize = 4 << 20;
/// Small entries take about twice their size, and this many cover all that are usually in flight.
pub(crate) const LOG_CACHE_ENTRIES: usize = 4096;
/// Entries in memory that wait for the disk, beyond the cache. Above it, writes wait, and a leader
/// yields to a member with a faster disk.
pub(crate) const LOG_UNWRITTEN_BYTES_MAX: usize = 32 << 20;
/// Entries per read from the log, for a follower or for apply.
pub const LOG_READ_BYTES_MAX: usize = 1 << 20;

/// Time between lease checkpoints. With etcd's five minutes, more frequent elections prevent all.
pub const LEASE_CHECKPOINT_INTERVAL: Duration = Duration::from_secs(30);
/// Leases per checkpoint entry.
pub const LEASE_CHECKPOINT_BATCH: usize = 512;
/// Leaves the store's thread to clients between two such batches.
pub const LEASE_CHECKPOINT_PAUSE: Duration = Duration::from_millis(1);
/// Expired leases revoked per round.
pub const LEASE_EXPIRE_BATCH: usize = 512;
/// Time after which the revoke of an expired lease is retried.
pub const LEASE_REVOKE_RETRY: Duration = Duration::from_secs(3);
/// Renewals of one stream that await their answer; above it, the server stops reading the stream.
pub(crate) const RENEWALS_UNANSWERED_MAX: usize = 16_384;
/// The same for its rounds, each of which has the renewals that arrived together.
pub(crate) const RENEWAL_ROUNDS_MAX: usize = 256;
/// Leases that a follower renews with one call to the leader.
pub(crate) const RENEWALS_PER_CALL: usize = 1024;
/// A follower's concurrent calls about leases; more wait. It leaves most of [`PEER_CALLS_RUNNING`]
/// to reads and votes.
pub(crate) const LEASE_CALLS_MAX: usize = 240;

/// Replies queued on a watch stream; above it the server stops reading requests.
pub const WATCH_REPLIES_WAITING: usize = 256;
/// Log entries applied per batch, so that Raft's own messages are not delayed for long.
pub const APPLY_BATCH_ENTRIES: usize = 512;
/// Command bytes applied per batch.
pub const APPLY_BATCH_BYTES: usize = 2 << 20;
/// A follower whose state is this far behind its log, or up to twice as far, delays its
/// acknowledgements.
pub(crate) const APPLY_LAG_BYTES: usize = 8 << 20;

/// Keys that one read may visit on the store's thread; a larger read is offloaded to another
/// thread.
pub const INLINE_READ_KEYS: usize = 256;
/// The same for the bytes that it copies.
pub const INLINE_READ_BYTES: usize = 256 << 10;
/// Keys that a batch of log entries may visit on the store's thread; the rest of the batch is
/// offloaded.
pub const INLINE_BATCH_KEYS: usize = 2048;
/// The same for the bytes that it reads.
pub const INLINE_BATCH_BYTES: usize = 2 << 20;
/// Largest transaction, log entry or JSON message that is decoded on the store's thread.
pub const INLINE_MESSAGE_BYTES: usize = 64 << 10;
/// I/O threads that a member starts by itself. With that many, the store's thread is the busiest.
pub const IO_THREADS_DEFAULT_MAX: usize = 8;
/// A larger `--io-threads` is refused.
pub const IO_THREADS_MAX: usize = 256;
/// Offloaded requests that use a thread at the same time; more wait.
pub const OFFLOADED_RUNNING: usize = 4;
/// Heavy ranges and read-only transactions whose results are in memory before a connection has
/// them; more wait.
pub const HEAVY_READS_AT_ONCE: usize = 1;
/// Bytes written to RocksDB between two checks whether it is about to throttle writes.
pub const STALL_CHECK_BYTES: usize = 256 << 10;

/// Keys visited by a reader per acquisition of the index lock.
pub const INDEX_SLICE_KEYS: usize = 1000;
/// Counts at past revisions that are remembered, one for each list in progress. The least recently
/// used is dropped, and its list counts again.
pub(crate) const COUNTS_KEPT: usize = 256;
/// Largest record cached in the index; larger ones are read from RocksDB.
pub const CACHED_RECORD_BYTES_MAX: usize = 4 << 10;
/// Leaves pruned by the compactor per acquisition of the index lock.
pub const PRUNE_SLICE_LEAVES: usize = 8;
/// Records removed by the compactor between two pauses. etcd's default.
pub const COMPACTION_BATCH_RECORDS: usize = 1000;
/// Pause of the compactor, which leaves disk and CPU to writes. etcd's default.
pub const COMPACTION_PAUSE: Duration = Duration::from_millis(10);
/// Retries of a read of the current revision that compaction overtakes; then it fails with
/// `Compacted`.
pub const READ_RETRIES: usize = 16;
/// Lease changes kept for the lessor; if it falls further behind, it reloads the whole table. It
/// does not read them while it waits for revocations, which may queue behind a full load of
/// proposals.
pub const LEASE_CHANGES_KEPT: usize = 2 * PROPOSALS_MAX;

/// Recent events in memory; a watcher that is further behind replays from disk.
pub const WATCH_RING_BYTES: usize = 4 << 20;
/// The same in revisions, because small ones take about twice their size.
pub(crate) const WATCH_RING_REVISIONS: usize = 4096;
/// Revisions per watch response.
pub const WATCH_RESPONSE_REVISIONS: usize = 1000;
/// Event bytes after which a watch response takes no further revision.
pub const WATCH_RESPONSE_BYTES: usize = 1 << 20;
/// Size up to which ready responses are coalesced into one write.
pub const WATCH_CHUNK_BYTES: usize = 32 << 10;
/// Size above which a response is fragmented, if the watcher allows it: the largest request plus
/// 512 KiB.
pub const WATCH_FRAGMENT_BYTES: usize = (3 << 19) + (512 << 10);
/// Matching revisions cached per group of watchers; a watcher further behind replays from disk.
pub const WATCH_GROUP_REVISIONS: usize = 4096;
/// Revisions of the ring searched when a watcher starts in the past; one further back replays from
/// disk.
pub const WATCH_BACKFILL_REVISIONS: i64 = 256;
/// Records read from disk per slice of a replay.
pub const WATCH_REPLAY_RECORDS: usize = 1000;
/// Replayed slices cached for other watchers at the same position, each 1 MiB or one large
/// revision.
pub const WATCH_PASTS_KEPT: usize = 16;
/// Most keys for which a replay looks up the missed revisions in the index instead of scanning
/// records.
pub const WATCH_REPLAY_KEYS: usize = 64;
/// Watchers of a stream served before the task yields.
pub const WATCH_SERVED_AT_ONCE: usize = 64;

/// Largest frame between members; a larger one closes the connection.
pub const PEER_FRAME_BYTES_MAX: usize = 64 << 20;
/// Calls queued for sending per connection; above it, calls fail at the sender.
pub const PEER_CALLS_WAITING: usize = 1024;
/// Calls served concurrently per connection; above it, the receiver stops reading.
pub const PEER_CALLS_RUNNING: usize = 512;
/// Unanswered appends per replication stream.
pub const PEER_APPENDS_IN_FLIGHT: usize = 256;
/// A stream's first append is sent unasked up to this size. Above it, the leader first asks which
/// of the entries the follower has.
pub(crate) const APPEND_UNASKED_BYTES_MAX: usize = 32 << 10;
/// Undelivered bytes on a connection, above which a leader leaves out its announcements of syncs.
pub(crate) const ANNOUNCEMENT_BACKLOG_BYTES: u64 = 4 << 20;
/// The same for the heartbeats that confirm reads, of 36 bytes each.
pub(crate) const CONFIRMATION_BACKLOG_BYTES: u64 = 16 << 10;
/// Time, to which round trips are added, after which a follower that lacks an entry counts as
/// catching up. The leader then announces no syncs.
pub(crate) const FOLLOWER_LAG_MAX: Duration = Duration::from_secs(1);
/// How long reads wait for a confirmation that is under way before they start their own. On a LAN
/// it ends sooner, and waiting makes the batches larger.
pub(crate) const CONFIRMATION_STAGGER: Duration = Duration::from_millis(4);
/// Confirmations of a member that overlap; further reads wait.
pub(crate) const CONFIRMATIONS_MAX: usize = 64;
/// Silence of a follower after which an append fails, and Raft restarts the replication stream.
pub const PEER_APPEND_SILENCE: Duration = Duration::from_secs(5);
/// Least time between two receipts for the parts of large calls.
pub(crate) const PEER_RECEIPT_INTERVAL: Duration = Duration::from_millis(100);
/// Timeout for connecting, which covers a name lookup, TCP, TLS, the handshake and the lookup of a
/// new key: up to eight round trips.
pub const PEER_CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval of further attempts beside an unanswered one, because TCP backs off from a lost SYN for
/// much longer.
pub const PEER_CONNECT_STAGGER: Duration = Duration::from_secs(1);
/// Time for a caller to finish TLS and to introduce itself; then its connection is closed.
pub const PEER_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for checking an unknown key against the member's peer URLs; then the caller is rejected.
pub const PEER_KEY_LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval of the probes on the control lane to each member.
pub const PEER_PROBE_INTERVAL: Duration = Duration::from_millis(250);
/// A round of probes starts up to this much earlier, if it can leave with a heartbeat.
pub(crate) const PEER_PROBE_EARLY: Duration = Duration::from_millis(30);
/// After such a round, the next one waits this much longer for a heartbeat. tokio wakes up as much
/// as 64 ms before a timer of this length is due, which would undo the gain.
pub(crate) const PEER_PROBE_LATE: Duration = Duration::from_millis(64);
/// Idle data lanes are probed in one round of this many, and so is another follower while no member
/// has any trouble.
pub const PEER_PROBE_ROUNDS: u64 = 4;
/// Time without an answer to a probe, to which round trips are added, after which a connection is
/// replaced.
pub const PEER_SILENCE: Duration = Duration::from_millis(500);
/// Size of the message that tests the path to a member. It exceeds a jumbo frame.
pub(crate) const PATH_TEST_BYTES: usize = 10 << 10;
/// Round trips that a path test may take beyond [`PEER_SILENCE`], including its handshakes.
pub(crate) const PATH_TEST_ROUND_TRIPS: u32 = 8;
/// The same for its message alone. Otherwise, a slow link could use what the handshakes have left.
pub(crate) const PATH_MESSAGE_ROUND_TRIPS: u32 = 3;
/// Probes that must overtake a path test before it fails.
pub(crate) const PATH_TEST_ANSWERS: u64 = 3;
/// Path tests that must fail in a row before the log blames the path.
pub(crate) const PATH_TESTS_BEFORE_WARNING: u32 = 3;
/// Delay beyond three base round trips from which a link may be congested.
pub(crate) const CONGESTION_DELAY: Duration = Duration::from_millis(200);
/// How long the delay must last. Longer election timeouts extend this.
pub(crate) const CONGESTION_WINDOW: Duration = Duration::from_millis(600);
/// A congested leader is replaced only by a quorum that is this many times nearer.
pub(crate) const CONGESTION_RATIO: u32 = 4;
/// Rise of a link's base round trip per probe, so that a lasting delay becomes distance.
pub(crate) const BASE_ROUND_TRIP_DRIFT: Duration = Duration::from_millis(1);
/// Silence at a member's peer URLs after which another process may move the member elsewhere.
pub(crate) const HOLDER_SILENCE: Duration = Duration::from_secs(2);
/// Time for one write of the log from which the disk counts as stalled in the choice of a leader.
pub(crate) const DISK_STALL: Duration = Duration::from_millis(500);
/// Stall of its disk after which a leader yields although it still applies entries.
pub(crate) const LEADER_DISK_STALL_MAX: Duration = Duration::from_secs(10);
/// Interval of the warnings of a rolled-back member that waits for other voters.
pub(crate) const ROLLBACK_REMINDER: Duration = Duration::from_secs(10);
/// The slowest link: a connection is not silent while its bytes may still be under way at this
/// rate, and a write gets the time that its bytes need at it.
pub const PEER_BYTES_PER_SECOND_MIN: u64 = 200 << 10;
/// The most that such bytes add to the time after which a connection is silent.
pub(crate) const PEER_BACKLOG_TIME_MAX: Duration = Duration::from_secs(30);
/// Longest round trip that timeouts follow; a longer one counts as this.
pub const PEER_ROUND_TRIP_MAX: Duration = Duration::from_secs(1);
/// Idle time and interval of TCP's keep-alive on the peer port, which ends connections that the
/// caller has replaced.
pub const PEER_KEEP_ALIVE: Duration = Duration::from_secs(15);
/// Connections to the peer port that are not admitted yet; above it, new ones are closed, and
/// members retry.
pub const PEER_HANDSHAKES_MAX: usize = 256;
/// Concurrent checks of unknown keys; further callers wait.
pub const PEER_KEY_LOOKUPS_MAX: usize = 64;
/// Time after a failed connection attempt during which calls fail immediately.
pub const PEER_RECONNECT_PAUSE: Duration = Duration::from_millis(20);
/// A member that has never been reached may still be starting, as after every join. Only after this
/// time is that worth a warning.
pub(crate) const PEER_START_GRACE: Duration = Duration::from_secs(10);
/// Pause after a failed `accept`.
pub const PEER_ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Longest HTTP connection to the peer port.
pub const PEER_PAGES_TIME: Duration = Duration::from_secs(10);
/// Bytes of a snapshot file per call.
pub const SNAPSHOT_CHUNK_BYTES: usize = 1 << 20;
/// Unanswered chunks per transfer.
pub(crate) const SNAPSHOT_CHUNKS_IN_FLIGHT: usize = 4;
/// Silence of the other member after which the transfer of a snapshot fails.
pub const SNAPSHOT_SILENCE: Duration = Duration::from_secs(30);
/// The last call gets more time, in which the receiver reads all files at this rate.
pub(crate) const SNAPSHOT_INSTALL_BYTES_PER_SECOND_MIN: u64 = 2 << 20;
/// What a snapshot must leave free, or its own size if that is less: the shortest log and its spare
/// files. A longer log takes only a share of what is free.
pub(crate) const SNAPSHOT_DISK_RESERVE_BYTES: u64 = 4 * LOG_SEGMENT_BYTES;
/// Time for which a member that has no room for a snapshot holds off the next attempt. It is well
/// within [`SNAPSHOT_SILENCE`].
pub(crate) const SNAPSHOT_NO_ROOM_PAUSE: Duration = Duration::from_secs(10);
/// Pause after a refused snapshot, since each attempt flushes and links the whole state.
pub(crate) const SNAPSHOT_RETRY_PAUSE: Duration = Duration::from_secs(1);
/// An interrupted snapshot is kept for this long, and for up to twice that.
pub(crate) const SNAPSHOT_IDLE: Duration = Duration::from_secs(300);
/// The log that is kept for a snapshot in flight, and until its receiver has caught up, may grow to
/// the size of the state, or to this if it is more, but not beyond the free disk space. Then the
/// follower gets another snapshot.
pub(crate) const LOG_RETAINED_BYTES: u64 = 1 << 30;

/// How long an embedded API server's proposal is held for others, if that server stays busy.
pub(crate) const GROUP_COMMIT_DELAY_MAX: Duration = Duration::from_millis(8);
/// Timeout of a client request, to which two election timeouts are added:
/// `etcdserver: request timed out`. etcd's default.
pub const REQUEST_WORK_TIME: Duration = Duration::from_secs(5);
/// The sum with etcd's default election timeout.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(7);
/// Round trips that are added to the timeout of a call or of a leadership transfer. A read on a
/// follower takes three.
pub const CALL_ROUND_TRIPS: u32 = 5;
/// Timeout per attempt to reach the leader for a read index or a lease, retried until the request's
/// deadline.
pub const READ_INDEX_TIMEOUT: Duration = Duration::from_secs(1);
/// Election timeouts without contact to the leader (or, on the leader, to a quorum) after which
/// there is no leader.
pub const SILENT_ELECTIONS: u32 = 2;
/// Interval of heartbeats while nothing is written, unless the timing is configured. It is below
/// the silence at which a follower that expects the usual interval widens its timeout.
pub(crate) const IDLE_HEARTBEAT: Duration = Duration::from_millis(120);
/// Least timeout of a heartbeat or a vote. Shorter ones would cost a busy machine its leader.
pub const RAFT_CALL_TIMEOUT_MIN: Duration = Duration::from_secs(2);
/// The Raft core's own leader lease, which is fixed at its start. It is longer than any that the
/// member derives.
pub const RAFT_LEASE_MIN: Duration = Duration::from_secs(6);
/// Bound up to which hiccups widen the election timeout. One that is configured longer stays as it
/// is.
pub const ELECTION_TIMEOUT_WIDEST: Duration = Duration::from_millis(2600);
/// Election timeouts up to which a silence is a hiccup. A longer one is an outage, and widens
/// nothing.
pub const HICCUP_TIMEOUTS: u32 = 4;
/// Time after an outage in which no silence is a hiccup. TCP backs off during the outage, so a
/// connection stays silent until it is replaced.
pub(crate) const OUTAGE_RECOVERY: Duration = Duration::from_secs(2);
/// Time without a hiccup after which a widened election timeout is halved.
pub const ELECTION_CALM: Duration = Duration::from_secs(60);
/// Election timeouts that a request with `hasleader` waits for a leader before it fails.
pub const AWAITED_ELECTIONS: u32 = 6;
/// Pause after a failure to save the member list.
pub(crate) const MEMBER_LIST_RETRY: Duration = Duration::from_secs(10);
/// Pause between attempts at the same leader.
pub const LEADER_RETRY_PAUSE: Duration = Duration::from_millis(10);
/// Pauses between checks whether a disconnected leader still listens; if it does after the last
/// one, it counts as alive.
pub const GONE_CHECK_PAUSES: [Duration; 6] = [
    Duration::from_millis(1),
    Duration::from_millis(2),
    Duration::from_millis(4),
    Duration::from_millis(8),
    Duration::from_millis(16),
    Duration::from_millis(32),
];
/// Pause between campaigns after the leader's process has died.
pub const CAMPAIGN_PAUSE: Duration = Duration::from_millis(30);
/// Campaigns before the ordinary election timer takes over.
pub const CAMPAIGNS_MAX: u32 = 10;
/// Queued disconnects that may mean a dead leader.
pub const LOST_CONNECTIONS_WAITING: usize = 64;
/// Time for which a leader without two-way links to a quorum waits before it yields to a member
/// that has them.
pub const YIELD_DELAY: Duration = Duration::from_millis(500);
/// Timeout of a leadership transfer.
pub const TRANSFER_TIMEOUT: Duration = Duration::from_millis(500);
/// Election timeouts after [`TRANSFER_TIMEOUT`] at which a leader without a successor steps down.
pub(crate) const TRANSFER_ELECTIONS: u32 = 2;
/// Time that a starting member waits for a leader to confirm the commit index; then it serves its
/// local state.
pub const READY_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval of the checks whether to flush the state or truncate the log.
pub const LOG_COMPACTION_INTERVAL: Duration = Duration::from_secs(1);
/// Applied entries after which the state is flushed; bounds the replay at a restart.
pub const FLUSH_ENTRIES: u64 = 100_000;
/// Unflushed bytes after which the state is flushed.
pub const FLUSH_BYTES: u64 = 64 << 20;
/// Time after which a changed state is flushed.
pub const FLUSH_INTERVAL: Duration = Duration::from_secs(30);
/// Log entries kept after a snapshot, so that a lagging follower can catch up from the log.
pub const LOG_KEEP_ENTRIES: u64 = 100_000;
/// Log size above which those are truncated too.
pub const LOG_KEEP_BYTES: u64 = 256 << 20;
/// On a small disk, the log keeps at most the free space divided by this.
pub(crate) const LOG_KEEP_FREE_DIVISOR: u64 = 4;
/// It keeps this many segments even so, or each purge would need a flush of the state.
pub(crate) const LOG_KEEP_SEGMENTS_MIN: u64 = 2;
/// Entries per append; [`LOG_READ_BYTES_MAX`] bounds the bytes.
pub const APPEND_ENTRIES_MAX: u64 = 4096;
/// Proposals in flight per member; more fail with `etcdserver: too many requests`.
pub const PROPOSALS_MAX: usize = 16_384;
/// The same for their bytes.
pub(crate) const PROPOSAL_BYTES_MAX: usize = 256 << 20;
/// Time that a write should take from its admission to its commit. A write that has to wait is
/// refused unless it can commit within twice that.
pub(crate) const WRITE_LATENCY_TARGET: Duration = Duration::from_millis(1500);
/// A round trip is added to it, up to this one, so that a write still ends within its timeout.
pub(crate) const WRITE_DISTANCE_MAX: Duration = Duration::from_millis(500);
/// Bytes of writes that may be in flight on a path of which nothing is known; more wait. The
/// slowest link needs a few seconds for them. A replication stream starts with the same window.
pub(crate) const WRITE_WINDOW_MIN: usize = 256 << 10;
/// The same on a fast path.
pub(crate) const WRITE_WINDOW_MAX: usize = 8 << 20;
/// A larger window shrinks again unless it is used within this time, or within two latencies.
pub(crate) const WRITE_WINDOW_LIFETIME_MIN: Duration = Duration::from_millis(100);
/// Time without load after which a member forgets that a path was slow.
pub(crate) const PACE_LIFETIME: Duration = Duration::from_secs(2);
/// For this long after an idle time, writes wait although the path was slow before.
pub(crate) const PACE_GRACE: Duration = Duration::from_millis(100);
/// Writes up to this size pass those that wait, while fewer bytes than the reserve are in flight.
pub(crate) const SMALL_WRITE_BYTES: usize = 16 << 10;
pub(crate) const SMALL_WRITES_RESERVE: usize = 64 << 10;
/// Time in which a leader commits none of its entries, after which it is reported as unhealthy.
pub(crate) const STANDSTILL_MIN: Duration = Duration::from_secs(5);
/// Timeout of an empty member's question to its peers whether it has been a member before.
pub const IS_KNOWN_TIMEOUT: Duration = Duration::from_millis(500);
/// For this long after it has founded a cluster alone, a member believes a caller without a
/// certificate that another cluster has the same id, and exits. Later it only refuses the caller.
pub const DUPLICATE_CHECK_TIME: Duration = Duration::from_secs(300);
/// Learners per cluster; more fail with `etcdserver: too many learner members in cluster`. etcd's
/// default.
pub const MAX_LEARNERS: u32 = 1;
/// Silence after which a member is inactive. A disconnected member is inactive at once.
pub const MEMBER_SILENT: Duration = Duration::from_secs(1);
/// Uninterrupted activity after which the strict reconfiguration check counts a member as healthy.
/// etcd's interval.
pub const MEMBER_STABLE: Duration = Duration::from_secs(5);
/// A member has caught up if it has what the leader had committed this long ago, plus round trips.
/// Otherwise it gets no vote, and does not count as healthy for a membership change.
pub const CAUGHT_UP_LAG: Duration = Duration::from_secs(1);
/// Largest lag, in entries, at which a leader that still serves yields to a better one.
pub const PROMOTE_LAG_ENTRIES: u64 = 1000;
/// Interval at which the leader reconciles Raft's configuration with the member table while they
/// differ.
pub const RECONFIGURE_INTERVAL: Duration = Duration::from_millis(50);
/// Interval at which the leader samples its members' activity otherwise.
pub const ACTIVITY_INTERVAL: Duration = Duration::from_millis(250);
/// Timeout of one configuration change, after which the leader plans anew.
pub const RECONFIGURE_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for which a removed member is still replicated to, so that it learns of its removal.
pub const DISMISS_GRACE: Duration = Duration::from_secs(2);
/// Time for a removed member to finish its responses before it stops.
pub const LEAVE_PAUSE: Duration = Duration::from_millis(500);
/// Interval at which a member without a leader asks its peers whether it has been removed.
pub const REMOVAL_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A member whose address has changed announces it this often, until the cluster has recorded it.
pub const MOVE_ANNOUNCE_INTERVAL: Duration = Duration::from_secs(1);
/// Time that a joining member keeps trying to fetch the member list.
pub const JOIN_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause between its attempts.
pub const JOIN_PAUSE: Duration = Duration::from_millis(200);
/// Time that a joining member keeps trying to resolve host names in peer URLs. etcd's value.
pub const JOIN_RESOLVE_TIME: Duration = Duration::from_secs(30);
/// Pause between its attempts. etcd's value.
pub const JOIN_RESOLVE_PAUSE: Duration = Duration::from_secs(1);
/// Largest client request; larger ones fail with `etcdserver: request is too large`. etcd's
/// default.
pub const MAX_REQUEST_BYTES: usize = 1_572_864;
/// Allowance for framing and field headers on top of a request.
pub const REQUEST_OVERHEAD_BYTES: usize = 512 * 1024;
/// Operations or comparisons per transaction. etcd's default.
pub const MAX_TXN_OPS: usize = 128;
/// Interval of progress notifications to an idle watcher with `progress_notify`. etcd's default.
pub const WATCH_PROGRESS_INTERVAL: Duration = Duration::from_secs(600);
/// Time without a leader after which a watch stream with `hasleader` ends.
pub const LEADERLESS_WATCH_GRACE: Duration = Duration::from_secs(3);
/// Longest lease; longer ones fail with `etcdserver: too large lease TTL`. etcd's limit.
pub const LEASE_TTL_MAX_S: i64 = 9_000_000_000;
/// Shortest lease; shorter ones are extended to it. etcd's value at its default election timeout.
pub const LEASE_TTL_MIN_S: i64 = 2;

/// Interval of keep-alive probes on an idle client connection.
pub const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(30);
/// Time without an answer to a probe after which the connection is closed.
pub const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(20);
/// Time for the first call on a client connection, which is then closed with GOAWAY; clients
/// reconnect on demand.
pub const FIRST_CALL_TIMEOUT: Duration = Duration::from_secs(300);
/// HTTP/2 flow control windows for data from clients.
pub const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;
pub const STREAM_WINDOW_BYTES: u32 = 4 << 20;
/// Small frames of a client's connection that are gathered into one write.
pub(crate) const CORKED_BYTES_MAX: usize = 16 << 10;

/// Largest value in a bbolt file, in bytes of its pages; a file with a larger one is rejected as
/// corrupt.
pub const BOLT_PAGE_BYTES_MAX: u64 = 1 << 30;
/// Deepest tree in a bbolt file; a deeper one is rejected as corrupt. Twenty levels hold more keys
/// than any disk.
pub const BOLT_DEPTH_MAX: usize = 64;
/// Bytes per write batch when a snapshot is restored.
pub const IMPORT_BATCH_BYTES: usize = 1 << 20;
/// RocksDB's write buffer while a snapshot is restored.
pub const RESTORE_BUFFER_BYTES: usize = 16 << 20;
/// Payload per message of a snapshot stream. etcd's value.
pub const SNAPSHOT_BLOB_BYTES: usize = 32 << 10;
/// Messages of a snapshot stream queued for the client; above it, the reading thread blocks.
pub const SNAPSHOT_BLOBS_WAITING: usize = 8;
/// TTL, in seconds, of the lease created for a lock or campaign without one. etcd's value.
pub const SESSION_TTL_S: i64 = 60;
/// Keys in the first part of a streamed range; later parts are filled up to the largest request.
/// etcd's value.
pub const RANGE_PART_KEYS_FIRST: usize = 10;
/// Most keys in any part of a streamed range.
pub const RANGE_PART_KEYS_MAX: usize = 10_000;
/// Timeout of a TLS handshake, and of the first byte, which tells TLS from plain text.
pub const TLS_HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Client versions with a metric of their own; clients choose the string, so the rest are counted
/// together.
pub const CLIENT_VERSIONS_MAX: usize = 64;
/// Apply time above which a command is logged. etcd's default.
pub const WARN_APPLY: Duration = Duration::from_millis(100);
/// Duration above which a unary request is logged. etcd's default.
pub const WARN_UNARY: Duration = Duration::from_millis(300);
/// Simple tokens kept per member; above it, the least recently used is evicted and its client
/// authenticates again.
pub const AUTH_TOKENS_MAX: usize = 100_000;
/// Time that a member waits to apply the entry that assigned a token before it rejects the token.
pub const AUTH_TOKEN_WAIT: Duration = Duration::from_secs(5);
/// Largest lag, in entries, for which a member waits; a token from further ahead is invalid.
pub const AUTH_TOKEN_AHEAD_MAX: u64 = LOG_KEEP_ENTRIES;
/// Concurrent bcrypt operations, each of which takes tens of milliseconds of CPU time.
pub const PASSWORDS_RUNNING: usize = 2;
/// Running and queued bcrypt operations; more fail with `etcdserver: too many requests`.
pub const PASSWORDS_WAITING: usize = 1024;
/// Longest password. bcrypt would ignore the rest, so Go's implementation rejects longer ones too.
pub const PASSWORD_BYTES_MAX: usize = 72;
/// Retries of a login during which users or roles change.
pub const AUTHENTICATE_RETRIES: usize = 8;
/// Size reported for a store without keys. Monitoring takes 0 for a member that does not answer.
pub const EMPTY_STORE_BYTES: u64 = 1024;
/// Default space quota. etcd's default.
pub const QUOTA_BYTES: u64 = 2 << 30;
/// On a small disk, the default is this share of it: room for the old state and a snapshot, each
/// with its garbage.
pub(crate) const QUOTA_DISK_DIVISOR: u64 = 3;
/// Set aside before that, for the log, a snapshot's reserve and a server's ballast.
pub(crate) const QUOTA_DISK_OVERHEAD_BYTES: u64 = 192 << 20;
/// The least share, so that a store on a disk of hardly more than that overhead is still usable.
pub(crate) const QUOTA_TINY_DISK_DIVISOR: u64 = 8;
/// Quota above which a warning is logged: the size that `kontiki bench size` has tested.
pub const QUOTA_BYTES_SUGGESTED: i64 = 32 << 30;
/// Interval at which a member notes its size, and looks for its largest prefixes.
pub(crate) const USAGE_INTERVAL: Duration = Duration::from_secs(10);
/// Least idle time between two such walks of the index, as a multiple of the last one's duration.
pub(crate) const USAGE_IDLE_FACTOR: u32 = 200;
/// The time over which growth is reported.
pub(crate) const GROWTH_WINDOW: Duration = Duration::from_secs(3600);
/// Prefixes that are reported. Smaller and longer ones than the next two limits never are.
pub(crate) const PREFIXES_SHOWN: usize = 6;
pub(crate) const PREFIX_BYTES_MIN: u64 = 1 << 20;
pub(crate) const PREFIX_LENGTH_MAX: usize = 80;
/// Interval at which a member checks its size against its quota.
pub const QUOTA_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Delay of the corruption check after a compaction. etcd's default.
pub const COMPACT_HASH_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// Interval of the corruption check if none is configured.
pub const BACKGROUND_CHECK_INTERVAL: Duration = Duration::from_secs(600);
/// Least idle time between two such checks, as a multiple of the last one's duration.
pub const CHECK_IDLE_FACTOR: u32 = 20;
/// Interval at which the leader checks whether a corruption check is due.
pub const CHECK_TICK: Duration = Duration::from_secs(1);
/// A longer log of etcd is not that of a restore.
pub const RESTORED_LOG_BYTES_MAX: u64 = 1 << 20;
/// Hashes at the revisions of past compactions that are kept for HashKV. etcd's value.
pub const COMPACTION_HASHES_KEPT: usize = 10;
/// Records hashed per slice of a corruption check.
pub const DIGEST_SLICE_RECORDS: usize = 500;
/// Pause after a slice, as a multiple of the slice's duration.
pub const DIGEST_REST_FACTOR: u32 = 3;
/// Timeout for a member's hash; without it, the member is left out of the check.
pub const DIGEST_TIMEOUT: Duration = Duration::from_secs(600);
/// Interval at which the leader polls its members' versions. etcd's default.
pub const VERSION_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Timeout of such a call.
pub const VERSION_CALL_TIMEOUT: Duration = Duration::from_secs(1);
/// Idle time after which a copy of the state for another member is deleted at the next sweep.
pub const FETCH_IDLE: Duration = Duration::from_secs(120);
/// Time for a member's log to reach the copy of the state that it has fetched; then it fetches anew.
pub(crate) const REBUILD_CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);
/// Pause between attempts to rebuild the state from another member.
pub const REBUILD_PAUSE: Duration = Duration::from_secs(1);
/// Between two warnings about slow requests. The next one counts those in between.
pub const SLOW_REQUEST_WARNING_INTERVAL: Duration = Duration::from_secs(30);
/// Removed records, as a share of the state, after which a member defragments by itself.
pub(crate) const GARBAGE_PERCENT: u64 = 25;
/// The same for a small state.
pub(crate) const GARBAGE_BYTES_MIN: u64 = 4 << 20;
/// Longest wait of a defragmentation for the running compaction.
pub const DEFRAGMENT_WAIT: Duration = Duration::from_secs(30);

/// Recent values in memory. Older ones are read from disk.
pub const CACHE_BYTES: usize = 16 << 20;
/// The same beside a control plane, whose watch cache has the objects already.
pub const EMBEDDED_CACHE_BYTES: usize = 4 << 20;
