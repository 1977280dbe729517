//! Lists the test programs of the workspace without building them, and names some of them to cargo.

use std::path::{Path, PathBuf};

use super::{TESTED, field, label, package_of};
use crate::process::{Failure, cargo, output};

/// What cargo can build a test program from.
pub struct Target {
    package_id: String,
    kind: Kind,
    name: String,
    /// `PACKAGE/PROGRAM`, with which the titles of its tests start.
    pub label: String,
    /// The target's `lib.rs`, `main.rs` or the like.
    pub root: PathBuf,
}

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Library,
    Binary,
    Test,
}

/// The targets of the packages in [`TESTED`].
pub fn all() -> Result<Vec<Target>, Failure> {
    let metadata = output(cargo("metadata").args(["--no-deps", "--format-version=1"]))?;

    // Only packages have an ID, and their targets and manifest follow it.
    let mut targets = Vec::new();
    for package in metadata.split(r#""id":""#).skip(1) {
        let found = of_package(package)
            .ok_or_else(|| Failure::new("`cargo metadata` has an unknown format"))?;
        targets.extend(found);
    }

    targets.retain(|target| !is_excluded(&target.package_id));
    Ok(targets)
}

fn of_package(json: &str) -> Option<Vec<Target>> {
    let (package_id, _) = json.split_once('"')?;
    let package = package_of(Path::new(&field(json, "manifest_path")?))?;

    let mut targets = Vec::new();
    for target in json.split(r#"{"kind":[""#).skip(1) {
        let kind = match target.split_once('"')?.0 {
            "bin" => Kind::Binary,
            "test" => Kind::Test,
            "bench" | "custom-build" | "example" => continue,
            _ => Kind::Library,
        };

        let name = field(target, "name")?;
        targets.push(Target {
            package_id: package_id.to_owned(),
            kind,
            label: label(&package, &name),
            name,
            root: field(target, "src_path")?.into(),
        });
    }
    Some(targets)
}

fn is_excluded(package_id: &str) -> bool {
    TESTED
        .iter()
        .filter_map(|argument| argument.strip_prefix("--exclude="))
        .any(|name| package_id.contains(&format!("#{name}@")))
}

/// The arguments of each `cargo test` that it takes to build only these targets.
pub fn arguments(targets: &[Target]) -> Vec<Vec<String>> {
    let mut libraries = Vec::new();
    let mut others = Vec::new();
    for target in targets {
        match target.kind {
            Kind::Library => libraries.push(format!("--package={}", target.package_id)),
            Kind::Binary => others.push(format!("--bin={}", target.name)),
            Kind::Test => others.push(format!("--test={}", target.name)),
        }
    }

    let mut commands = Vec::new();
    if !libraries.is_empty() {
        // `--lib` takes no name, so only the packages can narrow it. `kontiki` has no library, and
        // gives the dependencies the features that they have in the whole workspace.
        libraries.extend(["--package=kontiki", "--lib"].map(str::to_owned));
        commands.push(libraries);
    }
    if !others.is_empty() {
        others.extend(TESTED.map(str::to_owned));
        commands.push(others);
    }
    commands
}
