//! Single-flight: callers that arrive during a run share the next one. A slow run does not hold
//! that one up.

use std::future::Future;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot};

use crate::io::essential;
use crate::io::task::Tasks;
use crate::io::time::timeout;
use crate::limits::{CONFIRMATION_STAGGER, CONFIRMATIONS_MAX};

const TASK: &str = "read index";

/// Coalesces calls whose result must not be older than the call.
pub(super) struct SingleFlight<T> {
    state: Mutex<State<T>>,
    runs: Arc<Semaphore>,
}

struct State<T> {
    waiting: Vec<oneshot::Sender<T>>,
    running: bool,
}

impl<T> Default for SingleFlight<T> {
    fn default() -> Self {
        Self {
            state: Mutex::new(State {
                waiting: Vec::new(),
                running: false,
            }),
            runs: Arc::new(Semaphore::new(CONFIRMATIONS_MAX)),
        }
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
            let mut state = self.state.lock();
            state.waiting.push(sender);
            !std::mem::replace(&mut state.running, true)
        };

        if start {
            tasks.spawn(essential::task(
                TASK,
                self.clone().serve(tasks.clone(), work),
            ));
        }
        result.await.ok()
    }

    async fn serve<Q, A>(self: Arc<Self>, tasks: Tasks, work: Q)
    where
        Q: Fn() -> A + Send + 'static,
        A: Future<Output = T> + Send + 'static,
    {
        loop {
            let permit = self.runs.clone().acquire_owned().await;
            let mut waiting = {
                let mut state = self.state.lock();
                if state.waiting.is_empty() {
                    state.running = false;
                    return;
                }
                std::mem::take(&mut state.waiting)
            };

            let work = work();
            let this = self.clone();
            let mut run = Box::pin(async move {
                let result = work.await;
                drop(permit);
                if planted!(ReadJoinsRunningRound) {
                    waiting.append(&mut this.state.lock().waiting);
                }
                for caller in waiting {
                    // The caller may have been cancelled.
                    let _ = caller.send(result.clone());
                }
            });

            if timeout(CONFIRMATION_STAGGER, &mut run).await.is_err() {
                tasks.spawn(essential::task(TASK, run));
            }
        }
    }
}
