//! Takes from a response what it may no longer keep.
//!
//! hyper does not poll a body whose client does not read, so a timer within the body would never
//! fire. This one has a task of its own.

#![allow(clippy::disallowed_methods)]

use std::sync::Arc;
use std::task::Context;

use futures::task::AtomicWaker;
use parking_lot::Mutex;
use tokio_util::task::AbortOnDropHandle;

/// A value that is dropped when its time is up, even if nothing polls its owner.
pub(super) struct Expiring<T> {
    slot: Arc<Slot<T>>,
    _timer: AbortOnDropHandle<()>,
}

struct Slot<T> {
    value: Mutex<Option<T>>,
    owner: AtomicWaker,
}

impl<T: Send + 'static> Expiring<T> {
    pub(super) fn new(value: T, expiry: impl Future<Output = ()> + Send + 'static) -> Self {
        let slot = Arc::new(Slot {
            value: Mutex::new(Some(value)),
            owner: AtomicWaker::new(),
        });

        // An aborted task is dropped later, and must not keep the value until then.
        let weak = Arc::downgrade(&slot);
        let timer = tokio::spawn(async move {
            expiry.await;
            if let Some(slot) = weak.upgrade() {
                let value = slot.value.lock().take();
                drop(value);
                slot.owner.wake();
            }
        });

        Self {
            slot,
            _timer: AbortOnDropHandle::new(timer),
        }
    }

    /// `None` once the value has expired.
    pub(super) fn with<R>(&self, work: impl FnOnce(&mut T) -> R) -> Option<R> {
        self.slot.value.lock().as_mut().map(work)
    }

    /// Wakes the task at the expiry. A value that is dropped while pending no longer would.
    pub(super) fn wake_on_expiry(&self, context: &Context<'_>) {
        self.slot.owner.register(context.waker());
    }
}
