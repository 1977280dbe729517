//! Calls to other members. Each member and lane has its own connection, opened on demand.
//!
//! TCP keeps a connection that has gone silent for a quarter of an hour, and backs off for minutes
//! during a partition. [`Client::probe`] replaces such a connection, but only once a new one works:
//! a member that is just stalled answers on the old one first, and keeps its calls.

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::connection::{Call, Connection, Disposable};
use super::dial::Dialer;
use super::handshake::Refusal;
use super::outage::{Notice, Outage};
use super::{ANY_MEMBER, Identity, Kind, Lane, PeerError};
use crate::cluster::Address;
use crate::cluster::versions::Versions;
use crate::ids::MemberId;
use crate::io::task::Spawner;
use crate::io::time::{self, Instant, timeout_at};
use crate::limits::{PEER_CONNECT_STAGGER, PEER_CONNECT_TIMEOUT, PEER_RECONNECT_PAUSE};
use crate::metrics::{PeerMetrics, PeerTraffic};

/// Reasons for which other members have rejected this one for good.
#[derive(Default)]
struct Rejection {
    removed: CancellationToken,
    has_other_key: AtomicBool,
}

/// The clients for all other members.
pub struct Clients {
    dialer: Dialer,
    spawner: Spawner,
    me: Identity,
    metrics: PeerMetrics,
    peers: Mutex<HashMap<(MemberId, Lane), Arc<Client>>>,
    /// URLs that members have announced, and that Raft's configuration does not have yet.
    announced: Mutex<HashMap<MemberId, Vec<String>>>,
    rejection: Arc<Rejection>,
}

impl Clients {
    pub fn new(dialer: Dialer, me: Identity) -> Arc<Self> {
        Self::measured(dialer, me, PeerMetrics::default())
    }

    /// [`Clients::new`] with metrics.
    pub fn measured(dialer: Dialer, me: Identity, metrics: PeerMetrics) -> Arc<Self> {
        Arc::new(Self {
            dialer,
            spawner: Spawner::current(),
            me,
            metrics,
            peers: Mutex::default(),
            announced: Mutex::default(),
            rejection: Arc::default(),
        })
    }

    pub fn dialer(&self) -> &Dialer {
        &self.dialer
    }

    /// Members with an open connection from this one.
    pub fn connected(&self) -> BTreeSet<MemberId> {
        let peers = self.peers.lock();
        peers
            .values()
            .filter(|client| client.open_connection().is_some())
            .map(|client| client.member)
            .collect()
    }

    /// Returns the connection if it is open, for calls that are not worth connecting for.
    pub(crate) fn open_connection(&self, member: MemberId, lane: Lane) -> Option<Ordered> {
        let peers = self.peers.lock();
        peers.get(&(member, lane))?.open_connection().map(Ordered)
    }

    #[cfg(test)]
    pub(crate) fn reaches(&self, member: MemberId, lane: Lane) -> bool {
        self.open_connection(member, lane).is_some()
    }

    pub fn me(&self) -> Identity {
        self.me
    }

    /// Cancelled once a member has rejected this one because it was removed from the cluster.
    pub fn removed(&self) -> &CancellationToken {
        &self.rejection.removed
    }

    /// Whether a member has rejected this one's key: its data directory is not the one it joined
    /// with.
    pub fn has_other_key(&self) -> bool {
        self.rejection.has_other_key.load(Ordering::Relaxed)
    }

    /// Returns the client for `member` without connecting it.
    pub fn get(&self, member: MemberId, address: &Address, lane: Lane) -> Arc<Client> {
        let mut peers = self.peers.lock();
        let client = peers.entry((member, lane)).or_insert_with(|| {
            Arc::new(Client {
                dialer: self.dialer.clone(),
                spawner: self.spawner.clone(),
                me: self.me,
                member,
                lane,
                traffic: self.metrics.peer(member),
                urls: Mutex::new(Vec::new()),
                live: Mutex::new(None),
                failed: tokio::sync::Mutex::new(None),
                outage: Mutex::default(),
                rejection: self.rejection.clone(),
            })
        });
        self.set_urls(client, address);
        client.clone()
    }

    /// Updates the address of `member` for future connections.
    pub fn refresh(&self, member: MemberId, address: &Address) {
        let peers = self.peers.lock();
        for (_, client) in peers.iter().filter(|((id, _), _)| *id == member) {
            self.set_urls(client, address);
        }
    }

    fn set_urls(&self, client: &Client, address: &Address) {
        let mut announced = self.announced.lock();
        let mut urls = client.urls.lock();
        match announced.get(&client.member) {
            None => urls.clone_from(&address.peer_urls),
            // Raft's configuration has caught up with the move.
            Some(moved) if *moved == address.peer_urls => {
                urls.clone_from(moved);
                announced.remove(&client.member);
            }
            // The old ones stay, in case the member moves back.
            Some(moved) => *urls = [moved.as_slice(), &address.peer_urls].concat(),
        }
    }

    /// Calls `member` at the URLs that it has announced from now on. Returns whether they are news.
    pub(crate) fn follow_move(&self, member: MemberId, urls: &[String]) -> bool {
        if self
            .announced
            .lock()
            .insert(member, urls.to_vec())
            .is_some_and(|known| known == urls)
        {
            return false;
        }

        for (_, client) in self
            .peers
            .lock()
            .iter()
            .filter(|((id, _), _)| *id == member)
        {
            if client.urls.lock().as_slice() != urls {
                client.urls.lock().splice(..0, urls.iter().cloned());
                // Nothing at the old address closes it.
                *client.live.lock() = None;
            }
        }
        true
    }

    pub(crate) fn announced_urls(&self) -> Vec<String> {
        self.announced.lock().values().flatten().cloned().collect()
    }

    /// Whether nothing listens at `address` any more: the process has died, it is not just slow.
    pub async fn is_gone(&self, address: &Address) -> bool {
        for url in &address.peer_urls {
            let connected =
                time::timeout(PEER_CONNECT_STAGGER, self.dialer.network().connect(url)).await;
            match connected {
                // `NotFound` is a deleted unix socket.
                Ok(Err(error))
                    if matches!(
                        error.kind(),
                        io::ErrorKind::ConnectionRefused | io::ErrorKind::NotFound
                    ) => {}
                _ => return false,
            }
        }
        true
    }
}

/// Time and reason of the last failed connection attempt.
type Failure = (Instant, String);

/// One lane to one member.
pub struct Client {
    dialer: Dialer,
    spawner: Spawner,
    me: Identity,
    member: MemberId,
    lane: Lane,
    traffic: PeerTraffic,
    urls: Mutex<Vec<String>>,
    live: Mutex<Option<Arc<Connection>>>,
    /// Locked while connecting. Calls fail with this error during the pause after it.
    failed: tokio::sync::Mutex<Option<Failure>>,
    outage: Mutex<Outage>,
    rejection: Arc<Rejection>,
}

impl Client {
    pub fn member(&self) -> MemberId {
        self.member
    }

    pub fn traffic(&self) -> &PeerTraffic {
        &self.traffic
    }

    /// Sends a call and returns its response.
    ///
    /// # Errors
    /// See [`PeerError`]. A timeout is `Lost` once the call has been sent.
    pub async fn call(
        self: &Arc<Self>,
        kind: Kind,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, PeerError> {
        let deadline = Instant::now() + timeout;
        let connected = timeout_at(deadline, self.connect()).await;
        let connection =
            connected.map_err(|_| PeerError::NotSent("connecting timed out".to_owned()))??;

        let call = connection
            .call(kind, body)
            .inspect_err(|_| self.traffic.sent_failures.inc())?;
        match timeout_at(deadline, call).await {
            Ok(answer) => answer,
            Err(_) => Err(PeerError::Lost(format!(
                "no response within {} ms",
                timeout.as_millis()
            ))),
        }
    }

    /// Sends a call that is large, or queues behind large ones. It fails only once the member has
    /// been silent for `limit`, because a repeat would wait behind the original.
    ///
    /// # Errors
    /// See [`PeerError`].
    pub async fn call_unless_silent(
        self: &Arc<Self>,
        kind: Kind,
        body: Bytes,
        limit: Duration,
    ) -> Result<Bytes, PeerError> {
        let connection = self.connect().await?;
        let call = connection.call_unless_silent(kind, body, limit);
        call.inspect_err(|_| self.traffic.sent_failures.inc())?
            .await
    }

    /// Connects before the first call, without the pause after a failure: the member may have
    /// started since.
    ///
    /// # Errors
    /// When the member cannot be reached.
    pub async fn open_ahead(self: &Arc<Self>) -> Result<(), PeerError> {
        if self.open_connection().is_none() {
            *self.failed.lock().await = None;
        }
        self.connect().await.map(drop)
    }

    /// What the member announced when it was last connected to.
    ///
    /// # Errors
    /// When the member cannot be reached.
    pub async fn versions(self: &Arc<Self>) -> Result<Versions, PeerError> {
        Ok(self.connect().await?.versions)
    }

    pub(crate) fn is_connected(&self) -> bool {
        self.open_connection().is_some()
    }

    /// The bytes of large calls that have got through since the last call of this.
    pub(crate) fn take_receipts(&self) -> u64 {
        let connection = self.open_connection();
        connection.map_or(0, |connection| connection.take_receipts())
    }

    /// Whether bytes are under way, or an attempt to connect.
    pub(crate) fn is_waiting(&self) -> bool {
        match self.open_connection() {
            Some(connection) => connection.undelivered_bytes() > 0,
            None => self.failed.try_lock().is_err(),
        }
    }

    /// Returns when the member's kernel has accepted or refused a connection at any of its URLs.
    pub(crate) async fn ping(&self) {
        let urls = self.urls.lock().clone();
        let network = self.dialer.network();

        let mut attempts: FuturesUnordered<_> = urls.iter().map(|url| network.ping(url)).collect();
        attempts.next().await;
    }

    /// Makes a `Version` call without a timeout over a new connection, where it queues behind
    /// nothing. `body` runs once connected.
    pub(crate) async fn send_apart(&self, body: impl FnOnce() -> Bytes) -> Result<(), PeerError> {
        let opened = self.open().await;
        let connection = Disposable(opened.map_err(|error| PeerError::NotSent(error.to_string()))?);
        connection.0.call(Kind::Version, body())?.await.map(drop)
    }

    /// Makes a `Version` call without a timeout; returns the response and its round trip. Fails
    /// when the connection has been replaced, after `time_limit` without any response. `body`
    /// runs once connected, so that it is never older than the process that receives it.
    pub(crate) async fn probe(
        self: &Arc<Self>,
        body: impl FnOnce() -> Bytes,
        time_limit: Duration,
    ) -> Result<(Bytes, Duration), PeerError> {
        let connection = self.connect().await?;
        let sent = Instant::now();
        let call = connection.call(Kind::Version, body())?;

        tokio::select! {
            biased;
            answer = call => {
                let answer = answer?;
                let round_trip = sent.elapsed();
                self.traffic.round_trip.observe(round_trip.as_secs_f64());
                Ok((answer, round_trip))
            }
            // Boxed, because it is large and rarely gets beyond its first sleep.
            fresh = Box::pin(self.open_if_silent(&connection, time_limit)) => {
                tracing::info!(member = %self.member, lane = ?self.lane, "replaced a silent connection");
                let mut live = self.live.lock();
                if live.as_ref().is_some_and(|live| Arc::ptr_eq(live, &connection)) {
                    *live = Some(Arc::new(fresh));
                }
                connection.abandon();
                Err(PeerError::Lost("the connection went silent".to_owned()))
            }
        }
    }

    /// Returns a new connection once `old` has stayed silent for `time_limit`, and throughout the
    /// new one's handshake.
    async fn open_if_silent(&self, old: &Connection, time_limit: Duration) -> Connection {
        loop {
            old.silence(time_limit).await;

            let before = old.signs_of_life();
            while old.signs_of_life() == before {
                match self.open().await {
                    Ok(fresh) if old.signs_of_life() == before => return fresh,
                    Ok(_) => {}
                    Err(_) => time::sleep(PEER_CONNECT_STAGGER / 2).await,
                }
            }
        }
    }

    /// A connection for calls that must stay in order.
    pub(crate) async fn ordered(self: &Arc<Self>) -> Result<Ordered, PeerError> {
        Ok(Ordered(self.connect().await?))
    }

    async fn connect(self: &Arc<Self>) -> Result<Arc<Connection>, PeerError> {
        if let Some(live) = self.open_connection() {
            return Ok(live);
        }
        // In its own task: a heartbeat times out after some milliseconds, which must not abort the
        // attempt.
        let this = self.clone();
        let connecting = self.spawner.spawn(async move { this.reconnect().await });
        connecting
            .await
            .unwrap_or_else(|error| Err(PeerError::NotSent(error.to_string())))
    }

    fn open_connection(&self) -> Option<Arc<Connection>> {
        self.live.lock().clone().filter(|live| live.is_open())
    }

    fn log_failure(&self, reason: &str) {
        let Some(notice) = self.outage.lock().fail(Instant::now()) else {
            return;
        };

        let urls = self.urls.lock().join(",");
        match notice {
            Notice::Waiting => {
                tracing::info!(member = %self.member, urls, lane = ?self.lane, reason, "waiting for a member");
            }
            Notice::Warning => {
                tracing::warn!(member = %self.member, urls, lane = ?self.lane, reason, "cannot connect");
            }
        }
    }

    async fn reconnect(&self) -> Result<Arc<Connection>, PeerError> {
        let mut failed = self.failed.lock().await;
        // Another call may have connected while this one waited for the lock.
        if let Some(live) = self.open_connection() {
            return Ok(live);
        }

        if let Some((when, reason)) = &*failed
            // A removed member is rejected for good.
            && (when.elapsed() < PEER_RECONNECT_PAUSE || self.rejection.removed.is_cancelled())
        {
            return Err(PeerError::NotSent(reason.clone()));
        }

        match self.open().await {
            Ok(connection) => {
                if self.outage.lock().end() {
                    tracing::info!(member = %self.member, lane = ?self.lane, "reconnected");
                }
                *failed = None;
                let connection = Arc::new(connection);
                *self.live.lock() = Some(connection.clone());
                Ok(connection)
            }
            Err(error) => {
                let reason = error.to_string();
                self.log_failure(&reason);
                *failed = Some((Instant::now(), reason.clone()));
                self.traffic.sent_failures.inc();
                Err(PeerError::NotSent(reason))
            }
        }
    }

    /// Dials all URLs, and again at intervals while an attempt is unanswered. The first to succeed
    /// wins.
    async fn open(&self) -> io::Result<Connection> {
        let deadline = Instant::now() + PEER_CONNECT_TIMEOUT;
        let mut attempts = FuturesUnordered::new();
        let mut failure = io::Error::other("the member has no peer address");

        while Instant::now() < deadline {
            // The member may have moved since the last round.
            let urls = self.urls.lock().clone();
            attempts.extend(urls.into_iter().map(|url| self.dial(url)));

            let round_ends = Instant::now() + PEER_CONNECT_STAGGER;
            while let Ok(attempt) = timeout_at(round_ends, attempts.next()).await {
                match attempt {
                    Some(Ok(connection)) => return Ok(connection),
                    Some(Err(error)) => failure = error,
                    None => return Err(failure),
                }
            }
        }
        Err(io::ErrorKind::TimedOut.into())
    }

    async fn dial(&self, url: String) -> io::Result<Connection> {
        let connected = self
            .dialer
            .connect(&url, (self.me, self.member, self.lane))
            .await;
        let (stream, versions) = connected.inspect_err(|error| match Refusal::of(error) {
            Some(Refusal::Removed) => self.rejection.removed.cancel(),
            Some(Refusal::OtherKey) => self.rejection.has_other_key.store(true, Ordering::Relaxed),
            _ => {}
        })?;
        Ok(Connection::start(stream, versions, self.traffic.clone()))
    }
}

/// Calls the member that listens at `url`, whichever it is, over a connection of its own.
///
/// # Errors
/// See [`PeerError`].
pub async fn call_url(
    dialer: &Dialer,
    me: Identity,
    url: &str,
    kind: Kind,
    timeout: Duration,
) -> Result<Bytes, PeerError> {
    call_url_with(dialer, me, url, (kind, Bytes::new()), timeout).await
}

/// [`call_url`] with a body.
pub(crate) async fn call_url_with(
    dialer: &Dialer,
    me: Identity,
    url: &str,
    (kind, body): (Kind, Bytes),
    timeout: Duration,
) -> Result<Bytes, PeerError> {
    let connect = async {
        let (stream, versions) = dialer.connect(url, (me, ANY_MEMBER, Lane::Bulk)).await?;
        Ok::<_, io::Error>(Connection::start(stream, versions, PeerTraffic::default()))
    };

    let deadline = Instant::now() + timeout;
    let not_sent = |error: &dyn std::fmt::Display| PeerError::NotSent(error.to_string());
    let connection = timeout_at(deadline, connect)
        .await
        .map_err(|error| not_sent(&error))?;
    let connection = connection.map_err(|error| not_sent(&error))?;

    let call = connection.call(kind, body)?;
    timeout_at(deadline, call)
        .await
        .map_err(|_| PeerError::Lost("no response in time".to_owned()))?
}

/// A connection that sends calls in the order in which they are made.
pub(crate) struct Ordered(Arc<Connection>);

impl Ordered {
    pub(crate) fn call(&self, kind: Kind, body: Bytes) -> Result<Call, PeerError> {
        self.0.call(kind, body)
    }

    /// The future waits for the response until the member has been silent for `limit`.
    pub(crate) fn call_unless_silent(
        &self,
        kind: Kind,
        body: Bytes,
        limit: Duration,
    ) -> Result<impl Future<Output = Result<Bytes, PeerError>> + use<>, PeerError> {
        self.0.call_unless_silent(kind, body, limit)
    }

    /// When the member last confirmed a part of a large call.
    pub(crate) fn last_receipt(&self) -> Option<Instant> {
        self.0.last_receipt()
    }

    /// Whether the other end knows this protocol.
    pub(crate) fn speaks(&self, protocol: u16) -> bool {
        self.0.versions.protocol_max >= protocol
    }

    /// Whether to send a call that nothing else throttles. Such calls would pile up before a stalled
    /// member, and crowd out the others.
    pub(crate) fn has_room(&self, undelivered_bytes_max: u64) -> bool {
        self.0.is_queue_half_empty() && self.0.undelivered_bytes() < undelivered_bytes_max
    }
}
