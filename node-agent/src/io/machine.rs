//! Facts about this machine for the Node object.

#![allow(clippy::disallowed_methods)]

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::LazyLock;

use k8s_openapi::api::core::v1::NodeSystemInfo;
use rustix::fs::{AtFlags, CWD, StatxFlags};

pub(crate) const RESOLV_CONF: &str = "/etc/resolv.conf";
pub(crate) const MOUNTINFO: &str = "/proc/self/mountinfo";

/// The table of mounts. Paths that are not UTF-8, which any user of FUSE can add, are garbled.
pub(crate) fn mountinfo() -> std::io::Result<String> {
    Ok(String::from_utf8_lossy(&std::fs::read(MOUNTINFO)?).into_owned())
}

/// Whether the mount of `path` has a tag of propagation, such as `shared` or `master`.
pub(crate) fn mount_has_tag(path: &Path, tag: &str) -> std::io::Result<bool> {
    let id = rustix::fs::statx(CWD, path, AtFlags::empty(), StatxFlags::MNT_ID)?.stx_mnt_id;
    let start = format!("{id} ");
    let tag = format!(" {tag}:");

    Ok(mountinfo()?
        .lines()
        .any(|line| line.starts_with(&start) && line.contains(&tag)))
}

pub(crate) fn has_swap() -> bool {
    // The first line has the headings.
    read("/proc/swaps").lines().count() > 1
}

/// The detected capacity, which settings can override.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Resources {
    pub cpu_milli: u64,
    pub memory_bytes: u64,
    pub disk_bytes: u64,
}

pub(crate) fn resources(data_dir: &Path) -> Resources {
    let cpus = std::thread::available_parallelism().map_or(1, |count| count.get() as u64);
    let disk_bytes =
        rustix::fs::statvfs(data_dir).map_or(0, |stat| stat.f_blocks.saturating_mul(stat.f_frsize));
    Resources {
        cpu_milli: cpus * 1000,
        memory_bytes: memory_bytes(&read("/proc/meminfo")),
        disk_bytes,
    }
}

/// The bytes in each pool of huge pages that is not empty, by the bytes of a page. Read once, as by
/// a kubelet.
pub(crate) static HUGE_PAGE_POOLS: LazyLock<BTreeMap<u64, u64>> = LazyLock::new(|| {
    // Without root, they can be neither mounted nor limited.
    if super::id_map::is_rootless() {
        return BTreeMap::new();
    }
    let entries = std::fs::read_dir("/sys/kernel/mm/hugepages")
        .into_iter()
        .flatten();
    entries
        .filter_map(|entry| huge_page_pool(&entry.ok()?.path()))
        .collect()
});

fn huge_page_pool(directory: &Path) -> Option<(u64, u64)> {
    let size = directory
        .file_name()?
        .to_str()?
        .strip_prefix("hugepages-")?;
    let page_bytes = size.strip_suffix("kB")?.parse::<u64>().ok()? * 1024;
    let pages: u64 = read(directory.join("nr_hugepages")).trim().parse().ok()?;
    (pages > 0).then_some((page_bytes, pages * page_bytes))
}

pub(crate) fn memory_bytes(meminfo: &str) -> u64 {
    let line = meminfo
        .lines()
        .find_map(|line| line.strip_prefix("MemTotal:"));
    line.and_then(|rest| rest.split_whitespace().next()?.parse::<u64>().ok())
        .unwrap_or(0)
        * 1024
}

pub(crate) fn system_info(version: &str) -> NodeSystemInfo {
    let uname = rustix::system::uname();
    // Charts and tools compare it with versions of Kubernetes. Ours goes into the build metadata,
    // where a `-` marks no pre-release, and a second `+` is invalid.
    let kubelet_version = format!(
        "{}.{}",
        kontiki_rules::GIT_VERSION,
        version.replace('+', ".")
    );

    NodeSystemInfo {
        architecture: architecture().to_owned(),
        boot_id: read("/proc/sys/kernel/random/boot_id").trim().to_owned(),
        container_runtime_version: [kontiki_rules::kubelet::AGENT_RUNTIME, version].concat(),
        kernel_version: uname.release().to_string_lossy().into_owned(),
        kube_proxy_version: String::new(),
        kubelet_version,
        machine_id: read("/etc/machine-id").trim().to_owned(),
        operating_system: "linux".to_owned(),
        os_image: os_image(&read("/etc/os-release")),
        running_in_user_namespace: None,
        swap: None,
        system_uuid: read("/sys/class/dmi/id/product_uuid").trim().to_owned(),
    }
}

/// Whether pods can have `hostUsers: false`. They need ID-mapped mounts of a tmpfs, which came with
/// Linux 6.3.
pub(crate) fn has_user_namespaces() -> bool {
    let is_allowed = read("/proc/sys/user/max_user_namespaces")
        .trim()
        .parse::<u64>()
        .is_ok_and(|count| count > 0);
    is_allowed
        && kernel_version(&rustix::system::uname().release().to_string_lossy()) >= Some((6, 3))
}

pub(crate) fn kernel_version(release: &str) -> Option<(u32, u32)> {
    let mut numbers = release
        .split(|character: char| !character.is_ascii_digit())
        .map(|number| number.parse().ok());
    Some((numbers.next()??, numbers.next()??))
}

/// The architecture by Go's name, as used in labels and image indexes.
pub(crate) fn architecture() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

fn os_image(os_release: &str) -> String {
    let value = os_release
        .lines()
        .find_map(|line| line.strip_prefix("PRETTY_NAME="));
    value.map_or_else(
        || "Linux".to_owned(),
        |value| value.trim_matches('"').to_owned(),
    )
}

/// Reads a small system file. Empty on failure, because none of them is essential.
pub(crate) fn read(path: impl AsRef<Path>) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

/// Whether systemd is shutting the machine down, as opposed to stopping only this service.
pub async fn is_shutting_down() -> bool {
    let state = tokio::process::Command::new("systemctl")
        .arg("is-system-running")
        .output()
        .await;
    state.is_ok_and(|state| state.stdout == b"stopping\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kubelet_version_is_one_of_kubernetes() {
        let info = system_info("1.2.0-dev+0123abcd");
        assert_eq!(info.kubelet_version, "v1.37.0+kontiki.1.2.0-dev.0123abcd");
        assert_eq!(
            info.container_runtime_version,
            "kontiki://1.2.0-dev+0123abcd"
        );
    }

    #[test]
    fn system_files_are_parsed() {
        assert_eq!(
            memory_bytes("MemTotal:       16384 kB\nMemFree: 1 kB\n"),
            16_777_216
        );
        assert_eq!(
            os_image("NAME=x\nPRETTY_NAME=\"Debian GNU/Linux 12\"\n"),
            "Debian GNU/Linux 12"
        );
        assert_eq!(
            ["6.12.4-arch1", "6.3-rc1", ""].map(kernel_version),
            [Some((6, 12)), Some((6, 3)), None]
        );
        assert!(resources(Path::new("/")).memory_bytes > 0);
    }
}
