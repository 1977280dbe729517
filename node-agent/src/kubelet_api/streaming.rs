//! The protocols of `kubectl exec`, `attach` and `port-forward`, as pure functions.
//!
//! There are two ways to carry several streams in one upgraded connection: [`spdy`] for older
//! clients, and [`channels`] in WebSocket messages for newer ones. [`protocol`] chooses,
//! [`options`] says what a client asks for, and [`status`] is the last message of each session.
//! [`crate::kubelet_api`] moves the bytes.

pub(crate) mod channels;
pub(crate) mod options;
pub(crate) mod protocol;
pub(crate) mod spdy;
pub(crate) mod status;
