//! The OCI runtimes that a RuntimeClass can name on this node.
//!
//! A handler is only ever looked up among the programs that the node's administrator has installed,
//! so no object of the API chooses a program.

#![allow(clippy::disallowed_methods)]

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::{NodeRuntimeHandler, NodeRuntimeHandlerFeatures};

use crate::io::machine;

/// The handler that stands for Kontiki's own runtime.
pub(super) const BUILT_IN: &str = "kontiki";
/// Each program or link in this directory is the handler of its name.
pub(super) const DIRECTORY: &str = "/etc/kontiki/runtimes";

/// Handlers and their programs in `PATH`. NVIDIA's handlers have the same names as in k3s.
const USUAL: [(&str, &str); 6] = [
    ("crun", "crun"),
    ("nvidia", "nvidia-container-runtime"),
    ("nvidia-cdi", "nvidia-container-runtime.cdi"),
    (
        "nvidia-experimental",
        "nvidia-container-runtime-experimental",
    ),
    ("runc", "runc"),
    ("youki", "youki"),
];
/// Where NVIDIA's GPU operator installs its toolkit.
const NVIDIA_TOOLKIT: &str = "/usr/local/nvidia/toolkit";

/// Finds the program of each handler other than [`BUILT_IN`]. Blocks.
pub(super) fn installed() -> BTreeMap<String, PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    find(Path::new(DIRECTORY), &path)
}

fn find(directory: &Path, path: &OsStr) -> BTreeMap<String, PathBuf> {
    let usual = USUAL.into_iter().filter_map(|(handler, name)| {
        let directories = std::env::split_paths(path).chain([NVIDIA_TOOLKIT.into()]);
        let program = directories
            .map(|dir| dir.join(name))
            .find(|it| is_program(it))?;
        Some((handler.to_owned(), program))
    });

    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let configured = entries.filter_map(|entry| {
        let handler = entry.file_name().into_string().ok()?;
        (handler != BUILT_IN && is_program(&entry.path())).then(|| (handler, entry.path()))
    });

    // A configured handler replaces the usual handler of its name.
    usual.chain(configured).collect()
}

fn is_program(path: &Path) -> bool {
    const EXECUTABLE: u32 = 0o111;
    path.metadata()
        .is_ok_and(|file| file.is_file() && file.permissions().mode() & EXECUTABLE != 0)
}

/// Lists the handlers for the Node's status. The empty name is the default. Blocks.
pub(crate) fn status() -> Vec<NodeRuntimeHandler> {
    let handler = |name: &str, user_namespaces| NodeRuntimeHandler {
        name: Some(name.to_owned()),
        features: Some(NodeRuntimeHandlerFeatures {
            recursive_read_only_mounts: Some(true),
            user_namespaces: Some(user_namespaces),
        }),
    };

    let built_in = ["", BUILT_IN].map(|name| handler(name, machine::has_user_namespaces()));
    let others = installed().into_keys().map(|name| handler(&name, false));
    built_in.into_iter().chain(others).collect()
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;

    use super::*;

    #[test]
    fn only_usual_and_configured_programs_are_handlers() {
        let [configured, path] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let [configured, path] = [configured.path(), path.path()];
        for name in ["nvidia-container-runtime", "runc", "sh"] {
            std::fs::write(path.join(name), "").unwrap();
            std::fs::set_permissions(path.join(name), Permissions::from_mode(0o755)).unwrap();
        }
        std::fs::write(configured.join("README.md"), "").unwrap();
        for (name, target) in [("own", "sh"), ("runc", "sh"), ("broken", "missing")] {
            std::os::unix::fs::symlink(path.join(target), configured.join(name)).unwrap();
        }

        let found = find(configured, path.as_os_str());

        assert_eq!(found["nvidia"], path.join("nvidia-container-runtime"));
        assert_eq!(found["own"], configured.join("own"));
        assert_eq!(found["runc"], configured.join("runc"));
        assert!(!found.contains_key("sh") && !found.contains_key("broken"));
        assert!(!found.contains_key("README.md"));
    }
}
