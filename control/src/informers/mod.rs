//! Local caches of API objects, shared by the controllers and the scheduler.
//!
//! They are pure: a driver feeds them watch events.

pub mod cache;
pub mod limits;
pub mod object;
pub mod ownership;
pub mod resource;
pub(crate) mod untyped;
