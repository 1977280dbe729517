//! The kinds of the Kubernetes API, and what its verbs and admission do with their objects, as pure
//! functions.
//!
//! Reading order: [`catalog`] (the served kinds), [`verbs`] (what each API verb does),
//! [`admission`] (built-in checks and additions). Nothing here knows of HTTP, the store or a clock:
//! `kontiki-control` brings them together.

#![cfg_attr(
    test,
    allow(
        clippy::disallowed_methods,
        reason = "tests set up their own environment"
    )
)]

pub mod admission;
pub mod catalog;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod limits;
pub mod time;
pub mod verbs;
