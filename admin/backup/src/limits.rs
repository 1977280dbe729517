//! The limits of backups, and what happens at each.

use std::time::Duration;

/// A server without a scheduled backup takes its first one this long after its start, so a short
/// run takes none.
pub(crate) const FIRST_DELAY: Duration = Duration::from_secs(5 * 60);
/// A failed backup or upload is repeated after this time, or after the interval if that is shorter.
pub(crate) const RETRY_INTERVAL: Duration = Duration::from_secs(10 * 60);
/// The metric of the newest backup learns of a manual one within this time.
pub(crate) const METRIC_INTERVAL: Duration = Duration::from_secs(15);
/// How long a backup waits for a quorum to confirm that the member is up to date. Then it saves
/// what the member has.
pub(crate) const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);
/// A backup fails if the store sends nothing for this long. Before the first message, the store
/// reads all its data.
pub(crate) const SNAPSHOT_SILENCE_MAX: Duration = Duration::from_secs(10 * 60);
/// A backup fails if the keys change during this many snapshots in a row.
pub(crate) const ATTEMPTS_MAX: u32 = 5;
/// On the store's disk, a backup leaves this much free for the log, plus its own size for
/// compactions. Or it fails.
pub(crate) const DISK_RESERVE_BYTES: u64 = 128 << 20;
/// Free space is checked again after this many bytes.
pub(crate) const DISK_CHECK_BYTES: u64 = 16 << 20;
/// A starting server waits this long to learn whether its directory is on a network share. Each
/// backup asks again.
pub(crate) const SHARE_TIMEOUT: Duration = Duration::from_secs(2);
/// Commands show their progress for larger files.
pub(crate) const LARGE_BYTES: u64 = 4 << 20;
/// Size of all keys, encoded. More is refused.
pub(crate) const KEYS_BYTES_MAX: u64 = 16 << 20;

/// PBKDF2 with SHA-256, as OWASP advises. Tests take fewer, to save time.
pub(crate) const ITERATIONS: u32 = if cfg!(test) { 10 } else { 600_000 };
/// A file that asks for more is refused.
pub(crate) const ITERATIONS_MAX: u32 = 50_000_000;

/// Files go to and from S3 in parts of this size, one at a time. S3 takes 10,000 parts of at least
/// 5 MiB.
pub(crate) const S3_PART_BYTES: u64 = 8 << 20;
/// Time for one request to S3, with its response. Then it is retried.
pub(crate) const S3_REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
pub(crate) const S3_RETRIES_MAX: usize = 3;
/// So many headers of backups are fetched at a time.
pub(crate) const S3_HEADERS_AT_ONCE: usize = 16;
/// A larger response of S3 is an error.
pub(crate) const S3_RESPONSE_BYTES_MAX: usize = 32 << 20;
/// `backup save` names so many of the claims whose data it lacks, and counts the others.
pub(crate) const CLAIMS_NAMED_MAX: usize = 10;
/// `backup save` waits this long for the list of claims. The backup is complete by then.
pub(crate) const CLAIMS_TIMEOUT: Duration = Duration::from_secs(10);
