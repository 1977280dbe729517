//! Process statistics from the kernel: memory, CPU time, open files.

use std::fs;

use rustix::process::{Resource, getrlimit};
use rustix::time::{ClockId, clock_gettime};

/// A sample of the statistics. Unreadable values are zero.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Usage {
    pub cpu_seconds: f64,
    pub resident_bytes: u64,
    pub virtual_bytes: u64,
    pub open_fds: u64,
    pub max_fds: u64,
    /// The maximum value if there is no limit.
    pub virtual_max_bytes: u64,
    /// Seconds since the Unix epoch.
    pub start_time_s: f64,
    /// IP traffic of the whole network namespace, because the kernel does not count it per process.
    pub received_bytes: u64,
    pub sent_bytes: u64,
}

/// The program and its arguments.
pub fn command_line() -> Vec<String> {
    std::env::args_os()
        .map(|word| word.to_string_lossy().into_owned())
        .collect()
}

/// The unit of `/proc/<pid>/stat`, which is 100 on every Linux regardless of the kernel's tick
/// rate.
const TICKS_PER_SECOND: f64 = 100.0;

impl Usage {
    /// Lists the open files, which takes milliseconds if the process has many connections.
    pub fn now() -> Self {
        let cpu = clock_gettime(ClockId::ProcessCPUTime);
        let status = status();
        let network = fs::read_to_string("/proc/self/net/netstat").unwrap_or_default();
        // One of them is the directory handle of this read.
        let open_fds =
            fs::read_dir("/proc/self/fd").map_or(0, |fds| fds.count().saturating_sub(1) as u64);

        Self {
            cpu_seconds: cpu.tv_sec as f64 + cpu.tv_nsec as f64 / 1e9,
            resident_bytes: status_bytes(&status, "VmRSS:"),
            virtual_bytes: status_bytes(&status, "VmSize:"),
            open_fds,
            max_fds: max_fds(),
            virtual_max_bytes: getrlimit(Resource::As).current.unwrap_or(u64::MAX),
            start_time_s: start_time().unwrap_or(0.0),
            received_bytes: ip_extended(&network, "InOctets").unwrap_or(0),
            sent_bytes: ip_extended(&network, "OutOctets").unwrap_or(0),
        }
    }
}

pub(crate) fn max_fds() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

pub(crate) fn resident_bytes() -> u64 {
    status_bytes(&status(), "VmRSS:")
}

fn status() -> String {
    fs::read_to_string("/proc/self/status").unwrap_or_default()
}

/// Reads a line of `/proc/self/status`, in kB.
fn status_bytes(status: &str, name: &str) -> u64 {
    let line = status.lines().find_map(|line| line.strip_prefix(name));
    line.and_then(|line| line.split_whitespace().next()?.parse::<u64>().ok())
        .map_or(0, |kib| kib << 10)
}

/// Reads a value of `/proc/self/net/netstat`, which has a line of names and a line of numbers in
/// the same order.
fn ip_extended(netstat: &str, name: &str) -> Option<u64> {
    let mut lines = netstat
        .lines()
        .filter_map(|line| line.strip_prefix("IpExt:"));
    let names = lines.next()?;
    let numbers = lines.next()?;
    let column = names.split_whitespace().position(|known| known == name)?;
    numbers.split_whitespace().nth(column)?.parse().ok()
}

fn start_time() -> Option<f64> {
    let stat = fs::read_to_string("/proc/self/stat").ok()?;
    // The program name is in parentheses and can contain anything.
    let (_, fields) = stat.rsplit_once(')')?;
    // `starttime` is field 22, and the first one after the name is field 3.
    let ticks: f64 = fields.split_whitespace().nth(19)?.parse().ok()?;

    let system = fs::read_to_string("/proc/stat").ok()?;
    let boot: f64 = system
        .lines()
        .find_map(|line| line.strip_prefix("btime "))?
        .trim()
        .parse()
        .ok()?;
    Some(boot + ticks / TICKS_PER_SECOND)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_of_this_process_is_plausible() {
        let usage = Usage::now();
        assert!(
            usage.resident_bytes > 1 << 20 && usage.virtual_bytes > usage.resident_bytes,
            "{usage:?}"
        );
        assert!(
            usage.open_fds >= 3 && usage.max_fds >= usage.open_fds,
            "{usage:?}"
        );

        let now = std::time::SystemTime::now()
            .duration_since(std::time::UNIX_EPOCH)
            .unwrap()
            .as_secs_f64();
        let age = now - usage.start_time_s;
        assert!((-2.0..3600.0).contains(&age), "{age}");
        assert!(usage.virtual_max_bytes >= usage.virtual_bytes, "{usage:?}");
    }

    #[test]
    fn network_bytes_are_found_by_name() {
        let netstat =
            "TcpExt: InOctets B\nTcpExt: 1 2\nIpExt: A InOctets OutOctets\nIpExt: 3 40 500\n";
        assert_eq!(
            (
                ip_extended(netstat, "InOctets"),
                ip_extended(netstat, "OutOctets")
            ),
            (Some(40), Some(500))
        );
        assert_eq!(
            (ip_extended(netstat, "B"), ip_extended("", "InOctets")),
            (None, None)
        );
    }
}
