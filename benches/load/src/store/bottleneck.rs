//! Names what writes most likely wait for: the disk's sync, the round trip, or the CPU.
//!
//! A write needs one round trip and one sync, and the members measure both. CPU gets no more of the
//! rest than the time for which they and the client ran. What is left after that is unexplained.

use serde::Serialize;

use crate::open_loop::CLIENT_CORES_MAX;
use crate::units::time;

/// Under load, a write waits for half of the sync that is under way, and then for its own.
const SYNCS_UNDER_LOAD: f64 = 1.5;

/// What the overview has measured about writes. Times are medians.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Evidence {
    /// The latency of a single client's writes.
    pub write_us: f64,
    /// The latency of writes while many clients send them.
    pub loaded_write_us: f64,
    /// The time of a sync. It is `None` if no member serves its metrics.
    pub sync_us: Option<f64>,
    pub loaded_sync_us: Option<f64>,
    /// The round trips from the client to a member, and from there to a quorum.
    pub round_trip_us: f64,
    /// The CPU time of a single client's write, in all members and in the client. Not all of it
    /// delays the response.
    pub cpu_us: f64,
    /// The cores that the writes of many clients take in the members.
    pub loaded_member_cores: f64,
    /// The busy share of this machine's cores under load, or `None` if the members are elsewhere.
    pub machine_busy: Option<f64>,
    /// The cores that the load generator takes under load.
    pub client_cores: Option<f64>,
    /// Whether the members' directory is a tmpfs.
    pub is_in_memory: bool,
}

#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Bottleneck {
    latency: Cause,
    throughput: Cause,
    /// The parts of a single client's write.
    parts_us: Option<Parts>,
    #[serde(flatten)]
    evidence: Evidence,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
enum Cause {
    Sync,
    RoundTrip,
    Cpu,
    LoadGenerator,
    Unknown,
}

/// The parts of a write's latency, in microseconds.
#[derive(Clone, Copy, Debug, Serialize)]
struct Parts {
    sync: f64,
    round_trip: f64,
    cpu: f64,
    unexplained: f64,
}

impl Parts {
    /// Divides the `whole` latency. The measured times are estimates, and are cut to fit into it.
    fn of(whole: f64, sync: f64, round_trip: f64, cpu: f64) -> Self {
        let round_trip = round_trip.min(whole);
        let sync = sync.min(whole - round_trip);
        let rest = whole - round_trip - sync;
        let cpu = cpu.min(rest);
        Self {
            sync,
            round_trip,
            cpu,
            unexplained: rest - cpu,
        }
    }

    fn largest(&self) -> Cause {
        let parts = [
            (self.cpu, Cause::Cpu),
            (self.sync, Cause::Sync),
            (self.round_trip, Cause::RoundTrip),
            (self.unexplained, Cause::Unknown),
        ];
        let largest = parts
            .into_iter()
            .max_by(|one, other| one.0.total_cmp(&other.0));
        largest.map_or(Cause::Unknown, |(_, cause)| cause)
    }

    /// Leaves out the parts that nothing is left for: no write takes no CPU time.
    fn text(&self) -> String {
        let parts = [
            (self.sync, "on the sync"),
            (self.round_trip, "on the round trip"),
            (self.cpu, "at most on CPU"),
            (self.unexplained, "that the benchmark cannot explain"),
        ];
        let shown = parts.iter().filter(|(micros, _)| *micros >= 1.0);
        let texts: Vec<String> = shown
            .map(|(micros, what)| format!("{} {what}", time(*micros)))
            .collect();
        texts.join(", ")
    }
}

impl Evidence {
    fn parts(&self) -> Option<Parts> {
        Some(Parts::of(
            self.write_us,
            self.sync_us?,
            self.round_trip_us,
            self.cpu_us,
        ))
    }

    fn loaded_parts(&self) -> Option<Parts> {
        let sync = SYNCS_UNDER_LOAD * self.loaded_sync_us?;
        // A write also waits while the cores work on the other writes.
        let cores = self.loaded_member_cores + self.client_cores.unwrap_or(0.0);
        Some(Parts::of(
            self.loaded_write_us,
            sync,
            self.round_trip_us,
            cores * self.loaded_write_us,
        ))
    }
}

impl Bottleneck {
    pub(super) fn of(evidence: Evidence) -> Self {
        let largest = |parts: Option<Parts>| parts.map_or(Cause::Unknown, |parts| parts.largest());
        let throughput = match evidence.client_cores {
            Some(cores) if cores > CLIENT_CORES_MAX => Cause::LoadGenerator,
            _ => largest(evidence.loaded_parts()),
        };

        Self {
            latency: largest(evidence.parts()),
            throughput,
            parts_us: evidence.parts(),
            evidence,
        }
    }

    pub(super) fn lines(&self) -> Vec<String> {
        let evidence = &self.evidence;
        let latency = match self.parts_us {
            Some(parts) => format!(
                "Likely bottleneck of latency: {}. A write spends {}.",
                self.latency.name(),
                parts.text()
            ),
            None => {
                "The bottleneck is unknown: no endpoint serves the store's /metrics.".to_owned()
            }
        };

        let mut lines = vec![latency];
        if let Some(reason) = self.reason_for_throughput() {
            let name = self.throughput.name();
            lines.push(format!("Likely bottleneck of throughput: {name}. {reason}"));
        }
        if evidence.is_in_memory {
            lines.push("The members' directory is a tmpfs, where a sync is free: --dir names one on a disk.".to_owned());
        }
        lines
    }

    fn reason_for_throughput(&self) -> Option<String> {
        let evidence = &self.evidence;
        let whole = time(evidence.loaded_write_us);
        Some(match (self.throughput, evidence.machine_busy) {
            (Cause::Unknown, _) => format!(
                "Sync, round trip and CPU leave {} of a write's {whole} unexplained.",
                time(evidence.loaded_parts()?.unexplained)
            ),
            (Cause::LoadGenerator, _) => {
                "It uses a whole core, so the cluster can do more.".to_owned()
            }
            (Cause::Sync, _) => {
                format!(
                    "Syncs take {} of a write's {whole}.",
                    time(evidence.loaded_parts()?.sync)
                )
            }
            (Cause::RoundTrip, _) => "More clients would get more writes.".to_owned(),
            (Cause::Cpu, Some(busy)) => format!(
                "The writes took {:.1} cores in the members, and this machine was {:.0} % busy.",
                evidence.loaded_member_cores,
                busy * 100.0
            ),
            (Cause::Cpu, None) => format!(
                "The writes took {:.1} cores in the members.",
                evidence.loaded_member_cores
            ),
        })
    }
}

impl Cause {
    fn name(self) -> &'static str {
        match self {
            Self::Sync => "the disk's sync",
            Self::RoundTrip => "the round trip",
            Self::Cpu => "CPU",
            Self::LoadGenerator => "the benchmark's client",
            Self::Unknown => "unknown",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Times are in milliseconds.
    fn evidence([write, loaded_write]: [f64; 2], sync: f64, round_trip: f64) -> Evidence {
        Evidence {
            write_us: write * 1e3,
            loaded_write_us: loaded_write * 1e3,
            sync_us: Some(sync * 1e3),
            loaded_sync_us: Some(sync * 1e3),
            round_trip_us: round_trip * 1e3,
            cpu_us: 1000.0,
            loaded_member_cores: 1.5,
            machine_busy: Some(0.97),
            client_cores: Some(0.3),
            is_in_memory: false,
        }
    }

    fn causes(evidence: Evidence) -> [Cause; 2] {
        let found = Bottleneck::of(evidence);
        [found.latency, found.throughput]
    }

    #[test]
    fn the_largest_part_of_a_write_is_its_bottleneck() {
        for (seen, expected) in [
            (evidence([9.0, 16.0], 8.0, 0.2), [Cause::Sync, Cause::Sync]),
            (
                evidence([104.0, 106.0], 0.3, 101.0),
                [Cause::RoundTrip, Cause::RoundTrip],
            ),
            (evidence([0.6, 5.0], 0.1, 0.1), [Cause::Cpu, Cause::Cpu]),
            (evidence([1.5, 9.0], 1.0, 0.1), [Cause::Sync, Cause::Cpu]),
        ] {
            assert_eq!(causes(seen), expected, "{seen:?}");
        }
    }

    #[test]
    fn a_wait_that_nothing_explains_is_not_given_to_the_cpu() {
        let seen = Evidence {
            cpu_us: 1280.0,
            loaded_member_cores: 0.1,
            client_cores: Some(0.05),
            ..evidence([128.0, 130.0], 0.3, 0.2)
        };

        assert_eq!(causes(seen), [Cause::Unknown; 2]);
        let line = &Bottleneck::of(seen).lines()[0];
        assert!(
            line.ends_with("1.28 ms at most on CPU, 126 ms that the benchmark cannot explain."),
            "{line}"
        );
    }

    #[test]
    fn a_part_that_nothing_is_left_for_is_not_printed() {
        let line = &Bottleneck::of(evidence([9.0, 16.0], 9.5, 0.2)).lines()[0];

        assert!(!line.contains("CPU"), "{line}");
    }

    #[test]
    fn a_saturated_client_is_not_blamed_on_the_cluster() {
        let seen = Evidence {
            client_cores: Some(0.98),
            ..evidence([0.6, 5.0], 0.1, 0.1)
        };

        assert_eq!(causes(seen), [Cause::Cpu, Cause::LoadGenerator]);
    }

    #[test]
    fn without_metrics_nothing_is_guessed() {
        let seen = Evidence {
            sync_us: None,
            loaded_sync_us: None,
            ..evidence([9.0, 16.0], 0.0, 0.0)
        };

        assert_eq!(causes(seen), [Cause::Unknown; 2]);
        assert_eq!(Bottleneck::of(seen).lines().len(), 1);
    }
}
