//! The gate of a listening port, and the guards that its connections, requests and buffers hold.

#![allow(clippy::disallowed_methods, reason = "this is the edge")]

use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use hyper_util::server::graceful::GracefulConnection;
use parking_lot::Mutex;
use pin_project_lite::pin_project;
use tokio_util::sync::CancellationToken;

use crate::limits::{LINGER, Limits, STRANGER_BYTES_MAX};
use crate::on_wake::OnWake;
use crate::strangers::{Account, Budget, Charge};
use crate::table::{Activity, Entered, Table};

/// Admits connections to a port.
pub struct Gate {
    table: Mutex<Table>,
    /// Bytes buffered for clients.
    buffered: AtomicUsize,
    buffered_max: usize,
    strangers: Arc<Budget>,
    opened: Instant,
}

/// How long a connection may stay inactive.
#[derive(Clone, Copy, Debug)]
pub struct Timeouts {
    /// Before its first request.
    pub first_request: Duration,
    /// Between requests; `None`: until its slot is needed.
    pub idle: Option<Duration>,
    /// Without reading a large response; `None`: until its memory is needed.
    pub unread: Option<Duration>,
}

impl Gate {
    pub fn new(limits: Limits) -> Arc<Self> {
        Arc::new(Self {
            table: Mutex::new(Table::new(limits)),
            buffered: AtomicUsize::new(0),
            buffered_max: limits.buffered_max,
            strangers: Budget::new(STRANGER_BYTES_MAX),
            opened: Instant::now(),
        })
    }

    /// Admits a connection, evicting an idle one if necessary. `None`: close it.
    #[must_use]
    pub fn enter(self: &Arc<Self>, from: Option<IpAddr>) -> Option<Arc<Permit>> {
        let (entered, evicted) = self.table.lock().enter(from, self.now_ms());
        for activity in evicted {
            activity.evicted.notify_one();
        }

        let Entered { id, activity } = entered?;
        Some(Arc::new(Permit {
            gate: self.clone(),
            id,
            activity,
            may_work: AtomicBool::new(false),
        }))
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.opened.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Whether `size` more bytes may be buffered. If not, the client with the largest buffer is
    /// evicted.
    fn has_memory_for(&self, size: usize) -> bool {
        let buffered = self.buffered.load(Ordering::Relaxed);
        // A single message of any size is always allowed.
        if buffered == 0 || buffered + size <= self.buffered_max {
            return true;
        }

        if let Some(largest) = self.table.lock().largest_buffer(self.now_ms()) {
            largest.evicted.notify_one();
        }
        false
    }
}

/// A connection's slot at the port, released on drop.
pub struct Permit {
    gate: Arc<Gate>,
    id: u64,
    activity: Arc<Activity>,
    /// Never revoked once granted.
    may_work: AtomicBool,
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.gate.table.lock().leave(self.id);
    }
}

impl Permit {
    /// What the connection is charged until its client has authenticated. Once a port has asked for
    /// it, requests protect the connection from eviction only after that.
    pub fn account(&self) -> &Arc<Account> {
        self.activity
            .account
            .get_or_init(|| self.gate.strangers.account())
    }

    /// Whether this connection may do more than health checks.
    pub fn may_work(&self) -> bool {
        if self.may_work.load(Ordering::Relaxed) {
            return true;
        }

        let (may_work, evicted) = self.gate.table.lock().admit(self.id, self.gate.now_ms());
        for activity in evicted {
            activity.evicted.notify_one();
        }

        self.may_work.store(may_work, Ordering::Relaxed);
        may_work
    }

    /// Marks a request as active until the guard is dropped. Connections with active requests are
    /// never evicted to make room.
    #[must_use]
    pub fn request(self: &Arc<Self>) -> RequestGuard {
        self.activity.begin();
        RequestGuard {
            permit: self.clone(),
        }
    }

    /// Completes when the connection must close: it was evicted or has timed out.
    pub async fn must_close(self: Arc<Self>, timeouts: Timeouts) {
        loop {
            let left = self.time_left(timeouts);
            if left == Some(Duration::ZERO) {
                return;
            }

            tokio::select! {
                () = self.activity.evicted.notified() => return,
                () = sleep(left) => {}
            }
        }
    }

    /// Completes when the connection must close, with the time it has to shut down.
    fn closing(
        self: Arc<Self>,
        timeouts: Timeouts,
        shutdown: CancellationToken,
        drain: Duration,
    ) -> End {
        let account = self.activity.account.get().cloned();
        let too_expensive = async move {
            match account {
                Some(account) => account.evicted().await,
                None => std::future::pending().await,
            }
        };

        End::new(Box::pin(async move {
            tokio::select! {
                // A graceful shutdown would keep the memory for which it is evicted.
                () = too_expensive => Duration::ZERO,
                () = self.must_close(timeouts) => LINGER,
                () = shutdown.cancelled() => drain,
            }
        }))
    }

    /// Time until the connection times out unless its activity changes; then it is checked again.
    fn time_left(&self, timeouts: Timeouts) -> Option<Duration> {
        let limit = if self.activity.was_used() {
            timeouts.idle
        } else {
            Some(timeouts.first_request)
        };
        let left = |limit: Duration, since_ms: u64| {
            limit.saturating_sub(Duration::from_millis(
                self.gate.now_ms().saturating_sub(since_ms),
            ))
        };

        let idle = self.activity.idle_since_ms();
        let unread = self.activity.unread_since_ms();
        match (idle, unread) {
            (Some(since_ms), _) => limit.map(|limit| left(limit, since_ms)),
            (None, Some(since_ms)) => timeouts.unread.map(|limit| left(limit, since_ms)),
            // Neither limit runs yet; check again when one could have expired.
            (None, None) => [timeouts.idle, timeouts.unread].into_iter().flatten().min(),
        }
    }

    /// Drives a connection until it closes. On timeout, eviction or `shutdown` it is shut down
    /// gracefully; after `shutdown`, active requests have `drain` to finish.
    pub fn drive<C: GracefulConnection>(
        self: Arc<Self>,
        connection: C,
        timeouts: Timeouts,
        shutdown: CancellationToken,
        drain: Duration,
    ) -> Driven<C> {
        self.drive_by(connection, C::graceful_shutdown, timeouts, shutdown, drain)
    }

    /// Like [`Self::drive`], for a [`crate::Connection`]: hyper-util's trait is sealed.
    pub fn drive_by<C>(
        self: Arc<Self>,
        connection: C,
        shut_down: fn(Pin<&mut C>),
        timeouts: Timeouts,
        shutdown: CancellationToken,
        drain: Duration,
    ) -> Driven<C> {
        Driven {
            connection,
            shut_down,
            account: self.activity.account.get().cloned(),
            must_end: Some(self.closing(timeouts, shutdown, drain)),
            cut: None,
        }
    }
}

type End = OnWake<dyn Future<Output = Duration> + Send>;

pin_project! {
    /// The future of [`Permit::drive`]. Not an `async fn`, because the compiler cannot prove that
    /// one holding a generic connection is `Send`.
    pub struct Driven<C> {
        #[pin]
        connection: C,
        shut_down: fn(Pin<&mut C>),
        account: Option<Arc<Account>>,
        must_end: Option<End>,
        // Elapses when the time for a graceful shutdown is over.
        cut: Option<Pin<Box<tokio::time::Sleep>>>,
    }
}

impl<C: Future<Output = Result<(), E>>, E> Future for Driven<C> {
    type Output = Result<(), E>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let mut this = self.project();
        if let Some(must_end) = this.must_end
            && let Poll::Ready(linger) = Pin::new(must_end).poll(context)
        {
            *this.must_end = None;
            (this.shut_down)(this.connection.as_mut());
            *this.cut = Some(Box::pin(tokio::time::sleep(linger)));
        }

        if let Poll::Ready(ended) = this.connection.poll(context) {
            return Poll::Ready(ended);
        }

        if let Some(account) = this.account {
            account.settle();
        }

        match this.cut {
            Some(cut) => cut.as_mut().poll(context).map(Ok),
            None => Poll::Pending,
        }
    }
}

async fn sleep(time: Option<Duration>) {
    match time {
        Some(time) => tokio::time::sleep(time).await,
        None => std::future::pending().await,
    }
}

/// An active request, until its response is sent.
pub struct RequestGuard {
    permit: Arc<Permit>,
}

impl Drop for RequestGuard {
    fn drop(&mut self) {
        self.permit.activity.end(self.permit.gate.now_ms());
    }
}

impl RequestGuard {
    /// Starts counting memory buffered for this request's client.
    #[must_use]
    pub fn memory(&self) -> Memory {
        Memory {
            permit: self.permit.clone(),
            size: 0,
        }
    }

    /// An empty charge, if the client is a stranger.
    pub(crate) fn charge(&self) -> Option<Charge> {
        let account = self.permit.activity.account.get()?;
        account.is_stranger().then(|| Charge::new(account, 0))
    }
}

/// Bytes buffered for a client: an unread large response or an unfinished large request.
pub struct Memory {
    permit: Arc<Permit>,
    size: usize,
}

/// The port's buffers are full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NoMemory;

impl std::fmt::Display for NoMemory {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("no memory left to buffer large messages")
    }
}

impl std::error::Error for NoMemory {}

impl Memory {
    pub(crate) fn grow(&mut self, size: usize) -> Result<(), NoMemory> {
        let Permit { gate, activity, .. } = &*self.permit;
        if !gate.has_memory_for(size) {
            return Err(NoMemory);
        }

        self.size += size;
        gate.buffered.fetch_add(size, Ordering::Relaxed);
        activity.keep(size, gate.now_ms());
        Ok(())
    }

    pub(crate) fn shrink(&mut self, size: usize) {
        if size == 0 {
            return;
        }

        let Permit { gate, activity, .. } = &*self.permit;
        self.size -= size;
        gate.buffered.fetch_sub(size, Ordering::Relaxed);
        activity.release(size, gate.now_ms());
    }

    pub(crate) fn size(&self) -> usize {
        self.size
    }
}

impl Drop for Memory {
    fn drop(&mut self) {
        self.shrink(self.size);
    }
}

#[cfg(test)]
mod tests;
