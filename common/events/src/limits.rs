//! The limits of recording Events, and what happens when each is reached.

use std::time::Duration;

/// Events of one namespace that wait to be written. Further ones are dropped, because recording
/// must never block a pod or a controller.
pub const EVENT_QUEUE_MAX: usize = 1024;
/// The same in all namespaces together.
pub(crate) const EVENTS_WAITING_MAX: usize = 4096;
/// Warnings may fill this many times as much, so that Normal Events never crowd them out.
pub(crate) const WARNING_ROOM_FACTOR: usize = 2;
/// Namespaces in which the control plane writes an Event at once.
pub(crate) const EVENTS_AT_ONCE_MAX: usize = 8;

/// Distinct Events that are remembered, to count their repetitions. The oldest is forgotten.
pub const EVENT_SERIES_MAX: usize = 4096;
/// A repetition after a longer pause is a new Event. A pod's longest back-off is shorter.
pub const EVENT_SERIES_AGE: Duration = Duration::from_secs(600);

/// Normal Events of one controller about one object: this many at once, and then one per period.
/// Others are dropped.
pub(crate) const EVENT_BURST_MAX: u32 = 25;
pub(crate) const EVENT_REFILL_PERIOD: Duration = Duration::from_secs(300);

/// Events are written after this, so that they do not compete with the start of the pod that they
/// are about.
pub const EVENT_DELAY: Duration = Duration::from_millis(30);
