//! The subresources that the server treats in a way of their own.

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Subresource {
    Attach,
    Binding,
    Eviction,
    Exec,
    Finalize,
    Log,
    PortForward,
    Proxy,
    Scale,
    Status,
    Token,
}

impl Subresource {
    /// Whether a request for it is passed on to a container, or to the server behind a proxy.
    pub(super) fn is_connection(self) -> bool {
        matches!(
            self,
            Self::Attach | Self::Exec | Self::PortForward | Self::Proxy
        )
    }

    pub(super) fn parse(name: &str) -> Option<Self> {
        Some(match name {
            "attach" => Self::Attach,
            "binding" => Self::Binding,
            "eviction" => Self::Eviction,
            "exec" => Self::Exec,
            "finalize" => Self::Finalize,
            "log" => Self::Log,
            "portforward" => Self::PortForward,
            "proxy" => Self::Proxy,
            "scale" => Self::Scale,
            "status" => Self::Status,
            "token" => Self::Token,
            _ => return None,
        })
    }
}
