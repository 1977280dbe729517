//! The packages and Rust files of the repository, and which belongs to which.

use std::collections::BTreeSet;
use std::process::Command;

use crate::process::{Failure, output, read, workspace};

/// Rust code, and the path of its file from the repository's root.
pub struct Source {
    pub path: String,
    pub text: String,
}

pub struct Package {
    pub name: String,
    /// The path of the package's directory. It ends with a slash, or is empty for the root.
    pub dir: String,
    pub manifest: String,
    pub has_library: bool,
}

pub fn packages() -> Result<Vec<Package>, Failure> {
    let package = |manifest: Source| {
        let dir = manifest.path.strip_suffix("Cargo.toml")?;
        let (_, name) = manifest.text.split_once("[package]\nname = \"")?;
        // The root's `src/` is a package of its own.
        let has_library = !dir.is_empty() && workspace().join(dir).join("src/lib.rs").is_file();
        Some(Package {
            name: name.split('"').next()?.to_owned(),
            dir: dir.to_owned(),
            manifest: manifest.text.clone(),
            has_library,
        })
    };
    Ok(files("*Cargo.toml")?
        .into_iter()
        .filter_map(package)
        .collect())
}

pub fn sources() -> Result<Vec<Source>, Failure> {
    files("*.rs")
}

/// Returns each line of a commit that begins with `pub`, as a source of its own.
pub fn public_lines(commit: &str) -> Result<Vec<Source>, Failure> {
    let found = git(&[
        "grep",
        "--no-line-number",
        "--no-column",
        "^ *pub ",
        commit,
        "--",
        "*.rs",
    ])?;
    let source = |line: &str| {
        let (_commit, rest) = line.split_once(':')?;
        let (path, text) = rest.split_once(':')?;
        Some(Source {
            path: path.to_owned(),
            text: text.to_owned(),
        })
    };
    Ok(found.lines().filter_map(source).collect())
}

/// Finds the innermost package whose directory contains the file.
pub fn package_of<'a>(source: &Source, packages: &'a [Package]) -> Option<&'a Package> {
    let around = packages
        .iter()
        .filter(|it| source.path.starts_with(&it.dir));
    around.max_by_key(|package| package.dir.len())
}

/// Names the package whose library the file is a part of. Tests and programs are other crates.
pub fn library_of<'a>(source: &Source, packages: &'a [Package]) -> Option<&'a String> {
    let package = package_of(source, packages).filter(|package| package.has_library)?;
    let module = source.path[package.dir.len()..].strip_prefix("src/")?;
    (module != "main.rs" && !module.starts_with("bin/")).then_some(&package.name)
}

/// Names `package` and all that depend on it. An indirect dependency counts, since methods can be
/// called on a type that was never imported.
pub fn users_of<'a>(package: &'a Package, packages: &'a [Package]) -> BTreeSet<&'a String> {
    let mut users = BTreeSet::new();
    let mut pending = vec![package];
    while let Some(used) = pending.pop() {
        if users.insert(&used.name) {
            pending.extend(packages.iter().filter(|other| other.depends_on(used)));
        }
    }
    users
}

impl Package {
    fn depends_on(&self, other: &Self) -> bool {
        let mut keys = self
            .manifest
            .lines()
            .filter_map(|line| line.split([' ', '.']).next());
        keys.any(|key| key == other.name)
    }
}

/// Reads the matching files of the working tree, including files that git does not track yet.
fn files(pattern: &str) -> Result<Vec<Source>, Failure> {
    let paths = git(&[
        "ls-files",
        "--cached",
        "--others",
        "--exclude-standard",
        pattern,
    ])?;
    let source = |path: &str| {
        Ok(Source {
            path: path.to_owned(),
            text: read(&workspace().join(path))?,
        })
    };

    let existing = paths
        .lines()
        .filter(|path| workspace().join(path).is_file());
    existing.map(source).collect()
}

fn git(arguments: &[&str]) -> Result<String, Failure> {
    output(Command::new("git").current_dir(workspace()).args(arguments))
}
