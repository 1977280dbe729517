//! The connections of a port, and which of them to evict when it is full.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use tokio::sync::Notify;

use crate::limits::{BUFFERED_MS_MIN, IDLE_MS_MIN, Limits};
use crate::strangers::Account;

/// A connection's activity, updated by its requests without the table's lock.
#[derive(Debug, Default)]
pub struct Activity {
    opened_ms: u64,
    /// Set on a port that charges strangers.
    pub(crate) account: OnceLock<Arc<Account>>,
    requests: AtomicUsize,
    /// When the last request ended or the connection was opened.
    idle_since_ms: AtomicU64,
    was_used: AtomicBool,
    /// Bytes buffered for the client.
    buffered: AtomicUsize,
    /// When `buffered` last became non-zero.
    buffered_since_ms: AtomicU64,
    /// When the client last read or sent a piece of it.
    released_ms: AtomicU64,
    /// Signals that the connection must close.
    pub(crate) evicted: Notify,
}

impl Activity {
    fn new(now_ms: u64) -> Arc<Self> {
        Arc::new(Self {
            opened_ms: now_ms,
            idle_since_ms: AtomicU64::new(now_ms),
            ..Self::default()
        })
    }

    pub fn begin(&self) {
        self.requests.fetch_add(1, Ordering::Relaxed);
        self.was_used.store(true, Ordering::Relaxed);
    }

    pub fn end(&self, now_ms: u64) {
        self.idle_since_ms.store(now_ms, Ordering::Relaxed);
        self.requests.fetch_sub(1, Ordering::Relaxed);
    }

    pub fn keep(&self, size: usize, now_ms: u64) {
        if self.buffered.fetch_add(size, Ordering::Relaxed) == 0 {
            self.buffered_since_ms.store(now_ms, Ordering::Relaxed);
            self.released_ms.store(now_ms, Ordering::Relaxed);
        }
    }

    pub fn release(&self, size: usize, now_ms: u64) {
        self.released_ms.store(now_ms, Ordering::Relaxed);
        self.buffered.fetch_sub(size, Ordering::Relaxed);
    }

    /// Since when the client has not read any of its buffered data.
    pub fn unread_since_ms(&self) -> Option<u64> {
        (self.buffered.load(Ordering::Relaxed) > 0)
            .then(|| self.released_ms.load(Ordering::Relaxed))
    }

    /// `None` while a request is active.
    pub fn idle_since_ms(&self) -> Option<u64> {
        (self.requests.load(Ordering::Relaxed) == 0)
            .then(|| self.idle_since_ms.load(Ordering::Relaxed))
    }

    pub fn was_used(&self) -> bool {
        self.was_used.load(Ordering::Relaxed)
    }

    pub(crate) fn is_stranger(&self) -> bool {
        self.account
            .get()
            .is_some_and(|account| account.is_stranger())
    }

    /// Whether it was used and since when it is idle; `None` while it is busy. A stranger's
    /// requests do not count, or unfinished ones could take all slots.
    fn idleness(&self) -> Option<(bool, u64)> {
        if self.is_stranger() {
            return Some((false, self.opened_ms));
        }
        Some((self.was_used(), self.idle_since_ms()?))
    }
}

/// An admitted connection.
#[derive(Debug)]
pub struct Entered {
    pub id: u64,
    pub activity: Arc<Activity>,
}

#[derive(Debug)]
struct Open {
    /// `None` for clients on this machine.
    source: Option<IpAddr>,
    activity: Arc<Activity>,
    is_evicted: bool,
}

/// The connections of a port.
#[derive(Debug)]
pub struct Table {
    limits: Limits,
    open: HashMap<u64, Open>,
    /// Connections that have not been evicted.
    live: usize,
    /// `live` by source address.
    sources: HashMap<IpAddr, usize>,
    ids: u64,
}

impl Table {
    pub fn new(limits: Limits) -> Self {
        Self {
            limits,
            open: HashMap::new(),
            live: 0,
            sources: HashMap::new(),
            ids: 0,
        }
    }

    /// Registers a connection from `from` (`None`: a Unix socket), or returns `None` if it must be
    /// closed at once. Also returns the connections evicted to make room.
    pub fn enter(
        &mut self,
        from: Option<IpAddr>,
        now_ms: u64,
    ) -> (Option<Entered>, Vec<Arc<Activity>>) {
        let source = from.and_then(source);
        let Limits {
            open_max,
            per_source_max,
            spare,
            ..
        } = self.limits;

        let evicted = self.make_room(source, 1, now_ms);
        // Evicted connections count until they have closed, because they still hold descriptors.
        let is_refused =
            self.open.len() >= open_max + spare || self.of(source) >= per_source_max + spare;
        if is_refused {
            return (None, evicted);
        }

        self.ids += 1;
        let activity = Activity::new(now_ms);
        self.open.insert(
            self.ids,
            Open {
                source,
                activity: activity.clone(),
                is_evicted: false,
            },
        );

        self.live += 1;
        if let Some(source) = source {
            *self.sources.entry(source).or_default() += 1;
        }

        (
            Some(Entered {
                id: self.ids,
                activity,
            }),
            evicted,
        )
    }

    /// Whether a connection is within the limits and may do more than health checks. Also returns
    /// the connections evicted to make room for it.
    pub fn admit(&mut self, id: u64, now_ms: u64) -> (bool, Vec<Arc<Activity>>) {
        let source = self.open.get(&id).and_then(|open| open.source);
        let evicted = self.make_room(source, 0, now_ms);
        let has_room =
            self.live <= self.limits.open_max && self.of(source) <= self.limits.per_source_max;
        (has_room, evicted)
    }

    /// Evicts idle connections, as far as there are any, until `more` from `source` fit.
    fn make_room(
        &mut self,
        source: Option<IpAddr>,
        more: usize,
        now_ms: u64,
    ) -> Vec<Arc<Activity>> {
        let Limits {
            open_max,
            per_source_max,
            ..
        } = self.limits;
        let mut evicted = Vec::new();

        let excess = (self.of(source) + more).saturating_sub(per_source_max);
        if excess > 0 {
            evicted = self.evict(excess + per_source_max / 64, now_ms, |open| {
                open.source == source
            });
        }

        let excess = (self.live + more).saturating_sub(open_max);
        if excess > 0 {
            evicted.extend(self.evict(excess + open_max / 64, now_ms, |_| true));
        }
        evicted
    }

    pub fn leave(&mut self, id: u64) {
        if let Some(open) = self.open.remove(&id)
            && !open.is_evicted
        {
            self.forget(open.source);
        }
    }

    /// Connections of a source that have not been evicted. Local ones are not counted.
    fn of(&self, source: Option<IpAddr>) -> usize {
        source
            .and_then(|source| self.sources.get(&source))
            .copied()
            .unwrap_or(0)
    }

    fn forget(&mut self, source: Option<IpAddr>) {
        self.live -= 1;
        if let Some(source) = source
            && let Some(count) = self.sources.get_mut(&source)
        {
            *count -= 1;
            if *count == 0 {
                self.sources.remove(&source);
            }
        }
    }

    /// The client with the largest buffer among those that have had time to read or send it.
    pub fn largest_buffer(&self, now_ms: u64) -> Option<Arc<Activity>> {
        let buffered = |open: &&Open| open.activity.buffered.load(Ordering::Relaxed);
        let had_time = |open: &&Open| {
            buffered(open) > 0
                && open.activity.buffered_since_ms.load(Ordering::Relaxed) + BUFFERED_MS_MIN
                    <= now_ms
        };

        self.open
            .values()
            .filter(had_time)
            .max_by_key(buffered)
            .map(|open| open.activity.clone())
    }

    /// Evicts idle connections: unused ones first, then those idle longest. It evicts a few more
    /// than needed, so that a flood does not scan the whole table for each new connection.
    fn evict(
        &mut self,
        count: usize,
        now_ms: u64,
        may_go: impl Fn(&Open) -> bool,
    ) -> Vec<Arc<Activity>> {
        let idle = self
            .open
            .iter()
            .filter(|(_, open)| !open.is_evicted && may_go(open));
        let mut idle: Vec<(bool, u64, u64)> = idle
            .filter_map(|(id, open)| {
                let (was_used, since_ms) = open.activity.idleness()?;
                Some((was_used, since_ms, *id))
            })
            .filter(|(_, since_ms, _)| since_ms + IDLE_MS_MIN <= now_ms)
            .collect();

        let count = count.min(idle.len());
        if count == 0 {
            return Vec::new();
        }

        idle.select_nth_unstable(count - 1);
        let mut evicted = Vec::with_capacity(count);
        for (_, _, id) in &idle[..count] {
            let open = self.open.get_mut(id).expect("it was found there");
            open.is_evicted = true;
            evicted.push(open.activity.clone());
            let source = open.source;
            self.forget(source);
        }
        evicted
    }
}

/// The address that a connection is counted under. Local connections are exempt, because they are
/// parts of the cluster. An IPv6 client is counted by its /64 network.
fn source(from: IpAddr) -> Option<IpAddr> {
    match from.to_canonical() {
        own if own.is_loopback() => None,
        IpAddr::V6(address) => Some(IpAddr::V6(
            (address.to_bits() & !u128::from(u64::MAX)).into(),
        )),
        v4 => Some(v4),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: Limits = Limits {
        open_max: 8,
        per_source_max: 4,
        spare: 2,
        buffered_max: 0,
    };

    fn address(last: u8) -> Option<IpAddr> {
        Some(IpAddr::from([192, 0, 2, last]))
    }

    /// Long after all connections were opened.
    const LATER: u64 = 10_000;

    /// Admits a connection without evicting another.
    fn enter(table: &mut Table, from: Option<IpAddr>, now_ms: u64) -> Entered {
        let (entered, evicted) = table.enter(from, now_ms);
        assert!(evicted.is_empty());
        entered.unwrap()
    }

    /// Whether a connection is admitted without evicting another.
    fn has_room_for(table: &mut Table, entered: &Entered) -> bool {
        let (has_room, evicted) = table.admit(entered.id, 0);
        assert!(evicted.is_empty());
        has_room
    }

    /// Fills a table with connections from different addresses; the first `busy` of them have an
    /// active request.
    fn filled(busy: usize) -> (Table, Vec<Entered>) {
        let mut table = Table::new(LIMITS);
        let open: Vec<Entered> = (0..8)
            .map(|n| enter(&mut table, address(n), u64::from(n)))
            .collect();
        assert!(open.iter().all(|entered| has_room_for(&mut table, entered)));
        open[..busy]
            .iter()
            .for_each(|entered| entered.activity.begin());
        (table, open)
    }

    #[test]
    fn idle_connections_are_evicted_when_the_port_is_full() {
        let (mut table, open) = filled(2);
        let (newcomer, evicted) = table.enter(address(100), LATER);
        assert!(
            Arc::ptr_eq(&evicted[0], &open[2].activity) && evicted.len() == 1,
            "the longest idle one is evicted"
        );
        assert!(has_room_for(&mut table, &newcomer.unwrap()));
    }

    #[test]
    fn unused_connections_are_evicted_first() {
        let (mut table, open) = filled(7);
        open[..7].iter().for_each(|entered| entered.activity.end(1));
        let (_, evicted) = table.enter(address(100), LATER);
        assert!(Arc::ptr_eq(&evicted[0], &open[7].activity));
    }

    #[test]
    fn a_port_full_of_busy_connections_serves_health_checks_only() {
        let (mut table, open) = filled(8);
        let spare = [
            enter(&mut table, address(100), LATER),
            enter(&mut table, address(101), LATER),
        ];
        assert!(
            spare
                .iter()
                .all(|entered| !has_room_for(&mut table, entered))
        );
        assert!(table.enter(address(102), LATER).0.is_none());

        // Closed connections make room for waiting ones.
        open[..3].iter().for_each(|entered| table.leave(entered.id));
        assert!(has_room_for(&mut table, &spare[1]));
    }

    #[test]
    fn busy_strangers_make_room() {
        let (mut table, open) = filled(8);
        let budget = crate::strangers::Budget::new(0);
        for entered in &open[2..4] {
            entered.activity.account.set(budget.account()).unwrap();
        }
        open[2].activity.account.get().unwrap().trust();

        let (newcomer, evicted) = table.enter(address(100), LATER);
        assert!(evicted.len() == 1 && Arc::ptr_eq(&evicted[0], &open[3].activity));
        assert!(has_room_for(&mut table, &newcomer.unwrap()));
    }

    /// None of the others is idle yet when it arrives, so it is admitted a moment later.
    #[test]
    fn a_connection_opened_during_a_flood_is_admitted_on_its_first_request() {
        let (mut table, _) = filled(0);
        let flood = [
            enter(&mut table, address(100), 10),
            enter(&mut table, address(101), 10),
        ];
        assert!(!has_room_for(&mut table, &flood[0]));
        flood[0].activity.begin();
        let (has_room, evicted) = table.admit(flood[0].id, LATER);
        assert!(has_room && evicted.len() == 2);
    }

    #[test]
    fn the_limit_per_address_exempts_this_machine() {
        let mut table = Table::new(LIMITS);
        (0..4).for_each(|_| enter(&mut table, address(1), 0).activity.begin());
        let fifth = enter(&mut table, address(1), LATER);
        assert!(!has_room_for(&mut table, &fifth));

        let other = enter(&mut table, address(2), LATER);
        assert!(has_room_for(&mut table, &other));
        let mut table = Table::new(LIMITS);
        for from in [
            "127.0.0.1",
            "127.0.0.2",
            "::1",
            "::ffff:127.0.0.1",
            "127.0.0.1",
            "127.0.0.1",
        ] {
            let local = enter(&mut table, Some(from.parse().unwrap()), 0);
            assert!(has_room_for(&mut table, &local));
        }
    }

    #[test]
    fn the_client_with_the_largest_buffer_is_found_once_it_had_time_to_read() {
        let (table, open) = filled(3);
        for (entered, size) in open.iter().zip([100, 300, 200]) {
            entered.activity.keep(size, 0);
        }
        assert!(
            table.largest_buffer(BUFFERED_MS_MIN - 1).is_none(),
            "no client has had time to read yet"
        );
        assert!(Arc::ptr_eq(
            &table.largest_buffer(BUFFERED_MS_MIN).unwrap(),
            &open[1].activity
        ));

        open[1].activity.release(300, BUFFERED_MS_MIN);
        assert!(Arc::ptr_eq(
            &table.largest_buffer(BUFFERED_MS_MIN).unwrap(),
            &open[2].activity
        ));
    }

    #[test]
    fn ipv6_clients_are_counted_by_network() {
        let of = |text: &str| source(text.parse().unwrap());
        assert_eq!(of("2001:db8::1"), of("2001:db8::ffff:1"));
        assert_ne!(of("2001:db8::1"), of("2001:db8:0:1::1"));
        assert_eq!(of("::ffff:192.0.2.1"), of("192.0.2.1"));
    }

    #[test]
    fn closed_connections_leave_no_state_behind() {
        let (mut table, open) = filled(3);
        let newcomer = table.enter(address(100), LATER).0.unwrap();
        open.iter().for_each(|entered| table.leave(entered.id));
        table.leave(newcomer.id);
        assert!(table.open.is_empty() && table.sources.is_empty() && table.live == 0);
    }
}
