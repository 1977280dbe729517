//! Limits the rate of a member's link in one direction, with the kernel's token bucket filter.
//!
//! The filter shapes only what leaves a device. So what a member sends is shaped in its own
//! namespace, and what it receives at its port of the bridge.

use std::fmt;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result};
use serde::Deserialize;

use super::{Link, inside};
use crate::disk::output;
use crate::namespace::{self, Kind};

/// So much traffic passes at once. The kernel's timers cannot keep the rate with much less.
const BUCKET: Duration = Duration::from_millis(10);
/// Packets that would wait longer are dropped, as by a router.
const QUEUE: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Rate {
    pub mbit_per_s: u32,
}

impl Rate {
    pub(crate) fn bytes_in(self, time: Duration) -> usize {
        self.mbit_per_s as usize * time.as_micros() as usize / 8
    }
}

impl fmt::Display for Rate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} Mbit/s", self.mbit_per_s)
    }
}

/// Which packets of a member are throttled, those of its peers and of its clients alike.
#[derive(Clone, Copy)]
pub(crate) enum Packets {
    Sent,
    Received,
}

/// A limit that is in force. Use it from the thread that is in the bridge's namespace.
pub(crate) struct Throttle<'a> {
    link: &'a Link,
    packets: Packets,
}

/// What `tc` reports of a filter.
#[derive(Deserialize)]
struct Statistics {
    /// How often a packet had to wait.
    overlimits: u64,
}

/// # Errors
/// When `tc` is missing, or the kernel lacks the filter.
pub(crate) fn ensure_possible() -> Result<()> {
    let scratch = namespace::new(Kind::Network).context("cannot create a network namespace")?;
    let filter = filter(Rate { mbit_per_s: 2 });
    inside(scratch, || tc("add", "lo", &filter))?.map(drop)
}

impl<'a> Throttle<'a> {
    pub(crate) fn begin(link: &'a Link, packets: Packets, rate: Rate) -> Result<Self> {
        let throttle = Self { link, packets };
        throttle.tc("add", &filter(rate))?;
        Ok(throttle)
    }

    /// Returns whether it has delayed any packet.
    pub(crate) fn end(self) -> Result<bool> {
        let shown = self.tc("show", "root")?;
        self.tc("del", "root")?;

        let [filter]: [Statistics; 1] =
            serde_json::from_slice(&shown).context("cannot read the statistics of tc")?;
        Ok(filter.overlimits > 0)
    }

    fn tc(&self, verb: &str, arguments: &str) -> Result<Vec<u8>> {
        match self.packets {
            Packets::Sent => self.link.inside(|| Ok(tc(verb, "eth0", arguments)))?,
            Packets::Received => tc(verb, &self.link.port, arguments),
        }
    }
}

fn filter(rate: Rate) -> String {
    format!(
        "root tbf rate {}mbit burst {} latency {}ms",
        rate.mbit_per_s,
        rate.bytes_in(BUCKET),
        QUEUE.as_millis()
    )
}

fn tc(verb: &str, device: &str, arguments: &str) -> Result<Vec<u8>> {
    let words = format!("-statistics -json qdisc {verb} dev {device} {arguments}");
    output(Command::new("tc").args(words.split(' ')))
}
