//! Finds the program under test, and kubectl and etcd in the versions that `cargo xtask setup`
//! downloads, whatever is on PATH.

use std::collections::BTreeMap;
use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

/// The program that cargo names, or else the one that it has built with this test or example.
pub fn kontiki() -> Command {
    if let Some(program) = env::var_os("CARGO_BIN_EXE_kontiki") {
        return Command::new(program);
    }

    // Cargo keeps tests and examples somewhere below the directory of the program.
    let own = env::current_exe().unwrap();
    let mut candidates = own.ancestors().map(|dir| dir.join("kontiki"));
    let program = candidates.find(|file| file.is_file());
    Command::new(program.unwrap_or_else(|| panic!("no directory above {own:?} has the program")))
}

/// Where pinned programs are. `KONTIKI_TOOLS` names a directory that comes first, to try another
/// etcd for example.
pub fn tool_folders() -> Vec<PathBuf> {
    let cache = env::var_os("XDG_CACHE_HOME")
        .map_or_else(|| env::home_dir().unwrap().join(".cache"), PathBuf::from);
    env::var_os("KONTIKI_TOOLS")
        .map(PathBuf::from)
        .into_iter()
        .chain([cache.join("kontiki/bin")])
        .collect()
}

/// The path of a pinned program. Ends the test if it is [`missing`].
#[track_caller]
pub fn pinned(name: &str) -> PathBuf {
    let found = tool_folders()
        .into_iter()
        .map(|folder| folder.join(name))
        .find(|file| file.is_file());
    found.unwrap_or_else(|| missing(name))
}

/// The path of a static busybox. Ends the test if it is [`missing`].
pub fn busybox() -> &'static Path {
    let program = Path::new("/bin/busybox");
    if !program.is_file() {
        missing("busybox");
    }
    program
}

/// The directory of the distribution's CNI plugins.
pub fn cni_plugins() -> &'static str {
    let mut folders = ["/usr/lib/cni", "/usr/libexec/cni", "/opt/cni/bin"].into_iter();
    let found = folders.find(|folder| Path::new(folder).join("ptp").is_file());
    found.unwrap_or_else(|| missing("the CNI plugin ptp"))
}

/// `cargo xtask test` reads the first line, and counts the test as skipped, except in CI.
fn missing(name: &str) -> ! {
    panic!("missing tool: {name}\n`cargo xtask setup` installs it")
}

/// The oldest and the newest kubectl: of the pinned ones, and of the one that the slow tier builds
/// from source.
///
/// With `KONTIKI_EVERY_KUBECTL`, all of them, and also those on PATH and `kubectl.1.NN` beside
/// them.
pub fn kubectls() -> Vec<PathBuf> {
    static FOUND: LazyLock<Vec<PathBuf>> = LazyLock::new(find);
    FOUND.clone()
}

fn find() -> Vec<PathBuf> {
    let built = env::var_os("KONTIKI_CLIENTS").map(|clients| Path::new(&clients).join("kubectl"));
    let newest = built
        .filter(|built| built.is_file())
        .unwrap_or_else(|| pinned("kubectl"));
    let both = vec![pinned("kubectl.1.20"), newest];
    if env::var_os("KONTIKI_EVERY_KUBECTL").is_none() {
        return both;
    }
    let all = both.into_iter().chain([pinned("kubectl")]).chain(on_path());
    let by_version = BTreeMap::from_iter(all.map(|kubectl| (minor_version(&kubectl), kubectl)));
    by_version.into_values().collect()
}

fn on_path() -> Vec<PathBuf> {
    let path = env::var_os("PATH").unwrap();
    let mut found = Vec::new();
    for kubectl in
        env::split_paths(&path).filter_map(|folder| folder.join("kubectl").canonicalize().ok())
    {
        let beside = std::fs::read_dir(kubectl.parent().unwrap())
            .unwrap()
            .flatten();
        let versions = beside.filter(|entry| {
            entry
                .file_name()
                .to_string_lossy()
                .starts_with("kubectl.1.")
        });
        found.extend(versions.map(|entry| entry.path()));
        found.push(kubectl);
    }
    found
}

/// 33 for 1.33.
pub(crate) fn minor_version(kubectl: &Path) -> u32 {
    let output = Command::new(kubectl)
        .args(["version", "--client", "--output=json"])
        .output()
        .unwrap();
    let version: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    version["clientVersion"]["minor"]
        .as_str()
        .unwrap()
        .trim_end_matches('+')
        .parse()
        .unwrap()
}
