//! `cargo xtask suite systemd-test`: takes the Debian package through its life on Debian 13 with
//! systemd.
//!
//! The guest is a whole Debian with its own kernel. `systemd.sh` runs there as a service, on two
//! boots.

use std::path::Path;
use std::process::Command;

use crate::process::{Failure, cache, step, tools};
use crate::suite_options::Options;
use crate::vm::guest::{install, write};
use crate::vm::machine::{Architecture, Machine};
use crate::vm::{Scratch, guest, machine, quietly};
use crate::{dist, programs, rootfs};

/// The packages beside the base system. The network is managed as in Debian's cloud images.
const PACKAGES: &str = "linux-image-cloud-amd64,systemd,systemd-sysv,systemd-resolved,dbus,ca-certificates,libstdc++6,\
    dbus-user-session,libpam-systemd,uidmap,slirp4netns";
/// Size of the disk. The file is sparse.
const DISK_SIZE: &str = "8G";
/// A login prompt would take the console from the test.
const KERNEL_ARGUMENTS: &str =
    "root=/dev/nvme0n1 rootwait rw TERM=dumb systemd.show_status=0 systemd.getty_auto=0";
/// Units that are slow to emulate, and that have nothing to do here.
const MASKED: [&str; 5] = [
    "systemd-udev-trigger.service",
    "systemd-journal-catalog-update.service",
    "ldconfig.service",
    "getty.target",
    "timers.target",
];

const SCRIPT: &str = include_str!("systemd.sh");
const SETTINGS: [(&str, &str); 5] = [
    ("etc/hostname", "vm\n"),
    ("etc/hosts", "127.0.0.1 localhost\n127.0.1.1 vm\n"),
    // The machine has no network card.
    (
        "etc/systemd/network/eth0.netdev",
        "[NetDev]\nName=eth0\nKind=dummy\n",
    ),
    (
        "etc/systemd/network/eth0.network",
        "[Match]\nName=eth0\n[Network]\nAddress=192.0.2.10/24\nGateway=192.0.2.1\n",
    ),
    (
        "etc/systemd/system/test.service",
        "[Unit]\nAfter=network-online.target\nWants=network-online.target\n\
         [Service]\nExecStart=/test/run\nStandardOutput=tty\n[Install]\nWantedBy=multi-user.target\n",
    ),
];

/// `--program` may also name a Debian package.
pub fn test(options: &Options) -> Result<(), Failure> {
    options.refuse_own()?;

    let scratch = Scratch::new(&cache().join("vm"))?;
    let package = match options.program_file()? {
        Some(file) if file.extension().is_some_and(|extension| extension == "deb") => file,
        Some(program) => dist::deb_of(&program, &scratch.0.join("dist"))?,
        None => dist::deb_of(
            &programs::kontiki(programs::build()?)?,
            &scratch.0.join("dist"),
        )?,
    };

    let root = scratch.0.join("root");
    let disk = scratch.0.join("disk");
    quietly(Command::new("cp").arg("--archive").args([
        &rootfs::debian_13("debian-13-with-sessions", PACKAGES)?,
        &root,
    ]))?;
    fill(&root, &package)?;
    guest::make_disk(&root, &disk, DISK_SIZE)?;

    let masks = String::from_iter(MASKED.map(|unit| format!(" systemd.mask={unit}")));
    // The kernel has NVMe built in.
    let machine = Machine {
        architecture: Architecture::X86_64,
        label: "debian",
        kernel: &root.join("vmlinuz"),
        arguments: &format!("{KERNEL_ARGUMENTS}{masks}"),
        initramfs: None,
        disk: &disk,
        controller: "nvme",
        cpus: 1,
        minutes_max: 45,
    };
    // qemu ends when its guest reboots.
    ["first", "second"].iter().try_for_each(|boot| {
        step(&format!("virtual machine: Debian 13, {boot} boot"));
        machine::run(&machine)
    })
}

fn fill(root: &Path, package: &Path) -> Result<(), Failure> {
    SETTINGS
        .iter()
        .try_for_each(|(file, text)| write(&root.join(file), text, 0o644))?;
    write(&root.join("test/run"), SCRIPT, 0o755)?;
    install(package, &root.join("test/kontiki.deb"))?;
    install(Path::new(guest::BUSYBOX), &root.join("test/busybox"))?;
    install(
        &tools().join("kubectl"),
        &root.join("usr/local/bin/kubectl"),
    )?;

    let enable = ["systemctl", "--quiet", "enable", "systemd-networkd", "test"];
    // It would warn that `/proc` is missing.
    quietly(
        Command::new("chroot")
            .env("SYSTEMD_LOG_LEVEL", "err")
            .arg(root)
            .args(enable),
    )
}
