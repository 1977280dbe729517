//! What servers and node agents both report: their process, their version and their requests to the
//! API.

use super::{Metric, Page};

static REQUESTS: Metric<3> = Metric::counter(
    "rest_client_requests_total",
    "Requests to the API by status code.",
    ["code", "host", "method"],
);
static DURATION: Metric<2> = Metric::histogram(
    "rest_client_request_duration_seconds",
    "Time until the API's response starts.",
    ["host", "verb"],
    &[
        0.005, 0.025, 0.1, 0.25, 0.5, 1.0, 2.0, 4.0, 8.0, 15.0, 30.0, 60.0,
    ],
);

/// Counts a request of this process to an API server. `code` is `None` without a response.
pub fn count_request(host: &str, method: &str, code: Option<&str>, duration_s: f64) {
    REQUESTS.add([code.unwrap_or("<error>"), host, method], 1.0);
    DURATION.observe([host, method], duration_s);
}

/// `git_version` is the Kubernetes version, as `v1.2.3`. `read` returns the text of a file in
/// `/proc`.
pub fn write(page: &mut Page, git_version: &str, read: impl Fn(&str) -> String, open_files: usize) {
    let mut numbers = git_version.trim_start_matches('v').split('.');
    let major = numbers.next().unwrap_or_default();
    let minor = numbers.next().unwrap_or_default();
    page.family(
        "kubernetes_build_info",
        "Always 1, with the version of Kubernetes that is implemented.",
    );
    page.add(
        &[
            ("git_version", git_version),
            ("major", major),
            ("minor", minor),
        ],
        1.0,
    );

    let files = [
        "/proc/self/stat",
        "/proc/self/status",
        "/proc/self/limits",
        "/proc/stat",
    ]
    .map(read);
    let [stat, status, limits, machine] = &files;
    for (name, help, value) in process(stat, status, limits, machine) {
        page.family(name, help).add(&[], value);
    }
    page.family("process_open_fds", "Number of open file descriptors.")
        .add(&[], open_files as f64);

    REQUESTS.write(page);
    DURATION.write(page);
}

fn process(
    stat: &str,
    status: &str,
    limits: &str,
    machine: &str,
) -> [(&'static str, &'static str, f64); 5] {
    /// Linux counts in hundredths of a second for programs, whatever its own clock does.
    const TICKS_PER_S: f64 = 100.0;

    let number = |text: Option<&str>| {
        text.and_then(|text| text.parse::<f64>().ok())
            .unwrap_or(0.0)
    };
    let after = |text: &'_ str, name: &str| -> f64 {
        let rest = text.lines().find_map(|line| line.strip_prefix(name));
        number(rest.and_then(|rest| rest.split_whitespace().next()))
    };

    // The command may contain spaces. The third field follows it.
    let fields: Vec<&str> = stat
        .rsplit(") ")
        .next()
        .unwrap_or_default()
        .split(' ')
        .collect();
    let ticks = |field: usize| number(fields.get(field - 3).copied()) / TICKS_PER_S;

    [
        (
            "process_cpu_seconds_total",
            "Total user and system CPU time in seconds.",
            ticks(14) + ticks(15),
        ),
        (
            "process_max_fds",
            "Maximum number of open file descriptors.",
            after(limits, "Max open files"),
        ),
        (
            "process_resident_memory_bytes",
            "Resident memory size in bytes.",
            after(status, "VmRSS:") * 1024.0,
        ),
        (
            "process_start_time_seconds",
            "Start time in Unix time.",
            after(machine, "btime") + ticks(22),
        ),
        (
            "process_virtual_memory_bytes",
            "Virtual memory size in bytes.",
            after(status, "VmSize:") * 1024.0,
        ),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_process_is_described_by_proc() {
        let stat = "7 (a b) c) S 1 1 1 0 -1 0 0 0 0 0 150 50 0 0 20 0 1 0 300 0 0";
        let status = "Name:\tx\nVmSize:\t 8 kB\nVmRSS:\t 4 kB\n";
        let found = process(
            stat,
            status,
            "Max open files   1024  4096  files\n",
            "cpu 1\nbtime 1000\n",
        );
        assert_eq!(
            found.map(|(_, _, value)| value),
            [2.0, 1024.0, 4096.0, 1003.0, 8192.0]
        );
    }
}
