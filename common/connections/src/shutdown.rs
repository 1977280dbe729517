//! A shutdown that can be awaited until every client is being sent GOAWAY.
//!
//! A server must end its streams only after that, or clients reopen them on the same connection.
//! Cancelling a token is not enough, because other tasks and threads act on it later.

use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

/// The shutdown of a server, which its ports share.
#[derive(Clone, Debug, Default)]
pub struct Shutdown {
    requested: CancellationToken,
    /// Counts the ports that still accept, and the connections that have not queued their GOAWAY.
    unannounced: TaskTracker,
}

impl From<CancellationToken> for Shutdown {
    fn from(requested: CancellationToken) -> Self {
        Self {
            requested,
            unannounced: TaskTracker::new(),
        }
    }
}

impl Shutdown {
    /// Requests the shutdown, and completes once no port accepts connections and each connection has
    /// queued its GOAWAY. It does not wait for any client.
    pub async fn announce(&self) {
        self.requested.cancel();
        self.unannounced.close();
        self.unannounced.wait().await;
    }

    /// Completes once the shutdown has been requested.
    pub async fn requested(&self) {
        self.requested.cancelled().await;
    }

    /// Returns a token that holds up [`Self::announce`] until it is dropped. A port keeps a token
    /// while it accepts, and gives another to each connection: see
    /// [`crate::Connection::announcing`].
    pub fn unannounced(&self) -> TaskTrackerToken {
        self.unannounced.token()
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::pin::pin;
    use std::time::Duration;

    use bytes::Bytes;
    use http::Response;
    use http_body_util::Empty;
    use hyper::service::service_fn;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;
    use crate::limits::Limits;
    use crate::time::paused::{self, timeout};
    use crate::{Connection, Gate, Timeouts, http_server};

    const LONG: Duration = Duration::from_secs(60);
    const TIMEOUTS: Timeouts = Timeouts {
        first_request: Duration::from_secs(3600),
        idle: None,
        unread: None,
    };
    const OPENING: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    /// The length and type of a GOAWAY frame.
    const GOAWAY: &[u8] = b"\0\0\x08\x07";

    #[test]
    fn an_announcement_waits_for_the_goaway_of_a_late_connection_but_not_for_its_client() {
        paused::run(async {
            let shutdown = Shutdown::default();
            let (mut client, server) = tokio::io::duplex(4096);
            let service =
                service_fn(|_| async { Ok::<_, Infallible>(Response::new(Empty::<Bytes>::new())) });
            let connection =
                Connection::new(&http_server(), server, service).announcing(shutdown.unannounced());

            let permit = Gate::new(Limits::of_process()).enter(None).unwrap();
            let shut_down = Connection::graceful_shutdown;
            let requested = shutdown.requested.clone();
            let mut driven =
                pin!(permit.drive_by(connection, shut_down, TIMEOUTS, requested, LONG));
            client.write_all(OPENING).await.unwrap();
            assert!(timeout(LONG, &mut driven).await.is_none());

            // The connection is not polled here, as on a busy thread.
            assert!(timeout(LONG, shutdown.announce()).await.is_none());

            tokio::select! {
                () = shutdown.announce() => {}
                _ = driven => panic!("the announcement has waited for the connection's end"),
            }

            let mut sent = Vec::with_capacity(4096);
            client.read_buf(&mut sent).await.unwrap();
            assert!(sent.windows(GOAWAY.len()).any(|frame| frame == GOAWAY));
        });
    }
}
