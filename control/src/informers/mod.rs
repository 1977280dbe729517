//! Local caches of API objects, shared by the controllers and the scheduler.
//!
//! They are pure: a driver feeds them watch events.

pub(crate) mod cache;
mod limits;
pub(crate) mod object;
pub(crate) mod ownership;
pub(crate) mod resource;
pub(crate) mod untyped;
