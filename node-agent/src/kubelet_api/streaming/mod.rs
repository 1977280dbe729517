//! The protocols of `kubectl exec`, `attach` and `port-forward`, as pure functions.
//!
//! There are two ways to carry several streams in one upgraded connection: [`spdy`] for older clients, and [`channels`]
//! in WebSocket messages for newer ones. [`protocol`] chooses, [`options`] says what a client asks for, and [`status`]
//! is the last word of each session. [`crate::kubelet_api`] moves the bytes.

pub mod channels;
pub mod options;
pub mod protocol;
pub mod spdy;
pub mod status;
