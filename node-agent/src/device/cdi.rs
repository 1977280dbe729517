//! The Container Device Interface: files that say what a container needs for a named device.
//!
//! They are read at each start of a container, because drivers write them when they load.

#![allow(clippy::disallowed_methods)]

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use serde::de::IgnoredAny;

use super::Additions;
use crate::go_json::Document;
use crate::runtime::plan::{Device, Hook, Mount, MountSource, Propagation};
use crate::spec::container_path;

/// A later one overrides an earlier one.
pub(super) const DIRECTORIES: [&str; 2] = ["/etc/cdi", "/var/run/cdi"];

#[derive(Debug, thiserror::Error)]
pub(crate) enum CdiError {
    #[error("unresolvable CDI device {name:?}: {why}")]
    Unknown { name: String, why: String },
    #[error("the CDI device {name:?} is in both {first:?} and {second:?}")]
    Conflict {
        name: String,
        first: PathBuf,
        second: PathBuf,
    },
    #[error("{file:?}: {why}")]
    Edit { file: PathBuf, why: EditError },
}

/// Why an edit of a container cannot be applied.
#[derive(Debug, thiserror::Error)]
pub(crate) enum EditError {
    #[error("intelRdt and netDevices are not supported")]
    Unsupported,
    #[error("device {path:?}: {why}")]
    Device { path: String, why: NodeError },
    #[error("mount {0:?}: only bind mounts are supported")]
    NotBind(String),
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum NodeError {
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error("not a device node")]
    NotDevice,
    #[error("the type {0:?} is not supported")]
    Type(String),
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Specification {
    /// `vendor/class`
    kind: String,
    devices: Vec<Named>,
    /// These edits are for all of its devices.
    container_edits: Option<Edits>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Named {
    name: String,
    container_edits: Edits,
}

/// Go's tools write an empty list as `null`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Edits {
    env: Option<Vec<String>>,
    device_nodes: Option<Vec<DeviceNode>>,
    mounts: Option<Vec<HostMount>>,
    hooks: Option<Vec<Hook>>,
    additional_gids: Option<Vec<u32>>,
    intel_rdt: Option<IgnoredAny>,
    net_devices: Option<IgnoredAny>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct DeviceNode {
    path: String,
    host_path: Option<String>,
    #[serde(rename = "type")]
    kind: Option<String>,
    major: Option<u32>,
    minor: Option<u32>,
    file_mode: Option<u32>,
    permissions: Option<String>,
    uid: Option<u32>,
    gid: Option<u32>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct HostMount {
    host_path: PathBuf,
    container_path: String,
    #[serde(rename = "type")]
    kind: Option<String>,
    options: Option<Vec<String>>,
}

/// The specifications of this machine.
pub(super) struct Registry {
    /// The files of each directory, the one with the highest priority first.
    files: Vec<Vec<(PathBuf, Specification)>>,
    /// A broken file is reported only when a device is not found.
    unreadable: Vec<String>,
    /// The files whose common edits have been applied.
    applied: BTreeSet<PathBuf>,
}

impl Registry {
    pub(super) fn read(directories: &[PathBuf]) -> Self {
        let is_specification = |path: &PathBuf| {
            path.extension()
                .is_some_and(|end| end == "json" || end == "yaml")
        };

        let mut registry = Self {
            files: Vec::new(),
            unreadable: Vec::new(),
            applied: BTreeSet::new(),
        };
        // In CDI, later directories take precedence, and `inject` takes the first match.
        for directory in directories.iter().rev() {
            // Most machines have neither directory.
            let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();

            let paths: BTreeSet<_> = entries
                .map(|entry| entry.path())
                .filter(is_specification)
                .collect();

            let mut files = Vec::new();
            for path in paths {
                match read_file(&path) {
                    Ok(specification) => files.push((path, specification)),
                    Err(error) => registry
                        .unreadable
                        .push(format!("{}: {error}", path.display())),
                }
            }
            registry.files.push(files);
        }
        registry
    }

    /// Adds the device `vendor/class=name` to a container.
    pub(super) fn inject(&mut self, name: &str, additions: &mut Additions) -> Result<(), CdiError> {
        let (kind, device) = name.split_once('=').unwrap_or((name, ""));

        for files in &self.files {
            let mut found = files
                .iter()
                .filter(|(_, specification)| specification.kind == kind)
                .filter_map(|(file, specification)| {
                    let named = specification
                        .devices
                        .iter()
                        .find(|named| named.name == device)?;
                    Some((file, specification, named))
                });
            let Some((file, specification, named)) = found.next() else {
                continue;
            };
            if let Some((second, ..)) = found.next() {
                return Err(CdiError::Conflict {
                    name: name.to_owned(),
                    first: file.clone(),
                    second: second.clone(),
                });
            }

            // A file's common edits apply once, however many of its devices the container gets.
            let is_first = self.applied.insert(file.clone());
            let common = if is_first {
                specification.container_edits.as_ref()
            } else {
                None
            };
            let applied = common
                .into_iter()
                .chain([&named.container_edits])
                .try_for_each(|edits| edits.apply(additions));
            return applied.map_err(|why| CdiError::Edit {
                file: file.clone(),
                why,
            });
        }

        let missing = format!("no file in {} has it", DIRECTORIES.join(" or "));
        // The device may be in a file that could not be read.
        let why = [&[missing][..], &self.unreadable].concat().join("; ");
        Err(CdiError::Unknown {
            name: name.to_owned(),
            why,
        })
    }
}

fn read_file(path: &Path) -> std::io::Result<Specification> {
    let document = kontiki_encodings::yaml::from_slice::<Document>(&std::fs::read(path)?);
    Ok(Specification::deserialize(
        document.map_err(std::io::Error::other)?,
    )?)
}

impl Edits {
    /// A later mount or device node replaces an earlier one at its path.
    fn apply(&self, additions: &mut Additions) -> Result<(), EditError> {
        if self.intel_rdt.is_some() || self.net_devices.is_some() {
            return Err(EditError::Unsupported);
        }

        for node in self.device_nodes.iter().flatten() {
            let device = node.resolve().map_err(|why| EditError::Device {
                path: node.path.clone(),
                why,
            })?;
            additions.nodes.retain(|other| other.path != device.path);
            additions
                .owners
                .insert(device.path.clone(), (node.uid, node.gid));
            additions.nodes.push(device);
        }
        for mount in self.mounts.iter().flatten() {
            let mount = mount.resolve()?;
            additions
                .mounts
                .retain(|other| other.destination != mount.destination);
            additions.mounts.push(mount);
        }

        additions
            .overrides
            .extend(self.env.iter().flatten().cloned());
        additions.hooks.extend(self.hooks.iter().flatten().cloned());
        // The CDI specification ignores group 0.
        additions.groups.extend(
            self.additional_gids
                .iter()
                .flatten()
                .filter(|group| **group != 0),
        );
        Ok(())
    }
}

impl DeviceNode {
    /// What the file leaves out comes from the node's device.
    fn resolve(&self) -> Result<Device, NodeError> {
        let path = container_path(&self.path);

        let mut device = match (self.kind.as_deref().unwrap_or_default(), self.major) {
            (kind @ ("b" | "c" | "u"), Some(major @ 1..)) => Device {
                path,
                is_block: kind == "b",
                major,
                minor: self.minor.unwrap_or(0),
                mode: 0o666,
                uid: 0,
                gid: 0,
                may_read: true,
                may_write: true,
            },
            ("" | "b" | "c" | "u", _) => {
                let host = self
                    .host_path
                    .as_deref()
                    .filter(|host| !host.is_empty())
                    .unwrap_or(&self.path);
                let found = Device::all_at(Path::new(host), path.clone())?;
                found
                    .into_iter()
                    .find(|device| device.path == path)
                    .ok_or(NodeError::NotDevice)?
            }
            (other, _) => return Err(NodeError::Type(other.to_owned())),
        };

        device.mode = self.file_mode.map_or(device.mode, |mode| mode & 0o777);
        let permissions = self
            .permissions
            .as_deref()
            .filter(|letters| !letters.is_empty());
        Ok(device.permitting(permissions.unwrap_or("rwm")))
    }
}

impl HostMount {
    fn resolve(&self) -> Result<Mount, EditError> {
        let has = |option: &str| self.options.iter().flatten().any(|given| given == option);

        if !(has("bind") || has("rbind") || self.kind.as_deref() == Some("bind")) {
            return Err(EditError::NotBind(self.container_path.clone()));
        }
        Ok(Mount {
            destination: container_path(&self.container_path),
            source: MountSource::Bind(self.host_path.clone()),
            read_only: has("ro"),
            propagation: Propagation::Private,
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Each file has the device `example.com/gpu=0` with these edits.
    fn inject(files: &[(&str, Value)]) -> Result<Additions, String> {
        let dir = tempfile::tempdir().unwrap();
        let directories = ["etc", "run"].map(|name| dir.path().join(name));
        directories
            .iter()
            .for_each(|path| std::fs::create_dir(path).unwrap());
        for (name, edits) in files {
            let file = json!({"kind": "example.com/gpu", "devices": [{"name": "0", "containerEdits": edits}]});
            std::fs::write(dir.path().join(name), file.to_string()).unwrap();
        }

        let mut additions = Additions::default();
        let injected = Registry::read(&directories).inject("example.com/gpu=0", &mut additions);
        injected
            .map(|()| additions)
            .map_err(|error| error.to_string())
    }

    #[test]
    fn generated_files_override_static_ones_and_broken_ones_do_no_harm() {
        let files = [
            ("etc/a.json", json!({"env": ["FROM=etc"]})),
            ("run/a.yaml", json!({"env": ["FROM=run"], "mounts": null})),
            ("run/broken.json", json!({"env": 1})),
        ];

        assert_eq!(inject(&files).unwrap().overrides, ["FROM=run"]);
    }

    #[test]
    fn a_device_that_cannot_be_given_whole_is_refused_with_the_cause() {
        let conflict = inject(&[("etc/a.json", json!({})), ("etc/b.json", json!({}))]);
        assert!(conflict.unwrap_err().contains("is in both"));

        for (edits, cause) in [
            (
                json!({"hooks": [{"hookName": "poststop", "path": "/bin/true"}]}),
                "poststop",
            ),
            (json!({"intelRdt": {"closID": "a"}}), "intelRdt"),
            (
                json!({"deviceNodes": [{"path": "/dev/absent"}]}),
                "No such file",
            ),
            (
                json!({"deviceNodes": [{"path": "/dev/pipe", "type": "p"}]}),
                "the type \"p\"",
            ),
            (
                json!({"mounts": [{"hostPath": "tmpfs", "containerPath": "/a", "type": "tmpfs"}]}),
                "only bind",
            ),
        ] {
            let error = inject(&[("etc/a.json", edits)]).unwrap_err();
            assert!(error.contains(cause) && error.contains("a.json"), "{error}");
        }
    }
}
