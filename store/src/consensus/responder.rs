//! Delivers the outcome of a proposal from Raft.

use openraft::raft::responder::Responder;

use super::types::Types;

type Callback<T> = Box<dyn FnOnce(Option<T>) + Send>;

/// Runs a callback exactly once: when the proposal is applied or discarded, or with `None` if Raft
/// drops it. The callback runs on Raft's task and must not block.
pub struct Replier<T>(Option<Callback<T>>);

impl<T> Replier<T> {
    pub fn new(callback: impl FnOnce(Option<T>) + Send + 'static) -> Self {
        Self(Some(Box::new(callback)))
    }

    fn call(&mut self, result: Option<T>) {
        if let Some(callback) = self.0.take() {
            callback(result);
        }
    }
}

impl<T: Send + 'static> Responder<Types, T> for Replier<T> {
    fn on_complete(mut self, result: T) {
        self.call(Some(result));
    }
}

impl<T> Drop for Replier<T> {
    fn drop(&mut self) {
        self.call(None);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn a_callback_runs_exactly_once_even_if_dropped() {
        let (sender, results) = mpsc::channel();
        let replier = || {
            let sender = sender.clone();
            Replier::new(move |result: Option<u8>| sender.send(result).unwrap())
        };
        replier().on_complete(7);
        drop(replier());
        assert_eq!(results.try_iter().collect::<Vec<_>>(), [Some(7), None]);
    }
}
