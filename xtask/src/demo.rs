//! `cargo xtask demo` builds and runs `xtask/demo`. CI runs it as an ordinary user.

use std::process::Command;

use crate::process::{Failure, cache, cargo, run, step, target_dir};
use crate::{programs, progress, rootfs, setup};

/// `nobody`, who has no subordinate ids and no cgroup.
const ORDINARY_USER: u32 = 65534;

pub fn show(rest: &[String]) -> Result<(), Failure> {
    setup::ensure_demo()?;
    let image = rootfs::of_this_machine()?;

    step("building kontiki; the first time, this takes 15 to 20 minutes on two slow cores");
    progress::build(&["--package=kontiki", "--bin=kontiki", "--example=demo"])?;

    let demo = [
        "--quiet",
        "--package=kontiki",
        "--example=demo",
        "--",
        "--debian-image",
    ];
    run(cargo("run").args(demo).arg(&image).args(rest))
}

/// Runs it with the tests' build of the program. Root changes to another user first.
pub fn check() -> Result<(), Failure> {
    step("running the demonstration as an ordinary user");
    run(cargo("build")
        .args(programs::TESTED)
        .args(["--example", "demo"]))?;
    let build = target_dir()?.join("debug");
    let image = rootfs::of_this_machine()?;
    if !setup::is_root() {
        return run(Command::new(build.join("examples/demo"))
            .arg("--debian-image")
            .arg(image));
    }

    // Root's directories are closed to that user, so the files are mounted elsewhere.
    let script = format!(
        r#"set -e
        ip link set lo up; mount -t tmpfs -o mode=755 none /mnt; mkdir /mnt/build /mnt/bin
        mount --bind "$1" /mnt/build; cp "$2" /mnt/image.tar; cp "$3" /mnt/bin/kubectl
        home=$(mktemp -d); trap 'rm -rf "$home"' EXIT; chown {ORDINARY_USER} "$home"; cd "$home"
        HOME=$home PATH=/mnt/bin:$PATH setpriv --reuid={ORDINARY_USER} --regid={ORDINARY_USER} --clear-groups \
            /mnt/build/examples/demo --debian-image /mnt/image.tar"#
    );
    let mut isolated = Command::new("unshare");
    isolated.args(["--mount", "--net", "sh", "-c", &script, "sh"]);
    run(isolated.args([build, image, cache().join("bin/kubectl")]))
}
