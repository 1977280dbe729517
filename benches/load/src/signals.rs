//! The signals that end a benchmark.

use std::pin::pin;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use futures::FutureExt as _;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// `timeout` and a terminal that closes send their signal twice, once to the process and once to
/// its group.
const ECHO_TIME: Duration = Duration::from_millis(500);

pub(crate) struct Signals {
    interrupt: Signal,
    hang_up: Signal,
    terminate: Signal,
}

impl Signals {
    pub(crate) fn listen() -> Result<Self> {
        let listen = |kind| signal(kind).context("cannot listen for signals");
        Ok(Self {
            interrupt: listen(SignalKind::interrupt())?,
            hang_up: listen(SignalKind::hangup())?,
            terminate: listen(SignalKind::terminate())?,
        })
    }

    /// Drops the future at the next signal, which stops everything that it started.
    pub(crate) async fn interrupt<T>(
        &mut self,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        tokio::select! {
            done = work => done,
            _ = self.interrupt.recv() => bail!("interrupted"),
            _ = self.hang_up.recv() => bail!("the terminal was closed"),
            _ = self.terminate.recv() => bail!("terminated"),
        }
    }

    /// Like [`Self::interrupt`] for work that follows a signal, whose echo it ignores.
    pub(crate) async fn interrupt_anew<T>(
        &mut self,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let mut work = pin!(work);
        if let Ok(done) = tokio::time::timeout(ECHO_TIME, &mut work).await {
            return done;
        }

        for signal in [&mut self.interrupt, &mut self.hang_up, &mut self.terminate] {
            signal.recv().now_or_never();
        }
        self.interrupt(work).await
    }
}
