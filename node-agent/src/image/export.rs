//! Exports an image as a tar file that is both an OCI layout and a `docker save` archive.
//!
//! The store keeps only unpacked layers and what is needed to run them. So the export has the same
//! files and defaults as the original, but other digests, and no labels or history.

#![allow(clippy::disallowed_methods, reason = "edge: reads images from disk")]

use std::collections::HashMap;
use std::ffi::OsString;
use std::fs::{self, File, Metadata};
use std::io::{self, BufWriter, Read, Seek as _, Write};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use rustix::buffer::spare_capacity;
use serde::Serialize;
use serde_json::{Map, Value, json};
use tar::{Builder, EntryType, Header};

use super::ImageConfig;
use super::digest::{self, HashingReader};
use super::layer::metadata::{PAX_XATTR_PREFIX, is_allowed, opaque_xattr};
use super::oci::arch;
use super::reference::Reference;
use super::store::ImageStore;

/// The kernel's limit for the names of a file's extended attributes, and for each value.
const XATTR_BYTES_MAX: usize = 64 << 10;

/// The OCI descriptor of a blob in the archive.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Blob {
    media_type: String,
    digest: String,
    size: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    annotations: Option<Annotations>,
}

#[derive(Serialize)]
struct Annotations {
    #[serde(rename = "org.opencontainers.image.ref.name")]
    name: String,
}

impl Blob {
    fn path(&self) -> String {
        format!("blobs/{}", self.digest.replace(':', "/"))
    }
}

/// # Errors
/// If there is no such image, or I/O fails.
pub fn export(store: &ImageStore, name: &Reference, out: impl Write) -> io::Result<()> {
    // Also keeps the layers from being removed.
    let staging = store.stage()?;
    let image = store
        .find(name)?
        .ok_or_else(|| io::Error::other(format!("no image named {name}")))?;

    let mut archive = Builder::new(out);
    let mut layers = Vec::new();
    for layer in &image.layers {
        // A tar header needs the blob's digest and size before its data.
        let mut file = tempfile::tempfile_in(staging.path())?;
        pack(layer, &file)?;
        file.rewind()?;
        let (digest, size) = HashingReader::new(&file, u64::MAX).finish()?;
        file.rewind()?;
        layers.push(add_blob(&mut archive, "layer.v1.tar", &digest, size, file)?);
    }

    let config = add_document(
        &mut archive,
        "config.v1+json",
        &configuration(&image.config, &layers),
    )?;
    let manifest = json!({"schemaVersion": 2, "config": config, "layers": layers});
    let mut manifest = add_document(&mut archive, "manifest.v1+json", &manifest)?;
    let tags = Vec::from_iter(name.digest.is_none().then(|| name.to_string()));
    manifest.annotations = tags.first().cloned().map(|name| Annotations { name });

    let layers: Vec<_> = layers.iter().map(Blob::path).collect();
    for (path, document) in [
        ("oci-layout", json!({"imageLayoutVersion": "1.0.0"})),
        (
            "index.json",
            json!({"schemaVersion": 2, "manifests": [manifest]}),
        ),
        (
            "manifest.json",
            json!([{"Config": config.path(), "RepoTags": tags, "Layers": layers}]),
        ),
    ] {
        let text = document.to_string();
        archive.append_data(&mut file_header(text.len() as u64), path, text.as_bytes())?;
    }
    archive.into_inner()?.flush()
}

fn configuration(config: &ImageConfig, layers: &[Blob]) -> Value {
    let ImageConfig {
        env,
        entrypoint,
        cmd,
        working_dir,
        user,
        stop_signal,
        volumes,
    } = config;
    let volumes: Map<_, _> = volumes
        .iter()
        .map(|path| (path.clone(), json!({})))
        .collect();
    json!({
        "os": "linux", "architecture": arch(),
        "config": {
            "Env": env, "Entrypoint": entrypoint, "Cmd": cmd, "WorkingDir": working_dir, "User": user,
            "StopSignal": stop_signal, "Volumes": volumes,
        },
        // The layers are not compressed, so their digests are also their diffIDs.
        "rootfs": {"type": "layers", "diff_ids": Vec::from_iter(layers.iter().map(|layer| &layer.digest))},
    })
}

fn add_document(
    archive: &mut Builder<impl Write>,
    kind: &str,
    document: &Value,
) -> io::Result<Blob> {
    let bytes = document.to_string().into_bytes();
    add_blob(
        archive,
        kind,
        &digest::of(&bytes),
        bytes.len() as u64,
        &bytes[..],
    )
}

fn add_blob(
    archive: &mut Builder<impl Write>,
    kind: &str,
    digest: &str,
    size: u64,
    data: impl Read,
) -> io::Result<Blob> {
    let blob = Blob {
        media_type: format!("application/vnd.oci.image.{kind}"),
        digest: digest.to_owned(),
        size,
        annotations: None,
    };
    archive.append_data(&mut file_header(size), blob.path(), data)?;
    Ok(blob)
}

fn file_header(size: u64) -> Header {
    let mut header = Header::new_gnu();
    header.set_size(size);
    header.set_mode(0o644);
    header.set_uid(0);
    header.set_gid(0);
    header
}

/// Writes a layer in the order of its names, so that each export has the same digest.
fn pack(root: &Path, out: &File) -> io::Result<()> {
    let mut layer = Packer {
        archive: Builder::new(BufWriter::new(out)),
        inodes: HashMap::new(),
    };

    let mut pending = vec![PathBuf::from(".")];
    while let Some(name) = pending.pop() {
        let path = root.join(&name);
        let metadata = fs::symlink_metadata(&path)?;
        layer.add(&path, &name, &metadata)?;
        if metadata.is_dir() {
            let children = fs::read_dir(&path)?.map(|entry| Ok(name.join(entry?.file_name())));
            let mut children = children.collect::<io::Result<Vec<_>>>()?;
            children.sort();
            pending.extend(children.into_iter().rev());
        }
    }
    layer.archive.into_inner()?.flush()
}

struct Packer<'a> {
    archive: Builder<BufWriter<&'a File>>,
    /// The first name of each file with hard links.
    inodes: HashMap<u64, PathBuf>,
}

impl Packer<'_> {
    fn add(&mut self, path: &Path, name: &Path, metadata: &Metadata) -> io::Result<()> {
        // Layers have no other devices than whiteouts.
        if metadata.file_type().is_char_device() {
            let whiteout =
                OsString::from_iter([".wh.".as_ref(), name.file_name().unwrap_or_default()]);
            return self.archive.append_data(
                &mut file_header(0),
                name.with_file_name(whiteout),
                io::empty(),
            );
        }

        let mut header = Header::new_gnu();
        header.set_metadata(metadata);
        if metadata.is_file() && metadata.nlink() > 1 {
            let first = self
                .inodes
                .entry(metadata.ino())
                .or_insert_with(|| name.to_owned());
            if first != name {
                header.set_entry_type(EntryType::Link);
                header.set_size(0);
                return self.archive.append_link(
                    &mut header,
                    name,
                    first.strip_prefix(".").unwrap_or(first),
                );
            }
        }

        let attributes = attributes(path)?;
        self.archive.append_pax_extensions(
            attributes
                .iter()
                .map(|(key, value)| (key.as_str(), &value[..])),
        )?;

        if metadata.is_symlink() {
            return self
                .archive
                .append_link(&mut header, name, fs::read_link(path)?);
        }
        if metadata.is_file() {
            return self
                .archive
                .append_data(&mut header, name, File::open(path)?);
        }

        self.archive.append_data(&mut header, name, io::empty())?;
        if rustix::fs::lgetxattr(path, opaque_xattr(), &mut [0_u8]).is_ok() {
            self.archive.append_data(
                &mut file_header(0),
                name.join(".wh..wh..opq"),
                io::empty(),
            )?;
        }
        Ok(())
    }
}

/// Extended attributes as PAX records.
pub(super) fn attributes(path: &Path) -> io::Result<Vec<(String, Vec<u8>)>> {
    let mut names = Vec::with_capacity(XATTR_BYTES_MAX);
    rustix::fs::llistxattr(path, spare_capacity(&mut names))?;
    let record = |name: &str| {
        let mut value = Vec::with_capacity(XATTR_BYTES_MAX);
        rustix::fs::lgetxattr(path, name, spare_capacity(&mut value))?;
        Ok((format!("{PAX_XATTR_PREFIX}{name}"), value))
    };
    String::from_utf8_lossy(&names)
        .split('\0')
        .filter(|name| is_allowed(name))
        .map(record)
        .collect()
}

// xtask: root, needs busybox-static
#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn a_packed_layer_unpacks_to_the_same_files() {
        let [original, copy] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let shell = |dir: &Path, script: &str| {
            let output = Command::new("/bin/busybox")
                .args(["sh", "-ec", script])
                .current_dir(dir)
                .output()
                .unwrap();
            assert!(output.status.success(), "{output:?}");
            String::from_utf8(output.stdout).unwrap()
        };
        let create = "mkdir d; echo x > d/f; chown 7:8 d/f; chmod 4750 d/f; ln d/f hard; ln -s /etc soft; mkfifo pipe";
        shell(original.path(), &format!("{create}; mknod -m 0 gone c 0 0"));
        let attributes = [("d", opaque_xattr()), ("d/f", "user.note")];
        for (path, name) in attributes {
            rustix::fs::setxattr(
                original.path().join(path),
                name,
                b"y",
                rustix::fs::XattrFlags::empty(),
            )
            .unwrap();
        }
        let mut file = tempfile::tempfile().unwrap();
        pack(original.path(), &file).unwrap();
        file.rewind().unwrap();
        crate::image::layer::unpack(file, copy.path()).unwrap();
        let list = "stat -c '%N %F %a %u:%g %h' * d/*; cat hard";
        assert_eq!(shell(copy.path(), list), shell(original.path(), list));

        for (path, name) in attributes {
            assert_eq!(
                rustix::fs::getxattr(copy.path().join(path), name, &mut [0_u8]),
                Ok(1),
                "{name}"
            );
        }
    }
}
