//! How busy this machine was with other work just before a run.
//!
//! The load average would not do: for minutes, it also has the benchmark that has just ended.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::measure::{self, MachineUsage};

/// The kernel counts in ticks of 10 ms.
const SAMPLE_TIME: Duration = Duration::from_millis(250);
/// An idle cluster on this machine stays below this share of the cores.
const BUSY_SHARE_MAX: f64 = 0.3;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct OtherWork {
    /// The share of all cores that was not idle, from 0 to 1.
    busy: f64,
    load_average: f64,
}

impl OtherWork {
    /// Blocks for [`SAMPLE_TIME`]. `None` without `/proc`.
    pub(super) fn sample() -> Option<Self> {
        let before = MachineUsage::now()?;
        std::thread::sleep(SAMPLE_TIME);
        Some(Self {
            busy: MachineUsage::now()?.busy_since(before),
            load_average: measure::load_average(),
        })
    }

    pub(super) fn warning(self) -> Option<String> {
        (self.busy > BUSY_SHARE_MAX).then(|| {
            format!(
                "this machine was {:.0} % busy before the run, with a load average of {:.1}: other \
                 work distorts times and comparisons",
                self.busy * 100.0,
                self.load_average
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_that_has_ended_is_no_reason_to_warn() {
        let warning = |busy, load_average| OtherWork { busy, load_average }.warning();

        assert_eq!(warning(0.05, 16.0), None);
        assert!(warning(0.9, 0.1).unwrap().contains("90 % busy"));
    }
}
