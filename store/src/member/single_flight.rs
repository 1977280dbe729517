//! Single-flight: callers that arrive during a run share the next one.

use std::future::Future;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::io::task::Tasks;

/// Coalesces calls whose result must not be older than the call.
pub(super) struct SingleFlight<T>(Mutex<State<T>>);

struct State<T> {
    waiting: Vec<oneshot::Sender<T>>,
    running: bool,
}

impl<T> Default for SingleFlight<T> {
    fn default() -> Self {
        Self(Mutex::new(State {
            waiting: Vec::new(),
            running: false,
        }))
    }
}

impl<T: Clone + Send + 'static> SingleFlight<T> {
    /// The result of a run of `work` that starts after this call; `None` when the member stops.
    pub(super) async fn run<Q, A>(self: &Arc<Self>, tasks: &Tasks, work: Q) -> Option<T>
    where
        Q: Fn() -> A + Send + 'static,
        A: Future<Output = T> + Send + 'static,
    {
        let (sender, result) = oneshot::channel();
        let start = {
            let mut state = self.0.lock();
            state.waiting.push(sender);
            !std::mem::replace(&mut state.running, true)
        };

        if start {
            tasks.spawn(crate::io::essential::task(
                "read index",
                self.clone().serve(work),
            ));
        }
        result.await.ok()
    }

    async fn serve<Q, A>(self: Arc<Self>, work: Q)
    where
        Q: Fn() -> A + Send + 'static,
        A: Future<Output = T> + Send + 'static,
    {
        loop {
            let mut waiting = {
                let mut state = self.0.lock();
                if state.waiting.is_empty() {
                    state.running = false;
                    return;
                }
                std::mem::take(&mut state.waiting)
            };

            let result = work().await;
            if planted!(ReadJoinsRunningRound) {
                waiting.append(&mut self.0.lock().waiting);
            }
            for caller in waiting {
                // The caller may have been cancelled.
                let _ = caller.send(result.clone());
            }
        }
    }
}
