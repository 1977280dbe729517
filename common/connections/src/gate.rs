//! The gate of a listening port, and the guards that its connections and requests hold.

#![allow(clippy::disallowed_methods, reason = "this is the edge")]

pub(crate) mod buffers;

use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use hyper_util::server::graceful::GracefulConnection;
use parking_lot::Mutex;
use pin_project_lite::pin_project;
use tokio_util::sync::CancellationToken;

use self::buffers::{Buffers, Memory};
use crate::limits::{LINGER, Limits, STRANGER_BYTES_MAX};
use crate::on_wake::OnWake;
use crate::strangers::{Account, Budget, Charge};
use crate::table::{Activity, Entered, Table};
use crate::time::{self, Clock};

/// Admits connections to a port.
pub struct Gate {
    table: Mutex<Table>,
    buffers: Buffers,
    strangers: Arc<Budget>,
    clock: Clock,
}

/// How long a connection may stay inactive.
#[derive(Clone, Copy, Debug)]
pub struct Timeouts {
    /// A connection may wait this long before its first request.
    pub first_request: Duration,
    /// A connection may wait this long between requests. With `None`, it stays until its slot is
    /// needed.
    pub idle: Option<Duration>,
    /// A client may go this long without reading a large response. With `None`, it stays until its
    /// memory is needed.
    pub unread: Option<Duration>,
}

impl Gate {
    pub fn new(limits: Limits) -> Arc<Self> {
        let clock = Clock::start();
        Arc::new(Self {
            table: Mutex::new(Table::new(limits)),
            buffers: Buffers::new(limits.buffered_max, clock),
            strangers: Budget::new(STRANGER_BYTES_MAX),
            clock,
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
        self.clock.now_ms()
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

    pub(crate) fn id(&self) -> u64 {
        self.id
    }

    pub(crate) fn activity(&self) -> &Arc<Activity> {
        &self.activity
    }

    pub(crate) fn buffers(&self) -> &Buffers {
        &self.gate.buffers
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

    /// Works like [`Self::drive`], for a [`crate::Connection`]: hyper-util's trait is sealed.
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
        cut: Option<Pin<Box<dyn Future<Output = ()> + Send + Sync>>>,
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
            *this.cut = Some(Box::pin(time::sleep(linger)));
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

async fn sleep(length: Option<Duration>) {
    match length {
        Some(length) => time::sleep(length).await,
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
        Memory::new(self.permit.clone())
    }

    /// An empty charge, if the client is a stranger.
    pub(crate) fn charge(&self) -> Option<Charge> {
        let account = self.permit.activity.account.get()?;
        account.is_stranger().then(|| Charge::new(account, 0))
    }
}

#[cfg(test)]
mod tests;
