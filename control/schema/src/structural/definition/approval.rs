//! Definitions in groups of the Kubernetes project need an annotation with their approval.

use super::{Definition, invalid};
use crate::status::FieldError;
use crate::structural::formats::is_uri;

const ANNOTATION: &str = "api-approved.kubernetes.io";

/// What the annotation says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Approval {
    Given,
    Bypassed,
    Missing,
    Invalid,
}

impl Approval {
    /// Returns the approval of a definition with a message that explains it, or `None` for a group
    /// that needs no approval.
    pub fn of(definition: Definition<'_>) -> Option<(Self, String)> {
        let group = definition.spec().group();
        let is_protected = ["k8s.io", "kubernetes.io"].iter().any(|domain| {
            group
                .strip_suffix(domain)
                .is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
        });
        if !is_protected {
            return None;
        }

        let text = annotation(definition);
        let has_host = text
            .split_once("://")
            .is_some_and(|(_, rest)| !rest.is_empty() && !rest.starts_with('/'));
        let see = "see https://github.com/kubernetes/enhancements/pull/1111";
        let must = format!("protected groups must have approval annotation {ANNOTATION:?}");

        Some(if text.is_empty() {
            (Self::Missing, format!("{must}, {see}"))
        } else if text.starts_with("unapproved") {
            (Self::Bypassed, format!("not approved: {text:?}"))
        } else if has_host && is_uri(text) {
            (Self::Given, format!("approved in {text}"))
        } else {
            let form = r#"either a URL or a reason starting with "unapproved""#;
            (Self::Invalid, format!("{must} with {form}, {see}"))
        })
    }
}

pub(super) fn check(
    definition: Definition<'_>,
    old: Option<Definition<'_>>,
    errors: &mut Vec<FieldError>,
) {
    let Some((approval, why)) = Approval::of(definition) else {
        return;
    };
    if old
        .and_then(Approval::of)
        .is_some_and(|(old, _)| old == approval)
    {
        return;
    }

    let field = format!("metadata.annotations[{ANNOTATION}]");
    match approval {
        Approval::Given | Approval::Bypassed => {}
        Approval::Missing => errors.push(FieldError::required(field, &why)),
        Approval::Invalid => errors.push(invalid(field, annotation(definition), &why)),
    }
}

fn annotation(definition: Definition<'_>) -> &str {
    definition
        .metadata()
        .annotations()
        .get(ANNOTATION)
        .unwrap_or_default()
}
