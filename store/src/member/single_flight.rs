//! Single-flight: callers that arrive during a run share the next one. A slow run does not hold
//! that one up.

use std::future::Future;
use std::mem::take;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot};

use crate::io::essential;
use crate::io::task::Tasks;
use crate::io::time::timeout;
use crate::limits::{CONFIRMATION_STAGGER, CONFIRMATIONS_MAX};

const TASK: &str = "read index";

/// Coalesces calls whose result must not be older than the call. Each may add inputs of type `I`.
pub(super) struct SingleFlight<T, I = ()> {
    state: Mutex<State<T, I>>,
    runs: Arc<Semaphore>,
}

struct State<T, I> {
    waiting: Vec<oneshot::Sender<T>>,
    inputs: Vec<I>,
    running: bool,
}

impl<T, I> Default for SingleFlight<T, I> {
    fn default() -> Self {
        Self {
            state: Mutex::new(State {
                waiting: Vec::new(),
                inputs: Vec::new(),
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
        let (result, _) = self.run_with(tasks, &[], move |_| work()).await?;
        Some(result)
    }
}

impl<T: Clone + Send + 'static, I: Copy + Send + 'static> SingleFlight<T, I> {
    /// [`SingleFlight::run`] for work on the inputs of all its callers. Also returns the position of
    /// the first of these `inputs` among them.
    pub(super) async fn run_with<Q, A>(
        self: &Arc<Self>,
        tasks: &Tasks,
        inputs: &[I],
        work: Q,
    ) -> Option<(T, usize)>
    where
        Q: Fn(Vec<I>) -> A + Send + 'static,
        A: Future<Output = T> + Send + 'static,
    {
        let (sender, result) = oneshot::channel();
        let (position, start) = {
            let mut state = self.state.lock();
            let position = state.inputs.len();
            state.inputs.extend_from_slice(inputs);
            state.waiting.push(sender);
            (position, !std::mem::replace(&mut state.running, true))
        };

        if start {
            tasks.spawn(essential::task(
                TASK,
                self.clone().serve(tasks.clone(), work),
            ));
        }
        Some((result.await.ok()?, position))
    }

    async fn serve<Q, A>(self: Arc<Self>, tasks: Tasks, work: Q)
    where
        Q: Fn(Vec<I>) -> A + Send + 'static,
        A: Future<Output = T> + Send + 'static,
    {
        loop {
            let permit = self.runs.clone().acquire_owned().await;
            let (mut waiting, inputs) = {
                let mut state = self.state.lock();
                if state.waiting.is_empty() {
                    state.running = false;
                    return;
                }
                (take(&mut state.waiting), take(&mut state.inputs))
            };

            let work = work(inputs);
            let this = self.clone();
            let mut run = Box::pin(async move {
                let result = work.await;
                drop(permit);
                if planted!(ReadJoinsRunningRound) && size_of::<I>() == 0 {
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
