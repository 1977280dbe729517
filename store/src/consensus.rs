//! Raft: commits commands on a quorum and applies them in the same order on every member.
//!
//! openraft implements it, and only this module uses openraft. `raft` is the handle for everything
//! else, `types` binds openraft's type parameters, `log_store` keeps its log in our WAL,
//! `state_machine` applies entries to our state, `network` sends the `messages` over `transport`,
//! and `wire` encodes them. `transfer` and `fetch` copy the whole state to another member.
//! `follower_commit` and `read_quorum` save writes and reads a round trip.

use std::io;
use std::path::Path;

use self::types::Membership;
use crate::command::{Command, Reply};
use crate::mvcc::cost::{Budget, Heavy};
use crate::state::{self, Applied, Context, State};

mod announcements;
mod batch;
mod changes;
#[cfg(test)]
mod encoding_tests;
pub mod fetch;
mod follower_commit;
pub mod log_store;
mod messages;
mod network;
mod overlap;
mod pipeline;
pub mod raft;
pub(crate) mod read_quorum;
pub mod rebuild;
pub mod requests;
mod responder;
mod retention;
mod runtime;
pub mod state_machine;
#[cfg(test)]
mod tests;
pub mod transfer;
pub mod types;
pub mod wire;

/// The replicated state machine: `state::State`, or a stub in tests.
pub trait StateMachine: Send + 'static {
    type Storage: Storage;

    /// The position that the last `commit` wrote.
    fn applied(&self) -> &Applied;
    /// Applies a command deterministically. Later applies see the result immediately, readers after
    /// `commit`.
    fn apply(&mut self, context: &Context, command: &Command) -> Reply;
    /// Charges the work of applying a command next.
    fn charge(
        &self,
        _context: &Context,
        _command: &Command,
        budget: &mut Budget,
    ) -> Result<(), Heavy> {
        budget.spend(1, 0)
    }
    /// Adds the members of the initial cluster, which no command has added.
    fn adopt_members(&mut self, _members: &Membership) {}
    fn commit(&mut self, applied: Applied);
    fn storage(&self) -> Self::Storage;
    /// Replaces the state with the checkpoint in `dir`, which is moved into place.
    fn install(&mut self, dir: &Path) -> io::Result<()>;
}

/// Blocking disk operations of a state machine, callable from any thread while it is being written
/// to.
pub trait Storage: Clone + Send + Sync + 'static {
    /// Makes everything committed durable and returns its position.
    fn flush(&self) -> io::Result<Applied>;
    /// Writes a consistent copy to `dir`, which must not exist yet.
    fn checkpoint(&self, dir: &Path) -> io::Result<Applied>;
    fn unflushed_bytes(&self) -> u64;
}

impl StateMachine for State {
    type Storage = state::Storage;

    fn applied(&self) -> &Applied {
        State::applied(self)
    }

    fn apply(&mut self, context: &Context, command: &Command) -> Reply {
        State::apply_as(self, context, command)
    }

    fn charge(
        &self,
        context: &Context,
        command: &Command,
        budget: &mut Budget,
    ) -> Result<(), Heavy> {
        State::charge(self, context, command, budget)
    }

    fn adopt_members(&mut self, members: &Membership) {
        State::adopt_members(
            self,
            members
                .nodes()
                .map(|(id, address)| (*id, &address.peer_urls[..])),
        );
    }

    fn commit(&mut self, applied: Applied) {
        State::commit(self, applied);
    }

    fn storage(&self) -> state::Storage {
        State::storage(self)
    }

    fn install(&mut self, dir: &Path) -> io::Result<()> {
        State::install(self, dir).map_err(io::Error::other)
    }
}

impl Storage for state::Storage {
    fn flush(&self) -> io::Result<Applied> {
        state::Storage::flush(self)
    }

    fn checkpoint(&self, dir: &Path) -> io::Result<Applied> {
        state::Storage::checkpoint(self, dir).map_err(io::Error::other)
    }

    fn unflushed_bytes(&self) -> u64 {
        state::Storage::unflushed_bytes(self)
    }
}
