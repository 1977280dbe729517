//! Says which tests are slow, which of those CI runs, and which need root, the whole machine or
//! the virtual one.
//!
//! A test is quick unless it is listed here. The quick tier has five minutes on two cores, for
//! kills, watch guarantees, recorded answers, escapes, one whole cluster and the unit tests.
//! None of its tests asserts a speed, so it passes on a busy machine.
//! Patterns are starts of titles, as the runner prints them.

use crate::process::Failure;
use crate::setup::test_tools;

/// Tests of the `etcd-client` crate, which has to be built first.
pub const ETCD_CLIENT: &str = "e2e store::etcd_client_suite::";
/// Tests that need the Python clients.
pub const PYTHON: &str = "e2e program::python_clients::";
/// Tests that need Go or Node.js.
pub const CLIENTS: &str = "e2e kubernetes::clients::";
/// The generated comparisons with Go, and with Kubernetes' API server and controller manager.
pub const IDENTITIES: &str = "e2e kubernetes::clients::go::identities::";
/// The comparison with Go of the certificates that each port and client accepts.
pub const CERTIFICATES: &str = "e2e kubernetes::clients::go::certificates_";
/// Tests that need Chromium.
pub const BROWSER: &str = "e2e kubernetes::web_view::";
/// Tests that need etcd 3.7, which has to be built first.
pub const CURRENT_ETCD: &str = "e2e store::conformance::etcd_3_7::";

/// Tests that need Java.
pub const JAVA: &str = "e2e clients::java::";
/// Tests of etcd's Go client: the one that `test --all` runs, and that of all releases.
pub const ETCD_GO_SAMPLE: &str = "e2e clients::etcd_go::release_";
pub const ETCD_GO: &str = "e2e clients::etcd_go::every_release_";
/// Tests that need Patroni and PostgreSQL.
pub const PATRONI: &str = "e2e clients::patroni::";
/// Tests that need a kubelet, kube-proxy and containerd.
pub const KUBELET: &str = "e2e kubernetes::stock_kubelet::";
/// Tests that need Debian 13's firewalls, Docker and nginx.
pub const NEIGHBOURS: &str = "e2e kubernetes::neighbours::";
/// Tests that need restic and SeaweedFS.
pub const RESTIC: &str = "e2e examples::restic::";
/// Tests of the programs in `examples/`, which have to be built first.
pub const GO_EXAMPLE: &str = "e2e examples::lock::go_";
pub const RUST_EXAMPLE: &str = "e2e examples::lock::rust_";
pub const PORCUPINE: &str = "e2e examples::porcupine::";

const FAILOVER_SPEED: &str = "e2e store::failover::speed::";
const SERVICES_SPEED: &str = "node-agent/runtime services::one_change_among_thousands_";

/// Tests of neither tier: they run when a command or a filter names them.
const ON_REQUEST: &[&str] = &[ETCD_GO, PATRONI, KUBELET, NEIGHBOURS, RESTIC];

/// The slow tier. `release-check` runs all of it, and CI only the [`GUARDS`].
const SLOW: &[&str] = &[
    // Third-party clients.
    ETCD_CLIENT,
    PYTHON,
    CLIENTS,
    JAVA,
    ETCD_GO_SAMPLE,
    BROWSER,
    CURRENT_ETCD,
    GO_EXAMPLE,
    RUST_EXAMPLE,
    PORCUPINE,
    // Whole clusters, except the one of `kubernetes::services`.
    "e2e compatibility::operated_cluster::",
    "e2e compatibility::rolling_upgrade::",
    "e2e examples::visits::",
    "e2e kubernetes::api_faults::servers::",
    "e2e kubernetes::api_faults::storage::",
    "e2e kubernetes::cluster_settings::",
    "e2e kubernetes::control_on_etcd::",
    "e2e kubernetes::controllers::",
    "e2e kubernetes::cut_off::",
    "e2e kubernetes::dead_nodes::",
    "e2e kubernetes::dev::",
    "e2e kubernetes::devices::",
    "e2e kubernetes::disabled_parts::",
    "e2e kubernetes::first_hour::",
    "e2e kubernetes::guards::",
    "e2e kubernetes::history::",
    "e2e kubernetes::host_network::",
    "e2e kubernetes::ingress::",
    "e2e kubernetes::join::",
    "e2e kubernetes::kubectl::",
    "e2e kubernetes::network::",
    "e2e kubernetes::node::",
    "e2e kubernetes::outside_services::",
    "e2e kubernetes::overlayfs::",
    "e2e kubernetes::plan::",
    "e2e kubernetes::pods::",
    "e2e kubernetes::server_flags::",
    "e2e kubernetes::several_servers::",
    "e2e kubernetes::storm::",
    "e2e kubernetes::streaming::",
    "e2e kubernetes::undo::",
    "e2e kubernetes::unreadable::",
    "e2e kubernetes::volumes::",
    "e2e kubernetes::workloads::",
    "e2e operations::",
    // Floods, large amounts of data, and long runs under load.
    "control/kinds/kontiki_kinds catalog::tests::malformed::",
    "control/controllers/kontiki_controllers extremes::",
    "e2e program::bench::",
    "e2e program::bench_failover::",
    "e2e program::verify::",
    "e2e program::hostile_clients::",
    "e2e program::memory::",
    "e2e store::full_disk::catch_up::",
    "e2e store::heavy_requests::",
    "e2e store::large_store::",
    "e2e store::lost_log::",
    "e2e store::membership::no_acknowledged_write_",
    "e2e store::rolling_restart::",
    "e2e store::snapshots::",
    "e2e store::stalls::",
    // Tests that assert a speed.
    FAILOVER_SPEED,
    SERVICES_SPEED,
    // Suites that start many members or servers.
    "control/server admission::",
    "control/server controllers::",
    "control/server credentials::",
    "control/server custom_resources::",
    "control/server kubectl::",
    "control/server trust::",
    "control/server webhooks::",
    "e2e compatibility::old_data::a_development_cluster_",
    "e2e store::etcd_process::",
    "e2e store::etcdctl_auth::",
    "e2e store::kube_pattern::",
    "e2e store::restart::",
    "e2e store::tls::",
    "store/kontiki_store bolt::tests::",
    "store/kontiki_store member::tests::maintenance::",
    "store/kontiki_store member::tests::membership::",
    "store/kontiki_store simulation::",
];

/// Slow tests that CI runs.
const GUARDS: &[&str] = &[
    // All that guards credentials and trust.
    CERTIFICATES,
    IDENTITIES,
    "control/server admission::",
    "control/server credentials::",
    "control/server trust::",
    "control/server webhooks::",
    "e2e kubernetes::dev::life::under_sudo_",
    "e2e kubernetes::guards::",
    "e2e kubernetes::join::",
    "e2e kubernetes::network::policies_",
    "e2e kubernetes::node::registry::",
    "e2e kubernetes::outside_services::",
    "e2e kubernetes::server_flags::",
    "e2e operations::colleague::",
    "e2e program::hostile_clients::strangers::",
    "e2e store::etcdctl_auth::",
    "e2e store::tls::",
    "e2e operations::upgrade::access::",
    // What every new user does.
    "e2e kubernetes::first_hour::",
    "e2e kubernetes::overlayfs::",
    "e2e operations::restarts::",
    // All that guards stored data and acknowledged writes.
    "e2e compatibility::",
    "e2e kubernetes::api_faults::storage::",
    "e2e kubernetes::devices::a_cdi_",
    "e2e kubernetes::devices::claims::claims_outlast_",
    "e2e kubernetes::devices::failover::",
    "e2e kubernetes::history::",
    "e2e kubernetes::several_servers::an_apply_",
    "e2e kubernetes::storm::",
    "e2e kubernetes::unreadable::",
    "e2e kubernetes::undo::a_deleted_namespace_",
    "e2e kubernetes::volumes::",
    "e2e operations::import::",
    "e2e operations::import_through_api::",
    "e2e operations::upgrade::failures::a_machine_returns_",
    "e2e operations::upgrade::failures::an_unfit_",
    "e2e operations::upgrade::flaws::a_release_fails_whose_data_plane_dies",
    "e2e operations::upgrade::rollout::an_interrupted_",
    "e2e operations::volume_stories::",
    "e2e program::bench::verification_",
    "e2e program::bench_failover::verdicts::a_cluster_that_never_",
    "e2e program::verify::faults::only_a_power_loss_",
    "e2e program::verify::saved::histories_of_version_",
    "e2e store::etcd_process::",
    "e2e store::full_disk::catch_up::",
    "e2e store::kube_pattern::",
    "e2e store::lost_log::",
    "e2e store::membership::",
    "e2e store::restart::",
    "e2e store::rolling_restart::",
    "e2e store::snapshots::",
    "e2e store::stalls::a_leader_that_stalled_",
    "store/kontiki_store ",
];

/// Tests that need what many kernels lack. `vm-test` runs them on one that has it all, and allows no
/// skip there. So CI lets these tests skip, and no others.
const LEFT_TO_VM: &[&str] = &[
    // cgroup v2.
    "node-agent/runtime limits::a_complete_machine_",
    "node-agent/runtime limits::an_oom_kill_ends_",
    "node-agent/runtime nested_cgroups::",
    // Optional parts of the kernel.
    "node-agent/escapes system_calls::programs_of_32_bits_",
    "node-agent/pod_network wireguard_",
    "node-agent/pods apparmor::",
    "node-agent/pods nfs::shares_",
    "node-agent/pods quota::",
    "node-agent/runtime services::sctp_",
    // SCSI devices and reserved huge pages.
    "node-agent/pods disks::",
    "node-agent/pods huge_pages::a_container_",
];

/// Tests of a state that a machine with only cgroup v2 cannot be in. CI lets them skip there.
const CGROUP_V1_ONLY: &[&str] = &["node-agent/escapes devices::device_nodes_cannot_be_opened_"];

/// Tests that measure time.
const ALONE: &[&str] = &[
    FAILOVER_SPEED,
    SERVICES_SPEED,
    "control/server controllers::a_pending_pod_is_bound_without_delay",
    // A round must finish some paged lists between its faults, which a starved one does not.
    "e2e kubernetes::api_faults::storage::",
    "e2e kubernetes::storm::",
    // A machine whose restart takes over 12 s becomes NotReady, and requests then rightly fail.
    "e2e operations::upgrade::releases::",
    "e2e program::bench::a_running_server_",
    "e2e program::bench::bottlenecks::",
    "e2e program::bench::comparisons::a_baseline_",
    "e2e program::bench::comparisons::a_second_",
    "e2e program::bench::comparisons::every_benchmark_",
    "e2e program::bench::sweep::",
    // Its fixed rate of puts is more than a debug cluster sustains beside the floods of other
    // tests.
    "e2e program::bench::every_load_",
    "e2e program::bench_failover::verdicts::a_quiet_run_",
    "e2e program::bench_failover::verdicts::a_repeated_delay_",
    "e2e program::verify::running::a_fault_that_does_nothing_",
    "e2e store::rolling_restart::",
    "e2e store::stalls::a_stall_",
    "e2e store::stalls::timeouts_",
];

/// Quick tests that mount, change owners, or make cgroups or networks.
const ROOT: &[&str] = &[
    "e2e compatibility::old_data::",
    "e2e kubernetes::block_volumes::",
    "e2e kubernetes::like_a_kubelet::",
    "e2e kubernetes::services::",
    "e2e store::full_disk::",
    "node-agent/escapes ",
    "node-agent/images ",
    "node-agent/kontiki_node_agent device::access::",
    "node-agent/kontiki_node_agent image::export::",
    "node-agent/kontiki_node_agent image::layer::",
    "node-agent/kontiki_node_agent io::directory::",
    "node-agent/kontiki_node_agent io::removal::",
    "node-agent/kontiki_node_agent runtime::cgroup::devices::",
    "node-agent/kontiki_node_agent runtime::container::overlay::",
    "node-agent/kontiki_node_agent runtime::container::user::",
    "node-agent/kontiki_node_agent volume::disk::persistent::",
    "node-agent/pod_network ",
    "node-agent/pods ",
    "node-agent/runtime ",
];

pub fn runs_in_ci(title: &str) -> bool {
    is_quick(title) || matches_any(GUARDS, title)
}

pub fn is_left_to_vm(title: &str) -> bool {
    matches_any(LEFT_TO_VM, title)
}

/// Whether the test has skipped because it does not apply to a machine with only cgroup v2.
pub fn lacks_cgroup_v1(title: &str, reason: &str, is_unified: bool) -> bool {
    is_unified && matches_any(CGROUP_V1_ONLY, title) && reason.contains("cgroup v1")
}

fn matches_any(patterns: &[&str], title: &str) -> bool {
    patterns.iter().any(|pattern| title.starts_with(pattern))
}

/// Slow end-to-end tests count too: they rely on a network namespace of their own.
pub fn needs_root(title: &str) -> bool {
    matches_any(ROOT, title) || (title.starts_with("e2e ") && !is_quick(title))
}

pub fn is_quick(title: &str) -> bool {
    !matches_any(SLOW, title) && !is_on_request(title)
}

pub fn is_on_request(title: &str) -> bool {
    matches_any(ON_REQUEST, title)
}

pub fn has_third_party_client(title: &str) -> bool {
    matches_any(&[ETCD_CLIENT, PYTHON, CLIENTS, JAVA, ETCD_GO_SAMPLE], title)
}

/// Whether it needs the long build of Helm, kubectl, the operators and the CSI sidecars.
pub fn needs_all_clients(title: &str) -> bool {
    matches_any(&[CLIENTS, KUBELET], title) && !matches_any(&[CERTIFICATES, IDENTITIES], title)
}

pub fn needs_go(title: &str) -> bool {
    matches_any(
        &[ETCD_GO_SAMPLE, ETCD_GO, GO_EXAMPLE, PORCUPINE, KUBELET],
        title,
    )
}

pub fn runs_alone(title: &str) -> bool {
    matches_any(ALONE, title)
}

/// Fails if a pattern matches none of the titles: a renamed test would change its tier unnoticed.
pub fn check(titles: &[&str]) -> Result<(), Failure> {
    let is_stale = |pattern: &&&str| !titles.iter().any(|title| title.starts_with(**pattern));
    let stale: Vec<_> = SLOW
        .iter()
        .chain(GUARDS)
        .chain(LEFT_TO_VM)
        .chain(CGROUP_V1_ONLY)
        .chain(ALONE)
        .chain(ON_REQUEST)
        .chain(ROOT)
        .chain(test_tools::patterns())
        .filter(is_stale)
        .collect();
    if stale.is_empty() {
        Ok(())
    } else {
        Err(Failure::new(format!(
            "xtask/src/tiers.rs or setup/test_tools.rs: no test matches {stale:?}"
        )))
    }
}

/// What the whole run is called in the report of the tests.
pub const VM_TEST: &str = "vm-test";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ci_runs_the_quick_tier_and_the_guards() {
        for title in [
            "control/server trust::a",
            "e2e kubernetes::clients::go::identities::a",
            "e2e store::quota::a",
        ] {
            assert!(runs_in_ci(title), "{title}");
        }

        for title in [
            "e2e clients::patroni::a",
            "e2e kubernetes::clients::go::a",
            "e2e operations::drill::a",
            "e2e store::large_store::a",
        ] {
            assert!(!runs_in_ci(title), "{title}");
        }
    }

    #[test]
    fn ci_builds_no_third_party_client() {
        let patterns = [SLOW, GUARDS, ON_REQUEST].concat();
        for title in patterns.into_iter().filter(|title| runs_in_ci(title)) {
            let is_comparison = matches_any(&[CERTIFICATES, IDENTITIES], title);
            assert!(is_comparison || !has_third_party_client(title), "{title}");
        }
    }

    #[test]
    fn no_quick_test_measures_time() {
        for pattern in ALONE {
            assert!(!is_quick(pattern), "{pattern}");
        }
    }

    #[test]
    fn only_the_agents_tests_are_left_to_the_virtual_machine() {
        for pattern in LEFT_TO_VM {
            assert!(pattern.starts_with("node-agent/"), "{pattern}");
        }
    }

    #[test]
    fn a_test_of_cgroup_v1_may_skip_only_on_cgroup_v2_and_only_for_that() {
        let listed = CGROUP_V1_ONLY[0];
        let reason = "it needs cgroup v1";

        assert!(lacks_cgroup_v1(listed, reason, true));
        assert!(!lacks_cgroup_v1(listed, reason, false));
        assert!(!lacks_cgroup_v1(listed, "it needs root", true));
        assert!(!lacks_cgroup_v1("node-agent/escapes a", reason, true));
    }

    #[test]
    fn a_pattern_without_a_test_is_named() {
        let mut titles = [SLOW, GUARDS, LEFT_TO_VM, ALONE, ON_REQUEST, ROOT].concat();
        titles.extend(CGROUP_V1_ONLY);
        titles.extend(test_tools::patterns());
        assert!(check(&titles).is_ok());
        titles.retain(|title| *title != PYTHON);
        assert!(check(&titles).is_err_and(|failure| failure.to_string().contains(PYTHON)));
    }
}
