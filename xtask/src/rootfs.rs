//! Builds root filesystems: a Debian with debootstrap, and the demonstration's small image from
//! this machine's programs.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::process::{Failure, cache, create_dir, on_path, output, path_with_tools, run, step};

/// What the demonstration's pods run.
const PROGRAMS: [&str; 5] = ["printenv", "sleep", "sh", "ls", "wc"];

/// Returns the path of the tar archive.
pub fn debian() -> Result<PathBuf, Failure> {
    let images = cache().join("images");
    let archive = images.join("debian.tar");
    if archive.is_file() {
        return Ok(archive);
    }

    step("building the debian image with debootstrap (once per machine, about half a minute)");
    fs::create_dir_all(&images)
        .map_err(|e| Failure::new(format!("cannot create {}: {e}", images.display())))?;
    let root = images.join(format!("debian.{}", std::process::id()));
    let partial = images.join(format!("debian.tar.{}", std::process::id()));
    let result = debootstrap(&[], "bookworm", &root)
        .and_then(|()| {
            // Without device nodes, anyone can unpack the archive. The runtime creates them.
            run(Command::new("tar")
                .args([
                    "--exclude=./dev/*",
                    "--exclude=./proc/*",
                    "--exclude=./sys/*",
                ])
                .args([
                    "--exclude=./var/cache/apt/*",
                    "--exclude=./var/lib/apt/lists/*",
                ])
                .args(["--numeric-owner", "--create", "--file"])
                .arg(&partial)
                .arg("--directory")
                .arg(&root)
                .arg("."))
        })
        .and_then(|()| {
            fs::rename(&partial, &archive)
                .map_err(|e| Failure::new(format!("cannot keep the image: {e}")))
        });

    let _ = fs::remove_file(&partial);
    let _ = fs::remove_dir_all(&root);
    result.map(|()| archive)
}

/// Returns the root directory of a Debian 13 with the firewalls and proxies that a node may meet.
pub(crate) fn neighbours() -> Result<PathBuf, Failure> {
    // debootstrap cannot resolve the virtual package `logind`, which `libpam-systemd` provides.
    const PACKAGES: &str = "firewalld,dbus,libpam-systemd,nftables,iptables,ufw,docker.io,nginx";

    debian_13("debian-13-neighbours", PACKAGES)
}

/// Returns the root directory of a Debian 13 with further packages, from the cache if possible.
/// Other packages need another `name`.
pub fn debian_13(name: &str, packages: &str) -> Result<PathBuf, Failure> {
    let images = cache().join("images");
    let root = images.join(name);
    if root.is_dir() {
        return Ok(root);
    }

    step("installing Debian 13 with debootstrap (once per machine, about two minutes)");
    create_dir(&images)?;
    let partial = root.with_extension(std::process::id().to_string());
    let result =
        debootstrap(&[&format!("--include={packages}")], "trixie", &partial).and_then(|()| {
            let _ = fs::remove_dir_all(partial.join("var/cache/apt/archives"));
            fs::rename(&partial, &root)
                .map_err(|error| Failure::new(format!("cannot keep Debian 13: {error}")))
        });

    let _ = fs::remove_dir_all(&partial);
    result.map(|()| root)
}

/// An image with the demonstration's programs as this machine has them, and their libraries.
pub fn of_this_machine() -> Result<PathBuf, Failure> {
    let mut files = BTreeSet::from_iter(loader_cache().map(Path::to_owned));
    for name in PROGRAMS {
        let program = Path::new("/usr/bin").join(name);
        let libraries = output(Command::new("ldd").arg(&program))?;
        files.extend(
            libraries
                .split_whitespace()
                .filter(|word| word.starts_with('/'))
                .map(PathBuf::from),
        );
        files.insert(program);
    }

    let images = cache().join("images");
    create_dir(&images)?;
    let archive = images.join("this-machine.tar");
    let mut tar = Command::new("tar");
    tar.args([
        "--dereference",
        "--hard-dereference",
        "--directory=/",
        "--create",
        "--file",
    ])
    .arg(&archive);
    run(tar.args(files.iter().filter_map(|file| file.strip_prefix("/").ok())))?;
    Ok(archive)
}

/// Without it, the dynamic loader finds no library outside its default directories.
pub fn loader_cache() -> Option<&'static Path> {
    Some(Path::new("/etc/ld.so.cache")).filter(|file| file.is_file())
}

/// Runs debootstrap, with its output in a file that stays after a failure.
pub fn debootstrap(options: &[&str], suite: &str, root: &Path) -> Result<(), Failure> {
    if on_path("debootstrap").is_none() {
        return Err(Failure::new(
            "debootstrap is missing: `cargo xtask setup` says how to get it",
        ));
    }

    let log = root.with_added_extension("log");
    let file = fs::File::create(&log)
        .map_err(|e| Failure::new(format!("cannot create {}: {e}", log.display())))?;
    let errors = file
        .try_clone()
        .map_err(|e| Failure::new(format!("cannot write {}: {e}", log.display())))?;

    let mut command = Command::new("debootstrap");
    command
        .env("PATH", path_with_tools())
        .args(options)
        .args(["--variant=minbase", suite])
        .arg(root)
        .args(mirror());
    run(command.stdin(Stdio::null()).stdout(file).stderr(errors))
        .map_err(|failure| Failure::new(format!("{failure} (see {})", log.display())))?;
    let _ = fs::remove_file(&log);
    Ok(())
}

/// The mirror of Debian that apt is configured with, or `None` for debootstrap's default.
///
/// An address does not tell a mirror from a vendor's repository; the release file that apt has read
/// from it does.
fn mirror() -> Option<String> {
    let filter = ["Origin: Debian", "Label: Debian", "Identifier: Packages"];
    let sources = output(
        Command::new("apt-get")
            .args(["indextargets", "--format=$(REPO_URI)"])
            .args(filter),
    )
    .ok()?;
    // debootstrap knows none of apt's other transports, such as `mirror+file`.
    let source = sources
        .lines()
        .find(|source| source.starts_with("http://") || source.starts_with("https://"))?;
    Some(source.trim_end_matches('/').to_owned())
}
