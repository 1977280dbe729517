//! The loads of `kontiki bench`, and how they are selected by name.

use std::fmt;
use std::fmt::Write as _;

use anyhow::{Result, bail};

use crate::fault::Fault;

/// A load and its default number of clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Load {
    pub kind: Kind,
    pub clients: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Put,
    /// A Kubernetes update: put if the key is unchanged, else get it.
    Txn,
    Get,
    GetSerializable,
    /// This many keys in one response.
    Range(u32),
    LeaseGrant,
    LeaseKeepAlive,
    /// The mix of requests in a Kubernetes cluster.
    Mixed,
    /// Puts of a single client while the load's clients watch. One in a hundred of them, but at
    /// least one, never reads.
    PutBesideSlowWatchers,
    /// Time from sending a put to its event, at each watcher.
    WatchLatency,
    /// Time from sending a put to its event at the last watcher.
    WatchFanOut,
    /// Time from opening a watch at an old revision to its last event, for all watchers at once.
    /// The history has 100 revisions per watcher.
    WatchResume,
    /// Puts of many new keys, once.
    Fill,
    /// Time from restarting a member to its first linearizable read.
    Restart,
    /// Puts at one rate after the other, and a watcher of all of them. It chooses its own clients.
    Sweep,
    /// Not a load: the effect of a leader failure on clients.
    Failover(Fault),
}

/// The names of groups of loads.
pub(crate) const OVERVIEW_NAME: &str = "overview";
pub(crate) const ALL_NAME: &str = "all";

const SWEEP_NAME: &str = "sweep";

/// What people call a load that has another name here.
const SYNONYMS: [(&str, &str); 3] = [("write", "put"), ("read", "get"), ("list", "range")];

/// Latency and throughput of writes, reads and watches.
pub(crate) const OVERVIEW: [Load; 6] = [
    Load::of(Kind::Put, 1),
    Load::of(Kind::Put, 64),
    Load::of(Kind::Get, 1),
    Load::of(Kind::Get, 64),
    Load::of(Kind::WatchLatency, 1),
    Load::of(Kind::WatchLatency, 100),
];

struct Named {
    name: &'static str,
    kind: Kind,
    clients: &'static [u32],
    about: &'static str,
}

const ALL: &[Named] = &[
    Named {
        name: "put",
        kind: Kind::Put,
        clients: &[1, 64, 256, 1000],
        about: "put a value under a random key",
    },
    Named {
        name: "txn",
        kind: Kind::Txn,
        clients: &[64],
        about: "update a key as Kubernetes does: put if the revision matches, else get",
    },
    Named {
        name: "get",
        kind: Kind::Get,
        clients: &[64],
        about: "linearizable get of a random key",
    },
    Named {
        name: "get-serializable",
        kind: Kind::GetSerializable,
        clients: &[64],
        about: "serializable get of a random key",
    },
    Named {
        name: "mixed",
        kind: Kind::Mixed,
        clients: &[64],
        about: "Kubernetes' mix: 60 % updates, 20 % gets, 10 % pages of 500, 10 % creations and deletions",
    },
    Named {
        name: "range-1k",
        kind: Kind::Range(1_000),
        clients: &[1],
        about: "a range of 1,000 keys",
    },
    Named {
        name: "range-100k",
        kind: Kind::Range(100_000),
        clients: &[1],
        about: "a range of 100,000 keys",
    },
    Named {
        name: "lease-grant",
        kind: Kind::LeaseGrant,
        clients: &[64],
        about: "grant a lease",
    },
    Named {
        name: "lease-keep-alive",
        kind: Kind::LeaseKeepAlive,
        clients: &[64],
        about: "renew a lease over an open stream",
    },
    Named {
        name: "watch-latency",
        kind: Kind::WatchLatency,
        clients: &[1, 100, 1000],
        about: "time from a put to its event, at every watcher",
    },
    Named {
        name: "watch-fan-out",
        kind: Kind::WatchFanOut,
        clients: &[10_000],
        about: "time from a put to its event at the last watcher, 100 watchers per stream",
    },
    Named {
        name: "watch-slow",
        kind: Kind::PutBesideSlowWatchers,
        clients: &[100],
        about: "puts of a single client beside this many watchers, 1 % of which never read",
    },
    Named {
        name: "watch-resume",
        kind: Kind::WatchResume,
        clients: &[1000],
        about: "time to catch up from an old revision, all watchers at once, 100 revisions per watcher",
    },
    Named {
        name: SWEEP_NAME,
        kind: Kind::Sweep,
        clients: &[1],
        about: "write and watch latency at rising rates of puts, and the highest rate that keeps --max-p99",
    },
    Named {
        name: "fill",
        kind: Kind::Fill,
        clients: &[64],
        about: "put --keys new keys, once",
    },
    Named {
        name: "restart",
        kind: Kind::Restart,
        clients: &[1],
        about: "time from restarting a follower to its first linearizable read; run fill first to restart with data",
    },
    failover(
        "leader-kill",
        Fault::Kill,
        "SIGKILL to the leader: the gap in acknowledged puts, and lost writes and events",
    ),
    failover("leader-term", Fault::Term, "SIGTERM to the leader"),
    failover("leader-stop", Fault::Stop, "SIGSTOP to the leader"),
    failover(
        "leader-partition",
        Fault::Partition,
        "the leader is cut off from the network; needs root",
    ),
    failover(
        "leader-disk",
        Fault::Disk,
        "the leader's disk stalls for three seconds; needs root",
    ),
];

const fn failover(name: &'static str, fault: Fault, about: &'static str) -> Named {
    Named {
        name,
        kind: Kind::Failover(fault),
        clients: &[1],
        about,
    }
}

impl Kind {
    /// Whether it needs separate servers, whose members have their own network or disk.
    pub(crate) fn needs_isolation(self) -> bool {
        matches!(self, Self::Failover(fault) if fault.needs_isolation())
    }

    /// Whether `--rate` makes it an open loop.
    pub(crate) fn takes_rate(self) -> bool {
        use Kind::{Failover, Fill, Restart, WatchFanOut, WatchResume};
        !matches!(
            self,
            WatchFanOut | WatchResume | Fill | Restart | Failover(_)
        )
    }

    /// The directories below `bench/` that it writes to.
    pub(crate) fn directories(self) -> &'static [&'static str] {
        match self {
            Self::Put | Self::Txn | Self::Get | Self::GetSerializable => &["spread"],
            Self::Mixed => &["spread", "mixed"],
            Self::Range(_) => &["range"],
            Self::PutBesideSlowWatchers | Self::WatchLatency => &["watched"],
            Self::WatchFanOut => &["fan-out"],
            Self::WatchResume => &["resumed"],
            Self::Fill => &["fill"],
            Self::Sweep => &["sweep"],
            // The last two run only on members that are removed afterwards.
            Self::LeaseGrant | Self::LeaseKeepAlive | Self::Restart | Self::Failover(_) => &[],
        }
    }

    fn named(self) -> &'static Named {
        ALL.iter()
            .find(|named| named.kind == self)
            .expect("every kind has a name")
    }
}

impl Load {
    const fn of(kind: Kind, clients: u32) -> Self {
        Self { kind, clients }
    }
}

impl fmt::Display for Load {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.kind {
            Kind::Failover(fault) => fault.fmt(f),
            Kind::Sweep => f.write_str(SWEEP_NAME),
            kind => write!(f, "{}:{}", kind.named().name, self.clients),
        }
    }
}

/// The loads of a run, in order. Those of the overview come first.
pub(crate) struct Loads {
    list: Vec<Load>,
    has_overview: bool,
}

impl Loads {
    /// Parses names such as `put` and `put:64`. `all` selects the loads that are `possible`, except
    /// for the sweep.
    ///
    /// # Errors
    /// When a load is unknown.
    pub(crate) fn select(words: &[String], possible: impl Fn(Kind) -> bool) -> Result<Self> {
        let every = |named: &'static Named| {
            let with = |clients: &u32| Load::of(named.kind, *clients);
            named.clients.iter().map(with)
        };
        let has_overview = words.iter().any(|word| word == OVERVIEW_NAME);
        let mut list = if has_overview {
            OVERVIEW.to_vec()
        } else {
            Vec::new()
        };

        for word in words.iter().filter(|word| *word != OVERVIEW_NAME) {
            if word == ALL_NAME {
                list.extend(
                    ALL.iter()
                        .filter(|named| named.kind != Kind::Sweep && possible(named.kind))
                        .flat_map(every),
                );
                continue;
            }

            let (name, clients) = word
                .split_once(':')
                .map_or((&**word, None), |(name, clients)| (name, Some(clients)));
            let Some(named) = ALL.iter().find(|named| named.name == name) else {
                bail!("unknown load {name:?}; {}", advice(name));
            };
            match clients.map(str::parse) {
                None => list.extend(every(named)),
                Some(_) if named.kind == Kind::Sweep => {
                    bail!("{word}: the sweep chooses its own clients; --rate sets its rates")
                }
                Some(Ok(clients)) if clients > 0 => list.push(Load::of(named.kind, clients)),
                Some(_) => bail!("{word}: invalid number of clients; use for example {name}:64"),
            }
        }
        Ok(Self { list, has_overview })
    }

    pub(crate) fn has_overview(&self) -> bool {
        self.has_overview
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Load> {
        self.list.iter()
    }

    pub(crate) fn faults(&self) -> impl Iterator<Item = Fault> {
        self.iter().filter_map(|load| match load.kind {
            Kind::Failover(fault) => Some(fault),
            _ => None,
        })
    }
}

/// Says which loads or subcommands somebody may have meant by an unknown name.
fn advice(unknown: &str) -> String {
    let typed = unknown.to_lowercase().replace(['-', '_'], "");
    let synonym = SYNONYMS.iter().find(|(word, _)| typed.starts_with(word));
    let meant = synonym.map_or(&*typed, |(_, name)| name);

    let command = <crate::Arguments as clap::Args>::augment_args(clap::Command::new("bench"));
    let subcommands = command.get_subcommands().map(clap::Command::get_name);
    let loads = ALL.iter().map(|named| named.name);
    let similar: Vec<String> = loads
        .chain([OVERVIEW_NAME, ALL_NAME])
        .chain(subcommands)
        .filter(|name| is_similar(meant, &name.replace('-', "")))
        .map(|name| format!("`kontiki bench {name}`"))
        .collect();

    if similar.is_empty() {
        "see `kontiki bench --list`".to_owned()
    } else {
        format!("try {}, or see `kontiki bench --list`", similar.join(", "))
    }
}

/// Whether `typed` is a part of the name, or differs from it by one slip of the fingers.
fn is_similar(typed: &str, name: &str) -> bool {
    const LETTERS_MIN: usize = 3;
    // Leaving out one letter of each also covers two letters that are swapped.
    let variants = |word: &str| -> Vec<String> {
        let without = |skipped| {
            let letters = word.chars().enumerate();
            letters
                .filter(|(place, _)| *place != skipped)
                .map(|(_, letter)| letter)
                .collect()
        };
        (0..=word.chars().count()).map(without).collect()
    };

    let of_name = variants(name);
    typed.len() >= LETTERS_MIN
        && (name.contains(typed) || variants(typed).iter().any(|it| of_name.contains(it)))
}

/// One line per load, for `--list`.
pub(crate) fn list() -> String {
    let mut text = String::new();
    for Named {
        name,
        kind,
        clients,
        about,
    } in ALL
    {
        let clients: Vec<String> = clients.iter().map(u32::to_string).collect();
        let _ = match kind {
            Kind::Failover(_) | Kind::Sweep => writeln!(text, "{name:<18} {about}"),
            _ => writeln!(text, "{name:<18} {about} [clients: {}]", clients.join(", ")),
        };
    }

    let overview = OVERVIEW.map(|load| load.to_string()).join(" ");
    let _ = writeln!(
        text,
        "{OVERVIEW_NAME:<18} half a minute of {overview}, with the likely bottleneck"
    );
    let _ = writeln!(
        text,
        "{ALL_NAME:<18} every load that is possible, except the sweep; puts over a million keys"
    );
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn selected(words: &[&str]) -> Result<Vec<String>, String> {
        let words: Vec<String> = words.iter().map(|word| (*word).to_owned()).collect();
        let loads = Loads::select(&words, |_| true).map_err(|error| error.to_string())?;
        Ok(loads.iter().map(ToString::to_string).collect())
    }

    #[test]
    fn an_unknown_load_gets_a_suggestion() {
        for (typed, expected) in [
            (
                "watch",
                "try `kontiki bench watch-latency`, `kontiki bench watch-fan-out`",
            ),
            ("writes", "try `kontiki bench put`, or"),
            ("fail-over", "try `kontiki bench failover`, or"),
            ("swepe", "try `kontiki bench sweep`, or"),
            ("nothing", "see `kontiki bench --list`"),
            ("", "see `kontiki bench --list`"),
        ] {
            assert!(advice(typed).starts_with(expected), "{}", advice(typed));
        }
    }

    #[test]
    fn loads_are_selected_with_or_without_clients() {
        assert_eq!(selected(&["txn", "put:3"]).unwrap(), ["txn:64", "put:3"]);
        assert_eq!(
            selected(&["put"]).unwrap(),
            ["put:1", "put:64", "put:256", "put:1000"]
        );
        assert!(selected(&["all"]).unwrap().len() > ALL.len());
        let mixed = selected(&["txn", "overview"]).unwrap();
        assert_eq!([&mixed[0], &mixed[OVERVIEW.len()]], ["put:1", "txn:64"]);
        assert!(
            selected(&["nothing"])
                .unwrap_err()
                .contains("unknown load \"nothing\"")
        );
        for word in ["put:0", "put:x"] {
            let error = selected(&[word]).unwrap_err();
            assert!(error.contains("invalid number of clients"), "{error}");
        }
    }
}
