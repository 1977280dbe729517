//! The settings that say how much of each resource must stay available, in the syntax of the
//! kubelet's `--eviction-hard`.

use std::str::FromStr;

use super::pressure::Pressure;
use crate::spec::quantity::{binary, decimal, units};

/// The kubelet's defaults.
pub const DEFAULT: &str = "memory.available<100Mi,nodefs.available<10%,nodefs.inodesFree<5%,imagefs.available<15%,imagefs.inodesFree<5%";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Signal {
    Memory,
    NodeDisk,
    NodeInodes,
    ImageDisk,
    ImageInodes,
    Pids,
}

/// What a signal is about, in the order in which shortages are dealt with.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Resource {
    Memory,
    Disk,
    Inodes,
    Pids,
}

impl Signal {
    const ALL: [(&'static str, Self); 6] = [
        ("memory.available", Self::Memory),
        ("nodefs.available", Self::NodeDisk),
        ("nodefs.inodesFree", Self::NodeInodes),
        ("imagefs.available", Self::ImageDisk),
        ("imagefs.inodesFree", Self::ImageInodes),
        ("pid.available", Self::Pids),
    ];

    pub fn resource(self) -> Resource {
        match self {
            Self::Memory => Resource::Memory,
            Self::NodeDisk | Self::ImageDisk => Resource::Disk,
            Self::NodeInodes | Self::ImageInodes => Resource::Inodes,
            Self::Pids => Resource::Pids,
        }
    }
}

impl Resource {
    /// The name in messages.
    pub fn name(self) -> &'static str {
        match self {
            Self::Memory => "memory",
            Self::Disk => "ephemeral-storage",
            Self::Inodes => "inodes",
            Self::Pids => "pids",
        }
    }

    /// The name of its first signal.
    pub(crate) fn signal_name(self) -> &'static str {
        Signal::ALL
            .into_iter()
            .find(|(_, signal)| signal.resource() == self)
            .map_or("", |(name, _)| name)
    }

    pub fn pressure(self) -> Pressure {
        match self {
            Self::Memory => Pressure::Memory,
            Self::Disk | Self::Inodes => Pressure::Disk,
            Self::Pids => Pressure::Pid,
        }
    }

    /// An amount of the resource, as a quantity.
    pub fn quantity(self, amount: u64) -> String {
        match self {
            Self::Memory | Self::Disk => binary(amount),
            Self::Inodes | Self::Pids => decimal(amount),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Amount {
    Units(u64),
    /// A share of the capacity.
    Percent(f64),
}

impl Amount {
    fn of(self, capacity: u64) -> u64 {
        match self {
            Self::Units(units) => units,
            Self::Percent(percent) => (capacity as f64 * percent / 100.0) as u64,
        }
    }
}

/// What the node has left of a resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Observation {
    pub signal: Signal,
    pub available: u64,
    pub capacity: u64,
}

/// Less is available than there must be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Shortage {
    pub resource: Resource,
    pub threshold: u64,
    pub available: u64,
}

impl Shortage {
    pub(crate) fn deficit(&self) -> u64 {
        self.threshold.saturating_sub(self.available)
    }
}

/// How much of each resource must stay available.
#[derive(Debug, Clone, PartialEq)]
pub struct Thresholds(Vec<(Signal, Amount)>);

impl Default for Thresholds {
    fn default() -> Self {
        DEFAULT.parse().expect("invariant: the defaults are valid")
    }
}

impl Thresholds {
    /// How much of `capacity` can be used before there is a shortage.
    pub fn usable(&self, signal: Signal, capacity: i64) -> i64 {
        let of_signal = self.0.iter().filter(|(threshold, _)| *threshold == signal);
        let reserved = of_signal
            .map(|(_, amount)| amount.of(capacity.unsigned_abs()))
            .max()
            .unwrap_or(0);
        capacity.saturating_sub_unsigned(reserved).max(0)
    }

    /// The shortages, most urgent first. There may be several observations of one signal.
    pub fn shortages(&self, observations: &[Observation]) -> Vec<Shortage> {
        let compare = |observed: &Observation| {
            let Observation {
                signal,
                available,
                capacity,
            } = *observed;
            let of_signal = self
                .0
                .iter()
                .filter(move |(threshold, _)| *threshold == signal);
            let shortage = move |(_, amount): &(Signal, Amount)| Shortage {
                resource: signal.resource(),
                threshold: amount.of(capacity),
                available,
            };
            of_signal
                .map(shortage)
                .filter(|shortage| shortage.available < shortage.threshold)
        };

        let mut shortages: Vec<Shortage> = observations.iter().flat_map(compare).collect();
        shortages.sort_by_key(|shortage| shortage.resource);
        shortages
    }
}

impl FromStr for Thresholds {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut thresholds = Vec::new();
        for statement in text
            .split(',')
            .map(str::trim)
            .filter(|statement| !statement.is_empty())
        {
            let (name, amount) = statement.split_once('<').ok_or_else(|| {
                format!(
                    "{statement:?} must have the form SIGNAL<AMOUNT, such as memory.available<100Mi"
                )
            })?;

            let known = Signal::ALL.iter().find(|(known, _)| *known == name.trim());
            let (_, signal) = known.ok_or_else(|| {
                let names = Signal::ALL.map(|(name, _)| name).join(", ");
                format!("unsupported eviction signal {name:?}: use one of {names}")
            })?;
            if thresholds.iter().any(|(other, _)| other == signal) {
                return Err(format!("there are two thresholds for {name}"));
            }

            // As upstream, these switch a signal off.
            if !matches!(amount.trim(), "0%" | "100%") {
                thresholds.push((*signal, parse_amount(name, amount.trim())?));
            }
        }
        Ok(Self(thresholds))
    }
}

fn parse_amount(name: &str, text: &str) -> Result<Amount, String> {
    if let Some(number) = text.strip_suffix('%') {
        let percent = number
            .parse::<f64>()
            .ok()
            .filter(|percent| (0.0..=100.0).contains(percent));
        let percent =
            percent.ok_or_else(|| format!("{name}: {text:?} is not between 0% and 100%"))?;
        return Ok(Amount::Percent(percent));
    }

    let amount = units(text)
        .ok_or_else(|| format!("{name}: {text:?} is neither a quantity nor a percentage"))?;
    let amount = u64::try_from(amount).ok().filter(|amount| *amount > 0);
    amount
        .map(Amount::Units)
        .ok_or_else(|| format!("{name}: {text:?} must be positive"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn observe(signal: Signal, available: u64, capacity: u64) -> Observation {
        Observation {
            signal,
            available,
            capacity,
        }
    }

    #[test]
    fn settings_are_parsed_as_by_the_kubelet() {
        let parsed: Thresholds = "memory.available<1Gi, nodefs.available<2.5%,imagefs.available<0%"
            .parse()
            .unwrap();
        let expected = [
            (Signal::Memory, Amount::Units(1 << 30)),
            (Signal::NodeDisk, Amount::Percent(2.5)),
        ];
        assert_eq!(parsed.0, expected);
        assert_eq!("".parse(), Ok(Thresholds(Vec::new())));
        assert_eq!(Thresholds::default().0.len(), 5);
    }

    #[test]
    fn wrong_settings_are_explained() {
        let cases = [
            ("memory.available=1Gi", "must have the form SIGNAL<AMOUNT"),
            (
                "memory.free<1Gi",
                "unsupported eviction signal \"memory.free\"",
            ),
            ("memory.available<0", "must be positive"),
            ("memory.available<-1", "must be positive"),
            (
                "memory.available<much",
                "neither a quantity nor a percentage",
            ),
            ("nodefs.available<101%", "is not between 0% and 100%"),
            (
                "pid.available<1,pid.available<2",
                "two thresholds for pid.available",
            ),
        ];
        for (text, expected) in cases {
            let error = text.parse::<Thresholds>().unwrap_err();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }

    #[test]
    fn shortages_are_found_and_ordered() {
        let thresholds: Thresholds = "pid.available<10,nodefs.available<10%,memory.available<100"
            .parse()
            .unwrap();
        let short = |resource, threshold, available| Shortage {
            resource,
            threshold,
            available,
        };
        let cases = [
            (vec![observe(Signal::Memory, 100, 1000)], vec![]),
            (
                vec![observe(Signal::Memory, 99, 1000)],
                vec![short(Resource::Memory, 100, 99)],
            ),
            // The machine has enough memory, but not the cgroup with the pods.
            (
                vec![
                    observe(Signal::Memory, 500, 1000),
                    observe(Signal::Memory, 20, 200),
                ],
                vec![short(Resource::Memory, 100, 20)],
            ),
            (
                vec![
                    observe(Signal::Pids, 1, 100),
                    observe(Signal::NodeDisk, 9, 100),
                    observe(Signal::Memory, 0, 100),
                ],
                vec![
                    short(Resource::Memory, 100, 0),
                    short(Resource::Disk, 10, 9),
                    short(Resource::Pids, 10, 1),
                ],
            ),
            // Without a threshold, nothing is too little.
            (vec![observe(Signal::ImageDisk, 0, 100)], vec![]),
        ];
        for (observations, expected) in cases {
            assert_eq!(
                thresholds.shortages(&observations),
                expected,
                "{observations:?}"
            );
        }
    }
}
