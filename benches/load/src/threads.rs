//! Threads for watchers: one per CPU, including the caller's.
//!
//! A single thread would process a thousand watchers one after the other, and measure itself
//! instead of the server.

use std::thread::available_parallelism;

use anyhow::{Context, Result};
use tokio::runtime::{Builder, Handle, Runtime};

use crate::connection::Connection;

pub(crate) struct Threads {
    own: Handle,
    others: Vec<Runtime>,
}

/// A connection, and the thread that polls it.
#[derive(Clone)]
pub(crate) struct PinnedConnection {
    pub connection: Connection,
    pub thread: Handle,
}

impl Threads {
    pub(crate) fn new() -> Result<Self> {
        let others = available_parallelism().map_or(1, usize::from) - 1;
        let start = || {
            Builder::new_multi_thread()
                .worker_threads(1)
                .enable_all()
                .build()
        };
        let others = std::iter::repeat_with(start)
            .take(others)
            .collect::<Result<_, _>>();
        Ok(Self {
            own: Handle::current(),
            others: others.context("cannot start threads for watchers")?,
        })
    }

    /// Assigns threads round-robin.
    pub(crate) fn thread(&self, turn: usize) -> Handle {
        match turn % (1 + self.others.len()) {
            0 => self.own.clone(),
            other => self.others[other - 1].handle().clone(),
        }
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        // A runtime must not block on another's shutdown; the tasks there are ending already.
        self.others.drain(..).for_each(Runtime::shutdown_background);
    }
}
