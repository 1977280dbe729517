//! The signals that end a benchmark.

use anyhow::{Context as _, Result, bail};
use tokio::signal::unix::{Signal, SignalKind, signal};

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
}
