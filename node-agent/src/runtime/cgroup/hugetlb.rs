//! Limits huge pages.
//!
//! Each size has two limits. That on reservations makes `mmap` fail, so that a program can fall
//! back to ordinary pages. That on use sends SIGBUS to a program that has not reserved.

#![allow(clippy::disallowed_methods)]

use std::io;
use std::path::Path;

use crate::io::machine;
use crate::runtime::plan::HugePages;

pub(super) fn limit_v1(directory: &Path, limit: HugePages) -> io::Result<()> {
    write(directory, "limit_in_bytes", limit)
}

/// Sets the limit. It also enables the controller, which nodes without huge pages do without.
pub(super) fn limit_v2(root: &Path, path: &Path, limit: HugePages) -> io::Result<()> {
    let mut directory = root.to_owned();
    for name in path {
        let control = directory.join("cgroup.subtree_control");
        if !machine::read(&control).contains("hugetlb") {
            std::fs::write(control, "+hugetlb")?;
        }
        directory.push(name);
    }
    write(&directory, "max", limit)
}

fn write(directory: &Path, suffix: &str, limit: HugePages) -> io::Result<()> {
    let size = match limit.page_bytes {
        bytes if bytes >= 1 << 30 => format!("{}GB", bytes >> 30),
        bytes if bytes >= 1 << 20 => format!("{}MB", bytes >> 20),
        bytes => format!("{}KB", bytes >> 10),
    };

    for counter in ["", ".rsvd"] {
        let file = directory.join(format!("hugetlb.{size}{counter}.{suffix}"));
        std::fs::write(file, limit.total_bytes.to_string())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn v1_limits_use_and_reservations_under_the_kernels_names() {
        let directory = tempfile::tempdir().unwrap();
        for (page_bytes, name) in [(64 << 10, "64KB"), (2 << 20, "2MB.rsvd"), (1 << 30, "1GB")] {
            let limit = HugePages {
                page_bytes,
                total_bytes: 0,
            };
            limit_v1(directory.path(), limit).unwrap();

            let file = format!("hugetlb.{name}.limit_in_bytes");
            assert_eq!(machine::read(directory.path().join(file)), "0");
        }
    }
}
