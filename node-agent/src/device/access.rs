//! Turns the responses of plugins into the variables, mounts and device nodes of a container.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use super::DeviceError;
use super::cdi::{CdiError, Registry};
use super::messages::{Access, CdiDevice};
use crate::runtime::plan::{ContainerPlan, Device, Hook, Mount, MountSource, Propagation};
use crate::spec::container_path;

/// What a container gets for its devices.
#[derive(Debug, Default)]
pub(crate) struct Additions {
    /// `NAME=value`. The pod's own variables override these.
    pub env: Vec<String>,
    pub mounts: Vec<Mount>,
    pub(super) nodes: Vec<Device>,
    /// Variables of CDI devices, which override the pod's.
    pub(super) overrides: Vec<String>,
    /// User and group of CDI's device nodes, by path. The container's are the default.
    pub(super) owners: BTreeMap<PathBuf, (Option<u32>, Option<u32>)>,
    pub(super) hooks: Vec<Hook>,
    pub(super) groups: BTreeSet<u32>,
}

impl Access {
    /// Checks a plugin's response, and collects the CDI devices that older ones put in annotations.
    pub(super) fn checked(mut self) -> Result<Self, DeviceError> {
        let is_letter = |letter: char| "rwm".contains(letter);
        if let Some(device) = self
            .devices
            .iter()
            .find(|device| !device.permissions.chars().all(is_letter))
        {
            return Err(DeviceError::Permissions {
                permissions: device.permissions.clone(),
                path: device.host_path.clone(),
            });
        }

        let annotated = self
            .annotations
            .iter()
            .filter(|(key, _)| key.starts_with("cdi.k8s.io/"));
        let names = annotated.flat_map(|(_, names)| names.split(','));
        self.cdi_devices.extend(names.map(|name| CdiDevice {
            name: name.to_owned(),
        }));
        Ok(self)
    }
}

impl Additions {
    /// Looks up the node's devices, whose numbers may differ after a reboot. Of two at one path,
    /// the first counts.
    pub(super) fn resolve(
        accesses: &[Access],
        cdi_directories: &[PathBuf],
    ) -> Result<Self, DeviceError> {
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
                    let source = MountSource::Bind(mount.host_path.clone().into());
                    let read_only = mount.read_only;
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
                let found = Device::all_at(Path::new(&device.host_path), container_path(path));
                let mut found =
                    found.map_err(|error| DeviceError::Lookup(device.host_path.clone(), error))?;
                if found.is_empty() {
                    return Err(DeviceError::NoDeviceNode(device.host_path.clone()));
                }
                found.retain(|node| all.nodes.iter().all(|other| other.path != node.path));
                all.nodes
                    .extend(found.into_iter().map(|node| node.permitting(permissions)));
            }
        }

        if accesses.iter().any(|access| !access.cdi_devices.is_empty()) {
            all.add_cdi_devices(accesses, cdi_directories)?;
        }
        Ok(all)
    }

    fn add_cdi_devices(
        &mut self,
        accesses: &[Access],
        directories: &[PathBuf],
    ) -> Result<(), CdiError> {
        let mut registry = Registry::read(directories);
        let mut seen = BTreeSet::new();

        for access in accesses {
            for device in access
                .cdi_devices
                .iter()
                .filter(|device| seen.insert(&device.name))
            {
                match registry.inject(&device.name, self) {
                    // Some plugins send both, for nodes without CDI.
                    Err(CdiError::Unknown { .. }) if !access.devices.is_empty() => {}
                    result => result?,
                }
            }
        }
        Ok(())
    }

    /// Adds all but [`Self::env`] and [`Self::mounts`], on which the plan is built.
    pub(crate) fn complete(self, plan: &mut ContainerPlan) {
        for entry in self.overrides {
            let name = entry.split('=').next();
            plan.env.retain(|other| other.split('=').next() != name);

            // runc appends the default `HOME` after all others, which upstream's specs rely on.
            let ends_in_home = plan
                .env
                .last()
                .is_some_and(|last| last.starts_with("HOME="));
            plan.env
                .insert(plan.env.len() - usize::from(ends_in_home), entry);
        }

        plan.devices = self.nodes;
        for device in &mut plan.devices {
            if let Some((uid, gid)) = self.owners.get(&device.path) {
                device.uid = uid.unwrap_or(plan.user.uid);
                device.gid = gid.unwrap_or(plan.user.gid);
            }
        }

        let groups: Vec<_> = self
            .groups
            .into_iter()
            .filter(|group| !plan.user.groups.contains(group))
            .collect();
        plan.user.groups.extend(groups);
        plan.set_hooks(&self.hooks);
    }
}

// xtask: root
#[cfg(test)]
mod tests {
    use rustix::fs::{CWD, FileType, Mode, makedev, mknodat};

    use super::super::messages::DeviceSpec;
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
        let resolve = |name: &str| {
            Additions::resolve(&[access(&path(name), "r"), access(&path(name), "rw")], &[])
        };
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
        let error = resolve("file").unwrap_err().to_string();
        assert!(error.ends_with("not a device node"));

        let error = resolve("absent").unwrap_err().to_string();
        assert!(error.contains("absent\": No such file"));
    }

    #[test]
    fn an_unknown_cdi_device_is_refused_unless_device_nodes_come_with_it() {
        let annotations =
            BTreeMap::from([("cdi.k8s.io/a".to_owned(), "example.com/gpu=0".to_owned())]);
        let resolve = |access| {
            Additions::resolve(
                &[Access {
                    annotations: annotations.clone(),
                    ..access
                }
                .checked()?],
                &[],
            )
        };

        let error = resolve(Access::default()).unwrap_err().to_string();
        assert!(
            error.starts_with("unresolvable CDI device \"example.com/gpu=0\""),
            "{error}"
        );
        assert_eq!(
            resolve(access(Path::new("/dev/null"), "mrw"))
                .unwrap()
                .nodes
                .len(),
            1
        );
        assert!(
            resolve(access(Path::new("/dev/null"), "rx"))
                .unwrap_err()
                .to_string()
                .contains("permissions")
        );
    }
}
