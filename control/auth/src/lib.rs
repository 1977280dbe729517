//! Who makes a request, and whether they may: [`authentication`], [`authorization`] and the chain
//! of [`admission`].
//!
//! Those are pure: the API server supplies keys, roles and the time. [`pki`] has the cluster's keys
//! and certificates, and [`join_token`] the tokens with which machines get theirs.

#![cfg_attr(
    test,
    allow(
        clippy::disallowed_methods,
        reason = "tests set up their own environment"
    )
)]

pub mod admission;
mod apiserver_config;
pub mod authentication;
pub mod authorization;
pub mod join_token;
pub mod limits;
pub mod pki;
