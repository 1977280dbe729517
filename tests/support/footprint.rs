//! What one development cluster has on this machine, where other clusters may run too.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use super::dev::Dev;

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Footprint {
    /// IDs and command lines.
    pub processes: BTreeSet<String>,
    pub mounts: BTreeSet<String>,
    pub cgroups: BTreeSet<String>,
    pub links: BTreeSet<String>,
}

impl Footprint {
    /// The names of links do not tell their cluster, so those that are not in `links_before` count.
    pub fn of(dev: &Dev, links_before: &BTreeSet<String>) -> Self {
        // Its data directory, and the names of its run directory and of its cgroups.
        let name = format!("kontiki-dev-{}", dev.id());
        let marks = [
            dev.dir.path().display().to_string(),
            format!("{name}/"),
            format!("{name}-"),
        ];
        let is_marked = |text: &str| marks.iter().any(|mark| text.contains(mark));

        let mounts = read("/proc/thread-self/mounts");
        // Below the root in version 2, and below each hierarchy in version 1.
        let cgroups =
            entries("/sys/fs/cgroup").flat_map(|entry| entries(entry.clone()).chain([entry]));

        Self {
            processes: entries("/proc")
                .filter_map(|process| describe(&process, is_marked))
                .collect(),
            mounts: mounts
                .lines()
                .filter(|mount| is_marked(mount))
                .map(str::to_owned)
                .collect(),
            cgroups: cgroups
                .map(|path| path.display().to_string())
                .filter(|path| is_marked(path))
                .collect(),
            links: &links() - links_before,
        }
    }
}

/// The links in the test's own network namespace. `/sys/class/net` would have those of the machine.
pub fn links() -> BTreeSet<String> {
    let table = read("/proc/thread-self/net/dev");
    table
        .lines()
        .filter_map(|line| Some(line.split_once(':')?.0.trim().to_owned()))
        .collect()
}

/// Servers and agents name their cluster in their arguments, shims in their log, and containers in
/// their cgroup.
fn describe(process: &Path, is_marked: impl Fn(&str) -> bool) -> Option<String> {
    let arguments = read(process.join("cmdline")).replace('\0', " ");
    let log = fs::read_link(process.join("fd/2"))
        .unwrap_or_default()
        .display()
        .to_string();

    let is_own = [&arguments, &log, &read(process.join("cgroup"))]
        .into_iter()
        .any(|text| is_marked(text));
    // A zombie has no arguments, and holds nothing.
    (is_own && !arguments.is_empty()).then(|| format!("{} {arguments}", process.display()))
}

/// Empty for a process that has just ended.
fn read(file: impl AsRef<Path>) -> String {
    super::text(&fs::read(file).unwrap_or_default())
}

fn entries(dir: impl AsRef<Path>) -> impl Iterator<Item = PathBuf> {
    fs::read_dir(dir)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path())
}
