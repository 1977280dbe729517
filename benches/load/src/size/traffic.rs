//! The steady load beside each step: a writer, a reader and watchers.

use std::cell::Cell;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use futures::StreamExt as _;
use kontiki_api::etcdserverpb as pb;
use pb::kv_client::KvClient;
use pb::maintenance_client::MaintenanceClient;
use pb::watch_client::WatchClient;
use pb::watch_request::RequestUnion;
use tonic::Status;

use super::data::{self, Data};
use crate::access::Connection;
use crate::connection::{RETRY_PAUSE, is_outage};
use crate::measure::{Latency, histogram, micros};
use crate::responses::kept_open;

/// Between an answer and the client's next request.
const THINK_TIME: Duration = Duration::from_millis(2);
const WATCHERS: usize = 10;
/// A pause is a result, and etcd's can last minutes. A longer one ends the run.
const PAUSE_MAX: Duration = Duration::from_secs(900);

/// What the clients have seen during a step.
pub(super) struct Seen {
    pub took: Duration,
    pub puts: Latency,
    pub gets: Latency,
    pub elections: u64,
}

pub(super) struct Traffic<'a> {
    connection: Connection,
    data: &'a Data,
    is_over: Cell<bool>,
}

impl<'a> Traffic<'a> {
    pub(super) fn new(connection: Connection, data: &'a Data) -> Self {
        Self {
            connection,
            data,
            is_over: Cell::new(false),
        }
    }

    pub(super) async fn beside<T>(
        self,
        name: &str,
        work: impl Future<Output = Result<T>>,
    ) -> Result<(T, Seen)> {
        let term = self.term().await?;
        let timed = async {
            let start = Instant::now();
            let output = work.await?;
            self.is_over.set(true);
            Ok((output, start.elapsed()))
        };

        let client = || KvClient::new(self.connection.clone());
        let puts = self.repeat(async || client().put(self.data.update()).await);
        let gets = self.repeat(async || client().range(self.data.get()).await);
        let done = tokio::select! {
            done = futures::future::try_join3(timed, puts, gets) => done,
            Err(error) = self.watch() => Err(error),
        };
        let ((output, took), puts, gets) = done.with_context(|| name.to_owned())?;

        let seen = Seen {
            took,
            puts,
            gets,
            elections: self.term().await? - term,
        };
        Ok((output, seen))
    }

    /// A latency includes the attempts that have failed.
    async fn repeat<T>(&self, call: impl AsyncFn() -> Result<T, Status>) -> Result<Latency> {
        let mut took = histogram();
        while !self.is_over.get() {
            let start = Instant::now();
            while let Err(status) = call().await {
                if !is_outage(&status) || start.elapsed() > PAUSE_MAX {
                    return Err(status.into());
                }
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            took.saturating_record(micros(start.elapsed()));
            tokio::time::sleep(THINK_TIME).await;
        }
        Ok(Latency::of(&took))
    }

    /// Returns only with an error.
    async fn watch(&self) -> Result<()> {
        let (key, range_end) = data::below(data::BUSY_PREFIX);
        let create = pb::WatchCreateRequest {
            key,
            range_end,
            ..Default::default()
        };
        let create = pb::WatchRequest {
            request_union: Some(RequestUnion::CreateRequest(create)),
        };
        let (requests, _open) = kept_open(futures::stream::repeat(create).take(WATCHERS));

        let mut client =
            WatchClient::new(self.connection.clone()).max_decoding_message_size(usize::MAX);
        let mut responses = client.watch(requests).await?.into_inner();
        while responses
            .message()
            .await?
            .is_some_and(|response| !response.canceled)
        {}
        bail!("a watch has ended")
    }

    async fn term(&self) -> Result<u64> {
        let mut client = MaintenanceClient::new(self.connection.clone());
        Ok(client
            .status(pb::StatusRequest {})
            .await?
            .into_inner()
            .raft_term)
    }
}
