//! What people install: a tarball for `install.sh`, and a Debian package. Both hold the same files.

pub mod guided;
#[cfg(test)]
mod installer_tests;
mod libraries;
mod release_gate;
mod target;

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use self::libraries::SymbolVersions;
pub use self::target::Target;
use crate::process::{
    Failure, create_dir, entries, on_path, output, read, run, step, target_dir, workspace, write,
};
use crate::runner::report::Report;
use crate::verdict::Verdict;
use crate::{aarch64, programs, rootfs, setup};

const VERSION: &str = env!("CARGO_PKG_VERSION");
const MAINTAINER: &str = "Kontiki maintainers";

const USAGE: &str = "usage: cargo xtask dist [--test | --target aarch64-unknown-linux-gnu | --check-tag TAG | --try TARBALL]";

pub struct Packages {
    pub tarball: PathBuf,
    /// `None` where `dpkg-deb` is missing.
    deb: Option<PathBuf>,
}

/// `cargo xtask dist`
pub fn command(rest: &[String]) -> Result<(), Failure> {
    let target = match rest.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        [] => Target::Host,
        ["--target", triple] => Target::named(triple)?,
        ["--check-tag", tag] => return release_gate::check_tag(tag),
        ["--try", tarball] => return release_gate::run_pod(Path::new(tarball)),
        ["--test"] => {
            let mut report = Report::default();
            report.run("packages", test);
            return report.close();
        }
        _ => return Err(Failure::new(USAGE)),
    };
    release(target).map(drop)
}

/// Builds the release, packs it, and prints the paths of the packages.
pub fn release(target: Target) -> Result<Packages, Failure> {
    setup::ensure(target.needs())?;
    let program = match target {
        Target::Host => guided::release()?,
        // An emulator is too slow for the training.
        Target::Aarch64 => {
            step("building the release (up to an hour on two cores the first time)");
            let mut command = aarch64::cargo_build()?;
            command.args(["--release", "--package", "kontiki", "--bin", "kontiki"]);
            programs::kontiki(programs::built(&mut command)?)?
        }
    };

    let packages = pack_program(&program, target)?;
    println!("{}", packages.tarball.display());
    match &packages.deb {
        Some(deb) => println!("{}", deb.display()),
        None => step("no .deb: dpkg-deb is not installed"),
    }

    // The packages still serve machines like this one.
    if let Err(failure) = SymbolVersions::of(&program, target)?.check_baseline() {
        eprintln!("xtask: warning: {failure}");
    }
    Ok(packages)
}

/// Makes only the Debian package, in the new directory `dist`. Compression would cost an emulated
/// machine minutes.
pub fn deb_of(program: &Path, dist: &Path) -> Result<PathBuf, Failure> {
    let tree = dist.join("tree");
    stage(program, &tree, Target::Host)?;
    debian_package(&tree, dist, "-Znone", Target::Host)
}

fn pack_program(program: &Path, target: Target) -> Result<Packages, Failure> {
    let dist = &target_dir()?.join(target.directory());
    // Files of an earlier version must not slip into the packages.
    let _ = fs::remove_dir_all(dist);

    let tree = dist.join(format!("kontiki-{VERSION}-{}-linux", target.architecture()));
    stage(program, &tree, target)?;
    let tarball = pack(&tree)?;
    let deb = match on_path("dpkg-deb") {
        // Debian 11 cannot read the zstd that newer Ubuntus choose.
        Some(_) => Some(debian_package(&tree, dist, "-Zxz", target)?),
        None => None,
    };
    Ok(Packages { tarball, deb })
}

/// Lays out the files below `tree` as below a prefix such as `/usr/local`.
fn stage(program: &Path, tree: &Path, target: Target) -> Result<(), Failure> {
    let installed = tree.join("bin/kontiki");
    create_dir(&tree.join("bin"))?;
    strip(program, &installed, target)?;

    for (shell, file) in [
        ("bash", "share/bash-completion/completions/kontiki"),
        ("fish", "share/fish/vendor_completions.d/kontiki.fish"),
        ("zsh", "share/zsh/site-functions/_kontiki"),
    ] {
        install(
            &tree.join(file),
            &output(target.runner(&installed).args(["completion", shell]))?,
            0o644,
        )?;
    }

    let man = tree.join("share/man/man1");
    create_dir(&man)?;
    run(target.runner(&installed).arg("man-pages").arg(&man))?;

    let packaging = workspace().join("xtask/packaging");
    for (from, to, mode) in [
        ("systemd", "lib/systemd/system", 0o644),
        ("default", "etc/default", 0o600),
    ] {
        for file in entries(&packaging.join(from))? {
            install(
                &tree.join(to).join(file.file_name().unwrap_or_default()),
                &read(&file)?,
                mode,
            )?;
        }
    }
    for (from, to) in [
        (
            "monitoring/kontiki.rules.yml",
            "share/kontiki/kontiki.rules.yml",
        ),
        ("apparmor-profile", "share/kontiki/apparmor-profile"),
    ] {
        install(&tree.join(to), &read(&packaging.join(from))?, 0o644)?;
    }

    for file in ["LICENSE-APACHE", "LICENSE-MIT", "NOTICE", "README.md"] {
        install(&tree.join(file), &read(&workspace().join(file))?, 0o644)?;
    }
    install(
        &tree.join("install.sh"),
        &read(&workspace().join("install.sh"))?,
        0o755,
    )
}

/// Keeps the symbol table, from which backtraces and profilers take the names of functions. It is
/// not loaded with the program.
fn strip(program: &Path, stripped: &Path, target: Target) -> Result<(), Failure> {
    run(target
        .tool("strip")
        .args(["--strip-debug", "-o"])
        .args([stripped, program]))
}

fn install(file: &Path, text: &str, mode: u32) -> Result<(), Failure> {
    create_dir(file.parent().unwrap_or(Path::new("/")))?;
    write(file, text)?;
    fs::set_permissions(file, fs::Permissions::from_mode(mode)).map_err(|error| {
        Failure::new(format!(
            "cannot change the mode of {}: {error}",
            file.display()
        ))
    })
}

/// Packs `tree` beside itself, with the checksum that `install.sh` looks for.
fn pack(tree: &Path) -> Result<PathBuf, Failure> {
    let (Some(dist), Some(name)) = (tree.parent(), tree.file_name()) else {
        return Err(Failure::new(format!("{} has no parent", tree.display())));
    };
    let tarball = dist.join(format!("{}.tar.gz", name.to_string_lossy()));
    let options = [
        "--create",
        "--gzip",
        "--sort=name",
        "--owner=0",
        "--group=0",
        "--numeric-owner",
    ];
    run(Command::new("tar")
        .args(options)
        .arg("--file")
        .arg(&tarball)
        .arg("--directory")
        .arg(dist)
        .arg(name))?;
    write_checksum(&tarball)?;
    Ok(tarball)
}

/// Writes `FILE.sha256`, for `sha256sum --check` in the same directory.
fn write_checksum(file: &Path) -> Result<(), Failure> {
    let checksum = output(
        Command::new("sha256sum")
            .current_dir(file.parent().unwrap_or(Path::new("/")))
            .arg(file.file_name().unwrap_or_default()),
    )?;
    write(&file.with_added_extension("sha256"), &checksum)
}

/// To dpkg, `1.0.0-dev` would be later than `1.0.0`, and `1.0.0~dev` is earlier.
fn debian_version(version: &str) -> String {
    version.replace('-', "~")
}

fn debian_package(
    tree: &Path,
    dist: &Path,
    compression: &str,
    target: Target,
) -> Result<PathBuf, Failure> {
    let root = dist.join("deb");
    create_dir(&root.join("usr"))?;
    for (from, to) in [
        ("bin", "usr/bin"),
        ("lib", "usr/lib"),
        ("share", "usr/share"),
        ("etc", "etc"),
    ] {
        run(Command::new("cp")
            .arg("-r")
            .arg("--preserve=mode")
            .arg(tree.join(from))
            .arg(root.join(to)))?;
    }

    // Debian keeps this folder for packages, and the other for the administrator.
    let zsh = root.join("usr/share/zsh");
    fs::rename(zsh.join("site-functions"), zsh.join("vendor-completions")).map_err(|error| {
        Failure::new(format!(
            "cannot rename {}/site-functions: {error}",
            zsh.display()
        ))
    })?;
    run(Command::new("gzip")
        .args(["--best", "--no-name", "--recursive"])
        .arg(root.join("usr/share/man")))?;

    let copyright = format!(
        "Kontiki is licensed under either of Apache-2.0 or MIT.\n\n{}",
        read(&tree.join("LICENSE-MIT"))?
    );
    install(
        &root.join("usr/share/doc/kontiki/copyright"),
        &copyright,
        0o644,
    )?;
    for file in ["LICENSE-APACHE", "NOTICE"] {
        install(
            &root.join("usr/share/doc/kontiki").join(file),
            &read(&tree.join(file))?,
            0o644,
        )?;
    }

    let architecture = target.debian_architecture()?;
    let depends = SymbolVersions::of(&tree.join("bin/kontiki"), target)?.depends();
    let version = debian_version(VERSION);
    let control = format!(
        "Package: kontiki\nVersion: {version}\nArchitecture: {architecture}\nMaintainer: {MAINTAINER}\nSection: admin\nPriority: optional\n\
         Depends: {depends}, ca-certificates\nDescription: Kubernetes cluster in one program\n \
         A replicated key-value store that speaks etcd's API, a Kubernetes control plane\n and a node agent that runs pods.\n",
    );
    install(&root.join("DEBIAN/control"), &control, 0o644)?;

    let settings = entries(&tree.join("etc/default"))?;
    let settings = settings
        .iter()
        .filter_map(|file| file.file_name())
        .map(|name| name.to_string_lossy());
    install(
        &root.join("DEBIAN/conffiles"),
        &settings
            .map(|name| format!("/etc/default/{name}\n"))
            .collect::<String>(),
        0o644,
    )?;

    for script in entries(&workspace().join("xtask/packaging/deb"))? {
        install(
            &root
                .join("DEBIAN")
                .join(script.file_name().unwrap_or_default()),
            &read(&script)?,
            0o755,
        )?;
    }

    // Not Debian's form of the version: GitHub renames a file with `~`, which breaks its checksum.
    let package = dist.join(format!("kontiki_{VERSION}_{architecture}.deb"));
    run(Command::new("dpkg-deb")
        .args(["--build", "--root-owner-group", compression, "-z1"])
        .arg(&root)
        .arg(&package)
        .stdout(Stdio::null()))?;
    write_checksum(&package)?;
    Ok(package)
}

/// Installs packages of the debug build that the tests use, each in its own Debian, and runs the
/// program.
///
/// Skips other distributions: a program that is linked there may need a newer C library.
pub fn test() -> Result<Verdict, Failure> {
    if !fs::read_to_string("/etc/os-release")
        .is_ok_and(|system| system.contains("VERSION_CODENAME=bookworm"))
    {
        return Ok(Verdict::Skipped(
            "they can only be tested on Debian 12, the release of the test image".to_owned(),
        ));
    }

    step("packages");
    setup::ensure(setup::PACKAGES)?;
    let program = programs::kontiki(programs::build()?)?;
    SymbolVersions::of(&program, Target::Host)?.check_baseline()?;
    let packages = pack_program(&program, Target::Host)?;
    let deb = packages
        .deb
        .ok_or_else(|| Failure::new("dpkg-deb is not installed"))?;
    let image = rootfs::debian()?;

    for unit in entries(&workspace().join("xtask/packaging/systemd"))? {
        check_unit(&unit)?;
    }

    in_debian(
        &image,
        &[
            &deb,
            &deb.with_added_extension("sha256"),
            &workspace().join("xtask/src/dist/apparmor.sh"),
        ],
        "sha256sum --check *.sha256 \
        && dpkg --install --ignore-depends=ca-certificates kontiki_*.deb && kontiki --version && man=/usr/share/man/man1 \
        && test -s $man/kontiki-server.1.gz && sh apparmor.sh \
        && dpkg --purge kontiki && test ! -e /usr/bin/kontiki && test ! -L /etc/apparmor.d/kontiki",
    )?;

    let checksum = packages.tarball.with_extension("gz.sha256");
    in_debian(
        &image,
        &[
            &packages.tarball,
            &checksum,
            &workspace().join("install.sh"),
        ],
        "./install.sh kontiki-*.tar.gz \
        && kontiki --version && grep --quiet /usr/local/bin/kontiki /usr/local/lib/systemd/system/kontiki-server.service \
        && grep --quiet /usr/local/bin/kontiki /usr/local/share/kontiki/apparmor-profile \
        && ./install.sh --uninstall && test ! -e /usr/local/bin/kontiki \
        && for file in *.tar.gz; do echo damaged >> $file; done && ! ./install.sh kontiki-*.tar.gz",
    )?;

    release_gate::run_pod(&packages.tarball)?;
    Ok(Verdict::Passed)
}

/// Runs a shell script as root of a fresh Debian, in a directory that holds `files`.
fn in_debian(image: &Path, files: &[&Path], script: &str) -> Result<(), Failure> {
    let root = target_dir()?.join(format!("dist/root.{}", std::process::id()));
    create_dir(&root.join("packages"))?;
    let result = run(Command::new("tar")
        .arg("--extract")
        .arg("--file")
        .arg(image)
        .arg("--directory")
        .arg(&root))
    .and_then(|()| run(Command::new("cp").args(files).arg(root.join("packages"))))
    .and_then(|()| {
        run(Command::new("chroot").arg(&root).args([
            "sh",
            "-euxc",
            &format!("cd /packages; {script}"),
        ]))
    });
    let _ = fs::remove_dir_all(&root);
    result
}

/// systemd ignores directives that it does not know, and says so only here.
fn check_unit(unit: &Path) -> Result<(), Failure> {
    if on_path("systemd-analyze").is_none() {
        return Ok(());
    }

    let verified = Command::new("systemd-analyze")
        .arg("verify")
        .arg(unit)
        .output();
    let verified =
        verified.map_err(|error| Failure::new(format!("cannot run systemd-analyze: {error}")))?;
    let complaints = String::from_utf8_lossy(&verified.stderr);
    let name = unit.file_name().unwrap_or_default().to_string_lossy();
    // The program need not be installed on this machine.
    let complaint = complaints
        .lines()
        .find(|line| line.contains(&*name) && !line.contains(": Command "));
    complaint.map_or(Ok(()), |line| Err(Failure::new(line.to_owned())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vm::Scratch;

    #[test]
    fn a_prerelease_has_the_form_that_dpkg_sorts_before_its_release() {
        assert_eq!(debian_version("0.4.0-dev"), "0.4.0~dev");
        assert_eq!(debian_version("0.4.0"), "0.4.0");
    }

    /// Runs itself again, in a stripped copy of this program.
    #[test]
    fn a_packaged_backtrace_has_names() {
        const NAME: &str = "dist::tests::a_packaged_backtrace_has_names";
        const IN_COPY: &str = "XTASK_IN_STRIPPED_COPY";
        if std::env::var_os(IN_COPY).is_some() {
            return eprintln!("{}", std::backtrace::Backtrace::force_capture());
        }

        let own = std::env::current_exe().unwrap();
        let scratch = Scratch::new(&own.with_file_name("stripped")).ok().unwrap();
        let copy = scratch.0.join("xtask");
        assert!(strip(&own, &copy, Target::Host).is_ok());

        let mut command = Command::new(copy);
        command.env(IN_COPY, "1").args(["--nocapture", NAME]);
        let backtrace = String::from_utf8(command.output().unwrap().stderr).unwrap();
        assert!(backtrace.contains(NAME), "{backtrace}");
    }
}
