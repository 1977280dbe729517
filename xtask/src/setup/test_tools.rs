//! Says which tests need which of the distribution's packages, so that a machine without a package
//! skips its tests by name.
//!
//! The pinned programs are not listed: a test that asks the harness for a missing program skips
//! itself.

use super::{TEST_TOOLS, obstacle_to_pods, unmet, user_namespace_ban};

const REGISTRY: &str = "e2e kubernetes::node::registry::";
const ROOTLESS: &str = "e2e kubernetes::dev::rootless::";
const AGENT: &[&str] = &[
    "node-agent/escapes ",
    "node-agent/images ",
    "node-agent/pod_network ",
    "node-agent/pods ",
    "node-agent/runtime ",
];

/// Debian's name of a package, with the starts of the titles of its tests.
const USERS: &[(&str, &[&str])] = &[
    ("busybox-static", AGENT),
    (
        "busybox-static",
        &[
            "e2e compatibility::",
            "e2e store::etcd_client_suite::",
            "node-agent/kontiki_node_agent image::export::",
            "node-agent/kontiki_node_agent runtime::cgroup::devices::",
        ],
    ),
    ("buildah", &[REGISTRY]),
    (
        "containernetworking-plugins",
        &[
            "e2e kubernetes::network::",
            "e2e kubernetes::stock_kubelet::",
        ],
    ),
    ("crun", &["e2e kubernetes::node::containers::"]),
    (
        "curl",
        &[
            "e2e kubernetes::host_network::",
            "e2e kubernetes::ingress::",
            "e2e kubernetes::join::",
            "e2e kubernetes::network::",
            "e2e operations::nodes::",
            "e2e program::hostile_clients::strangers::",
        ],
    ),
    (
        "e2fsprogs",
        &[
            "e2e operations::drill::",
            "e2e program::bench::",
            "e2e program::verify::",
            "benches/load/kontiki_bench disk::",
            "node-agent/pods quota::",
        ],
    ),
    (
        "git",
        &[
            "xtask/xtask limits::tests::the_page_",
            "xtask/xtask passed::",
        ],
    ),
    ("iproute2", AGENT),
    (
        "iproute2",
        &[
            "e2e compatibility::",
            "e2e kubernetes::",
            "e2e operations::",
        ],
    ),
    ("iptables", &["e2e kubernetes::host_network::"]),
    (
        "nftables",
        &[
            "e2e kubernetes::api_faults::servers::",
            "e2e kubernetes::dev::faults::",
            "e2e kubernetes::host_network::",
            "e2e kubernetes::network::",
            "e2e operations::",
            "node-agent/runtime ",
        ],
    ),
    ("openssl", &[REGISTRY]),
    (
        "procps",
        &[
            "e2e kubernetes::dev::",
            "e2e kubernetes::volumes::",
            "node-agent/runtime ",
        ],
    ),
    (
        "python3",
        &[
            "control/controllers/kontiki_controllers stories::",
            "e2e kubernetes::controllers::",
        ],
    ),
    (
        "redis-tools",
        &["e2e examples::visits::", "e2e kubernetes::network::"],
    ),
    (
        "runc",
        &[
            "e2e kubernetes::node::containers::",
            "node-agent/runtime hooks::",
        ],
    ),
    ("skopeo", &[REGISTRY]),
    ("slirp4netns", &[ROOTLESS]),
    ("uidmap", &[ROOTLESS]),
];

/// Tests that start `kontiki dev` with nodes, as whoever runs them.
const IN_USER_NAMESPACES: &[&str] = &[
    "e2e compatibility::routes::",
    "e2e kubernetes::service_cidrs::",
];

/// What this machine lacks.
pub struct Missing {
    packages: Vec<&'static str>,
    bans_user_namespaces: bool,
    obstacle_to_pods: Option<String>,
}

impl Missing {
    pub fn here() -> Self {
        Self {
            packages: unmet(&[TEST_TOOLS])
                .iter()
                .map(|need| need.package)
                .collect(),
            bans_user_namespaces: user_namespace_ban().is_some(),
            obstacle_to_pods: obstacle_to_pods(),
        }
    }

    pub fn reason_to_skip(&self, title: &str, needs_root: bool) -> Option<String> {
        let is_among = |patterns: &[&str]| patterns.iter().any(|start| title.starts_with(start));
        if self.bans_user_namespaces && is_among(IN_USER_NAMESPACES) {
            return Some("user namespaces are not allowed".to_owned());
        }
        if self.obstacle_to_pods.is_some() && (needs_root || is_among(IN_USER_NAMESPACES)) {
            return self.obstacle_to_pods.clone();
        }

        let mut missing = USERS
            .iter()
            .filter(|(package, _)| self.packages.contains(package));
        let (package, _) = missing.find(|(_, patterns)| is_among(patterns))?;
        Some(format!("{package} is not installed"))
    }
}

/// Lists the starts of titles that this module names.
pub fn patterns() -> impl Iterator<Item = &'static &'static str> {
    let of_packages = USERS.iter().flat_map(|(_, patterns)| *patterns);
    of_packages.chain(IN_USER_NAMESPACES)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_tool_names_its_tests() {
        let installed = BTreeSet::from_iter(TEST_TOOLS.iter().map(|need| need.package));
        let listed = BTreeSet::from_iter(USERS.iter().map(|(package, _)| *package));

        assert_eq!(listed, installed);
    }

    #[test]
    fn only_the_tests_of_a_missing_tool_are_skipped() {
        let missing = Missing {
            packages: vec!["skopeo"],
            bans_user_namespaces: false,
            obstacle_to_pods: None,
        };

        let reason = missing.reason_to_skip("e2e kubernetes::node::registry::a", true);
        assert_eq!(reason.as_deref(), Some("skopeo is not installed"));
        assert_eq!(
            missing.reason_to_skip("e2e kubernetes::network::a", true),
            None
        );
    }

    #[test]
    fn overlayfs_skips_only_the_tests_that_may_run_pods() {
        let missing = Missing {
            packages: Vec::new(),
            bans_user_namespaces: false,
            obstacle_to_pods: Some("overlayfs".to_owned()),
        };

        let reason = missing.reason_to_skip("node-agent/pods a", true);
        assert_eq!(reason.as_deref(), Some("overlayfs"));
        assert_eq!(missing.reason_to_skip("e2e store::quota::a", false), None);
    }
}
