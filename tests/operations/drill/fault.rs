//! Faults of one machine that last until they are ended, and so can overlap.

use std::process::Command;
use std::time::Duration;

use super::clock;
use super::disk::Frozen;
use super::lab::{Lab, NAMES, note};
use crate::support::succeed;

/// How long a fault lasts at least. By then `status` must know of it.
pub const DURATION: Duration = Duration::from_secs(10);

/// As in a tunnel whose MTU is wrong.
const PACKET_BYTES_MAX: usize = 1300;
const LARGE_WRITE_BYTES: usize = 3 * PACKET_BYTES_MAX;
/// Enough for heartbeats, but not for the clients' writes. Many kernels lack netem.
const TRICKLE: &str = "tbf rate 128kbit burst 4k latency 500ms";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    LargePacketsLost,
    Trickle,
    HungDisk,
    ClockAhead,
    ClockBehind,
    Partition,
    Death,
}

/// If a step panics, the disk thaws here. The other faults go with the machines and their network.
#[must_use]
pub struct Ongoing {
    fault: Fault,
    at: usize,
    frozen: Option<Frozen>,
}

impl Fault {
    pub const ALL: [Self; 7] = [
        Self::LargePacketsLost,
        Self::Trickle,
        Self::HungDisk,
        Self::ClockAhead,
        Self::ClockBehind,
        Self::Partition,
        Self::Death,
    ];

    pub fn begin(self, lab: &mut Lab, at: usize) -> Ongoing {
        note(&format!("{self:?} begins on {}", NAMES[at]));
        let machine = &lab.machines[at];
        let port = port(at);

        let mut frozen = None;
        match self {
            Self::LargePacketsLost => {
                lab.clients().pad_writes(LARGE_WRITE_BYTES);
                let lose = format!("meta length > {PACKET_BYTES_MAX} drop");
                on_switch(&format!(
                    "nft 'add table bridge {port}; \
                     add chain bridge {port} loss {{ type filter hook forward priority 0; }}; \
                     add rule bridge {port} loss iifname {port} {lose}; \
                     add rule bridge {port} loss oifname {port} {lose}'"
                ));
            }
            Self::Trickle => {
                lab.clients().pad_writes(LARGE_WRITE_BYTES);
                on_switch(&format!("tc qdisc add dev {port} root {TRICKLE}"));
                machine.succeed(&format!("tc qdisc add dev eth0 root {TRICKLE}"));
            }
            Self::HungDisk => frozen = Some(Frozen::new(machine)),
            Self::ClockAhead => clock::set(machine, clock::ERROR_S),
            Self::ClockBehind => clock::set(machine, -clock::ERROR_S),
            Self::Partition => machine.link.cut().unwrap(),
            Self::Death => {
                // A dead machine closes no connections.
                machine.link.cut().unwrap();
                lab.lose_power(at);
            }
        }
        Ongoing {
            fault: self,
            at,
            frozen,
        }
    }
}

impl Ongoing {
    pub fn end(self, lab: &Lab) {
        let Self { fault, at, frozen } = self;
        note(&format!("{fault:?} ends on {}", NAMES[at]));
        let machine = &lab.machines[at];
        let port = port(at);

        if matches!(fault, Fault::LargePacketsLost | Fault::Trickle) {
            lab.clients().pad_writes(0);
        }
        match fault {
            Fault::LargePacketsLost => on_switch(&format!("nft delete table bridge {port}")),
            Fault::Trickle => {
                on_switch(&format!("tc qdisc del dev {port} root"));
                machine.succeed("tc qdisc del dev eth0 root");
            }
            Fault::HungDisk => drop(frozen),
            Fault::ClockAhead | Fault::ClockBehind => clock::set(machine, 0),
            Fault::Partition => machine.link.mend().unwrap(),
            Fault::Death => {
                machine.link.mend().unwrap();
                lab.boot(at);
            }
        }
    }
}

/// The test's thread is in the network namespace of the bridge, and so are its children.
pub fn on_switch(line: &str) {
    succeed(Command::new("sh").args(["-c", line]));
}

/// The bridge numbers its ports in the order in which the machines boot.
fn port(at: usize) -> String {
    format!("m{at}")
}
