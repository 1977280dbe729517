//! What earlier releases exported here, and has moved.

pub use crate::command::auth as command;
pub use crate::error::auth as error;
