//! Turns the responses of plugins into the variables, mounts and device nodes of a container.

#![allow(clippy::disallowed_methods, reason = "uses the disk")]

use std::io;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use super::messages::Access;
use crate::runtime::plan::{Device, Mount, MountSource, Propagation};
use crate::spec::container_path;

/// What a container gets for its devices.
#[derive(Debug, Default)]
pub(crate) struct Additions {
    /// `NAME=value`.
    pub env: Vec<String>,
    pub mounts: Vec<Mount>,
    pub nodes: Vec<Device>,
}

impl Access {
    /// Fails if a container would run without its devices.
    pub(super) fn check(&self) -> Result<(), String> {
        let annotated = self
            .annotations
            .iter()
            .filter(|(key, _)| key.starts_with("cdi.k8s.io/"));
        let mut cdi = self
            .cdi_devices
            .iter()
            .map(|device| &device.name)
            .chain(annotated.map(|(_, names)| names));
        // Some plugins send both, for runtimes without CDI.
        if let Some(name) = cdi.next().filter(|_| self.devices.is_empty()) {
            return Err(format!(
                "the CDI device {name:?}: this node needs the plugin to pass device nodes instead"
            ));
        }
        match self.devices.iter().find(|device| {
            !device
                .permissions
                .chars()
                .all(|letter| "rwm".contains(letter))
        }) {
            Some(device) => Err(format!(
                "the permissions {:?} of {:?}",
                device.permissions, device.host_path
            )),
            None => Ok(()),
        }
    }
}

impl Additions {
    /// Looks up the node's devices, whose numbers may differ after a reboot. Of two at one path,
    /// the first counts.
    pub(super) fn resolve(accesses: &[Access]) -> Result<Self, String> {
        let mut all = Self::default();
        for Access {
            envs,
            mounts,
            devices,
            ..
        } in accesses
        {
            all.env
                .extend(envs.iter().map(|(name, value)| format!("{name}={value}")));
            for mount in mounts {
                let destination = container_path(&mount.container_path);
                if all
                    .mounts
                    .iter()
                    .all(|other| other.destination != destination)
                {
                    let (source, read_only) = (
                        MountSource::Bind(mount.host_path.clone().into()),
                        mount.read_only,
                    );
                    all.mounts.push(Mount {
                        destination,
                        source,
                        read_only,
                        propagation: Propagation::Private,
                    });
                }
            }
            for device in devices {
                let path = if device.container_path.is_empty() {
                    &device.host_path
                } else {
                    &device.container_path
                };
                let permissions = if device.permissions.is_empty() {
                    "rwm"
                } else {
                    &device.permissions
                };
                let found = nodes(
                    Path::new(&device.host_path),
                    container_path(path),
                    permissions,
                );
                let mut found =
                    found.map_err(|error| format!("device {:?}: {error}", device.host_path))?;
                if found.is_empty() {
                    return Err(format!("device {:?}: not a device node", device.host_path));
                }
                found.retain(|node| all.nodes.iter().all(|other| other.path != node.path));
                all.nodes.extend(found);
            }
        }
        Ok(all)
    }
}

/// The device at `host`, or as with containerd all devices below that directory.
fn nodes(host: &Path, path: PathBuf, permissions: &str) -> io::Result<Vec<Device>> {
    let status = std::fs::metadata(host)?;
    let kind = status.file_type();
    if kind.is_dir() {
        let mut all = Vec::new();
        for entry in std::fs::read_dir(host)? {
            let entry = entry?;
            if !entry.file_type()?.is_symlink() {
                all.extend(nodes(
                    &entry.path(),
                    path.join(entry.file_name()),
                    permissions,
                )?);
            }
        }
        return Ok(all);
    }
    let device = Device {
        path,
        is_block: kind.is_block_device(),
        major: rustix::fs::major(status.rdev()),
        minor: rustix::fs::minor(status.rdev()),
        mode: status.mode() & 0o777,
        uid: status.uid(),
        gid: status.gid(),
        may_read: permissions.contains('r'),
        may_write: permissions.contains('w'),
    };
    Ok(Vec::from_iter(
        (kind.is_block_device() || kind.is_char_device()).then_some(device),
    ))
}

#[cfg(test)]
mod tests {
    use rustix::fs::{CWD, FileType, Mode, makedev, mknodat};

    use super::super::messages::{CdiDevice, DeviceSpec};
    use super::*;

    fn access(host: &Path, permissions: &str) -> Access {
        let (host_path, permissions) = (host.display().to_string(), permissions.to_owned());
        let device = DeviceSpec {
            container_path: "/dev/x".to_owned(),
            host_path,
            permissions,
        };
        Access {
            devices: vec![device],
            ..Access::default()
        }
    }

    #[test]
    fn a_path_may_be_a_device_a_link_to_one_or_a_directory_of_them() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        mknodat(
            CWD,
            path("disk"),
            FileType::BlockDevice,
            Mode::RUSR,
            makedev(240, 300),
        )
        .unwrap();
        std::os::unix::fs::symlink("disk", path("link")).unwrap();
        std::fs::write(path("file"), "").unwrap();
        let resolve =
            |name: &str| Additions::resolve(&[access(&path(name), "r"), access(&path(name), "rw")]);
        for (name, expected) in [("disk", "/dev/x"), ("link", "/dev/x"), ("", "/dev/x/disk")] {
            let [node] = &resolve(name).unwrap().nodes[..] else {
                panic!("{name}")
            };
            assert_eq!(
                (node.path.to_str().unwrap(), node.major, node.minor),
                (expected, 240, 300)
            );
            assert!(node.is_block && node.may_read && !node.may_write);
        }
        assert!(resolve("file").unwrap_err().ends_with("not a device node"));
        assert!(
            resolve("absent")
                .unwrap_err()
                .contains("absent\": No such file")
        );
    }

    #[test]
    fn cdi_devices_are_refused_unless_device_nodes_come_with_them() {
        let cdi_devices = vec![CdiDevice {
            name: "example.com/gpu=0".to_owned(),
        }];
        let annotations = [("cdi.k8s.io/a".to_owned(), "example.com/gpu=0".to_owned())].into();
        let named = Access {
            cdi_devices: cdi_devices.clone(),
            ..Access::default()
        };
        for only in [
            named,
            Access {
                annotations,
                ..Access::default()
            },
        ] {
            assert!(
                only.check()
                    .unwrap_err()
                    .starts_with("the CDI device \"example.com/gpu=0\"")
            );
        }
        assert_eq!(
            Access {
                cdi_devices,
                ..access(Path::new("/dev/x"), "mrw")
            }
            .check(),
            Ok(())
        );
        assert!(access(Path::new("/dev/x"), "rx").check().is_err());
    }
}
