//! A stream of watchers of one key that resumes after a failure, on the next endpoint.

use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use kontiki_api::etcdserverpb as pb;
use pb::watch_request::RequestUnion;
use tokio::runtime::Handle;
use tokio::time::{sleep, timeout};
use tonic::Status;

use crate::connection::{RESPONSE_TIMEOUT, RETRY_PAUSE, persist};
use crate::responses::{Notification, Responses};
use crate::threads::PinnedConnection;

/// Every load puts its key at least once a second, so a longer silence is a dead server, or an
/// outage.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// A watcher that starts in the past waits for the server to scan its history, beside a thousand
/// others.
const CATCH_UP_SILENCE_MAX: Duration = Duration::from_secs(45);

pub(crate) struct WatchStream {
    pinned: PinnedConnection,
    keys: Watched,
    watchers: u32,
    /// Where a new stream starts; 0 is the present. The reader keeps it up to date.
    pub resume_from: i64,
    silence_max: Duration,
    /// `None` after a failure.
    responses: Option<Responses>,
}

/// One key, or the keys up to `range_end` if that is not empty.
struct Watched {
    key: Bytes,
    range_end: Bytes,
}

impl WatchStream {
    /// Watchers of the present are created when this returns, so that they see every later put.
    pub(crate) async fn open(
        pinned: PinnedConnection,
        key: Bytes,
        watchers: u32,
        from: i64,
    ) -> Result<Self, Status> {
        Self::open_range(pinned, key, Bytes::new(), watchers, from).await
    }

    /// Like [`WatchStream::open`], for the keys from `key` up to `range_end`.
    pub(crate) async fn open_range(
        pinned: PinnedConnection,
        key: Bytes,
        range_end: Bytes,
        watchers: u32,
        from: i64,
    ) -> Result<Self, Status> {
        let keys = Watched { key, range_end };
        let create = || async {
            let mut responses = request(&pinned, &keys, watchers, from).await?;
            if from == 0 {
                let created =
                    timeout(RESPONSE_TIMEOUT, await_created(&mut responses, watchers)).await;
                created.map_err(|_| silent())??;
            }
            Ok(responses)
        };
        let responses = Some(persist(create).await?);
        let silence_max = if from == 0 {
            SILENCE_MAX
        } else {
            CATCH_UP_SILENCE_MAX
        };
        Ok(Self {
            pinned,
            keys,
            watchers,
            resume_from: from,
            silence_max,
            responses,
        })
    }

    /// The thread that should read it.
    pub(crate) fn thread(&self) -> Handle {
        self.pinned.thread.clone()
    }

    /// Waits for the next data, and passes each encoded event in it to `note`. After an error, the
    /// next call resumes.
    pub(crate) async fn read(
        &mut self,
        mut note: impl FnMut(&[u8]) -> Result<(), Status>,
    ) -> Result<(), Status> {
        let mut responses = match self.responses.take() {
            Some(responses) => responses,
            None => {
                sleep(RETRY_PAUSE).await;
                request(&self.pinned, &self.keys, self.watchers, self.resume_from).await?
            }
        };

        let reading = responses.read(|notification| match notification {
            Notification::Event(event) => note(event),
            Notification::Created => Ok(()),
        });
        let Ok(read) = timeout(self.silence_max, reading).await else {
            self.pinned.connection.leave();
            return Err(silent());
        };
        read?;

        self.responses = Some(responses);
        Ok(())
    }
}

async fn request(
    pinned: &PinnedConnection,
    keys: &Watched,
    watchers: u32,
    from: i64,
) -> Result<Responses, Status> {
    let create = pb::WatchCreateRequest {
        key: keys.key.clone(),
        range_end: keys.range_end.clone(),
        start_revision: from,
        ..Default::default()
    };
    let create = pb::WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    };
    let requests = futures::stream::repeat(create).take(watchers as usize);
    Responses::open(pinned.connection.clone(), requests).await
}

async fn await_created(responses: &mut Responses, watchers: u32) -> Result<(), Status> {
    let mut created = 0;
    while created < watchers {
        // A put that failed before may take effect now.
        let count = |notification: Notification<'_>| {
            created += u32::from(notification == Notification::Created);
            Ok(())
        };
        responses.read(count).await?;
    }
    Ok(())
}

fn silent() -> Status {
    Status::unavailable("the watch has gone silent")
}
