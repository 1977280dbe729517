//! `cargo xtask test`: selects tests, prepares only what they need, and runs them.

use std::path::PathBuf;

use crate::clients::{self, Clients};
use crate::passed::{self, Check};
use crate::process::{Failure, on_path, step};
use crate::runner::report::Report;
use crate::runner::{self, Test};
use crate::tiers::{Mark, Markers, Marks, Missing, Supply};
use crate::verdict::Verdict;
use crate::{aarch64, dist, etcd, pinned, programs, rootfs, setup, tiers, vm, web_view};

/// Tests that are built and have what they need.
pub struct Selection {
    tests: Vec<Test>,
    variables: Vec<(&'static str, PathBuf)>,
}

/// `cargo xtask test [--all] [FILTER…]`
pub fn command(arguments: &[String]) -> Result<(), Failure> {
    let filters: Vec<&str> = arguments
        .iter()
        .map(String::as_str)
        .filter(|argument| *argument != "--all")
        .collect();
    let is_all = filters.len() < arguments.len();
    if filters.iter().any(|filter| filter.starts_with('-')) {
        return Err(Failure::new("usage: cargo xtask test [--all] [FILTER…]"));
    }

    let report = match (filters.is_empty(), is_all) {
        (true, true) => Everything::prepare()?.run(),
        (true, false) => Selection::prepare(Marks::is_quick)?.run(),
        (false, _) => Selection::matching(&filters)?.run(),
    };
    report.close()
}

/// Both tiers, and the checks on other systems. Long checks that have [`passed`] with the same
/// inputs are left out.
pub struct Everything {
    selection: Selection,
    third_party: Check,
}

impl Everything {
    pub fn prepare() -> Result<Self, Failure> {
        let third_party = Check::new("clients", passed::PROGRAM);
        // The clients are prepared in any case, because other tests use their kubectl.
        Ok(Self {
            selection: Selection::prepare(|marks| !marks.has(Mark::OnRequest))?,
            third_party,
        })
    }

    pub fn run(self) -> Report {
        let Self {
            mut selection,
            third_party,
        } = self;
        let is_left_out = third_party.has_passed();
        selection
            .tests
            .retain(|test| !(is_left_out && test.marks.has_third_party_client()));

        let mut report = selection.run();
        if is_left_out {
            report.run("third-party clients", || Ok(Verdict::Unchanged));
        } else if report.have_passed(Marks::has_third_party_client) {
            third_party
                .remember()
                .unwrap_or_else(|failure| eprintln!("xtask: warning: {failure}"));
        }

        report.run("packages", || {
            Check::new("packages", passed::PROGRAM).run(dist::test)
        });
        report.run("aarch64", || {
            Check::new("aarch64", passed::NODE_AGENT).run(aarch64::check)
        });
        report.run(tiers::VM_TEST, || {
            Check::new(tiers::VM_TEST, passed::NODE_AGENT).run(vm::test_where_possible)
        });
        report
    }
}

fn build() -> Result<Vec<Test>, Failure> {
    setup::ensure_tests()?;
    step("building the tests");
    let markers = Markers::of_workspace()?;
    let tests = runner::list(programs::build()?, &markers)?;

    markers.check(&titles(&tests))?;
    programs::check_filters_find(&titles(&tests))?;
    Ok(tests)
}

fn titles(tests: &[Test]) -> Vec<&str> {
    tests.iter().map(|test| test.title.as_str()).collect()
}

impl Selection {
    /// Selects the tests whose titles contain one of the filters, and builds no other programs.
    pub fn matching(filters: &[&str]) -> Result<Self, Failure> {
        setup::ensure_tests()?;
        step("building the tests that can match");
        let markers = Markers::of_workspace()?;
        let mut tests = runner::list(programs::build_matching(filters)?, &markers)?;

        tests.retain(|test| filters.iter().any(|filter| test.title.contains(filter)));
        Self::of(tests)
    }

    /// Builds all tests, and selects by marks.
    pub fn prepare(is_wanted: impl Fn(&Marks) -> bool) -> Result<Self, Failure> {
        let mut tests = build()?;
        tests.retain(|test| is_wanted(&test.marks));
        Self::of(tests)
    }

    fn of(tests: Vec<Test>) -> Result<Self, Failure> {
        if tests.is_empty() {
            return Err(Failure::new("no test matches"));
        }

        let has = |supply| tests.iter().any(|test| test.marks.uses(supply));
        let mut variables = Vec::new();
        if has(Supply::EtcdClient) {
            variables.extend(clients::packaged::etcd_client()?);
        }
        if has(Supply::PythonClients) {
            variables.push(clients::packaged::python()?);
        }
        if has(Supply::Browser) {
            variables.push(web_view::browser()?);
        }
        if has(Supply::CurrentEtcd) {
            variables.extend(etcd::variable()?);
        }
        if has(Supply::JavaClients) {
            variables.push(clients::java::build()?);
        }
        if has(Supply::EtcdGoSample) && on_path("go").is_some() {
            variables.push(clients::etcd_go::sample()?);
        }
        if has(Supply::EtcdGoAll) && on_path("go").is_some() {
            variables.push(clients::etcd_go::all()?);
        }
        if has(Supply::GoExample) && on_path("go").is_some() {
            variables.push(clients::examples::build_go()?);
        }
        if has(Supply::Porcupine) && on_path("go").is_some() {
            variables.push(clients::examples::build_porcupine()?);
        }
        if has(Supply::RustExample) {
            variables.push(clients::examples::build_rust()?);
        }
        if has(Supply::Patroni) {
            variables.extend(clients::packaged::patroni()?);
        }
        if has(Supply::Kubelet) {
            setup::ensure(setup::CONTAINERD)?;
            variables.push((
                "KONTIKI_KUBELET",
                pinned::from_conda_forge(pinned::KUBELET, "kubelet")?,
            ));
        }
        if has(Supply::Neighbours) && setup::is_root() {
            variables.push(("KONTIKI_NEIGHBOURS", rootfs::neighbours()?));
        }
        if has(Supply::Restic) {
            variables.extend([
                (
                    "KONTIKI_RESTIC",
                    pinned::from_conda_forge(pinned::RESTIC, "restic")?,
                ),
                (
                    "KONTIKI_SEAWEEDFS",
                    pinned::from_conda_forge("seaweedfs", "weed")?,
                ),
            ]);
        }
        if has(Supply::KubeApiserver) && on_path("go").is_some() {
            variables.push((
                "KONTIKI_KUBERNETES",
                pinned::from_conda_forge(pinned::KUBERNETES_SERVER, "kube-apiserver")?,
            ));
        }

        let clients = if tests.iter().any(|test| test.marks.needs_all_clients()) {
            Some(clients::prepare()?)
        } else if has(Supply::KubernetesClients) {
            Some(clients::prepare_comparisons()?)
        } else {
            None
        };
        variables.extend(clients.as_ref().map(Clients::variable));
        Ok(Self { tests, variables })
    }

    /// Adds an environment variable for the tests.
    pub fn with_variable(mut self, name: &'static str, value: PathBuf) -> Self {
        self.variables.push((name, value));
        self
    }

    /// Runs each test once with each value of a further variable.
    pub fn run_with_each(self, name: &'static str, values: Vec<PathBuf>) -> Report {
        step(&format!("running with {} values of {name}", values.len()));
        let mut report = Report::default();
        for test in &self.tests {
            report.extend(runner::run_with_each(
                test,
                &self.variables,
                name,
                values.clone(),
            ));
        }
        report
    }

    pub fn run(mut self) -> Report {
        let mut report = Report::of(&self.tests);
        let tools = Missing::here();
        self.tests.retain(|test| {
            let Some(reason) = reason_to_skip(test, &tools) else {
                return true;
            };
            report.run(&test.title, || Ok(Verdict::Skipped(reason)));
            false
        });

        step(&format!("running {} tests", self.tests.len()));
        report.extend(runner::run(&self.tests, &self.variables));
        report
    }
}

fn reason_to_skip(test: &Test, tools: &Missing) -> Option<String> {
    let lacks = |mark, program| test.marks.has(mark) && on_path(program).is_none();

    if test.needs_root() && !setup::is_root() {
        Some("it needs root".to_owned())
    } else if lacks(Mark::Go, "go") {
        Some("Go is not installed".to_owned())
    } else if lacks(Mark::Node, "npm") {
        Some("Node.js is not installed".to_owned())
    } else {
        tools.reason_to_skip(&test.marks, test.needs_root())
    }
}
