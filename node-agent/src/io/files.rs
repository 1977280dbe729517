//! The directory layout of pods, and access to small files in it.
//!
//! - `<data>/pods/<uid>/`: volumes and other files with the lifetime of the pod.
//! - `<data>/volumes/<name>/`: persistent volumes of the built-in provisioner.
//! - `<run>/volumes/<uid>/`: volumes that must not reach a disk, such as Secrets.
//! - `<run>/shares/<uid>/<volume>/`: mount points of NFS shares.
//! - `<data>/logs/<namespace>_<name>_<uid>/<container>/<attempt>.log`: container logs, unless they are in `/var/log/pods`.
//! - `<data>/kubelet/`: seccomp profiles, plugins' sockets and CSI mounts, unless they are in
//!   `/var/lib/kubelet`.

#![allow(clippy::disallowed_methods)]

use std::ffi::{OsStr, OsString};
use std::io::{self, Read as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::Pod;

use super::directory::{self, Directory};
use super::log_links::LogLinks;
use super::noswap::volumes_dir;

/// As with a kubelet, log collectors in the group 0 may enter.
const LOGS_MODE: u32 = 0o750;

#[derive(Debug, Clone)]
pub struct Files {
    data_dir: PathBuf,
    run_dir: PathBuf,
    kubelet_dir: PathBuf,
    logs: PathBuf,
    /// Where log collectors look.
    log_links: Option<LogLinks>,
}

impl Files {
    pub fn new(data_dir: PathBuf, run_dir: PathBuf) -> Self {
        Self {
            kubelet_dir: data_dir.join("kubelet"),
            logs: data_dir.join("logs"),
            log_links: None,
            data_dir,
            run_dir,
        }
    }

    /// Lays out the logs as a kubelet does in `/var/log`.
    #[must_use]
    pub fn with_logs_in(self, dir: &Path) -> Self {
        Self {
            logs: dir.join("pods"),
            log_links: Some(LogLinks::new(dir)),
            ..self
        }
    }

    #[must_use]
    pub fn with_kubelet_dir(self, dir: &Path) -> Self {
        Self {
            kubelet_dir: dir.to_owned(),
            ..self
        }
    }

    /// Shared with other programs, which expect a kubelet's layout.
    pub fn kubelet_dir(&self) -> &Path {
        &self.kubelet_dir
    }

    /// Where backup agents look for the volumes of a pod. `None` if the kubelet's directory is
    /// inside the data directory, where none does.
    pub(crate) fn kubelet_volumes(&self, uid: &str) -> Option<PathBuf> {
        if self.kubelet_dir.starts_with(&self.data_dir) {
            return None;
        }

        let pod = directory::component(uid.as_ref()).ok()?;
        Some(self.kubelet_dir.join("pods").join(pod).join("volumes"))
    }

    /// Has a file for each pod that CNI plugins have connected.
    pub(crate) fn cni_records(&self) -> PathBuf {
        self.data_dir.join("cni")
    }

    /// Lists the mounted CSI volumes.
    pub fn csi_records(&self) -> PathBuf {
        self.data_dir.join("csi-volumes.json")
    }

    /// Lists which pods hold which devices.
    pub fn device_record(&self) -> PathBuf {
        self.data_dir.join("devices.json")
    }

    /// Lists the ResourceClaims that may be prepared.
    pub(crate) fn claim_records(&self) -> PathBuf {
        self.data_dir.join("resource-claims.json")
    }

    /// Parent of the mount points of NFS shares.
    pub fn shares_dir(&self) -> PathBuf {
        self.run_dir.join("shares")
    }

    /// The uids of pods that may have NFS shares mounted.
    pub fn pods_with_shares(&self) -> Vec<String> {
        names_in(&self.shares_dir())
    }

    /// Reads a profile by its name in a pod. The error starts with the path.
    pub fn seccomp_profile(&self, name: &str) -> Result<String, String> {
        let path = self.kubelet_dir.join("seccomp").join(name);
        let is_inside = !name.starts_with('/') && !name.split('/').any(|part| part == "..");
        let text = if is_inside {
            std::fs::read_to_string(&path)
        } else {
            Err(io::ErrorKind::InvalidFilename.into())
        };
        text.map_err(|error| format!("{}: {error}", path.display()))
    }

    /// Creates the top-level directories, closed to other users. Pods and images can contain set-user-id
    /// programs, which local users must not be able to run (CVE-2021-41103, CVE-2024-25621).
    ///
    /// # Errors
    /// Those of [`directory::make_private`], with the path.
    pub fn make_directories(&self) -> io::Result<()> {
        let parts = ["pods", "volumes", "scratch"].map(|part| self.data_dir.join(part));
        let private = [&self.data_dir, &self.run_dir].into_iter().chain(&parts);

        for (path, mode) in private
            .map(|path| (path, 0o700))
            .chain([(&self.logs, LOGS_MODE)])
        {
            let with_path = |error: io::Error| {
                io::Error::new(error.kind(), format!("{}: {error}", path.display()))
            };
            directory::make_own(path, mode).map_err(with_path)?;
        }
        Ok(())
    }

    pub fn pod_dir(&self, uid: &str) -> PathBuf {
        self.data_dir.join("pods").join(uid)
    }

    pub fn volume_dir(&self, uid: &str, plugin: &str, volume: &str) -> PathBuf {
        self.pod_dir(uid).join("volumes").join(plugin).join(volume)
    }

    /// Parent of the persistent volumes.
    pub fn persistent_dir(&self) -> PathBuf {
        self.data_dir.join("volumes")
    }

    /// Deletes a persistent volume. Succeeds if there is none.
    ///
    /// # Errors
    /// As for [`remove_pod`](Self::remove_pod).
    pub fn remove_persistent(&self, name: &str) -> io::Result<()> {
        remove_from(&self.persistent_dir(), name.as_ref())
    }

    /// Returns a volume's directory on the tmpfs of the run directory.
    pub fn memory_volume_dir(&self, uid: &str, volume: &str) -> PathBuf {
        self.memory_dir(uid).join(volume)
    }

    fn memory_dir(&self, uid: &str) -> PathBuf {
        volumes_dir(&self.run_dir).join(uid)
    }

    pub fn hosts(&self, uid: &str) -> PathBuf {
        self.pod_dir(uid).join("etc-hosts")
    }

    pub fn resolv_conf(&self, uid: &str) -> PathBuf {
        self.pod_dir(uid).join("resolv.conf")
    }

    pub fn hostname(&self, uid: &str) -> PathBuf {
        self.pod_dir(uid).join("hostname")
    }

    pub fn termination_log(&self, uid: &str, container: &str, container_id: &str) -> PathBuf {
        self.pod_dir(uid)
            .join("containers")
            .join(container)
            .join(container_id.get(..16).unwrap_or(container_id))
    }

    /// Parent of the containers' writable layers.
    pub fn scratch_dir(&self) -> PathBuf {
        self.data_dir.join("scratch")
    }

    /// The ids of containers that have one.
    pub fn writable_layers(&self) -> Vec<String> {
        names_in(&self.scratch_dir())
    }

    pub fn remove_writable_layer(&self, container_id: &str) -> io::Result<()> {
        remove_from(&self.scratch_dir(), container_id.as_ref())
    }

    pub fn log_dir(&self, pod: &Pod) -> PathBuf {
        let text = |field: &Option<String>| field.clone().unwrap_or_default();
        let meta = &pod.metadata;
        self.logs.join(format!(
            "{}_{}_{}",
            text(&meta.namespace),
            text(&meta.name),
            text(&meta.uid)
        ))
    }

    pub fn log(&self, pod: &Pod, container: &str, attempt: u32) -> PathBuf {
        self.log_dir(pod)
            .join(container)
            .join(format!("{attempt}.log"))
    }

    /// Announces the log of a started container to log collectors.
    pub fn link_log(
        &self,
        pod: &Pod,
        container: &str,
        attempt: u32,
        container_id: &str,
    ) -> io::Result<()> {
        let log = self.log(pod, container, attempt);
        self.log_links
            .iter()
            .try_for_each(|links| links.add(pod, container, container_id, &log))
    }

    fn unlink_removed_logs(&self, uid: &str) -> io::Result<()> {
        self.log_links
            .iter()
            .try_for_each(|links| links.remove_dangling(uid))
    }

    /// Splits a log's path into the trusted directory of all logs and the path beneath it,
    /// `<pod>/<container>/<file>`. A pod that mounts the logs could replace any component of the
    /// latter by a symlink.
    pub fn split_log_path(path: &Path) -> (&Path, &Path) {
        const DEPTH: usize = 3;
        let logs = path.ancestors().nth(DEPTH).unwrap_or(Path::new("/"));
        (logs, path.strip_prefix(logs).unwrap_or(path))
    }

    /// The attempt of a container's newest log, from which the restart count is recovered.
    pub fn newest_attempt(&self, pod: &Pod, container: &str) -> Option<u32> {
        self.open_logs(pod, container)
            .ok()?
            .names()
            .ok()?
            .iter()
            .filter_map(|name| attempt_of(name))
            .max()
    }

    /// Deletes all logs of a container except the current and the previous one, which
    /// `kubectl logs` can request.
    pub fn prune_logs(&self, pod: &Pod, container: &str, current: u32) {
        let Ok(directory) = self.open_logs(pod, container) else {
            return;
        };

        let is_old = |name: &OsString| {
            attempt_of(name).is_some_and(|attempt| attempt.saturating_add(1) < current)
        };
        for name in directory
            .names()
            .unwrap_or_default()
            .into_iter()
            .filter(is_old)
        {
            // What stays is tried again at the next restart, and removed with the pod.
            let _ = directory.remove(&name);
            let _ = self.unlink_removed_logs(pod.metadata.uid.as_deref().unwrap_or_default());
        }
    }

    fn open_logs(&self, pod: &Pod, container: &str) -> io::Result<Directory> {
        let log_dir = self.log_dir(pod);
        let logs = Directory::open(&self.logs)?;
        logs.enter(Path::new(log_dir.file_name().unwrap_or_default()).join(container))
    }

    /// Deletes all files of a pod except those of the runtime.
    ///
    /// # Errors
    /// The first failure, e.g. because of a mount. Everything else has been deleted.
    pub fn remove_pod(&self, pod: &Pod) -> io::Result<()> {
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();
        let log_dir = self.log_dir(pod);

        // An array, so that a failure does not stop the other removals.
        let removed = [
            remove_from(&self.data_dir.join("pods"), uid.as_ref()),
            remove_from(&volumes_dir(&self.run_dir), uid.as_ref()),
            remove_from(&self.logs, log_dir.file_name().unwrap_or_default()),
            self.unlink_removed_logs(uid),
        ];
        removed.into_iter().collect()
    }

    /// Frees the place of a pod's directory at once, because a restore may bring the pod back, and
    /// deleting many files can take minutes. After a failure, the directory is where it was.
    pub(crate) fn remove_pod_dir_in_background(&self, uid: &str) {
        let Ok(name) = self.set_aside(uid) else {
            return;
        };

        let pods = self.data_dir.join("pods");
        drop(super::spawn_blocking(move || {
            if let Err(error) = remove_from(&pods, name.as_ref()) {
                tracing::warn!(name, %error, "cannot remove all files of a former pod");
            }
        }));
    }

    /// The new name is no pod's uid, so the next agent removes what is left as an orphan.
    fn set_aside(&self, uid: &str) -> io::Result<String> {
        let name = format!("removed-{:016x}", rand::random::<u64>());
        let pods = Directory::open(&self.data_dir.join("pods"))?;
        pods.rename(directory::component(uid.as_ref())?, name.as_ref())?;
        Ok(name)
    }

    /// Deletes the volumes of a pod, but keeps its logs.
    ///
    /// # Errors
    /// As for [`remove_pod`](Self::remove_pod).
    pub fn remove_volumes(&self, uid: &str) -> io::Result<()> {
        let memory = remove_from(&volumes_dir(&self.run_dir), uid.as_ref());
        match Directory::open(&self.data_dir.join("pods"))?
            .enter(directory::component(uid.as_ref())?)
        {
            Ok(pod) => pod.remove("volumes".as_ref())?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        memory
    }

    /// The uids of pods with files on this node.
    pub fn known_pods(&self) -> Vec<String> {
        names_in(&self.data_dir.join("pods"))
    }

    /// Deletes the files of a pod of which only the uid is known.
    ///
    /// # Errors
    /// As for [`remove_pod`](Self::remove_pod).
    pub fn remove_unknown(&self, uid: &str) -> io::Result<()> {
        let logs = &self.logs;
        let suffix = format!("_{uid}");
        let names = std::fs::read_dir(logs)
            .into_iter()
            .flatten()
            .flatten()
            .map(|entry| entry.file_name());
        let own = names.filter(|name| name.to_string_lossy().ends_with(&suffix));

        let volumes = [self.data_dir.join("pods"), volumes_dir(&self.run_dir)];
        let removed = volumes.iter().map(|dir| remove_from(dir, uid.as_ref()));
        // Collected first, so that a failure does not stop the others.
        let removed: Vec<_> = removed
            .chain(own.map(|name| remove_from(logs, &name)))
            .collect();
        removed
            .into_iter()
            .chain([self.unlink_removed_logs(uid)])
            .collect()
    }
}

fn names_in(dir: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    entries
        .filter_map(|entry| entry.file_name().into_string().ok())
        .collect()
}

/// Removes the entry `name` from a directory, which may not exist.
fn remove_from(dir: &Path, name: &OsStr) -> io::Result<()> {
    match Directory::open(dir) {
        Ok(dir) => dir.remove(name),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

/// The attempt to which a log file belongs: `3.log` or, after rotation, `3.log.<time>`.
fn attempt_of(name: &OsStr) -> Option<u32> {
    let (attempt, rest) = name.to_str()?.split_once(".log")?;
    if rest.is_empty() || rest.starts_with('.') {
        attempt.parse().ok()
    } else {
        None
    }
}

/// Writes a small file that is bind-mounted into containers, creating its directory. The file is
/// overwritten in place, because a new inode would not appear in the mount.
pub fn write_text(path: &Path, text: &str) -> io::Result<()> {
    let (Some(dir), Some(name)) = (path.parent(), path.file_name()) else {
        return Err(io::ErrorKind::InvalidInput.into());
    };

    std::fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(dir)?;
    Directory::open(dir)?.write_file(name, text.as_bytes(), 0o644)
}

/// Reads up to `size_max` bytes of a file that a container has written. Empty if it is missing or
/// not a regular file.
pub fn read_start(path: &Path, size_max: usize) -> Vec<u8> {
    let read = || -> io::Result<Vec<u8>> {
        let (Some(dir), Some(name)) = (path.parent(), path.file_name()) else {
            return Ok(Vec::new());
        };

        let mut bytes = Vec::new();
        Directory::open(dir)?
            .open_file(name)?
            .take(size_max as u64)
            .read_to_end(&mut bytes)?;
        Ok(bytes)
    };
    read().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn removing_a_pod_deletes_only_its_files() {
        let dir = tempfile::tempdir().unwrap();
        let files = Files::new(dir.path().join("data"), dir.path().join("run"));
        let pod = |uid: &str| -> Pod {
            serde_json::from_value(
                json!({"metadata": {"name": "p", "namespace": "ns", "uid": uid}}),
            )
            .unwrap()
        };
        for uid in ["u1", "u2", "u3"] {
            std::fs::create_dir_all(files.volume_dir(uid, "kubernetes.io~empty-dir", "v")).unwrap();
            std::fs::create_dir_all(files.memory_volume_dir(uid, "secret")).unwrap();
            std::fs::create_dir_all(files.log(&pod(uid), "c", 0).parent().unwrap()).unwrap();
        }
        files.remove_volumes("u3").unwrap();
        assert!(
            !files
                .volume_dir("u3", "kubernetes.io~empty-dir", "v")
                .exists()
        );
        assert!(
            !files.memory_volume_dir("u3", "secret").exists() && files.log_dir(&pod("u3")).exists()
        );

        std::fs::create_dir_all(files.memory_volume_dir("u3", "secret")).unwrap();
        files.remove_pod(&pod("u1")).unwrap();
        files.remove_unknown("u2").unwrap();
        for uid in ["", ".", "..", "../pods", "u3/volumes"] {
            assert_invalid(files.remove_pod(&pod(uid)));
            assert_invalid(files.remove_unknown(uid));
            assert_invalid(files.remove_volumes(uid));
        }
        assert_eq!(files.known_pods(), ["u3"]);
        assert!(
            files.memory_volume_dir("u3", "secret").exists() && files.log_dir(&pod("u3")).exists()
        );
        assert!(
            !files.memory_volume_dir("u1", "secret").exists()
                && !files.log_dir(&pod("u2")).exists()
        );
    }

    #[test]
    fn a_directory_that_is_set_aside_frees_its_place_and_stays_known() {
        let dir = tempfile::tempdir().unwrap();
        let files = Files::new(dir.path().join("data"), dir.path().join("run"));
        std::fs::create_dir_all(files.volume_dir("u1", "plugin", "v")).unwrap();

        let name = files.set_aside("u1").unwrap();

        assert!(!files.pod_dir("u1").exists());
        assert_eq!(files.known_pods(), [name]);
        assert_invalid(files.set_aside("..").map(drop));
    }

    #[test]
    fn removing_a_persistent_volume_keeps_what_its_links_point_to() {
        let dir = tempfile::tempdir().unwrap();
        let files = Files::new(dir.path().join("data"), dir.path().join("run"));
        for name in ["pvc-1", "pvc-2"] {
            std::fs::create_dir_all(files.persistent_dir().join(name).join("a")).unwrap();
        }
        std::fs::write(dir.path().join("outside"), "kept").unwrap();
        std::os::unix::fs::symlink(dir.path(), files.persistent_dir().join("pvc-1/a/link"))
            .unwrap();
        files.remove_persistent("pvc-1").unwrap();
        files.remove_persistent("pvc-1").unwrap();
        for name in ["", ".", "..", "../pods", "pvc-2/a", "/"] {
            assert_invalid(files.remove_persistent(name));
        }

        assert_eq!(
            std::fs::read_to_string(dir.path().join("outside")).unwrap(),
            "kept"
        );
        assert!(
            files.persistent_dir().join("pvc-2/a").exists()
                && !files.persistent_dir().join("pvc-1").exists()
        );
    }

    #[test]
    fn old_logs_are_pruned_with_their_rotated_files() {
        let dir = tempfile::tempdir().unwrap();
        let files = Files::new(dir.path().join("data"), dir.path().join("run"));
        let pod: Pod = serde_json::from_value(
            json!({"metadata": {"name": "p", "namespace": "ns", "uid": "u"}}),
        )
        .unwrap();
        let logs = files.log_dir(&pod).join("c");
        std::fs::create_dir_all(&logs).unwrap();
        for name in [
            "0.log",
            "0.log.20260101-000000.000000000",
            "1.log",
            "1.log.20260102-000000.000000000",
            "2.log",
        ] {
            std::fs::write(logs.join(name), "").unwrap();
        }
        assert_eq!(files.newest_attempt(&pod, "c"), Some(2));

        files.prune_logs(&pod, "c", 2);
        let mut names = Directory::open(&logs).unwrap().names().unwrap();
        names.sort();
        assert_eq!(names, ["1.log", "1.log.20260102-000000.000000000", "2.log"]);
    }

    #[test]
    fn only_the_start_of_a_regular_file_is_read() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("message");
        std::fs::File::create(&path)
            .unwrap()
            .set_len(1 << 40)
            .unwrap();
        assert_eq!(read_start(&path, 4096).len(), 4096, "the file is larger");

        std::fs::rename(&path, dir.path().join("target")).unwrap();
        std::os::unix::fs::symlink("target", &path).unwrap();
        assert!(read_start(&path, 4096).is_empty());

        let error = write_text(&path, "x").unwrap_err();
        assert_eq!(error.raw_os_error(), Some(libc::ELOOP));
        std::fs::remove_file(&path).unwrap();
        rustix::fs::mknodat(
            rustix::fs::CWD,
            &path,
            rustix::fs::FileType::Fifo,
            rustix::fs::Mode::RWXU,
            0,
        )
        .unwrap();
        assert!(read_start(&path, 4096).is_empty());
    }

    #[track_caller]
    fn assert_invalid(result: io::Result<()>) {
        assert_eq!(result.unwrap_err().kind(), io::ErrorKind::InvalidInput);
    }
}
