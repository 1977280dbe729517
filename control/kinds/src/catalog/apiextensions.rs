//! `apiextensions.k8s.io`. The kinds that it defines are in [`super::custom`].

pub(crate) mod custom_resource_definition;
