//! What the release workflow checks before it publishes: the tag, and that the tarball runs a pod.

use std::path::Path;
use std::process::Command;

use super::VERSION;
use crate::process::{Failure, path_with_tools, read, run, step, workspace};
use crate::vm::Scratch;
use crate::{rootfs, setup};

/// Hides systemd from `install.sh`, which would give this machine settings for the units.
const ISOLATED: &str =
    r#"ip link set lo up; [ ! -d /run/systemd ] || mount -t tmpfs none /run/systemd; exec "$0""#;

pub(super) fn check_tag(tag: &str) -> Result<(), Failure> {
    let changelog = read(&workspace().join("CHANGELOG.md"))?;
    match fault_of_tag(tag, VERSION, &changelog) {
        Some(fault) => Err(Failure::new(fault)),
        None => Ok(()),
    }
}

fn fault_of_tag(tag: &str, version: &str, changelog: &str) -> Option<String> {
    let is_its_heading = |line: &str| line.split(' ').take(2).eq(["##", version]);

    if tag.strip_prefix('v') != Some(version) {
        Some(format!(
            "the tag is {tag}, but Cargo.toml has the version {version}"
        ))
    } else if !changelog.lines().any(is_its_heading) {
        Some(format!("CHANGELOG.md has no section for {version}"))
    } else {
        None
    }
}

/// Installs a tarball for this machine into a scratch directory, and runs the example Pod with it.
pub(super) fn run_pod(tarball: &Path) -> Result<(), Failure> {
    if !setup::is_root() {
        return Err(Failure::new("trying a tarball needs root"));
    }
    setup::ensure(setup::TARBALL)?;
    let scratch = Scratch::new(&std::env::temp_dir().join("kontiki-tarball"))?;

    for (from, to) in [
        (tarball.to_owned(), "kontiki.tar.gz"),
        (rootfs::of_this_machine()?, "debian.tar"),
        (workspace().join("install.sh"), "install.sh"),
        (workspace().join("examples/pod.yaml"), "pod.yaml"),
    ] {
        std::fs::copy(&from, scratch.0.join(to))
            .map_err(|error| Failure::new(format!("cannot copy {}: {error}", from.display())))?;
    }

    step("running a pod with the installed program");
    run(Command::new("unshare")
        .args(["--mount", "--net", "sh", "-ec", ISOLATED])
        .arg(workspace().join("xtask/src/dist/try-tarball.sh"))
        .env("FILES", &scratch.0)
        .env("PATH", path_with_tools())
        .env("PREFIX", scratch.0.join("prefix")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tag_must_be_the_version_and_have_its_changes() {
        let changelog = "## Unreleased\n## 1.2.0\n";
        assert_eq!(fault_of_tag("v1.2.0", "1.2.0", changelog), None);

        for (tag, version, expected) in [
            (
                "v1.2.0",
                "1.2.0-dev",
                "but Cargo.toml has the version 1.2.0-dev",
            ),
            ("v1.3.0", "1.3.0", "no section for 1.3.0"),
        ] {
            let fault = fault_of_tag(tag, version, changelog).unwrap();
            assert!(fault.ends_with(expected), "{fault}");
        }
    }
}
