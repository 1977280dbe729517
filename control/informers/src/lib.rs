//! What controllers and the scheduler share as clients of the API.
//!
//! A [`cache`] holds the objects of one kind. It is pure: a driver feeds it [`watched`] events.
//! [`pods`] and [`volumes`] read those objects. Both decide on an [`action`], carry it out with a
//! [`request`], and report through [`events`].

#![cfg_attr(
    test,
    allow(
        clippy::disallowed_methods,
        reason = "tests set up their own environment"
    )
)]

pub mod action;
pub mod cache;
pub mod capacity;
pub mod clock;
pub mod codec;
pub mod compact;
pub mod events;
mod index;
pub mod json_request;
pub mod limits;
pub mod measurement;
pub mod object;
pub mod ownership;
pub mod panics;
pub mod pods;
mod recent;
pub mod request;
pub mod resource;
pub mod untyped;
pub mod volumes;
pub mod watched;

pub use kontiki_rules::shares;

thread_local! {
    /// Objects that queries have walked over in this thread. Only debug builds count.
    pub static VISITS: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

/// Every query passes its objects through here, so that the controllers' tests can count the work.
fn visited<T>(object: T) -> T {
    if cfg!(debug_assertions) {
        VISITS.set(VISITS.get().wrapping_add(1));
    }
    object
}
