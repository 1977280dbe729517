//! Says which tests are slow, which of those CI runs, and what each needs.
//!
//! A test states that in a [marker](markers) where it is written, and without one it is quick.
//! The quick tier has five minutes on two cores, for kills, watch guarantees, recorded answers,
//! escapes, one whole cluster and the unit tests. None of its tests asserts a speed, so it passes
//! on a busy machine. `tests/README.md` explains the marks to their users.

mod markers;
mod missing;

pub use self::markers::Markers;
pub use self::missing::Missing;
use crate::setup::test_packages;

/// What the whole run in the virtual machines is called in the report of the tests.
pub const VM_TEST: &str = "vm-test";

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Mark {
    /// `release-check` runs the whole slow tier, and CI only its guards.
    Slow,
    /// The test is of neither tier, and runs when a suite or a filter names it.
    OnRequest,
    /// The test guards credentials, trust, stored data or what every new user does.
    Guard,
    /// The test depends on time, so nothing runs beside it.
    Alone,
    Root,
    /// The test needs what many kernels lack. `vm-test` runs it on one that has it all, and allows
    /// no skip there. So CI lets it skip.
    LeftToVm,
    /// The test is of a state that a machine with only cgroup v2 cannot be in.
    CgroupV1,
    /// The test starts `kontiki dev` with nodes, as whoever runs it.
    UserNamespaces,
    Go,
    Node,
    /// Debian's name of a package.
    Package(&'static str),
    Uses(Supply),
}

/// What xtask builds or downloads for the tests that use it.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Supply {
    Browser,
    CurrentEtcd,
    EtcdClient,
    EtcdGoAll,
    EtcdGoSample,
    /// The few Go programs that CI builds. They stand in for [`Self::KubernetesClients`].
    GoComparisons,
    GoExample,
    JavaClients,
    KubeApiserver,
    Kubelet,
    KubernetesClients,
    Neighbours,
    Patroni,
    Porcupine,
    PythonClients,
    Restic,
    RustExample,
}

/// The marks of one test: its own, and those of the modules around it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Marks(Vec<Mark>);

impl Marks {
    /// Reads a list such as `slow, guard, needs curl go, uses kubelet`.
    pub fn parse(list: &str) -> Result<Self, String> {
        let mut marks = Vec::new();
        for entry in list.split(',') {
            let words: Vec<&str> = entry.split_whitespace().collect();
            let found: Option<Vec<Mark>> = match words[..] {
                ["needs", ref tools @ ..] => tools.iter().copied().map(tool).collect(),
                ["uses", ref supplies @ ..] => supplies.iter().copied().map(supply).collect(),
                [word] => property(word).map(|mark| vec![mark]),
                _ => None,
            };
            marks.extend(found.ok_or_else(|| format!("unknown mark in {:?}", entry.trim()))?);
        }
        Ok(Self(marks))
    }

    pub fn has(&self, mark: Mark) -> bool {
        self.0.contains(&mark)
    }

    pub fn uses(&self, supply: Supply) -> bool {
        self.has(Mark::Uses(supply))
    }

    pub fn is_quick(&self) -> bool {
        !self.has(Mark::Slow) && !self.has(Mark::OnRequest)
    }

    pub fn runs_in_ci(&self) -> bool {
        self.is_quick() || self.has(Mark::Guard)
    }

    pub fn has_third_party_client(&self) -> bool {
        [
            Supply::EtcdClient,
            Supply::EtcdGoSample,
            Supply::JavaClients,
            Supply::KubernetesClients,
            Supply::PythonClients,
        ]
        .into_iter()
        .any(|supply| self.uses(supply))
    }

    /// Whether the test needs the long build of Helm, kubectl, the operators and the CSI sidecars.
    pub fn needs_all_clients(&self) -> bool {
        (self.uses(Supply::KubernetesClients) || self.uses(Supply::Kubelet))
            && !self.uses(Supply::GoComparisons)
    }

    /// Whether the test has skipped because it does not apply to a machine with only cgroup v2.
    pub fn lacks_cgroup_v1(&self, reason: &str, is_unified: bool) -> bool {
        is_unified && self.has(Mark::CgroupV1) && reason.contains("cgroup v1")
    }
}

fn property(word: &str) -> Option<Mark> {
    Some(match word {
        "slow" => Mark::Slow,
        "on-request" => Mark::OnRequest,
        "guard" => Mark::Guard,
        "alone" => Mark::Alone,
        "root" => Mark::Root,
        "left-to-vm" => Mark::LeftToVm,
        "cgroup-v1" => Mark::CgroupV1,
        "user-namespaces" => Mark::UserNamespaces,
        _ => return None,
    })
}

fn tool(word: &str) -> Option<Mark> {
    match word {
        "go" => Some(Mark::Go),
        "node" => Some(Mark::Node),
        _ => test_packages()
            .find(|package| *package == word)
            .map(Mark::Package),
    }
}

fn supply(word: &str) -> Option<Mark> {
    Some(Mark::Uses(match word {
        "browser" => Supply::Browser,
        "etcd-3.7" => Supply::CurrentEtcd,
        "etcd-client" => Supply::EtcdClient,
        "etcd-go-all" => Supply::EtcdGoAll,
        "etcd-go-sample" => Supply::EtcdGoSample,
        "go-comparisons" => Supply::GoComparisons,
        "go-example" => Supply::GoExample,
        "java-clients" => Supply::JavaClients,
        "kube-apiserver" => Supply::KubeApiserver,
        "kubelet" => Supply::Kubelet,
        "kubernetes-clients" => Supply::KubernetesClients,
        "neighbours" => Supply::Neighbours,
        "patroni" => Supply::Patroni,
        "porcupine" => Supply::Porcupine,
        "python-clients" => Supply::PythonClients,
        "restic" => Supply::Restic,
        "rust-example" => Supply::RustExample,
        _ => return None,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ci_runs_the_quick_tier_and_the_guards() {
        let runs_in_ci = |list| Marks::parse(list).unwrap().runs_in_ci();

        assert!(runs_in_ci("root, needs curl"));
        assert!(runs_in_ci("slow, guard"));
        assert!(!runs_in_ci("slow"));
        assert!(!runs_in_ci("on-request"));
    }

    #[test]
    fn a_misspelt_mark_is_refused() {
        for entry in ["slwo", "slow guard", "needs curl crul", "uses helm"] {
            let error = Marks::parse(&format!("root, {entry}")).unwrap_err();
            assert_eq!(error, format!("unknown mark in {entry:?}"));
        }
    }

    #[test]
    fn a_test_of_cgroup_v1_may_skip_only_on_cgroup_v2_and_only_for_that() {
        let marked = Marks::parse("cgroup-v1").unwrap();
        let reason = "it needs cgroup v1";

        assert!(marked.lacks_cgroup_v1(reason, true));
        assert!(!marked.lacks_cgroup_v1(reason, false));
        assert!(!marked.lacks_cgroup_v1("it needs root", true));
        assert!(!Marks::default().lacks_cgroup_v1(reason, true));
    }

    #[test]
    fn the_workspaces_marks_keep_the_rules_of_the_tiers() {
        let markers = Markers::of_workspace().unwrap();
        let mut all = Marks::default();

        for scope in markers.scopes() {
            let marks = markers.of(scope);
            let is_agents = scope.starts_with("node-agent/");
            let builds_clients =
                marks.has_third_party_client() && !marks.uses(Supply::GoComparisons);

            assert!(
                !(marks.is_quick() && marks.has(Mark::Alone)),
                "{scope} is quick, but measures time"
            );
            assert!(
                !(marks.runs_in_ci() && builds_clients),
                "{scope} makes CI build a third-party client"
            );
            assert!(
                is_agents || !marks.has(Mark::LeftToVm),
                "the virtual machine does not run {scope}"
            );
            all.0.extend(marks.0);
        }

        for package in test_packages() {
            assert!(all.has(Mark::Package(package)), "no test needs {package}");
        }
    }
}
