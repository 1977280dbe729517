//! Tests over all kinds.

mod lifecycle;
mod malformed;
mod schema;
