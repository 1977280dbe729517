//! Runs the tests side by side. Each end-to-end test gets its own process, and each process its own network.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::time::Instant;

use crate::process::{Failure, output, path_with_tools, step, workspace};
use crate::programs::{self, Program};

const END_TO_END: &str = "e2e";
/// A cluster under test takes up to a gigabyte of memory.
const LANES_MAX: usize = 8;

/// Tests that measure time, or check that the whole machine is as it was. They run without company.
const ALONE: &[&str] = &[
    "kubernetes::failover::a_killed_leader_",
    "kubernetes::failover::a_leader_transfers_",
    "kubernetes::pods::pods_",
    "kubernetes::storm::",
    "program::bench::a_running_server_",
    "services::one_change_among_thousands_",
    "store::rolling_restart::",
];

pub type Variables = [(&'static str, PathBuf)];

/// Tests that run in one process.
struct Job<'a> {
    program: &'a Program,
    title: String,
    tests: Vec<String>,
}

/// Builds all tests, and runs those whose title is wanted: `PROGRAM module::test`.
pub fn run(is_wanted: impl Fn(&str) -> bool, variables: &Variables) -> Result<(), Failure> {
    step("building the tests");
    run_built(programs::build()?, is_wanted, variables)
}

pub fn run_built(
    mut programs: Vec<Program>,
    is_wanted: impl Fn(&str) -> bool,
    variables: &Variables,
) -> Result<(), Failure> {
    // The many short jobs fill the gaps at the end.
    programs.sort_by_key(|program| program.name == END_TO_END);
    let (mut together, mut alone) = (Vec::new(), Vec::new());
    for program in programs.iter().filter(|program| program.is_test) {
        let name = program.package.join(&program.name).display().to_string();
        let mut rest = Job { program, title: name.clone(), tests: Vec::new() };
        for test in
            output(Command::new(&program.path).arg("--list"))?.lines().filter_map(|line| line.strip_suffix(": test"))
        {
            let job = Job { program, title: format!("{name} {test}"), tests: vec![test.to_owned()] };
            match is_wanted(&job.title) {
                true if ALONE.iter().any(|prefix| test.starts_with(prefix)) => alone.push(job),
                true if name == END_TO_END => together.push(job),
                true => rest.tests.extend(job.tests),
                false => {}
            }
        }
        together.extend(Some(rest).filter(|rest| !rest.tests.is_empty()));
    }
    let count: usize = together.iter().chain(&alone).map(|job| job.tests.len()).sum();
    if count == 0 {
        return Err(Failure::new("no test matches"));
    }
    step(&format!("running {count} tests"));
    // Tests wait for about a third of their time.
    let lanes = std::thread::available_parallelism().map_or(1, usize::from) * 3 / 2;
    let failed = [run_jobs(&together, lanes.min(LANES_MAX), variables), run_jobs(&alone, 1, variables)].concat();
    if failed.is_empty() { Ok(()) } else { Err(Failure::new(format!("tests failed:\n  {}", failed.join("\n  ")))) }
}

/// Returns the titles of those that failed.
fn run_jobs(jobs: &[Job<'_>], lanes: usize, variables: &Variables) -> Vec<String> {
    let queue = Mutex::new(jobs.iter());
    let next = || queue.lock().expect("no lane panics").next();
    let lane =
        || Vec::from_iter(std::iter::from_fn(next).filter(|job| !job.passes(variables)).map(|job| job.title.clone()));
    std::thread::scope(|scope| {
        let lanes = Vec::from_iter((0..lanes).map(|_| scope.spawn(lane)));
        lanes.into_iter().flat_map(|lane| lane.join().expect("no lane panics")).collect()
    })
}

impl Job<'_> {
    /// Several run at once, so the output is printed at the end, and only after a failure.
    fn passes(&self, variables: &Variables) -> bool {
        let (title, folder) = (&self.title, workspace().join(&self.program.package));
        let mut command = isolated(&self.program.path);
        command.arg("--exact").args(&self.tests).current_dir(&folder).stdin(Stdio::null());
        command.env("CARGO_MANIFEST_DIR", &folder).env("PATH", path_with_tools()).envs(variables.iter().cloned());
        // kubectl and Helm run thousands of times, and are done before their garbage matters.
        command.env("GOGC", "800");
        // If a test hangs, this shows which.
        eprintln!("    start          {title}");
        let start = Instant::now();
        let failure = match command.output() {
            Ok(output) if output.status.success() => None,
            Ok(output) => {
                Some(format!("{}{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()), output.status))
            }
            Err(error) => Some(format!("cannot run {}: {error}", self.program.path.display())),
        };
        let seconds = start.elapsed().as_secs_f64();
        match &failure {
            None => eprintln!("    passed {seconds:5.1} s {title}"),
            Some(why) => eprintln!("{why}\n    FAILED {seconds:5.1} s {title}"),
        }
        failure.is_none()
    }
}

/// Runs a program in its own network namespace, where this user may create one. Suites that run side by side then never
/// compete for a port or a Service address.
fn isolated(program: &Path) -> Command {
    // The machine's own connections to Services need a route, although they never take it.
    const SETUP: &str = "ip link set lo up && ip link add eth0 up type veth peer name wall && ip link set wall up \
        && ip address add 192.0.2.1/24 dev eth0 && ip route add 10.96.0.0/16 dev eth0 && exec \"$0\" \"$@\"";
    let unshare = |program: &Path| {
        let mut command = Command::new("unshare");
        command.args(["--net", "sh", "-c", SETUP]).arg(program);
        command
    };
    let is_possible = unshare(Path::new("true")).output().is_ok_and(|output| output.status.success());
    if is_possible { unshare(program) } else { Command::new(program) }
}
