//! The programs that the tests upgrade from and to.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::support::dev::TIMEOUT;
use crate::support::machines::Machine;
use crate::support::{KONTIKI, succeed, wait_for};

/// Gives the machine a program file of its own, since an upgrade would replace the tests' shared file.
pub fn make_private(machine: &Machine) {
    let shared = machine.program();
    let private = machine
        .home()
        .canonicalize()
        .unwrap()
        .join("usr/bin/kontiki");
    if shared == private {
        return;
    }

    fs::create_dir_all(private.parent().unwrap()).unwrap();
    if fs::hard_link(&shared, &private).is_err() {
        fs::copy(&shared, &private).unwrap();
    }
    machine.install(&private);
}

/// Writes a smaller copy of `program` that ends with `mark`, and its checksum.
pub fn rebuild(program: &Path, file: &Path, mark: &str) {
    fs::create_dir_all(file.parent().unwrap()).unwrap();
    succeed(Command::new("strip").arg("-o").args([file, program]));

    let mut end = fs::File::options().append(true).open(file).unwrap();
    end.write_all(mark.as_bytes()).unwrap();
    write_checksum(file);
}

pub fn write_checksum(file: &Path) {
    let checksum = Command::new("sha256sum").arg(file).output().unwrap();
    fs::write(file.with_added_extension("sha256"), checksum.stdout).unwrap();
}

/// Writes a release that describes itself through the sed script `edit`, and otherwise runs `body`.
pub fn script(file: PathBuf, edit: &str, body: &str) -> PathBuf {
    let describe = format!("'{KONTIKI}' upgrade-helper | sed '{edit}'");
    let text =
        format!("#!/bin/sh\nif [ \"$1\" = upgrade-helper ]; then {describe}; exit; fi\n{body}\n");

    fs::write(&file, text).unwrap();
    write_checksum(&file);
    file
}

/// Identifies the installed file without reading it.
pub fn inode(machine: &Machine) -> u64 {
    machine.program().metadata().unwrap().ino()
}

pub fn staging_dir(machine: &Machine) -> PathBuf {
    machine.program().with_file_name(".kontiki-upgrade")
}

/// The file that a command of [`Machine::spawn`] runs.
pub fn executable(machine: &Machine, name: &str) -> PathBuf {
    let output = machine.run(&format!("readlink /proc/$(cat ../{name}.pid)/exe"));
    crate::support::text(&output.stdout).trim().into()
}

/// Waits until the machine's command `name` runs the staged program.
pub fn await_trial(machine: &Machine, name: &str) {
    let staged = staging_dir(machine).join("kontiki");
    wait_for("the trial", 3 * TIMEOUT, || {
        (executable(machine, name) == staged).then_some(())
    });
}

/// Checks that the machine has `program` installed, that its commands `names` run it, and that the
/// upgrade has left nothing else.
#[track_caller]
pub fn assert_runs(machine: &Machine, names: &[&str], program: &Path) {
    succeed(Command::new("cmp").arg(program).arg(machine.program()));
    for name in names {
        assert_eq!(executable(machine, name), machine.program(), "{name}");
    }

    assert!(!staging_dir(machine).exists());
    machine.succeed("! ls /var/lib/kontiki/*/upgrade/package");
}
