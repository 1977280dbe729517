//! Says what this machine lacks of the distribution's packages, so that the tests whose
//! marks name one are skipped by name.
//!
//! The pinned programs have no marks: a test that asks the harness for a missing program skips
//! itself.

use super::{Mark, Marks};
use crate::setup::{missing_test_packages, obstacle_to_pods, user_namespace_ban};

/// What this machine lacks.
pub struct Missing {
    packages: Vec<&'static str>,
    bans_user_namespaces: bool,
    obstacle_to_pods: Option<String>,
}

impl Missing {
    pub fn here() -> Self {
        Self {
            packages: missing_test_packages(),
            bans_user_namespaces: user_namespace_ban().is_some(),
            obstacle_to_pods: obstacle_to_pods(),
        }
    }

    pub fn reason_to_skip(&self, marks: &Marks, needs_root: bool) -> Option<String> {
        let needs_user_namespaces = marks.has(Mark::UserNamespaces);
        if self.bans_user_namespaces && needs_user_namespaces {
            return Some("user namespaces are not allowed".to_owned());
        }
        if self.obstacle_to_pods.is_some() && (needs_root || needs_user_namespaces) {
            return self.obstacle_to_pods.clone();
        }

        let mut missing = self.packages.iter();
        let package = missing.find(|package| marks.has(Mark::Package(package)))?;
        Some(format!("{package} is not installed"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn marks(list: &str) -> Marks {
        Marks::parse(list).unwrap()
    }

    #[test]
    fn only_the_tests_of_a_missing_tool_are_skipped() {
        let missing = Missing {
            packages: vec!["skopeo"],
            bans_user_namespaces: false,
            obstacle_to_pods: None,
        };

        let reason = missing.reason_to_skip(&marks("needs curl skopeo"), true);
        assert_eq!(reason.as_deref(), Some("skopeo is not installed"));
        assert_eq!(missing.reason_to_skip(&marks("needs curl"), true), None);
    }

    #[test]
    fn overlayfs_skips_only_the_tests_that_may_run_pods() {
        let missing = Missing {
            packages: Vec::new(),
            bans_user_namespaces: false,
            obstacle_to_pods: Some("overlayfs".to_owned()),
        };

        let reason = missing.reason_to_skip(&marks("root"), true);
        assert_eq!(reason.as_deref(), Some("overlayfs"));
        assert_eq!(missing.reason_to_skip(&marks("guard"), false), None);
    }
}
