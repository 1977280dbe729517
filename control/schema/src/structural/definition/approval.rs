//! Definitions in groups of the Kubernetes project need an annotation with their approval.

use super::{Definition, invalid};
use crate::status::FieldError;
use crate::structural::formats::is_uri;

const ANNOTATION: &str = "api-approved.kubernetes.io";

/// What the annotation says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Approval {
    /// The annotation is the URL of the approval.
    Given,
    /// The annotation starts with `unapproved`.
    Bypassed,
    Missing,
    Invalid,
}

impl Approval {
    /// Returns the approval of a definition with a message that explains it, or `None` for a group
    /// that needs no approval.
    pub fn of(definition: Definition<'_>) -> Option<(Self, String)> {
        if !is_protected(definition.spec().group()) {
            return None;
        }

        let text = annotation(definition);
        let approval = Self::parse(text);
        Some((approval, approval.explain(text)))
    }

    fn parse(text: &str) -> Self {
        let has_host = text
            .split_once("://")
            .is_some_and(|(_, rest)| !rest.is_empty() && !rest.starts_with('/'));

        if text.is_empty() {
            Self::Missing
        } else if text.starts_with("unapproved") {
            Self::Bypassed
        } else if has_host && is_uri(text) {
            Self::Given
        } else {
            Self::Invalid
        }
    }

    /// Returns upstream's message for an annotation with this `text`.
    fn explain(self, text: &str) -> String {
        let must = format!("protected groups must have approval annotation {ANNOTATION:?}");
        let form = r#"either a URL or a reason starting with "unapproved""#;
        let see = "see https://github.com/kubernetes/enhancements/pull/1111";

        match self {
            Self::Given => format!("approved in {text}"),
            Self::Bypassed => format!("not approved: {text:?}"),
            Self::Missing => format!("{must}, {see}"),
            Self::Invalid => format!("{must} with {form}, {see}"),
        }
    }
}

/// Refuses a missing or invalid approval, unless the `old` definition has the same fault.
pub(super) fn check(
    definition: Definition<'_>,
    old: Option<Definition<'_>>,
    errors: &mut Vec<FieldError>,
) {
    let Some((approval, why)) = Approval::of(definition) else {
        return;
    };
    let old_approval = old.and_then(Approval::of).map(|(approval, _)| approval);
    if old_approval == Some(approval) {
        return;
    }

    let field = format!("metadata.annotations[{ANNOTATION}]");
    match approval {
        Approval::Given | Approval::Bypassed => {}
        Approval::Missing => errors.push(FieldError::required(field, &why)),
        Approval::Invalid => errors.push(invalid(field, annotation(definition), &why)),
    }
}

/// Whether `group` is a domain of the Kubernetes project, or lies below such a domain.
fn is_protected(group: &str) -> bool {
    ["k8s.io", "kubernetes.io"].iter().any(|domain| {
        let rest = group.strip_suffix(domain);
        rest.is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
    })
}

fn annotation(definition: Definition<'_>) -> &str {
    definition
        .metadata()
        .annotations()
        .get(ANNOTATION)
        .unwrap_or_default()
}
