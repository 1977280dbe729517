//! How often a node renews its Lease, so that heartbeats do not become the main load of a large
//! cluster.
//!
//! The leading server chooses a [`Pace`] by the number of nodes, and the answer to each renewal
//! announces it in the header [`PACE_HEADER`]. A node states in its Lease which pace it keeps until
//! its next renewal, and is judged by that alone. So a node that has not heard the announcement, or
//! does not follow it, is as safe as one that does.

use std::time::Duration;

/// Seconds between renewals that the leading server asks for. Without it, nodes keep
/// [`Pace::FASTEST`].
pub const PACE_HEADER: &str = "kontiki-renew-seconds";

/// Seconds between renewals, and the number of nodes above which they apply. Up to 1,000 nodes,
/// this keeps the renewals at 100 a second. The last step is the kubelet's.
const STEPS: [(u8, usize); 4] = [(1, 0), (2, 100), (5, 200), (10, 500)];
/// A Lease lasts for this many intervals.
const RENEWALS_PER_DURATION: u32 = 4;

/// Ordered from fast to slow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Pace {
    interval_s: u8,
}

impl Pace {
    pub const FASTEST: Self = Self {
        interval_s: STEPS[0].0,
    };
    pub const SLOWEST: Self = Self {
        interval_s: STEPS[STEPS.len() - 1].0,
    };

    /// What an agent states when it is stopped, so that its node stays ready through a restart.
    pub const RESTARTING: Self = Self { interval_s: 3 };

    /// Reads a header or an annotation. Its author cannot ask for more than [`Self::SLOWEST`].
    pub fn parse(text: &str) -> Option<Self> {
        let interval_s = text.parse::<u8>().ok()?;
        Some(Self { interval_s }.clamp(Self::FASTEST, Self::SLOWEST))
    }

    /// The pace that follows this one in a cluster of this size. A step is left only a fifth below
    /// where it is entered, so that a node that comes and goes does not change it.
    #[must_use]
    pub fn for_nodes(self, nodes: usize) -> Self {
        let applies = |(interval_s, above): &(u8, usize)| {
            nodes
                > if *interval_s <= self.interval_s {
                    above * 4 / 5
                } else {
                    *above
                }
        };
        STEPS
            .into_iter()
            .rfind(applies)
            .map_or(Self::FASTEST, |(interval_s, _)| Self { interval_s })
    }

    pub fn interval(self) -> Duration {
        Duration::from_secs(self.interval_s.into())
    }

    /// How long the Lease lasts, and how long the node may be silent.
    pub fn duration(self) -> Duration {
        self.interval() * RENEWALS_PER_DURATION
    }
}

impl Default for Pace {
    fn default() -> Self {
        Self::FASTEST
    }
}

impl std::fmt::Display for Pace {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.interval_s.fmt(formatter)
    }
}

/// A node's side of the rule.
#[derive(Clone, Copy, Debug, Default)]
pub struct Pacer {
    /// The pace that was stated in the last renewal that was answered.
    stated: Pace,
    announced: Pace,
}

impl Pacer {
    /// What the next renewal states.
    pub fn pace(self) -> Pace {
        self.announced
    }

    /// Takes the [`PACE_HEADER`] of the answer to a renewal, and returns the wait before the next
    /// one. `random` is between 0 and 1.
    pub fn answered(&mut self, header: Option<&str>, random: f64) -> Duration {
        let is_new = self.stated != self.announced;
        self.stated = self.announced;
        self.announced = header.and_then(Pace::parse).unwrap_or_default();

        // A slower pace has to be stated first. A faster one applies at once, because the new
        // leader may be of a release that knows no other.
        let pace = self.stated.min(self.announced);
        if pace == Pace::FASTEST {
            return pace.interval();
        }

        // All nodes take a step within one old interval, and have to spread over the new one.
        let jitter = if is_new { random } else { random / 10.0 };
        pace.interval().mul_f64(1.0 - jitter)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pace_follows_the_number_of_nodes_with_hysteresis() {
        let sizes = [
            (0, 1),
            (100, 1),
            (101, 2),
            (81, 2),
            (80, 1),
            (201, 5),
            (5000, 10),
            (401, 10),
            (400, 5),
            (3, 1),
        ];
        let mut pace = Pace::FASTEST;
        for (nodes, interval_s) in sizes {
            pace = pace.for_nodes(nodes);
            assert_eq!(pace.interval().as_secs(), interval_s, "{nodes} nodes");
        }
    }

    #[test]
    fn a_node_slows_down_only_after_it_has_said_so_and_speeds_up_at_once() {
        // What the renewal states, what its answer announces, and the wait in milliseconds.
        let renewals = [
            (1, None, 1000),
            (1, Some("10"), 1000),
            (10, Some("10"), 5000),
            (10, Some("200"), 9500),
            (10, None, 1000),
            (1, Some("soon"), 1000),
            (1, Some("0"), 1000),
        ];
        let mut pacer = Pacer::default();
        for (stated_s, header, wait_ms) in renewals {
            assert_eq!(pacer.pace().interval().as_secs(), stated_s);
            assert_eq!(
                pacer.answered(header, 0.5).as_millis(),
                wait_ms,
                "{header:?}"
            );
        }
    }
}
