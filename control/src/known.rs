//! The built-in names on which the API server, the history and plans branch.
//!
//! Objects keep these as strings, and may have values that are not listed here. Those parse as
//! `None`.

use kontiki_kinds::catalog::Kind;

/// A resource of the core group.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum CoreResource {
    Bindings,
    ComponentStatuses,
    Namespaces,
    Nodes,
    Secrets,
    Services,
}

impl CoreResource {
    pub(crate) fn of(kind: &Kind) -> Option<Self> {
        if kind.group.is_empty() {
            Self::parse(&kind.resource)
        } else {
            None
        }
    }

    pub(crate) fn parse(name: &str) -> Option<Self> {
        Some(match name {
            "bindings" => Self::Bindings,
            "componentstatuses" => Self::ComponentStatuses,
            "namespaces" => Self::Namespaces,
            "nodes" => Self::Nodes,
            "secrets" => Self::Secrets,
            "services" => Self::Services,
            _ => return None,
        })
    }
}

/// How the manager of an entry of `managedFields` has written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ManagerOperation {
    Apply,
    Update,
}

impl ManagerOperation {
    pub(crate) fn parse(name: &str) -> Option<Self> {
        Some(match name {
            "Apply" => Self::Apply,
            "Update" => Self::Update,
            _ => return None,
        })
    }
}
