//! Finds the package that owns the program, and installs a new one through its manager.

use std::io::ErrorKind;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail, ensure};
use serde::{Deserialize, Serialize};

use super::package::Kind;

/// Each exits with 0 if a package owns the file.
const OTHER_MANAGERS: [(&str, &[&str]); 3] = [
    ("rpm", &["--query", "--file"]),
    ("pacman", &["--query", "--owns"]),
    ("apk", &["info", "--who-owns"]),
];
/// dpkg refuses to run without its tools, which a service's `PATH` may lack.
const SYSTEM_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Owner {
    Dpkg { package: String },
    Other { manager: String },
}

impl Owner {
    pub fn of(program: &Path) -> Result<Option<Self>> {
        if let Some(found) = search("dpkg-query", &["--search"], program)? {
            let package = found.split(':').next().unwrap_or_default().to_owned();
            return Ok(Some(Self::Dpkg { package }));
        }

        for (manager, words) in OTHER_MANAGERS {
            if search(manager, words, program)?.is_some() {
                let manager = manager.to_owned();
                return Ok(Some(Self::Other { manager }));
            }
        }
        Ok(None)
    }

    /// Fails unless the manager can install the file in place of the owning package.
    pub fn accept(&self, file: &Path) -> Result<()> {
        let package = match self {
            Self::Dpkg { package } => package,
            Self::Other { manager } => bail!("{manager} owns its program"),
        };
        ensure!(
            Kind::of(file)? == Kind::Deb,
            "dpkg owns its program, so it takes only a .deb"
        );

        let name = run(Command::new("dpkg-deb")
            .arg("--field")
            .arg(file)
            .arg("Package"))?;
        ensure!(
            name == *package,
            "its program belongs to the package {package}, not to {name}"
        );
        Ok(())
    }

    pub fn install(&self, file: &Path) -> Result<()> {
        self.accept(file)?;

        // Nobody can answer a question, so configuration files that were edited stay.
        let mut dpkg = Command::new("dpkg");
        dpkg.args(["--force-confdef", "--force-confold", "--install"]);
        run(dpkg.arg(file).env("PATH", SYSTEM_PATH)).map(drop)
    }
}

/// `None` if the manager is not installed, or does not know the file.
fn search(manager: &str, words: &[&str], file: &Path) -> Result<Option<String>> {
    let output = match Command::new(manager).args(words).arg(file).output() {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        output => output.with_context(|| format!("cannot run {manager}"))?,
    };

    match output.status.code() {
        Some(0) => Ok(Some(String::from_utf8_lossy(&output.stdout).into_owned())),
        Some(1) => Ok(None),
        _ => bail!(
            "{manager} cannot tell whether it owns {}: {}",
            file.display(),
            String::from_utf8_lossy(&output.stderr).trim()
        ),
    }
}

/// The output of a command that succeeds.
pub(super) fn run(command: &mut Command) -> Result<String> {
    let name = command.get_program().display().to_string();
    let output = command.stdin(Stdio::null()).output();
    let output = output.with_context(|| format!("cannot run {name}"))?;

    let complaint = String::from_utf8_lossy(&output.stderr);
    match complaint.trim() {
        _ if output.status.success() => {}
        "" => bail!("{name} has failed ({})", output.status),
        complaint => bail!("{}", complaint.trim_start_matches("kontiki: ")),
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
