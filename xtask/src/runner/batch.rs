//! Runs tests of one program in one process, and ends the process if a test takes too long.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use super::report::Outcome;
use super::transcript::Transcript;
use super::{Test, Variables};
use crate::process::{entries, path_with_tools, workspace};
use crate::verdict::Verdict;

/// A test that takes longer is killed and fails.
pub const TIMEOUT: Duration = Duration::from_secs(10 * 60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Returns one outcome per test. Tests behind one that ends its process get a new process.
pub fn run(tests: &[&Test], variables: &Variables, timeout: Duration) -> Vec<Outcome> {
    let mut outcomes = Vec::new();
    while outcomes.len() < tests.len() {
        let rest = &tests[outcomes.len()..];
        let verdicts = run_process(rest, variables, timeout).unwrap_or_else(|error| {
            vec![(
                Verdict::Failed(format!(
                    "cannot run {}: {error}",
                    rest[0].program.path.display()
                )),
                Duration::ZERO,
            )]
        });
        for (test, (verdict, time)) in rest.iter().zip(verdicts) {
            outcomes.push(Outcome {
                title: test.title.clone(),
                verdict,
                time,
            });
        }
    }
    outcomes
}

fn run_process(
    tests: &[&Test],
    variables: &Variables,
    timeout: Duration,
) -> io::Result<Vec<(Verdict, Duration)>> {
    let names: Vec<_> = tests.iter().map(|test| test.name.as_str()).collect();
    let folder = workspace().join(&tests[0].program.package);
    let (writer, mut reader) = unnamed_file()?;

    let mut command = isolated(&tests[0].program.path);
    // One at a time and uncaptured, so that the output shows which test is running and what it has
    // printed so far.
    command
        .args([
            "--test-threads=1",
            "--nocapture",
            "--color=never",
            "--exact",
        ])
        .args(&names);
    command
        .current_dir(&folder)
        .stdin(Stdio::null())
        .stdout(writer.try_clone()?)
        .stderr(writer);
    command
        .env("CARGO_MANIFEST_DIR", &folder)
        .env("PATH", path_with_tools())
        .envs(variables.iter().cloned());
    // kubectl and Helm run thousands of times, and are done before their garbage matters.
    command.env("GOGC", "800");

    let mut child = command.spawn()?;
    let start = Instant::now();
    let mut transcript = Transcript::new(&names);
    loop {
        // Before the read, so that no output of an ended process is missed.
        let status = child.try_wait()?;
        let mut output = Vec::new();
        reader.read_to_end(&mut output)?;
        let now = start.elapsed();
        transcript.append(&String::from_utf8_lossy(&output), now);

        if let Some(status) = status {
            return Ok(transcript.verdicts((!status.success()).then(|| status.to_string()), now));
        }
        if now - transcript.last_start() > timeout {
            kill(child)?;
            return Ok(transcript.verdicts(Some(format!("timed out after {timeout:?}")), now));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// The writing and the reading end of a file. A pipe would stay open for as long as any child of a
/// test lives.
fn unnamed_file() -> io::Result<(File, File)> {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    let name = format!(
        "xtask-output-{}-{}",
        std::process::id(),
        NEXT.fetch_add(1, Ordering::Relaxed)
    );
    let path = std::env::temp_dir().join(name);
    let ends = (
        File::options().append(true).create_new(true).open(&path)?,
        File::open(&path)?,
    );
    fs::remove_file(path).map(|()| ends)
}

/// Kills a test, and asks its children to clean up and stop. In a process group of their own,
/// Ctrl-C would not reach them.
fn kill(mut child: Child) -> io::Result<()> {
    let parent = format!("\nPPid:\t{}\n", child.id());
    let mut children = entries(Path::new("/proc")).unwrap_or_default();
    children.retain(|process| {
        fs::read_to_string(process.join("status")).is_ok_and(|status| status.contains(&parent))
    });
    child.kill()?;
    child.wait()?;

    // A test may have stopped a child with SIGSTOP. Those that have ended meanwhile make `kill`
    // fail.
    let mut terminate = Command::new("sh");
    terminate.args(["-c", "kill -TERM \"$@\"; kill -CONT \"$@\"", "sh"]);
    terminate
        .args(children.iter().filter_map(|process| process.file_name()))
        .output()
        .map(drop)
}

/// Runs a program in its own network namespace, where this user may create one. Suites that run
/// side by side then never compete for a port or a Service address.
fn isolated(program: &Path) -> Command {
    // The machine's own connections to Services need a route, although they never take it.
    const SETUP: &str = "ip link set lo up && ip link add eth0 up type veth peer name wall && ip link set wall up \
        && ip address add 192.0.2.1/24 dev eth0 && ip route add 10.96.0.0/16 dev eth0 && exec \"$0\" \"$@\"";
    fn unshare(program: &Path) -> Command {
        let mut command = Command::new("unshare");
        command.args(["--net", "sh", "-c", SETUP]).arg(program);
        command
    }

    static IS_POSSIBLE: LazyLock<bool> = LazyLock::new(|| {
        unshare(Path::new("true"))
            .output()
            .is_ok_and(|output| output.status.success())
    });
    if *IS_POSSIBLE {
        unshare(program)
    } else {
        Command::new(program)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::programs::Program;

    /// Runs two other tests of this program through the runner.
    #[test]
    fn a_batch_is_understood_by_the_test_harness() {
        let path = std::env::current_exe().unwrap();
        let program = Arc::new(Program {
            package: "xtask".into(),
            name: "xtask".to_owned(),
            path,
            is_test: true,
        });
        let tests = [
            "tiers::tests::a_misspelt_mark_is_refused",
            "vm::kernel::tests::no_such_test",
        ]
        .map(|name| Test {
            program: program.clone(),
            name: name.to_owned(),
            title: name.to_owned(),
            marks: crate::tiers::Marks::default(),
        });
        let outcomes = run(&[&tests[0], &tests[1]], &[], TIMEOUT);

        assert_eq!(outcomes[0].verdict, Verdict::Passed);
        assert!(
            matches!(&outcomes[1].verdict, Verdict::Failed(why) if why.ends_with("the test did not start"))
        );
    }

    #[test]
    fn a_test_that_hangs_is_killed() {
        let script = std::env::temp_dir().join(format!("xtask-hangs-{}", std::process::id()));
        // A shell writes it: a file that this process has open while another test forks could not
        // be executed.
        let create = "printf '#!/bin/sh\\nexec sleep 1000\\n' > \"$0\" && chmod +x \"$0\"";
        assert!(
            Command::new("sh")
                .args(["-c", create])
                .arg(&script)
                .status()
                .unwrap()
                .success()
        );

        let program = Program {
            package: "xtask".into(),
            name: "hangs".to_owned(),
            path: script.clone(),
            is_test: true,
        };
        let test = Test {
            program: Arc::new(program),
            name: "a".to_owned(),
            title: "a".to_owned(),
            marks: crate::tiers::Marks::default(),
        };
        let outcomes = run(&[&test], &[], Duration::from_millis(100));
        fs::remove_file(script).unwrap();
        assert_eq!(
            outcomes[0].verdict,
            Verdict::Failed("timed out after 100ms".to_owned())
        );
    }
}
