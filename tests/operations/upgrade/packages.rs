//! A program that dpkg owns. Each machine has its own `/var/lib/dpkg`, and the package puts its
//! files into the machine's directory.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::{FlockOperation, fcntl_lock};

use super::{Site, assert_says, await_end, command, programs, refusal};
use crate::support::dev::TIMEOUT;
use crate::support::machines::Machine;
use crate::support::{KONTIKI, succeed, wait_for};

const STATUS: &str = "dpkg-query --show --showformat '${Version} ${Status}' kontiki";

struct Package {
    file: PathBuf,
    /// A copy of the program that the package contains.
    program: PathBuf,
}

/// The package's configuration file.
fn settings(machine: &Machine) -> PathBuf {
    machine.program().with_file_name("settings")
}

fn build(machine: &Machine, dir: &Path, version: &str) -> Package {
    let tree = dir.join(version);
    let program = tree.join(machine.program().strip_prefix("/").unwrap());
    programs::rebuild(KONTIKI.as_ref(), &program, version);
    fs::remove_file(program.with_added_extension("sha256")).unwrap();

    let control = format!(
        "Package: kontiki\nVersion: {version}\nArchitecture: all\nMaintainer: nobody\nDescription: test\n"
    );
    fs::create_dir(tree.join("DEBIAN")).unwrap();
    fs::write(tree.join("DEBIAN/control"), control).unwrap();

    let settings = settings(machine);
    fs::write(tree.join(settings.strip_prefix("/").unwrap()), version).unwrap();
    fs::write(
        tree.join("DEBIAN/conffiles"),
        format!("{}\n", settings.display()),
    )
    .unwrap();

    let file = tree.with_added_extension("deb");
    succeed(
        Command::new("dpkg-deb")
            .args(["--build", "-Znone"])
            .args([&tree, &file]),
    );
    programs::write_checksum(&file);
    Package { file, program }
}

#[test]
fn a_program_that_dpkg_owns_is_changed_only_through_dpkg() {
    let site = Site::boot(["first"]);
    let [first] = &site.machines;
    let old = build(first, site.dir(), "1");
    let new = build(first, site.dir(), "2");
    first.succeed(&format!(
        "mkdir -p /var/lib/dpkg && dpkg --install {}",
        old.file.display()
    ));
    first.create_cluster("");

    let plain = programs::script(site.dir().join("plain"), "", "exit 1");
    assert_says(
        &refusal(first, &command(&plain, "")),
        "dpkg owns its program",
    );

    first.succeed("echo kontiki hold | dpkg --set-selections");
    assert_says(&refusal(first, &command(&new.file, "")), "is on hold");
    assert_eq!(first.succeed(STATUS), "1 hold ok installed");
    first.succeed("echo kontiki install | dpkg --set-selections");

    fs::write(settings(first), "edited").unwrap();
    upgrade_while_apt_runs(first, &new);
    programs::assert_runs(first, &["server"], &new.program);
    assert_eq!(first.succeed(STATUS), "2 install ok installed");

    first.succeed("kontiki upgrade --rollback --yes");
    programs::assert_runs(first, &["server"], &old.program);
    assert_eq!(first.succeed(STATUS), "1 install ok installed");

    // dpkg must still know that the file was edited.
    first.succeed(&command(&new.file, ""));
    assert_eq!(fs::read_to_string(settings(first)).unwrap(), "edited");
}

fn upgrade_while_apt_runs(machine: &Machine, package: &Package) {
    let lock = File::create(machine.path("/var/lib/dpkg/lock-frontend")).unwrap();
    fcntl_lock(&lock, FlockOperation::NonBlockingLockExclusive).unwrap();

    machine.spawn("upgrade", &command(&package.file, ""));
    wait_for("the guard to wait", 2 * TIMEOUT, || {
        let printed = machine.printed("upgrade");
        printed.contains("waiting for dpkg's lock").then_some(())
    });
    drop(lock);

    await_end(machine);
    assert_says(&machine.printed("upgrade"), "1 of 1 machines");
}
