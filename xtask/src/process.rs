//! Runs child processes, and finds files and directories.

use std::ffi::OsString;
use std::fmt;
use std::io::{self, BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

/// An error message for the user.
#[derive(Debug)]
pub struct Failure(String);

impl Failure {
    pub fn new(message: impl Into<String>) -> Self {
        Self(message.into())
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// In CI, only a test that the virtual machine runs may be skipped.
pub fn is_ci() -> bool {
    std::env::var("CI").is_ok_and(|ci| ci == "true")
}

/// Reports progress.
pub fn step(what: &str) {
    eprintln!("==> {what}");
}

/// Runs a command in the foreground.
pub fn run(command: &mut Command) -> Result<(), Failure> {
    let line = line(command);
    let status = command
        .status()
        .map_err(|error| Failure::new(format!("cannot run {line}: {error}")))?;
    if status.success() {
        Ok(())
    } else {
        Err(Failure::new(format!("{line}: {status}")))
    }
}

/// Works like [`run`], and also gives each line of the standard output to `read`.
pub fn run_and_read(command: &mut Command, mut read: impl FnMut(&str)) -> Result<(), Failure> {
    let line = line(command);
    let cannot_run = |error: io::Error| Failure::new(format!("cannot run {line}: {error}"));
    let mut child = command.stdout(Stdio::piped()).spawn().map_err(cannot_run)?;

    let stdout = child.stdout.take().expect("stdout is a pipe");
    for bytes in BufReader::new(stdout).split(b'\n').map_while(Result::ok) {
        let text = String::from_utf8_lossy(&bytes);
        println!("{text}");
        read(&text);
    }

    let status = child.wait().map_err(cannot_run)?;
    if status.success() {
        Ok(())
    } else {
        Err(Failure::new(format!("{line}: {status}")))
    }
}

/// Runs a command and returns its standard output.
pub fn output(command: &mut Command) -> Result<String, Failure> {
    let line = line(command);
    let output = command
        .stdin(Stdio::null())
        .stderr(Stdio::inherit())
        .output()
        .map_err(|error| Failure::new(format!("cannot run {line}: {error}")))?;
    if output.status.success() {
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    } else {
        Err(Failure::new(format!("{line}: {}", output.status)))
    }
}

/// Works like [`run`], and reports the time.
pub fn timed(what: &str, command: &mut Command) -> Result<(), Failure> {
    step(what);
    let start = Instant::now();
    run(command)?;
    eprintln!("    {what}: {:.1} s", start.elapsed().as_secs_f64());
    Ok(())
}

/// `cargo <subcommand>` in the workspace.
///
/// The variables that describe xtask's own package are removed. They would make cargo rebuild
/// crates with C code, and all that use them, after each change between `cargo xtask` and plain `cargo`.
pub fn cargo(subcommand: &str) -> Command {
    cargo_at(
        std::env::var_os("CARGO")
            .unwrap_or_else(|| "cargo".into())
            .into(),
        subcommand,
    )
}

/// [`cargo`] for a debug build that runs none of our programs, whose jemalloc would read the
/// variable too.
///
/// Huge pages that rustc keeps trade memory for fewer page faults.
pub fn cargo_for_debug_build(subcommand: &str) -> Command {
    let mut command = cargo(subcommand);
    command.env(
        "MALLOC_CONF",
        "thp:always,metadata_thp:always,dirty_decay_ms:-1",
    );
    command
}

/// [`cargo`] with the cargo of another toolchain.
pub fn cargo_at(program: PathBuf, subcommand: &str) -> Command {
    let mut command = Command::new(program);
    command
        .current_dir(workspace())
        .arg(subcommand)
        .env("PATH", path_with_tools());

    let of_package =
        |name: &str| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_");
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(of_package)) {
        command.env_remove(name);
    }
    command
}

/// The same command in the workspace, with only the CPU time that no other process wants.
pub fn in_background(command: &Command) -> Command {
    let mut idle = Command::new("chrt");
    idle.args(["--idle", "0"])
        .arg(command.get_program())
        .args(command.get_args())
        .current_dir(workspace());
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => idle.env(name, value),
            None => idle.env_remove(name),
        };
    }
    idle
}

/// The root of the repository. Clones may share a target directory, so this can differ from where
/// xtask was compiled.
pub fn workspace() -> PathBuf {
    let manifest =
        std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_else(|| env!("CARGO_MANIFEST_DIR").into());
    let manifest = PathBuf::from(manifest);
    manifest
        .parent()
        .expect("xtask is in the workspace")
        .to_owned()
}

/// The path of xtask. Ask before any build: once one has replaced the file, the kernel no longer
/// gives its path.
pub fn own_program() -> Result<PathBuf, Failure> {
    std::env::current_exe().map_err(|error| Failure::new(format!("cannot find xtask: {error}")))
}

/// Cargo's target directory.
pub fn target_dir() -> Result<PathBuf, Failure> {
    let metadata = output(cargo("metadata").args(["--no-deps", "--format-version=1"]))?;
    let dir = metadata
        .split_once("\"target_directory\":\"")
        .and_then(|(_, rest)| rest.split('"').next());
    dir.map(PathBuf::from)
        .ok_or_else(|| Failure::new("`cargo metadata` has no target directory"))
}

/// Downloads and builds that all clones share.
pub fn cache() -> PathBuf {
    let base = std::env::var_os("XDG_CACHE_HOME")
        .map(PathBuf::from)
        .or_else(|| std::env::var_os("HOME").map(|home| PathBuf::from(home).join(".cache")))
        .unwrap_or_else(|| PathBuf::from("/var/cache"));
    base.join("kontiki")
}

/// Programs in the versions that the project has chosen. The tests' harness knows this
/// place too.
pub fn tools() -> PathBuf {
    cache().join("bin")
}

/// `PATH` with [`tools`] at its start, and at its end the directories that Debian gives only root.
pub fn path_with_tools() -> OsString {
    let mut paths: Vec<PathBuf> =
        std::env::split_paths(&std::env::var_os("PATH").unwrap_or_default()).collect();
    paths.insert(0, tools());
    for sbin in ["/usr/sbin", "/sbin"].map(PathBuf::from) {
        if !paths.contains(&sbin) {
            paths.push(sbin);
        }
    }
    std::env::join_paths(paths).unwrap_or_else(|_| std::env::var_os("PATH").unwrap_or_default())
}

/// Finds a program on [`path_with_tools`].
pub fn on_path(program: &str) -> Option<PathBuf> {
    std::env::split_paths(&path_with_tools())
        .map(|dir| dir.join(program))
        .find(|file| file.is_file())
}

/// The sources of a package (`name-version`) in cargo's registry.
pub fn registry_source(package: &str) -> Result<PathBuf, Failure> {
    let home = std::env::var_os("CARGO_HOME").map(PathBuf::from);
    let home = home.or_else(|| Some(PathBuf::from(std::env::var_os("HOME")?).join(".cargo")));
    let registries = home
        .ok_or_else(|| Failure::new("neither CARGO_HOME nor HOME is set"))?
        .join("registry/src");
    entries(&registries)?
        .into_iter()
        .map(|registry| registry.join(package))
        .find(|path| path.is_dir())
        .ok_or_else(|| Failure::new(format!("{package} is not in {}", registries.display())))
}

pub fn entries(dir: &Path) -> Result<Vec<PathBuf>, Failure> {
    let entries = std::fs::read_dir(dir);
    let entries =
        entries.map_err(|error| Failure::new(format!("cannot list {}: {error}", dir.display())))?;
    Ok(entries
        .filter_map(|entry| entry.ok().map(|entry| entry.path()))
        .collect())
}

pub fn create_dir(dir: &Path) -> Result<(), Failure> {
    std::fs::create_dir_all(dir)
        .map_err(|error| Failure::new(format!("cannot create {}: {error}", dir.display())))
}

pub fn read(file: &Path) -> Result<String, Failure> {
    std::fs::read_to_string(file)
        .map_err(|error| Failure::new(format!("cannot read {}: {error}", file.display())))
}

pub fn write(file: &Path, text: &str) -> Result<(), Failure> {
    std::fs::write(file, text)
        .map_err(|error| Failure::new(format!("cannot write {}: {error}", file.display())))
}

fn line(command: &Command) -> String {
    let mut words = vec![command.get_program().to_string_lossy().into_owned()];
    words.extend(
        command
            .get_args()
            .map(|argument| argument.to_string_lossy().into_owned()),
    );
    words.join(" ")
}
