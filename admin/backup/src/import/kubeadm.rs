//! The static pods of a kubeadm control plane. They are what really runs, whatever the ConfigMap
//! `kubeadm-config` says.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow};
use k8s_openapi::api::core::v1::Pod;
use kontiki_encodings::{text, yaml};

pub(super) const DIRECTORY: &str = "/etc/kubernetes";

pub(super) struct ControlPlane {
    pub api_server: Component,
    pub controller_manager: Component,
    pub scheduler: Component,
}

/// One program of the control plane, as its static pod runs it.
#[derive(Debug, Default)]
pub(super) struct Component {
    pub name: &'static str,
    pub image: String,
    /// The values of each flag, in the order in which they are given.
    pub flags: BTreeMap<String, Vec<String>>,
    mounts: Vec<Mount>,
    /// The directory that stands in for [`DIRECTORY`], which may be a copy.
    directory: PathBuf,
}

/// A `hostPath` volume of the container.
#[derive(Debug)]
struct Mount {
    in_container: PathBuf,
    on_host: PathBuf,
}

impl ControlPlane {
    pub(super) fn read(manifests: &Path, directory: &Path) -> Result<Self> {
        let directory = std::path::absolute(directory)?;
        let read = |name: &'static str| {
            let file = manifests.join(format!("{name}.yaml"));
            let text = read_manifest(&file)?;
            Component::parse(name, &text, &directory).with_context(|| file.display().to_string())
        };

        Ok(Self {
            api_server: read("kube-apiserver")?,
            controller_manager: read("kube-controller-manager")?,
            scheduler: read("kube-scheduler")?,
        })
    }
}

fn read_manifest(file: &Path) -> Result<String> {
    std::fs::read(file).and_then(text::decode).map_err(|error| {
        let advice = match error.kind() {
            ErrorKind::NotFound => ". If you have moved it, pass --manifests",
            _ => "",
        };
        anyhow!("cannot read {}: {error}{advice}", file.display())
    })
}

impl Component {
    pub(super) fn parse(name: &'static str, manifest: &str, directory: &Path) -> Result<Self> {
        let pod: Pod = yaml::from_slice(manifest.as_bytes())?;
        let spec = pod.spec.unwrap_or_default();
        let container = spec.containers.into_iter().find(|it| it.name == name);
        let container = container.with_context(|| format!("it has no container {name}"))?;

        let volumes = spec.volumes.unwrap_or_default();
        let mounts = container.volume_mounts.into_iter().flatten();
        let mounts = mounts.filter_map(|mount| {
            let volume = volumes.iter().find(|volume| volume.name == mount.name)?;
            let root = Path::new(&volume.host_path.as_ref()?.path);
            Some(Mount {
                in_container: mount.mount_path.into(),
                on_host: join(root, Path::new(&mount.sub_path.unwrap_or_default())),
            })
        });

        let words = container
            .command
            .into_iter()
            .chain(container.args)
            .flatten();
        Ok(Self {
            name,
            image: container.image.unwrap_or_default(),
            flags: parse_flags(words),
            mounts: mounts.collect(),
            directory: directory.to_owned(),
        })
    }

    /// Returns a flag's value, unless it is empty. As in pflag, the last value counts.
    pub(super) fn flag(&self, name: &str) -> Option<&str> {
        let value = self.flags.get(name)?.last()?;
        Some(value.as_str()).filter(|value| !value.is_empty())
    }

    /// Returns the items of a flag that may be repeated, and may have commas.
    pub(super) fn list(&self, name: &str) -> Vec<&str> {
        let values = self.flags.get(name).into_iter().flatten();
        let items = values.flat_map(|value| value.split(',')).map(str::trim);
        items.filter(|item| !item.is_empty()).collect()
    }

    /// Returns where this machine has the file that a flag names.
    pub(super) fn file(&self, name: &str) -> Option<PathBuf> {
        self.flag(name).map(|path| self.locate(path))
    }

    /// Returns where this machine has a path of the container. The innermost mount counts.
    pub(super) fn locate(&self, path: &str) -> PathBuf {
        let path = Path::new(path);
        let innermost = self
            .mounts
            .iter()
            .filter_map(|mount| Some((mount, path.strip_prefix(&mount.in_container).ok()?)))
            .min_by_key(|(_, rest)| rest.components().count());
        let host = match innermost {
            Some((mount, rest)) => join(&mount.on_host, rest),
            None => path.to_owned(),
        };

        match host.strip_prefix(DIRECTORY) {
            Ok(rest) => join(&self.directory, rest),
            Err(_) => host,
        }
    }
}

/// Joins two paths. With an empty `rest`, `Path::join` would end a file's name with a slash.
fn join(base: &Path, rest: &Path) -> PathBuf {
    base.components().chain(rest.components()).collect()
}

fn parse_flags(words: impl Iterator<Item = String>) -> BTreeMap<String, Vec<String>> {
    let mut flags: BTreeMap<String, Vec<String>> = BTreeMap::new();
    let mut words = words.peekable();
    while let Some(word) = words.next() {
        if !word.starts_with('-') {
            continue;
        }

        let flag = word.trim_start_matches('-');
        let (name, value) = match flag.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (flag, words.next_if(|next| !next.starts_with('-'))),
        };
        let values = flags.entry(name.replace('_', "-")).or_default();
        values.push(value.unwrap_or_else(|| "true".to_owned()));
    }
    flags
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_name_files_through_the_mounts_of_their_pod() {
        let manifest = "
spec:
  containers:
  - name: c
    command: [c, --key=/keys/a, --one, /keys/single, --switch, --with_line=/etc/kubernetes/pki/b]
    args: ['--list=x, y', --list=z]
    volumeMounts: [{name: keys, mountPath: /keys}, {name: single, mountPath: /keys/single}]
  volumes:
  - {name: keys, hostPath: {path: /srv/keys}}
  - {name: single, hostPath: {path: /etc/kubernetes/file}}
";
        let component = Component::parse("c", manifest, Path::new("/copy")).unwrap();

        let files = ["key", "one", "with-line"].map(|flag| component.file(flag).unwrap());
        let files = files.each_ref().map(|file| file.to_str().unwrap());
        assert_eq!(files, ["/srv/keys/a", "/copy/file", "/copy/pki/b"]);
        assert_eq!(component.flag("switch"), Some("true"));
        assert_eq!(component.list("list"), ["x", "y", "z"]);
    }
}
