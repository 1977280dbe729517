//! The programs that the agent and its suites call in the virtual machine, and their modules.

use std::path::{Path, PathBuf};

use super::guest;
use super::kernel::Kernel;
use crate::process::{Failure, cache};
use crate::setup;

/// To install them would load profiles and start services on this machine.
const UNPACKED: [&str; 5] = [
    "apparmor",
    "libkmod2",
    "open-iscsi",
    "libopeniscsiusr",
    "libisns0",
];
/// These programs come from those packages, or else from this machine.
const PROGRAMS: [&str; 10] = [
    "apparmor_parser",
    "blkid",
    "fsck",
    "fsck.ext4",
    "ip",
    "iscsiadm",
    "iscsid",
    "mke2fs",
    "mkfs.ext4",
    "nft",
];
/// An iSCSI initiator and target, and a simulated SCSI adapter.
const MODULES: [&str; 5] = [
    "iscsi_target_mod",
    "iscsi_tcp",
    "scsi_debug",
    "sd_mod",
    "target_core_file",
];

/// The root of the unpacked packages.
pub struct Tools(PathBuf);

impl Tools {
    pub fn unpack() -> Result<Self, Failure> {
        let root = cache().join("vm/tools");
        let is_unpacked = |package: &&str| root.join("usr/share/doc").join(package).exists();

        if !UNPACKED.iter().all(is_unpacked) {
            setup::update_package_lists()?;
            for package in UNPACKED {
                setup::unpack_package(package, &root)?;
            }
        }
        Ok(Self(root))
    }

    pub fn add_to(&self, guest_root: &Path, kernel: &Kernel) -> Result<(), Failure> {
        let directories = [self.0.join("sbin"), self.0.join("usr/sbin"), "/sbin".into()];
        for name in PROGRAMS {
            let mut paths = directories.iter().map(|directory| directory.join(name));
            let program = paths.find(|path| path.exists());
            let program = program.ok_or_else(|| Failure::new(format!("cannot find {name}")))?;

            guest::install(&program, &guest_root.join("sbin").join(name))?;
            guest::add_libraries(guest_root, &program, &self.0)?;
        }
        guest::add_modules(guest_root, kernel, &MODULES)
    }
}
