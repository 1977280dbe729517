//! What goes wrong, as a seed chooses. Each run has its own mix, because one frequent fault would
//! hide the effects of the others.

use std::time::Duration;

use k8s_openapi::jiff::Timestamp;

use super::clock;

/// Faults occur for this long after each step of the user.
const WINDOW: Duration = Duration::from_secs(15);
pub(super) const LATENCY: Duration = Duration::from_millis(1);

#[derive(Clone, Copy)]
pub(super) enum Fault {
    /// An event is late, and with it all later ones of its kind.
    StaleCache,
    /// A watch misses events, and then lists again.
    Relist,
    /// A request, an answer or a node is late.
    Delay,
    LostRequest,
    LostAnswer,
    /// The leader dies after a request. Others that it has sent still arrive.
    Restart,
    /// The old leader goes on for a while.
    SecondLeader,
}

/// The default has none.
#[derive(Default)]
pub(super) struct Faults {
    random: u64,
    /// The probabilities, by [`Fault`].
    percent: [u64; 7],
    until: Timestamp,
    /// Whether requests and answers are lost behind the API server, on their way to its store and
    /// back. The server then answers 500, and a lost request still commits after that answer.
    pub has_late_commits: bool,
}

impl Faults {
    pub(super) fn draw(seed: u64) -> Self {
        let mut faults = Self {
            random: seed,
            ..Self::default()
        };
        faults.percent = [20, 6, 20, 4, 8, 2, 20].map(|percent| percent * faults.below(3));
        faults
    }

    pub(super) fn with_late_commits(self) -> Self {
        Self {
            has_late_commits: true,
            ..self
        }
    }

    pub(super) fn open_window(&mut self) {
        self.until = clock::now() + WINDOW;
    }

    pub(super) fn strikes(&mut self, fault: Fault) -> bool {
        clock::now() < self.until && self.below(100) < self.percent[fault as usize]
    }

    pub(super) fn latency(&mut self, fault: Fault) -> Duration {
        if self.strikes(fault) {
            self.pause()
        } else {
            LATENCY
        }
    }

    /// Chooses a pause from 4 ms to 2 s.
    pub(super) fn pause(&mut self) -> Duration {
        Duration::from_millis(4 << self.below(10))
    }

    /// SplitMix64.
    fn below(&mut self, end: u64) -> u64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut bits = self.random;
        bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (bits ^ (bits >> 31)) % end
    }
}
