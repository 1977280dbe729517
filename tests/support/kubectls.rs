//! Finds the installed versions of kubectl. The tests of `control` use this file too.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

/// The oldest and the newest of those on PATH, of the one that xtask has built, and of `kubectl.1.NN` beside them; all with `KONTIKI_EVERY_KUBECTL`.
pub fn kubectls() -> Vec<PathBuf> {
    static FOUND: LazyLock<Vec<PathBuf>> = LazyLock::new(find);
    FOUND.clone()
}

fn find() -> Vec<PathBuf> {
    let path = std::env::var_os("PATH").unwrap();
    let mut by_version = BTreeMap::new();
    let built = std::env::var_os("KONTIKI_CLIENTS").map(PathBuf::from);
    for found in
        std::env::split_paths(&path).chain(built).filter_map(|folder| folder.join("kubectl").canonicalize().ok())
    {
        by_version.entry(minor_version(&found)).or_insert_with(|| found.clone());
        for entry in std::fs::read_dir(found.parent().unwrap()).unwrap().flatten() {
            let minor = entry
                .file_name()
                .to_string_lossy()
                .strip_prefix("kubectl.1.")
                .and_then(|minor| minor.parse::<u32>().ok());
            by_version.extend(minor.map(|minor| (minor, entry.path())));
        }
    }
    let mut all = Vec::from_iter(by_version.into_values());
    assert!(!all.is_empty(), "kubectl must be installed: `cargo xtask setup`");
    if all.len() > 2 && std::env::var_os("KONTIKI_EVERY_KUBECTL").is_none() {
        all.drain(1..all.len() - 1);
    }
    all
}

/// 33 for 1.33.
pub fn minor_version(kubectl: &Path) -> u32 {
    let output = Command::new(kubectl).args(["version", "--client", "--output=json"]).output().unwrap();
    let version: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    version["clientVersion"]["minor"].as_str().unwrap().trim_end_matches('+').parse().unwrap()
}
