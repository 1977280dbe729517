//! The memory of a process, as the kernel counts it.

use std::fmt::Display;
use std::fs;

pub fn resident_bytes(pid: impl Display) -> u64 {
    status_bytes(pid, "VmRSS:")
}

/// Resident memory without the pages of the program and of other files.
pub fn anonymous_bytes(pid: impl Display) -> u64 {
    status_bytes(pid, "RssAnon:")
}

/// The highest resident memory since the last [`reset_peak`].
pub fn peak_bytes(pid: impl Display) -> u64 {
    status_bytes(pid, "VmHWM:")
}

pub fn reset_peak(pid: impl Display) {
    fs::write(format!("/proc/{pid}/clear_refs"), "5").unwrap();
}

fn status_bytes(pid: impl Display, field: &str) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let value = status
        .lines()
        .find_map(|line| line.strip_prefix(field))
        .unwrap();
    value.trim().trim_end_matches(" kB").parse::<u64>().unwrap() << 10
}
