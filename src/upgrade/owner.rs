//! Finds out who has installed the program, and installs a new package in the same way.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};
use serde::{Deserialize, Serialize};

use super::dpkg;
use super::package::{Kind, read_installer};

/// Each of these commands exits with 0 if a package owns the file.
const OTHER_MANAGERS: [(&str, &[&str]); 3] = [
    ("rpm", &["--query", "--file"]),
    ("pacman", &["--query", "--owns"]),
    ("apk", &["info", "--who-owns"]),
];
const PACMAN_DATABASE: &str = "/var/lib/pacman/local";
/// `install.sh` lists its files here, below its prefix.
const MANIFEST: &str = "share/kontiki/installed-files";
/// dpkg refuses to run without its tools, which a service's `PATH` may lack.
const SYSTEM_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The package manager or script that has installed the program.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Owner {
    Dpkg {
        package: String,
    },
    /// The owner is `install.sh`, which does not mind if only the program is replaced.
    Installer {
        prefix: PathBuf,
    },
    /// The owner is a package manager for which Kontiki has no packages.
    Other {
        manager: String,
    },
}

impl Owner {
    /// Returns `None` for a program that was copied into place.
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

        let prefix = program.ancestors().nth(2).filter(|prefix| {
            prefix.join("bin/kontiki") == program && prefix.join(MANIFEST).exists()
        });
        Ok(prefix.map(|prefix| Self::Installer {
            prefix: prefix.to_owned(),
        }))
    }

    /// Returns why the operator has frozen the program with its package manager, if so.
    pub fn hold(&self) -> Result<Option<String>> {
        match self {
            Self::Dpkg { package } if dpkg::is_held(package)? => Ok(Some(dpkg::hold_text(package))),
            Self::Dpkg { .. } | Self::Installer { .. } | Self::Other { .. } => Ok(None),
        }
    }

    /// Returns the command that installs the package in `file`, or `None` if the program may be
    /// replaced directly.
    ///
    /// # Errors
    /// If a package manager owns the program, and cannot install this package in its place.
    pub fn installation(&self, file: &Path) -> Result<Option<Command>> {
        let mut command = match (self, Kind::of(file)?) {
            (Self::Dpkg { package }, Kind::Deb) => dpkg::installation(package, file)?,
            (Self::Dpkg { .. }, _) => bail!("dpkg owns its program, so it takes only a .deb"),
            (Self::Installer { prefix }, Kind::Tarball) => installer(prefix, file)?,
            (Self::Installer { .. }, _) => return Ok(None),
            (Self::Other { manager }, _) => bail!("{manager} owns its program"),
        };
        command.env("PATH", SYSTEM_PATH);
        Ok(Some(command))
    }
}

/// Runs the new release's own script, which knows where its units and man pages go.
fn installer(prefix: &Path, tarball: &Path) -> Result<Command> {
    let mut shell = Command::new("sh");
    shell.arg("-c").arg(read_installer(tarball)?);
    shell
        .args(["install.sh", "--prefix"])
        .args([prefix, tarball]);
    Ok(shell)
}

/// Asks a package manager about a file. Returns `None` if the manager is not installed, or does not
/// know the file.
fn search(manager: &str, words: &[&str], file: &Path) -> Result<Option<String>> {
    let output = match Command::new(manager).args(words).arg(file).output() {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        output => output.with_context(|| format!("cannot run {manager}"))?,
    };

    match output.status.code() {
        Some(0) => Ok(Some(String::from_utf8_lossy(&output.stdout).into_owned())),
        Some(1) => Ok(None),
        // Without its database, pacman is only a tool on another distribution.
        _ if manager == "pacman" && !Path::new(PACMAN_DATABASE).exists() => Ok(None),
        _ => bail!(
            "{manager} cannot tell whether it owns {}: {}",
            file.display(),
            String::from_utf8_lossy(&output.stderr).trim()
        ),
    }
}
