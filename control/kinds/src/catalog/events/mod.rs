//! Kinds of `events.k8s.io`.

pub mod event_object;
