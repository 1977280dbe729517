//! The controllers' I/O: watches, requests, events and the clock. No decisions are made here.

#![allow(clippy::disallowed_methods, reason = "I/O edge of the controllers")]

pub mod clock;
mod discovery;
pub mod events;
pub mod execute;
pub mod kinds;
pub mod usage;
pub mod watch;
