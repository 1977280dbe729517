//! Builds the programs of `tests/clients/java`, with their libraries from Maven Central.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use crate::process::{Failure, cache, run, step, workspace, write};
use crate::setup;

/// Each is a class, and a profile in `pom.xml`.
const PROGRAMS: [&str; 3] = ["Fabric8", "Official", "Jetcd"];
const COPY_LIBRARIES: &str =
    "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies";

/// Returns the variable that names the folder with a class path for each program.
pub fn build() -> Result<(&'static str, PathBuf), Failure> {
    setup::ensure(setup::JAVA)?;
    step("building the Java clients");
    let home = cache().join("suites/java");
    let sources = workspace().join("tests/clients/java");
    let pom = fs::read_to_string(sources.join("pom.xml"));
    let pom = pom.map_err(|error| {
        Failure::new(format!(
            "cannot read pom.xml in {}: {error}",
            sources.display()
        ))
    })?;

    for program in PROGRAMS {
        let folder = home.join(program);
        if !fs::read_to_string(folder.join("pom.xml")).is_ok_and(|installed| installed == pom) {
            let _ = fs::remove_dir_all(&folder);
            let mut maven = Command::new("mvn");
            maven.current_dir(&sources).args([
                "--quiet",
                "--batch-mode",
                "-P",
                program,
                COPY_LIBRARIES,
            ]);
            run(maven.arg(format!("-DoutputDirectory={}", folder.display())))?;
            // Written last: the copy marks a complete download.
            write(&folder.join("pom.xml"), &pom)?;
        }

        // The warnings that are turned off are about the libraries.
        let mut javac = Command::new("javac");
        javac.current_dir(&folder).args([
            "-Xlint:all,-path,-classfile",
            "-Werror",
            "-proc:none",
            "-cp",
            "*",
            "-d",
            ".",
        ]);
        run(javac.arg(sources.join(program).with_extension("java")))?;
    }

    Ok(("KONTIKI_JAVA", home))
}
