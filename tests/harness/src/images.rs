//! Images made of this machine's programs, because tests reach no registry.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::json;

use crate::programs::busybox;
use crate::{succeed, text};

/// Without it, the dynamic loader finds no library outside its default directories.
const LOADER_CACHE: &str = "/etc/ld.so.cache";

/// Builds a root filesystem with busybox, as a tar file.
pub fn busybox_image(dir: &Path) -> PathBuf {
    let root = dir.join("busybox");
    for folder in ["bin", "etc", "tmp", "root"] {
        fs::create_dir_all(root.join(folder)).unwrap();
    }
    fs::copy(busybox(), root.join("bin/busybox")).unwrap();
    let applets = succeed(Command::new(busybox()).arg("--list"));
    for applet in text(&applets.stdout)
        .lines()
        .filter(|applet| *applet != "busybox")
    {
        symlink("busybox", root.join("bin").join(applet)).unwrap();
    }
    fs::write(
        root.join("etc/passwd"),
        "root:x:0:0:root:/root:/bin/sh\nnobody:x:65534:65534::/:/bin/false\n",
    )
    .unwrap();
    fs::write(root.join("etc/group"), "root:x:0:\nnogroup:x:65534:\n").unwrap();
    pack(&root)
}

/// Builds a docker archive with busybox, and programs with their libraries. The first program is
/// the entry point.
pub fn image_of(dir: &Path, tags: &[&str], programs: &[(&str, PathBuf)]) -> PathBuf {
    let dir = dir.join(programs[0].0);
    for (name, program) in programs {
        let libraries = libraries_of(program);
        let libraries = libraries.iter().map(|path| (Path::new(path), &path[1..]));
        for (from, to) in libraries.chain([(program.as_path(), format!("usr/bin/{name}").as_str())])
        {
            let to = dir.join("busybox").join(to);
            fs::create_dir_all(to.parent().unwrap()).unwrap();
            fs::copy(from, to).unwrap();
        }
    }
    let digest = text(&succeed(Command::new("sha256sum").arg(busybox_image(&dir))).stdout[..64]);
    fs::remove_dir_all(dir.join("busybox")).unwrap();
    let architecture = if cfg!(target_arch = "x86_64") {
        "amd64"
    } else {
        "arm64"
    };
    let config = json!({
        "os": "linux", "architecture": architecture, "config": {"Entrypoint": [programs[0].0], "Env": ["PATH=/usr/bin:/bin"]},
        "rootfs": {"type": "layers", "diff_ids": [format!("sha256:{digest}")]},
    });
    fs::write(dir.join("config.json"), config.to_string()).unwrap();
    let manifest = json!([{"Config": "config.json", "RepoTags": tags, "Layers": ["busybox.tar"]}]);
    fs::write(dir.join("manifest.json"), manifest.to_string()).unwrap();
    pack(&dir)
}

/// The absolute paths of a program's shared libraries, the dynamic loader and its cache; none if
/// the program is static.
pub fn libraries_of(program: &Path) -> Vec<String> {
    let listing = text(&Command::new("ldd").arg(program).output().unwrap().stdout);
    let paths = listing
        .split_whitespace()
        .filter(|word| word.starts_with('/'));
    let mut files: Vec<String> = paths.map(str::to_owned).collect();

    if !files.is_empty() && Path::new(LOADER_CACHE).is_file() {
        files.push(LOADER_CACHE.to_owned());
    }
    files
}

fn pack(dir: &Path) -> PathBuf {
    let archive = dir.with_extension("tar");
    succeed(
        Command::new("tar")
            .arg("-cf")
            .arg(&archive)
            .arg("-C")
            .arg(dir)
            .arg("."),
    );
    archive
}
