//! Builds all test programs with one cargo command, and runs them.
//!
//! `cargo test -p` selects the features of dependencies for that package, so testing the packages one by one would compile
//! most dependencies several times.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use crate::process::{Failure, cargo, output, workspace};

/// The packages with tests. The other two would turn on features of shared dependencies, so that the tests could not
/// reuse the build of the program.
pub const TESTED: [&str; 3] = ["--workspace", "--exclude=kontiki-api-generator", "--exclude=kontiki-microbench"];

/// A program that cargo has built.
pub struct Program {
    /// Directory of its package in the workspace; empty for the root package.
    pub package: PathBuf,
    pub name: String,
    pub path: PathBuf,
    pub is_test: bool,
}

/// Builds all test programs, and the programs that they start.
pub fn build() -> Result<Vec<Program>, Failure> {
    let programs = built(cargo("test").args(TESTED).arg("--no-run"))?;
    match programs.iter().any(|program| program.is_test) {
        true => Ok(programs),
        false => Err(Failure::new("cargo named no test programs")),
    }
}

/// Runs `cargo build` or `cargo test`, and returns the programs that it names.
pub fn built(command: &mut Command) -> Result<Vec<Program>, Failure> {
    let messages = output(command.args(["--message-format", "json-render-diagnostics"]))?;
    Ok(messages.lines().filter_map(program).collect())
}

/// Runs the programs, `lanes` at a time, and returns the names of those that failed.
pub fn run_all(programs: &[&Program], lanes: usize, arguments: &[&str], variables: &[(&str, PathBuf)]) -> Vec<String> {
    let (next, failed) = (AtomicUsize::new(0), Mutex::new(Vec::new()));
    let lane = || {
        while let Some(program) = programs.get(next.fetch_add(1, Ordering::Relaxed)) {
            let command = if lanes > 1 { isolated(&program.path) } else { Command::new(&program.path) };
            if !program.run(command, arguments, variables) {
                failed.lock().expect("no lane panics").push(program.title());
            }
        }
    };
    std::thread::scope(|scope| (0..lanes).for_each(|_| drop(scope.spawn(lane))));
    failed.into_inner().expect("no lane panics")
}

impl Program {
    fn title(&self) -> String {
        self.package.join(&self.name).display().to_string()
    }

    /// Runs it as `cargo test` does. Several may run at once, so the output is printed at the end, and only after a failure.
    fn run(&self, mut command: Command, arguments: &[&str], variables: &[(&str, PathBuf)]) -> bool {
        let folder = workspace().join(&self.package);
        command.args(arguments).current_dir(&folder).env("CARGO_MANIFEST_DIR", &folder).stdin(Stdio::null());
        command.env("PATH", crate::process::path_with_tools()).envs(variables.iter().cloned());
        let title = self.title();
        // If a test hangs, this shows which.
        eprintln!("    {title}");
        let start = Instant::now();
        let output = command.output();
        let seconds = start.elapsed().as_secs_f64();
        match output {
            Ok(output) if output.status.success() => {
                eprintln!("    {title}: passed in {seconds:.1} s");
                true
            }
            Ok(output) => {
                let (text, errors) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
                eprintln!("{text}{errors}    {title}: FAILED after {seconds:.1} s ({})", output.status);
                false
            }
            Err(error) => {
                eprintln!("    {title}: cannot run {}: {error}", self.path.display());
                false
            }
        }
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

/// Reads a line of cargo's JSON. A parser would be xtask's only dependency, and paths and names contain no escapes.
fn program(line: &str) -> Option<Program> {
    let text = |line: &str, key: &str| {
        let start = line.find(&format!("\"{key}\":\""))? + key.len() + 4;
        Some(line[start..].split('"').next()?.to_owned())
    };
    let (target, profile) = (&line[line.find("\"target\":")?..], &line[line.find("\"profile\":")?..]);
    let manifest = PathBuf::from(text(line, "manifest_path")?);
    Some(Program {
        package: manifest.parent()?.strip_prefix(workspace()).unwrap_or(Path::new("")).to_owned(),
        name: text(target, "name")?,
        path: text(line, "executable")?.into(),
        is_test: profile.contains("\"test\":true"),
    })
}
