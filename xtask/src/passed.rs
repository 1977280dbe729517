//! Remembers with which inputs a long check has passed on this machine, so that `test --all` can
//! leave it out.
//!
//! The inputs are the contents of source files and the versions of the tools. Without git they are
//! unknown, and the check runs. So it does when its own command is run.

use std::fs;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::process::{Failure, cache, create_dir, output, path_with_tools, workspace, write};
use crate::verdict::Verdict;

/// Git pathspecs of what the node agent and its suites are built from and run by.
pub const NODE_AGENT: &[&str] = &[
    "node-agent",
    "benches/load",
    "common",
    "xtask",
    ".cargo",
    "Cargo.toml",
    "Cargo.lock",
];
/// Everything but the manual. The packages contain README.md.
pub const PROGRAM: &[&str] = &[
    ":!docs",
    ":!ARCHITECTURE.md",
    ":!CONTRIBUTING.md",
    ":!tests/README.md",
    NO_RESULTS,
];
/// The whole tree, with the manual, which some tests read.
pub const TREE: &[&str] = &[".", NO_RESULTS, NO_RESULTS_PAGE];
/// `release-check` writes these files, and recording a result must not make it stale.
const NO_RESULTS: &str = ":!tests/results.txt";
const NO_RESULTS_PAGE: &str = ":!docs/reference/test-results.md";

const FNV_OFFSET: u64 = 0xcbf2_9ce4_8422_2325;
const FNV_PRIME: u64 = 0x100_0000_01b3;

/// A tool that is not installed prints nothing.
const TOOL_VERSIONS: &str = "rustc -vV; cc --version; go version; node --version; python3 --version; uname -r; cat /etc/os-release";

/// A check, and the hash that its inputs had when it was about to start.
pub struct Check {
    name: String,
    sources: &'static [&'static str],
    hash: Option<u64>,
}

impl Check {
    pub fn new(name: &str, sources: &'static [&'static str]) -> Self {
        Self {
            name: name.to_owned(),
            sources,
            hash: hash_inputs(&workspace(), sources),
        }
    }

    /// Runs the check unless it has passed before, and remembers a pass.
    pub fn run(
        &self,
        check: impl FnOnce() -> Result<Verdict, Failure>,
    ) -> Result<Verdict, Failure> {
        if self.has_passed() {
            return Ok(Verdict::Unchanged);
        }

        let verdict = check()?;
        if verdict == Verdict::Passed {
            self.remember()?;
        }
        Ok(verdict)
    }

    pub fn has_passed(&self) -> bool {
        self.record().is_some_and(|record| record.is_file())
    }

    /// Whether the inputs are still the same.
    fn is_current(&self) -> bool {
        self.hash == hash_inputs(&workspace(), self.sources)
    }

    pub fn remember(&self) -> Result<(), Failure> {
        // After an edit during the run, it is unknown which version was built.
        if let Some(record) = self.record()
            && self.is_current()
        {
            create_dir(&records())?;
            write(&record, "")?;
        }
        Ok(())
    }

    fn record(&self) -> Option<PathBuf> {
        Some(records().join(format!("{}-{:016x}", self.name, self.hash?)))
    }
}

/// Removing this directory makes all checks run.
pub fn records() -> PathBuf {
    cache().join("passed")
}

/// The hash function may change with the compiler, whose version is an input anyway.
fn hash_inputs(repository: &Path, sources: &[&str]) -> Option<u64> {
    let mut versions = Command::new("sh");
    versions
        .current_dir(repository)
        .env("PATH", path_with_tools())
        .args(["-c", TOOL_VERSIONS]);

    let mut hasher = DefaultHasher::new();
    versions.output().ok()?.stdout.hash(&mut hasher);
    hash_sources(repository, sources)?.hash(&mut hasher);
    Some(hasher.finish())
}

/// Hashes the names, modes and contents of files, with the same result on every machine.
pub fn hash_sources(repository: &Path, sources: &[&str]) -> Option<u64> {
    let mut git = Command::new("git");
    git.current_dir(repository).args([
        "ls-files",
        "-z",
        "--cached",
        "--others",
        "--exclude-standard",
        "--",
    ]);
    let listing = output(git.args(sources))
        .ok()
        .filter(|listing| !listing.is_empty())?;
    // git lists untracked files first, but a commit does not change the inputs.
    let mut names: Vec<_> = listing.split_terminator('\0').collect();
    names.sort_unstable();

    let mut hash = FNV_OFFSET;
    for name in names {
        let file = repository.join(name);
        // git still lists a file whose removal is not committed.
        let (Ok(about), Ok(content)) = (fs::metadata(&file), fs::read(&file)) else {
            continue;
        };

        let is_executable = about.permissions().mode() & 0o100 != 0;
        let head = format!("{name}\0{is_executable}\0{}\0", content.len());
        hash = fnv(fnv(hash, head.as_bytes()), &content);
    }
    Some(hash)
}

/// Continues an FNV-1a hash. The hash function of Rust's library may change between releases.
fn fnv(mut hash: u64, bytes: &[u8]) -> u64 {
    for byte in bytes {
        hash = (hash ^ u64::from(*byte)).wrapping_mul(FNV_PRIME);
    }
    hash
}

// xtask: needs git
#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn the_hash_follows_the_sources_and_nothing_else() {
        let repository = std::env::temp_dir().join(format!("xtask-passed-{}", std::process::id()));
        fs::create_dir(&repository).unwrap();
        let after = |script: &str| {
            let status = Command::new("sh")
                .current_dir(&repository)
                .args(["-ec", script])
                .status()
                .unwrap();
            hash_inputs(&repository, PROGRAM).filter(|_| status.success())
        };

        let same = [
            "git init --quiet; mkdir docs; echo one >a; echo one >b",
            "git add a",
            "touch a b",
            "echo more >docs/page.md",
            "mkdir tests; echo row >tests/results.txt",
            "echo ignored >.git/info/exclude; touch ignored",
        ];
        let same = BTreeSet::from(same.map(after));
        let changes = [
            "",
            "echo two >a",
            "echo two >b",
            "chmod +x a",
            "mv b c",
            "touch d",
            "rm a",
        ]
        .map(after);
        fs::remove_dir_all(&repository).unwrap();

        assert_eq!(same, BTreeSet::from([changes[0]]));
        assert_eq!(
            BTreeSet::from_iter(changes.iter().flatten()).len(),
            changes.len(),
            "{changes:?}"
        );
    }
}
