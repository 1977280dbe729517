//! The load on the cluster, and how much of it the store and this process can hold.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde::Serialize;

use super::members::Members;
use crate::units::quantity;

const RATE_DEFAULT: u32 = 50;
/// With fewer, the time between two requests would count as a gap.
const RATE_MIN: i64 = 10;
const RATE_MAX: i64 = 100_000;
/// A little less than the largest request that a store takes by default.
const VALUE_BYTES_MAX: i64 = 1_500_000;
/// The history keeps every write with its read and its events, in about a kilobyte.
const WRITES_MAX: f64 = 20e6;

#[derive(clap::Args, Clone, Copy, Debug, Serialize)]
#[group(skip)]
pub(super) struct Load {
    /// Writes per second through each member, and as many reads. They start regardless of
    /// responses.
    #[arg(long, value_name = "PER_SECOND", default_value_t = RATE_DEFAULT, value_parser = clap::value_parser!(u32).range(RATE_MIN..=RATE_MAX))]
    pub rate: u32,
    /// Size of values in bytes [default: a few digits].
    #[arg(long, value_name = "BYTES", value_parser = clap::value_parser!(u32).range(..=VALUE_BYTES_MAX))]
    pub value_size: Option<u32>,
}

impl Default for Load {
    fn default() -> Self {
        Self {
            rate: RATE_DEFAULT,
            value_size: None,
        }
    }
}

impl Load {
    pub(super) fn exceeds_default(self) -> bool {
        self.rate > RATE_DEFAULT || self.value_size.is_some()
    }

    /// Between the writes through one member, and between its reads. Gaps are accurate to this.
    pub(super) fn interval(self) -> Duration {
        Duration::from_secs(1) / self.rate
    }

    pub(super) fn value_bytes(self) -> usize {
        self.value_size.unwrap_or_default() as usize
    }

    /// The store keeps every value until somebody compacts it, which the benchmark must not do.
    pub(super) fn ensure_fits(self, members: &Members, duration: Duration) -> Result<()> {
        let writes = f64::from(self.rate) * members.endpoints.len() as f64 * duration.as_secs_f64();
        ensure!(
            writes <= WRITES_MAX,
            "this run would make {} writes, and the checker takes {}: lower --rate or --duration",
            quantity(writes, ""),
            quantity(WRITES_MAX, "")
        );

        let bytes = writes * self.value_bytes() as f64;
        for endpoint in &members.endpoints {
            let room = endpoint.room.allowed_bytes() as f64;
            ensure!(
                bytes <= room,
                "this run would write {}, and half of what the quota of {} leaves is {}: lower \
                 --value-size, --rate or --duration",
                quantity(bytes, "B"),
                members.name(endpoint.id),
                quantity(room, "B")
            );
        }
        Ok(())
    }
}

/// The size and the quota of a member's database before the run.
#[derive(Clone, Copy)]
pub(super) struct Room {
    pub used_bytes: i64,
    pub quota_bytes: i64,
}

impl Room {
    /// The other half stays for the cluster's own clients, and for the writes that are under way.
    fn allowed_bytes(self) -> i64 {
        self.quota_bytes.saturating_sub(self.used_bytes).max(0) / 2
    }

    pub(super) fn is_exceeded_by(self, used_bytes: i64) -> bool {
        used_bytes.saturating_sub(self.used_bytes) > self.allowed_bytes()
    }
}
