//! Kinds of `events.k8s.io`.

pub(crate) mod event_object;
