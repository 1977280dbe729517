//! The part of an object that a write may change.

/// The updated endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target {
    Main,
    Status,
    /// A subresource of CertificateSigningRequests.
    Approval,
    /// A subresource of Pods.
    EphemeralContainers,
    /// A subresource of Pods.
    Resize,
    /// A subresource that has computed the whole object (finalize, binding, scale).
    Exact,
}

impl Target {
    /// The target of a subresource whose body is the whole object.
    pub fn of_subresource(subresource: &str) -> Option<Self> {
        [
            Self::Status,
            Self::Approval,
            Self::EphemeralContainers,
            Self::Resize,
        ]
        .into_iter()
        .find(|target| target.subresource() == subresource)
    }

    /// The subresource in the path of the request; empty for the object itself.
    pub fn subresource(self) -> &'static str {
        match self {
            Self::Main | Self::Exact => "",
            Self::Status => "status",
            Self::Approval => "approval",
            Self::EphemeralContainers => "ephemeralcontainers",
            Self::Resize => "resize",
        }
    }
}
