//! Builds the virtual machine's initramfs, and the disk with the suites.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use super::kernel::Kernel;
use super::quietly;
use crate::process::{Failure, output};
use crate::programs::Program;
use crate::rootfs::loader_cache;

/// Size of the disk. The file is sparse.
const DISK_SIZE: &str = "2G";
/// Modules for the disk.
const EARLY_MODULES: &[&str] = &["virtio_pci", "virtio_blk"];
/// Modules that the kernel loads on demand for the agent.
const LATE_MODULES: &[&str] = &[
    "overlay",
    "bridge",
    "veth",
    "nf_tables",
    "nf_conntrack_netlink",
    "nft_chain_nat",
    "nft_ct",
    "nft_fib_ipv4",
    "nft_fib_ipv6",
    "nft_masq",
    "nft_nat",
    "nft_numgen",
    "nft_reject_ipv4",
    "nft_reject_ipv6",
    "sch_ingress",
    "cls_bpf",
    "xfrm_user",
    "nfsd",
    "nfsv4",
    "loop",
    "quota_v2",
    "sctp",
    "vxlan",
    "wireguard",
];

pub const BUSYBOX: &str = "/bin/busybox";
/// Debian's directory for libraries, below `lib`.
const LIBRARIES: &str = "x86_64-linux-gnu";
const EARLY_INIT: &str = include_str!("early-init.sh");
const INIT: &str = include_str!("init.sh");

pub struct Guest {
    pub initramfs: PathBuf,
    pub disk: PathBuf,
}

/// `busybox` is static, and fits the kernel. `fill` adds the programs in `/suites` to the root.
pub fn make(
    directory: &Path,
    kernel: &Kernel,
    busybox: &Path,
    fill: impl FnOnce(&Path) -> Result<(), Failure>,
) -> Result<Guest, Failure> {
    let early = directory.join("early");
    let root = directory.join("root");
    let initramfs = directory.join("initramfs");
    let disk = directory.join("disk");

    fill_early(&early, kernel, busybox)?;
    pack(&early, &initramfs)?;
    fill(&root)?;
    fill_system(&root, kernel, busybox)?;
    make_disk(&root, &disk, DISK_SIZE)?;
    Ok(Guest { initramfs, disk })
}

/// Creates a file system with the content of `root`.
pub fn make_disk(root: &Path, disk: &Path, size: &str) -> Result<(), Failure> {
    quietly(
        Command::new("/sbin/mke2fs")
            .args(["-q", "-F", "-t", "ext4", "-d"])
            .args([root, disk])
            .arg(size),
    )
}

fn fill_early(early: &Path, kernel: &Kernel, busybox: &Path) -> Result<(), Failure> {
    install(busybox, &early.join("bin/busybox"))?;
    write(&early.join("init"), EARLY_INIT, 0o755)?;
    for (number, module) in kernel.modules(EARLY_MODULES)?.iter().enumerate() {
        // They are loaded in the order of their names.
        install(module, &early.join(format!("modules/{number:02}.ko")))?;
    }
    Ok(())
}

fn fill_system(root: &Path, kernel: &Kernel, busybox: &Path) -> Result<(), Failure> {
    for directory in [
        "dev", "proc", "sys", "run", "tmp", "root", "var/tmp", "usr/bin", "usr/sbin",
    ] {
        make_directory(&root.join(directory))?;
    }
    for program in ["bin/busybox", "bin/sh"] {
        install(busybox, &root.join(program))?;
    }

    write(&root.join("sbin/init"), INIT, 0o755)?;
    write(
        &root.join("etc/passwd"),
        "root:x:0:0:root:/root:/bin/sh\n",
        0o644,
    )?;
    write(&root.join("etc/group"), "root:x:0:\n", 0o644)?;
    write(&root.join("etc/hosts"), "127.0.0.1 localhost\n", 0o644)?;

    add_modules(root, kernel, LATE_MODULES)?;
    // TLS clients fail without any root certificates.
    let authorities = Path::new("/etc/ssl/certs/ca-certificates.crt");
    if authorities.is_file() {
        install(authorities, &below(root, authorities))
    } else {
        Ok(())
    }
}

pub fn fill_suites(root: &Path, suites: &[&Program], arguments: &[String]) -> Result<(), Failure> {
    for suite in suites {
        // Suites expect the shim at the path where cargo has built it.
        let place = if suite.is_test {
            root.join("suites").join(&suite.name)
        } else {
            below(root, &suite.path)
        };
        make_parent(&place)?;
        quietly(
            Command::new("strip")
                .arg("--strip-debug")
                .arg("-o")
                .args([&place, &suite.path]),
        )?;
        add_libraries(root, &suite.path, Path::new("/"))?;
    }

    write(&root.join("suites/arguments"), &arguments.join("\n"), 0o644)
}

pub fn add_modules(root: &Path, kernel: &Kernel, names: &[&str]) -> Result<(), Failure> {
    for module in kernel.modules(names)? {
        install(&module, &root.join(kernel.installed_path(&module)))?;
    }
    Ok(())
}

/// Copies a program's shared libraries and the dynamic loader, from the packages that are unpacked
/// in `packages` or else from this machine.
pub fn add_libraries(root: &Path, program: &Path, packages: &Path) -> Result<(), Failure> {
    let search = format!(
        "{0}/lib/{LIBRARIES}:{0}/usr/lib/{LIBRARIES}",
        packages.display()
    );
    let listing = output(
        Command::new("ldd")
            .arg(program)
            .env("LD_LIBRARY_PATH", search),
    )?;

    // `libc.so.6 => /lib/x86_64-linux-gnu/libc.so.6 (0x…)` or `/lib64/ld-linux-x86-64.so.2 (0x…)`
    let path = |line: &str| {
        line.split_whitespace()
            .find(|word| word.starts_with('/'))
            .map(PathBuf::from)
    };
    for library in listing.lines().filter_map(path) {
        let installed = library.strip_prefix(packages).unwrap_or(&library);
        install(&library, &below(root, installed))?;
    }

    loader_cache().map_or(Ok(()), |cache| install(cache, &below(root, cache)))
}

fn below(root: &Path, path: &Path) -> PathBuf {
    root.join(path.strip_prefix("/").unwrap_or(path))
}

fn make_parent(path: &Path) -> Result<(), Failure> {
    path.parent().map_or(Ok(()), make_directory)
}

fn make_directory(path: &Path) -> Result<(), Failure> {
    fs::create_dir_all(path)
        .map_err(|e| Failure::new(format!("cannot create {}: {e}", path.display())))
}

/// Copies a file with its mode.
pub fn install(from: &Path, to: &Path) -> Result<(), Failure> {
    make_parent(to)?;
    let copied = fs::copy(from, to);
    copied.map(drop).map_err(|e| {
        Failure::new(format!(
            "cannot copy {} to {}: {e}",
            from.display(),
            to.display()
        ))
    })
}

pub fn write(path: &Path, text: &str, mode: u32) -> Result<(), Failure> {
    make_parent(path)?;
    let written = fs::write(path, text)
        .and_then(|()| fs::set_permissions(path, fs::Permissions::from_mode(mode)));
    written.map_err(|e| Failure::new(format!("cannot write {}: {e}", path.display())))
}

/// Packs a directory as an initramfs.
fn pack(directory: &Path, archive: &Path) -> Result<(), Failure> {
    let failure =
        |what: &dyn std::fmt::Display| Failure::new(format!("cannot pack the initramfs: {what}"));
    let list = output(
        Command::new(BUSYBOX)
            .args(["find", "."])
            .current_dir(directory),
    )?;

    let file = fs::File::create(archive).map_err(|error| failure(&error))?;
    let mut cpio = Command::new(BUSYBOX)
        .args(["cpio", "-o", "-H", "newc"])
        .current_dir(directory)
        .stdin(Stdio::piped())
        .stdout(file)
        .stderr(Stdio::null())
        .spawn()
        .map_err(|error| failure(&error))?;
    if let Some(mut names) = cpio.stdin.take() {
        names
            .write_all(list.as_bytes())
            .map_err(|error| failure(&error))?;
    }

    let status = cpio.wait().map_err(|error| failure(&error))?;
    if status.success() {
        Ok(())
    } else {
        Err(failure(&status))
    }
}
