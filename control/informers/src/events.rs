//! The Events of controllers and the scheduler, which [`kontiki_events`] writes.

use kontiki_events::Source;
pub use kontiki_events::{EventRecorder, QueuedEvent, queue};
use tokio::sync::mpsc;

use super::clock::Clock;

/// Writes queued Events until all recorders are dropped.
pub async fn write_queued(clock: Clock, records: mpsc::Receiver<QueuedEvent>) {
    kontiki_events::write_queued(Source::ControlPlane, move || clock.now(), records).await;
}
