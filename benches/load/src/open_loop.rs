//! Whether an open loop has kept its rate, and if not, whether the benchmark itself was too slow.

use serde::Serialize;

use crate::units::{grouped, quantity, time};

/// The clients of a load run on one thread, which is saturated from here on.
pub(crate) const CLIENT_CORES_MAX: f64 = 0.85;
/// A lag of this share of the latency spoils the measurement.
const LAG_SHARE_MAX: f64 = 0.5;

#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct OpenLoop {
    /// The operations per second that were asked for.
    pub rate: u32,
    /// Whether the operations were sent in about the time that was planned for them.
    pub kept_rate: bool,
    /// Operations that were given up. They count with the time that they had waited by then.
    pub unsent: u64,
    /// The 99th percentile of how late the clients' thread was.
    pub generator_lag_us: u64,
    /// The share of a core that this thread took.
    pub generator_cores: f64,
}

impl OpenLoop {
    /// Says why a p99 of `p99_us` may be the benchmark's own fault, if it may.
    pub(crate) fn own_fault(&self, p99_us: u64) -> Option<String> {
        let lag_us = self.generator_lag_us as f64;
        if self.generator_cores > CLIENT_CORES_MAX {
            Some("the benchmark's client could not keep the rate: it took a whole core".to_owned())
        } else if lag_us > LAG_SHARE_MAX * p99_us as f64 {
            let lag = time(lag_us);
            Some(format!(
                "the benchmark's client could not keep the rate: it ran {lag} late"
            ))
        } else {
            None
        }
    }

    /// Says how a run with this p99 has fallen short of its rate, if it has.
    pub(crate) fn shortfall(&self, p99_us: u64) -> Option<String> {
        self.own_fault(p99_us).or_else(|| {
            let rate = quantity(self.rate.into(), "/s");
            let unsent = match self.unsent {
                0 => String::new(),
                count => format!(", and {} operations were never sent", grouped(count as f64)),
            };
            (!self.kept_rate).then(|| {
                format!("fell behind {rate}: all clients were waiting for responses{unsent}")
            })
        })
    }
}
