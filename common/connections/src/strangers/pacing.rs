//! The two waits of a stranger's reads and requests: for a [`Turn`], which limits their share of a
//! thread, and for [`Room`] in the budget.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio_util::task::AbortOnDropHandle;

use super::{Account, Budget};

/// One stranger of a port gets a turn each time that all other tasks have run, so a thousand delay
/// a user no more than one does. The default is a turn that has come.
#[derive(Default)]
pub(super) struct Turn(Option<AbortOnDropHandle<()>>);

impl Turn {
    /// Queues behind the account's earlier turns, and then behind those of other accounts.
    pub(super) fn queue(account: &Arc<Account>) -> Self {
        let account = account.clone();
        // In a task of its own, or a connection that hyper has stopped polling would hold up all.
        let wait = tokio::spawn(async move {
            if let Ok(_first_of_account) = account.turns.acquire().await {
                let _turn = account.budget.turns.acquire().await;
                tokio::task::yield_now().await;
            }
        });
        Self(Some(AbortOnDropHandle::new(wait)))
    }

    pub(super) fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if let Some(wait) = &mut self.0 {
            // The task fails only while the runtime shuts down.
            let _ = ready!(Pin::new(wait).poll(context));
            self.0 = None;
        }
        Poll::Ready(())
    }
}

/// The wait until a budget is not exceeded.
#[derive(Default)]
pub(super) struct Room(Option<Pin<Box<dyn Future<Output = ()> + Send + Sync>>>);

impl Room {
    /// Is ready when the budget allows `account` to grow.
    pub(super) fn poll(&mut self, account: &Account, context: &mut Context<'_>) -> Poll<()> {
        let budget = &account.budget;
        // A user and an ordinary visitor are outside of the budget.
        let is_free = !account.is_stranger() && account.size() == 0;
        if budget.is_exceeded() && !is_free {
            let start = || Box::pin(Budget::room(budget.clone())) as _;
            ready!(self.0.get_or_insert_with(start).as_mut().poll(context));
        }

        self.0 = None;
        Poll::Ready(())
    }
}
