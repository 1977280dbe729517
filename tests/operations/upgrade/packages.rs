//! A program that dpkg owns. Each machine has its own `/var/lib/dpkg`, and the package puts its one
//! file into the machine's directory.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::{Site, assert_says, command, programs, refusal};
use crate::support::machines::Machine;
use crate::support::{KONTIKI, succeed};

struct Package {
    file: PathBuf,
    /// A copy of the program that the package contains.
    program: PathBuf,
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

    first.succeed(&command(&new.file, ""));
    programs::assert_runs(first, &["server"], &new.program);
    let status = first.succeed("dpkg-query --show --showformat '${Version} ${Status}' kontiki");
    assert_eq!(status, "2 install ok installed");
}
