//! Runs a test again in a child process, which the kernel ends when it takes too much memory or CPU
//! time.
//!
//! The caps are no measure of speed. They are far above what any object needs, and catch work that
//! follows a number in the object or the square of its size.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};
use std::time::Duration;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use rustix::time::{ClockId, clock_gettime};

const MEMORY_MAX: u64 = 2 << 30;
/// CPU time for one step with one object, without optimisation.
const STEP_S_MAX: u64 = 60;

/// Set in the child.
const IS_CAPPED: &str = "KONTIKI_EXTREMES_CAPPED";
/// Begins the lines in which the child says what it does next.
const STEP: &str = "> ";

pub(crate) fn run(test: &str, work: impl FnOnce()) {
    if std::env::var_os(IS_CAPPED).is_some() {
        limit(Resource::Data, MEMORY_MAX);
        limit(Resource::Core, 0);
        return work();
    }

    let mut command = Command::new(std::env::current_exe().expect("a test has a program"));
    command
        .args([test, "--exact", "--nocapture"])
        .env(IS_CAPPED, "1")
        .stdout(Stdio::null())
        .stderr(Stdio::piped());
    let mut child = command.spawn().expect("the test starts again");

    let mut last = None;
    for line in BufReader::new(child.stderr.take().expect("piped"))
        .lines()
        .map_while(Result::ok)
    {
        match line.strip_prefix(STEP) {
            Some(step) => last = Some(step.to_owned()),
            None => eprintln!("{line}"),
        }
    }

    let status = child.wait().expect("the child can be awaited");
    // A test name that matches nothing would otherwise pass.
    let last = last.unwrap_or_else(|| panic!("{test} has checked no object ({status})"));
    // No exit code means that a signal ended the child.
    assert!(
        status.code().is_some(),
        "out of memory, stack or time ({status}) in: {last}"
    );
    assert!(status.success(), "some objects cause a panic, see above");
}

/// Runs one step with a new allowance of time.
pub(crate) fn step<T>(what: &str, work: impl FnOnce() -> T) -> T {
    let before = cpu_time();
    limit(Resource::Cpu, before.as_secs() + STEP_S_MAX);
    eprintln!("{STEP}{what}");
    let result = work();
    if std::env::var_os("KONTIKI_EXTREMES").is_some() {
        eprintln!("{} ms {what}", (cpu_time() - before).as_millis());
    }
    result
}

fn cpu_time() -> Duration {
    clock_gettime(ClockId::ProcessCPUTime)
        .try_into()
        .expect("CPU time is not negative")
}

fn limit(resource: Resource, value: u64) {
    let maximum = getrlimit(resource).maximum;
    let current = Some(maximum.map_or(value, |maximum| maximum.min(value)));
    setrlimit(resource, Rlimit { current, maximum })
        .expect("a soft limit may be set up to the hard one");
}
