//! `cargo xtask suite aarch64-test`: installs the tarball for aarch64 on an emulated Debian 12, and
//! runs the demonstration's Pod there.
//!
//! The guest's packages are unpacked but not configured, which would need the emulator. The same
//! files are the Pod's image.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::dist::{self, Target};
use crate::process::{Failure, cache, create_dir, entries, run, step, workspace};
use crate::vm::guest::{self, install, write};
use crate::vm::kernel::Kernel;
use crate::vm::machine::{self, Architecture, Machine};
use crate::vm::{Scratch, quietly};
use crate::{aarch64, rootfs, setup};

/// The packages beside the base system.
const PACKAGES: &str =
    "--include=linux-image-cloud-arm64,busybox-static,kubernetes-client,libstdc++6";
const SCRIPT: &str = include_str!("dist/try-tarball.sh");
const POD: &str = include_str!("../../examples/pod.yaml");

/// `cargo xtask suite aarch64-test [TARBALL]`
pub fn test(rest: &[String]) -> Result<(), Failure> {
    let tarball = match rest {
        [] => dist::release(Target::named(aarch64::TARGET)?)?.tarball,
        [file] if Path::new(file).is_file() => PathBuf::from(file),
        _ => {
            return Err(Failure::new(
                "usage: cargo xtask suite aarch64-test [TARBALL]",
            ));
        }
    };
    setup::ensure(setup::AARCH64_VM)?;

    let debian = debian_12()?;
    let kernel = Kernel::in_directory(&debian.join("kernel"))?;
    let scratch = Scratch::new(&cache().join("vm"))?;
    let busybox = debian.join("busybox/bin/busybox");
    let guest = guest::make(&scratch.0, &kernel, &busybox, |root| {
        fill(root, &debian, &tarball)
    })?;

    step(&format!("virtual machine: Linux {}", kernel.version));
    machine::run(&Machine {
        architecture: Architecture::Aarch64,
        label: "aarch64",
        kernel: &kernel.image,
        arguments: "",
        initramfs: Some(&guest.initramfs),
        disk: &guest.disk,
        controller: "virtio-blk-pci",
        cpus: 1,
        minutes_max: 15,
    })
}

fn fill(root: &Path, debian: &Path, tarball: &Path) -> Result<(), Failure> {
    let base = debian.join("base");
    create_dir(root)?;
    quietly(Command::new("cp").arg("--archive").args([
        &base.join("."),
        &debian.join("kubectl/."),
        root,
    ]))?;
    // Busybox takes their place. A copy would follow these links, and overwrite their targets.
    for link in ["bin/sh", "sbin/init", "sbin/modprobe", "sbin/depmod"] {
        let _ = fs::remove_file(root.join(link));
    }

    write(&root.join("suites/demo"), SCRIPT, 0o755)?;
    write(&root.join("suites/arguments"), "", 0o644)?;
    write(&root.join("test/pod.yaml"), POD, 0o644)?;
    install(tarball, &root.join("test/kontiki.tar.gz"))?;
    install(
        &workspace().join("install.sh"),
        &root.join("test/install.sh"),
    )?;
    run(Command::new("tar")
        .args(["--owner=0", "--group=0", "--create", "--file"])
        .arg(root.join("test/debian.tar"))
        .arg("--directory")
        .args([&base, Path::new(".")]))
}

/// The directory of the unpacked packages, from the cache if possible.
fn debian_12() -> Result<PathBuf, Failure> {
    let images = cache().join("images");
    let unpacked = images.join("debian-12-arm64");
    if unpacked.is_dir() {
        return Ok(unpacked);
    }

    step("downloading Debian 12 for arm64 (once per machine)");
    let scratch = Scratch::new(&cache().join("vm"))?;
    let downloads = scratch.0.join("downloads");
    let partial = scratch.0.join("unpacked");
    let options = ["--arch=arm64", "--download-only", PACKAGES];
    rootfs::debootstrap(&options, "bookworm", &downloads)?;

    create_dir(&partial)?;
    for package in entries(&downloads.join("var/cache/apt/archives"))? {
        let name = package.file_name().unwrap_or_default().to_string_lossy();
        let part = match name.split_once('_').map(|(name, _)| name) {
            None => continue,
            Some("busybox-static") => "busybox",
            Some("kubernetes-client") => "kubectl",
            Some(name) if name.starts_with("linux-image-") => "kernel",
            Some(_) => "base",
        };
        run(Command::new("dpkg-deb")
            .arg("--extract")
            .args([&package, &partial.join(part)]))?;
    }

    create_dir(&images)?;
    // Renamed last, so that an interrupted run leaves nothing that looks cached.
    fs::rename(&partial, &unpacked)
        .map_err(|error| Failure::new(format!("cannot keep Debian for arm64: {error}")))?;
    Ok(unpacked)
}
