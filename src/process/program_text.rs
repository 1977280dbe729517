//! Gives back to the kernel the pages of the program that only its start has needed.
//!
//! The start runs most of the code once, and an idle process little of it again. The pages stay in
//! the page cache, so their next use costs a minor fault.

use std::ops::Range;
use std::path::Path;
use std::time::Duration;

/// After this time, the caches are filled and the cluster's own objects are checked.
const START: Duration = Duration::from_secs(10);

pub async fn unmap_after_start() {
    tokio::time::sleep(START).await;
    tokio::task::spawn_blocking(unmap_now);
}

/// Blocks for about a millisecond.
pub(crate) fn unmap_now() {
    if let Err(error) = unmap() {
        tracing::debug!(%error, "cannot unmap the program's pages");
    }
}

fn unmap() -> std::io::Result<()> {
    let program = std::env::current_exe()?;
    let smaps = std::fs::read_to_string("/proc/self/smaps")?;

    for range in unchanged_mappings(&smaps, &program) {
        // SAFETY: The program's mappings last as long as the process. This one is read-only and has
        // no private pages, so the next access reads the same bytes from the file.
        if unsafe { libc::madvise(range.start as *mut _, range.len(), libc::MADV_DONTNEED) } != 0 {
            return Err(std::io::Error::last_os_error());
        }
    }
    Ok(())
}

/// Returns the read-only mappings of `file` that have no private pages. Relocations and breakpoints
/// make pages private, and unmapping would undo them.
fn unchanged_mappings(smaps: &str, file: &Path) -> Vec<Range<usize>> {
    let suffix = format!(" {}", file.display());
    let mut found = Vec::new();
    let mut current = None;

    for line in smaps.lines() {
        let mut words = line.split_whitespace();
        match (words.next().unwrap_or_default(), words.next()) {
            ("Anonymous:" | "Swap:", size) if size != Some("0") => current = None,
            // The last line of each mapping.
            ("VmFlags:", _) => found.extend(current.take()),
            (addresses, Some("r--p" | "r-xp")) if line.ends_with(&suffix) => {
                current = parse_range(addresses);
            }
            _ => {}
        }
    }
    found
}

fn parse_range(text: &str) -> Option<Range<usize>> {
    let (start, end) = text.split_once('-')?;
    let address = |hex| usize::from_str_radix(hex, 16).ok();
    Some(address(start)?..address(end)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_mappings_that_equal_the_programs_file_are_unmapped() {
        let mappings = [
            ("1000-2000 r--p", "/my bin/kontiki", 0, 0),
            ("2000-a000 r-xp", "/my bin/kontiki", 0, 0),
            ("a000-b000 r--p", "/my bin/kontiki", 4, 0),
            ("b000-c000 r--p", "/my bin/kontiki", 0, 4),
            ("c000-d000 rw-p", "/my bin/kontiki", 0, 0),
            ("d000-e000 r-xp", "/lib/libc.so.6", 0, 0),
            ("e000-f000 r-xp", "", 0, 0),
        ];
        let smaps = mappings.map(|(head, file, anonymous, swap)| {
            format!("{head} 0 fe:00 7   {file}\nAnonymous: {anonymous} kB\nSwap: {swap} kB\nVmFlags: rd\n")
        });

        assert_eq!(
            unchanged_mappings(&smaps.concat(), Path::new("/my bin/kontiki")),
            [0x1000..0x2000, 0x2000..0xa000]
        );
    }

    #[test]
    fn the_running_program_has_such_mappings_and_survives() {
        let smaps = std::fs::read_to_string("/proc/self/smaps").unwrap();
        let mappings = unchanged_mappings(&smaps, &std::env::current_exe().unwrap());
        let code = unmap as fn() -> std::io::Result<()> as usize;

        assert!(mappings.iter().any(|range| range.contains(&code)));
        unmap().unwrap();
    }
}
