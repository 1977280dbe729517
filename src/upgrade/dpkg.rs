//! Installs a Debian package as apt would, and makes a package of an installed one.

use std::fs::{self, File, Permissions};
use std::io::ErrorKind;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use rustix::fs::{FlockOperation, fcntl_lock};
use rustix::io::Errno;

use super::files::link_or_copy;
use super::subprocess::output_of;

const FRONTEND_LOCK: &str = "/var/lib/dpkg/lock-frontend";
/// dpkg takes this lock itself.
const DATABASE_LOCK: &str = "/var/lib/dpkg/lock";
/// dpkg adds these fields to the control file of an installed package.
const STATE_FIELDS: [&str; 3] = ["Status:", "Config-Version:", "Conffiles:"];
const SCRIPTS: [&str; 4] = ["preinst", "postinst", "prerm", "postrm"];
const EXECUTABLE: u32 = 0o755;

/// Returns the command that installs `file` in place of `package`. It needs the [`lock`].
pub(super) fn installation(package: &str, file: &Path) -> Result<Command> {
    let mut query = Command::new("dpkg-deb");
    query.arg("--field").arg(file).arg("Package");
    let name = output_of(&mut query)?;
    ensure!(
        name == package,
        "its program belongs to the package {package}, not to {name}"
    );
    // dpkg would install the package, and clear the hold.
    ensure!(!is_held(package)?, "{}", hold_text(package));

    // Nobody can answer a question, so configuration files that were edited stay.
    let mut dpkg = Command::new("dpkg");
    dpkg.args(["--force-confdef", "--force-confold", "--install"])
        .arg(file)
        .env("DPKG_FRONTEND_LOCKED", "1");
    Ok(dpkg)
}

pub(super) fn is_held(package: &str) -> Result<bool> {
    Ok(field(package, "db:Status-Want")? == "hold")
}

pub(super) fn hold_text(package: &str) -> String {
    format!("its package is on hold, until `apt-mark unhold {package}`")
}

/// Takes the lock of dpkg's frontends, until the returned file is dropped. Returns `None` while
/// another program holds one of dpkg's locks.
pub(super) fn lock() -> Result<Option<File>> {
    let Some(frontend) = try_lock(FRONTEND_LOCK)? else {
        return Ok(None);
    };
    Ok(try_lock(DATABASE_LOCK)?.map(|_| frontend))
}

fn try_lock(path: &str) -> Result<Option<File>> {
    let file = File::options().create(true).append(true).open(path);
    let file = file.with_context(|| format!("cannot open {path}"))?;

    match fcntl_lock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(Some(file)),
        Err(Errno::AGAIN | Errno::ACCESS) => Ok(None),
        Err(error) => Err(error).with_context(|| format!("cannot lock {path}")),
    }
}

/// Builds `deb` from the files of an installed package.
///
/// Configuration files are left out, and its installation then leaves them alone. dpkg would take
/// an edited copy for the original, and let the next package overwrite it.
pub(super) fn repack(package: &str, deb: &Path) -> Result<()> {
    let tree = tempfile::tempdir_in(deb.with_file_name("."))?;
    let build = || {
        copy_files(package, tree.path())?;
        write_control(package, &tree.path().join("DEBIAN"))?;

        let mut build = Command::new("dpkg-deb");
        build.args(["--build", "-Znone"]).args([tree.path(), deb]);
        output_of(&mut build)?;
        anyhow::Ok(File::open(deb)?.sync_all()?)
    };
    build().with_context(|| format!("cannot copy the installed package {package}"))
}

fn copy_files(package: &str, tree: &Path) -> Result<()> {
    let conffiles = field(package, "Conffiles")?;
    let is_conffile = |path: &str| conffiles.split_whitespace().any(|word| word == path);
    let listing = query(&["--listfiles", package])?;

    // The other lines describe diversions.
    for line in listing.lines().filter(|line| line.starts_with('/')) {
        let source = Path::new(line);
        let copy = tree.join(source.strip_prefix("/")?);
        let found = match source.symlink_metadata() {
            // dpkg can be told to skip files, such as man pages.
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            found => found.with_context(|| format!("cannot read {line}"))?,
        };

        // A directory of the package may be a link on this machine, as `/lib` is.
        if source.is_dir() {
            fs::create_dir_all(&copy)?;
            fs::set_permissions(&copy, source.metadata()?.permissions())?;
        } else if found.is_symlink() {
            symlink(source.read_link()?, &copy)?;
        } else if !is_conffile(line) {
            link_or_copy(source, &copy)?;
        }
    }
    Ok(())
}

fn write_control(package: &str, dir: &Path) -> Result<()> {
    fs::create_dir(dir)?;
    fs::set_permissions(dir, Permissions::from_mode(EXECUTABLE))?;
    let status = query(&["--status", package])?;
    fs::write(dir.join("control"), without_state(&status))?;

    let names = query(&["--control-list", package])?;
    for name in names.lines().filter(|name| SCRIPTS.contains(name)) {
        let script = dir.join(name);
        fs::write(&script, query(&["--control-show", package, name])? + "\n")?;
        fs::set_permissions(&script, Permissions::from_mode(EXECUTABLE))?;
    }
    Ok(())
}

/// Removes the [`STATE_FIELDS`] from a package's status. An indented line continues its field.
fn without_state(status: &str) -> String {
    let mut control = String::new();
    let mut is_kept = true;
    for line in status.lines() {
        if !line.starts_with(' ') {
            is_kept = !STATE_FIELDS.iter().any(|field| line.starts_with(field));
        }
        if is_kept {
            control.extend([line, "\n"]);
        }
    }
    control
}

fn field(package: &str, name: &str) -> Result<String> {
    query(&["--showformat", &format!("${{{name}}}"), "--show", package])
}

fn query(words: &[&str]) -> Result<String> {
    output_of(Command::new("dpkg-query").args(words))
}
