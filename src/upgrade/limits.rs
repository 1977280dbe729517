//! The limits of `kontiki upgrade`.

use std::time::Duration;

/// A larger package, or a larger program in it, is refused.
pub const PACKAGE_BYTES_MAX: u64 = 2 << 30;
/// The part of a package that one request carries. Node agents accept 2 MB.
pub const CHUNK_BYTES: usize = 1 << 20;
/// Machines that are asked, or get the package, at the same time. The others wait.
pub const MACHINES_AT_ONCE: usize = 8;
/// A download fails after more redirects, or after a longer silence.
pub const DOWNLOAD_REDIRECTS_MAX: usize = 10;
pub const DOWNLOAD_SILENCE_MAX: Duration = Duration::from_secs(60);
/// A download whose failure may pass is repeated after each of these pauses.
pub const DOWNLOAD_RETRY_PAUSES: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(2)];

/// A machine removes a staged program that no command has touched for this long.
pub const STAGED_AGE_MAX: Duration = Duration::from_secs(15 * 60);
pub const SWEEP_INTERVAL: Duration = Duration::from_secs(60);
/// The command stages a program again if the machine has waited longer for its turn.
pub const RESTAGE_AGE: Duration = Duration::from_secs(5 * 60);

/// A machine that takes longer to report its progress counts as down.
pub const PROGRESS_TIMEOUT: Duration = Duration::from_secs(5);
/// A node agent that takes longer for its self-test has not passed it.
pub const SELF_TEST_TIMEOUT: Duration = Duration::from_secs(15);
/// A request that moves or hashes a program fails if it takes longer.
pub const WORK_TIMEOUT: Duration = Duration::from_secs(240);
/// A new program that takes longer to describe itself is refused.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(30);
/// A guard that takes longer to start fails the trial before it has begun.
pub const GUARD_START_TIMEOUT: Duration = Duration::from_secs(30);

/// A cluster that stays unhealthy for this long is refused. An interrupted upgrade may have left a
/// machine in the middle of its restart.
pub const FIRST_HEALTH_TIMEOUT: Duration = Duration::from_secs(15);
/// How long the cluster must stay healthy with a new program. A node's Lease expires sooner.
pub const STEADY_DURATION: Duration = Duration::from_secs(5);
/// A program that reports a failed part for this long is given up before the timeout. So is one
/// that is unhealthy for this long while it is watched.
pub const FAILURE_DURATION_MAX: Duration = Duration::from_secs(10);
/// A member that is more entries behind has not caught up.
pub const MEMBER_LAG_MAX: u64 = 1000;

/// A program on trial that takes longer to make way for the installed program is killed.
pub const HAND_BACK_TIMEOUT: Duration = Duration::from_secs(30);
/// The guard starts a dead service itself unless a supervisor does so sooner.
pub const SUPERVISOR_TIMEOUT: Duration = Duration::from_secs(3);
/// An installation fails if another program holds dpkg's lock for longer.
pub const PACKAGE_LOCK_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// How long the command waits for a guard to finish, and for its service to answer again, unless
/// `--timeout` is longer.
pub const OUTCOME_TIMEOUT: Duration = Duration::from_secs(180);
