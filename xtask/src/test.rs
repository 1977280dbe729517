//! `cargo xtask test`: selects tests, prepares only what they need, and runs them.

use std::path::PathBuf;

use crate::clients::{self, Clients};
use crate::passed::{self, Check};
use crate::process::{Failure, on_path, step};
use crate::runner::report::Report;
use crate::runner::{self, Test};
use crate::setup::test_tools::Missing;
use crate::verdict::Verdict;
use crate::{aarch64, dist, etcd, pinned, programs, rootfs, setup, tiers, vm, web_view};

/// Tests that are built and have what they need.
pub struct Selection {
    tests: Vec<Test>,
    variables: Vec<(&'static str, PathBuf)>,
    clients: Option<Clients>,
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
        (true, false) => Selection::prepare(tiers::is_quick)?.run(),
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
            selection: Selection::prepare(|title| !tiers::is_on_request(title))?,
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
            .retain(|test| !(is_left_out && tiers::has_third_party_client(&test.title)));

        let mut report = selection.run();
        if is_left_out {
            report.run("third-party clients", || Ok(Verdict::Unchanged));
        } else if report.have_passed(tiers::has_third_party_client) {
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
    let tests = runner::list(programs::build()?)?;

    tiers::check(&titles(&tests))?;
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
        let mut tests = runner::list(programs::build_matching(filters)?)?;

        tests.retain(|test| filters.iter().any(|filter| test.title.contains(filter)));
        Self::of(tests)
    }

    /// Builds all tests, and selects by title.
    pub fn prepare(is_wanted: impl Fn(&str) -> bool) -> Result<Self, Failure> {
        let mut tests = build()?;
        tests.retain(|test| is_wanted(&test.title));
        Self::of(tests)
    }

    fn of(tests: Vec<Test>) -> Result<Self, Failure> {
        if tests.is_empty() {
            return Err(Failure::new("no test matches"));
        }

        let has = |pattern: &str| tests.iter().any(|test| test.title.starts_with(pattern));
        let mut variables = Vec::new();
        if has(tiers::ETCD_CLIENT) {
            variables.extend(clients::packaged::etcd_client()?);
        }
        if has(tiers::PYTHON) {
            variables.push(clients::packaged::python()?);
        }
        if has(tiers::BROWSER) {
            variables.push(web_view::browser()?);
        }
        if has(tiers::CURRENT_ETCD) {
            variables.extend(etcd::variable()?);
        }
        if has(tiers::JAVA) {
            variables.push(clients::java::build()?);
        }
        if has(tiers::ETCD_GO_SAMPLE) && on_path("go").is_some() {
            variables.push(clients::etcd_go::sample()?);
        }
        if has(tiers::ETCD_GO) && on_path("go").is_some() {
            variables.push(clients::etcd_go::all()?);
        }
        if has(tiers::GO_EXAMPLE) && on_path("go").is_some() {
            variables.push(clients::examples::build_go()?);
        }
        if has(tiers::PORCUPINE) && on_path("go").is_some() {
            variables.push(clients::examples::build_porcupine()?);
        }
        if has(tiers::RUST_EXAMPLE) {
            variables.push(clients::examples::build_rust()?);
        }
        if has(tiers::PATRONI) {
            variables.extend(clients::packaged::patroni()?);
        }
        if has(tiers::KUBELET) {
            setup::ensure(setup::CONTAINERD)?;
            variables.push((
                "KONTIKI_KUBELET",
                pinned::from_conda_forge(pinned::KUBELET, "kubelet")?,
            ));
        }
        if has(tiers::NEIGHBOURS) && setup::is_root() {
            variables.push(("KONTIKI_NEIGHBOURS", rootfs::neighbours()?));
        }
        if has(tiers::RESTIC) {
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
        if has(tiers::IDENTITIES) && on_path("go").is_some() {
            variables.push((
                "KONTIKI_KUBERNETES",
                pinned::from_conda_forge(pinned::KUBERNETES_SERVER, "kube-apiserver")?,
            ));
        }

        let clients = if titles(&tests).into_iter().any(tiers::needs_all_clients) {
            Some(clients::prepare()?)
        } else if has(tiers::CLIENTS) {
            Some(clients::prepare_comparisons()?)
        } else {
            None
        };
        variables.extend(clients.as_ref().map(Clients::variable));
        Ok(Self {
            tests,
            variables,
            clients,
        })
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
        let mut report = Report::default();
        let tools = Missing::here();
        self.tests.retain(|test| {
            let missing = self
                .clients
                .as_ref()
                .and_then(|clients| clients.missing_toolchain(&test.title));
            let missing = missing
                .or((tiers::needs_go(&test.title) && on_path("go").is_none()).then_some("Go"));
            let needs_root = tiers::needs_root(&test.title);
            let lacks_root = needs_root && !setup::is_root();
            let reason = match missing {
                _ if lacks_root => "it needs root".to_owned(),
                Some(toolchain) => format!("{toolchain} is not installed"),
                None => match tools.reason_to_skip(&test.title, needs_root) {
                    Some(reason) => reason,
                    None => return true,
                },
            };

            report.run(&test.title, || Ok(Verdict::Skipped(reason)));
            false
        });

        step(&format!("running {} tests", self.tests.len()));
        report.extend(runner::run(&self.tests, &self.variables));
        report
    }
}
