//! Who makes a request, and whether they may. Pure: the API server supplies keys, roles and the time.

pub mod authentication;
pub mod authorization;
