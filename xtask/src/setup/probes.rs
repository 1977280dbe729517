//! Detects the requirements that are more than a program on `PATH`.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::process::{entries, on_path, output};

/// A `sysctl` by which a distribution keeps users from creating user namespaces.
struct Switch {
    name: &'static str,
    banning: &'static str,
    allowing: &'static str,
}

const USER_NAMESPACE_SWITCHES: &[Switch] = &[
    Switch {
        name: "kernel.apparmor_restrict_unprivileged_userns",
        banning: "1",
        allowing: "0",
    },
    Switch {
        name: "kernel.unprivileged_userns_clone",
        banning: "0",
        allowing: "1",
    },
    Switch {
        name: "user.max_user_namespaces",
        banning: "0",
        allowing: "15000",
    },
];

/// Whether Python can create a virtual environment. On Debian, `venv` needs another package.
pub(super) fn has_venv() -> bool {
    let imports = Command::new("python3")
        .args(["-c", "import ensurepip, venv"])
        .stderr(Stdio::null())
        .status();
    imports.is_ok_and(|status| status.success())
}

/// Whether Debian's keys are installed, without which debootstrap cannot verify what it downloads.
pub(super) fn has_debians_keys() -> bool {
    ["gpg", "pgp"].iter().any(|kind| {
        Path::new(&format!(
            "/usr/share/keyrings/debian-archive-keyring.{kind}"
        ))
        .is_file()
    })
}

/// Whether debootstrap can download the pinned programs.
pub(super) fn can_bootstrap() -> bool {
    let programs = ["debootstrap", "xz"];
    programs.into_iter().all(|name| on_path(name).is_some()) && has_debians_keys()
}

pub(super) fn has_cpp_compiler() -> bool {
    // The `cc` crate takes `CXX`, or else `c++`.
    std::env::var_os("CXX").is_some() || on_path("c++").is_some()
}

pub(super) fn has_libclang() -> bool {
    std::env::var_os("LIBCLANG_PATH").is_some() || has_libclang_below(Path::new("/usr"))
}

fn has_libclang_below(usr: &Path) -> bool {
    let list = |dir: &Path| entries(dir).unwrap_or_default();
    let name = |path: &Path| {
        path.file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned()
    };

    // Debian has lib/llvm-14/lib, Fedora lib64 or lib64/llvm20/lib64, and Arch lib.
    let mut folders = Vec::new();
    for top in ["lib", "lib64"].map(|top| usr.join(top)) {
        let llvms = list(&top)
            .into_iter()
            .filter(|path| name(path).starts_with("llvm"));
        folders.extend(llvms.flat_map(|llvm| [llvm.join("lib"), llvm.join("lib64")]));
        folders.push(top);
    }

    // `libclang-14.so.1` is the library; `libclang-cpp.so.14` is a different library that comes
    // with compilers.
    let is_libclang = |name: String| {
        name.starts_with("libclang.so")
            || (name.starts_with("libclang-") && !name.starts_with("libclang-cpp"))
    };
    let mut files = folders.iter().flat_map(|folder| list(folder));
    files.any(|file| is_libclang(name(&file)))
}

/// Looks where distributions put the CNI plugins. The tests' harness knows these places too.
pub(super) fn has_cni_plugins() -> bool {
    let folders = ["/usr/lib/cni", "/usr/libexec/cni", "/opt/cni/bin"];
    folders
        .iter()
        .any(|folder| Path::new(folder).join("ptp").is_file())
}

pub(super) fn has_static_busybox() -> bool {
    fs::read("/bin/busybox").is_ok_and(|program| is_static(&program))
}

/// Returns the `sysctl` setting that this user lacks to create user namespaces.
pub(super) fn user_namespace_ban() -> Option<String> {
    let read = |name: &str| fs::read_to_string(Path::new("/proc/sys").join(name.replace('.', "/")));

    // The manual's profile, with the path of a debug build, lifts AppArmor's ban.
    let profile = fs::read_to_string("/etc/apparmor.d/kontiki").unwrap_or_default();
    let is_lifted = |name: &str| name.contains("apparmor") && profile.contains("debug/kontiki");

    let ban = USER_NAMESPACE_SWITCHES.iter().find(|switch| {
        let is_set = read(switch.name).is_ok_and(|value| value.trim() == switch.banning);
        is_set && !is_lifted(switch.name)
    })?;
    Some(format!("{}={}", ban.name, ban.allowing))
}

/// Says what to mount if directories are on overlayfs, as they are in most containers.
pub(super) fn overlayfs_obstacle(directories: &[&Path]) -> Option<String> {
    let is_on_overlayfs = |directory: &Path| {
        let mut stat = Command::new("stat");
        stat.args(["--file-system", "--format=%T"]).arg(directory);
        output(&mut stat).is_ok_and(|kind| kind.trim() == "overlayfs")
    };
    let mounts: Vec<String> = directories
        .iter()
        .filter(|directory| is_on_overlayfs(directory))
        .map(|directory| format!("mount -t tmpfs tmpfs {}", directory.display()))
        .collect();

    (!mounts.is_empty()).then(|| {
        format!(
            "overlayfs cannot hold the writable layers of containers. Mount volumes, or run: {}",
            mounts.join("; ")
        )
    })
}

/// Whether a 64-bit little-endian ELF program names no dynamic loader, and so runs in an image
/// without libraries.
fn is_static(program: &[u8]) -> bool {
    const PT_INTERP: usize = 3;
    let number = |offset: usize, size: usize| {
        let bytes = program.get(offset..offset.checked_add(size)?)?;
        Some(
            bytes
                .iter()
                .rev()
                .fold(0, |number, byte| number << 8 | usize::from(*byte)),
        )
    };

    // `e_phoff`, `e_phentsize` and `e_phnum` of elf(5).
    let (Some(table), Some(size), Some(count)) = (number(32, 8), number(54, 2), number(56, 2))
    else {
        return false;
    };
    program.starts_with(b"\x7fELF\x02\x01")
        && (0..count)
            .all(|index| number(table + index * size, 4).is_some_and(|kind| kind != PT_INTERP))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::vm::Scratch;

    #[test]
    fn libclang_is_found_where_each_distribution_has_it() {
        for (file, expected) in [
            ("lib/llvm-14/lib/libclang-14.so.1", true),
            ("lib64/libclang.so.20.1", true),
            ("lib64/llvm20/lib64/libclang.so", true),
            ("lib/libclang.so", true),
            ("lib/llvm-14/lib/libclang-cpp.so.14", false),
        ] {
            let usr = Scratch::new(&std::env::current_exe().unwrap().with_file_name("usr"))
                .ok()
                .unwrap();
            let path = usr.0.join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "").unwrap();

            assert_eq!(has_libclang_below(&usr.0), expected, "{file}");
        }
    }

    #[test]
    fn only_a_program_without_a_dynamic_loader_is_static() {
        if !Path::new("/bin/busybox").exists() {
            return eprintln!("skipped: busybox is not installed");
        }

        assert!(is_static(&fs::read("/bin/busybox").unwrap()));
        assert!(!is_static(&fs::read("/usr/bin/env").unwrap()));
        assert!(!is_static("#!/bin/sh\n".repeat(10).as_bytes()));
        assert!(!is_static(b""));
    }
}
