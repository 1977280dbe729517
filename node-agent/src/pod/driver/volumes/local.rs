//! Gives a pod the directory of a `local` volume, and knows which pods have which.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use kontiki_rules::local_volumes::{Reference, Refusal, VolumeCopy};
use parking_lot::Mutex;

use super::{CLAIMS, SetUpError};
use crate::io::directory::Directory;
use crate::io::files::Files;
use crate::io::with_path;
use crate::volume::local::{LocalError, LocalVolumes};
use crate::volume::{disk, quota};

/// The uids of the pods that may run with a volume in a former data directory: those of the
/// previous agent, and those that got such a volume. A link alone says nothing, because it outlives
/// a reboot.
static MAY_RUN_ON_FORMER: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

pub(super) struct Request {
    pub pod_uid: String,
    /// As the PersistentVolume has it.
    pub path: PathBuf,
    pub reference: Option<Reference>,
    /// Whether the directory may be created.
    pub is_new: bool,
    pub limit_bytes: Option<u64>,
}

/// Returns the directory for the pod. Blocks.
pub(super) fn prepare(files: &Files, request: Request) -> Result<PathBuf, SetUpError> {
    let Request {
        pod_uid,
        path,
        reference,
        is_new,
        limit_bytes,
    } = request;
    let volumes = LocalVolumes::of(files);
    let is_own = |path: &Path| path.parent() == Some(&volumes.dir);

    let is_copy = |volume: &Reference| {
        volume.is_managed || (is_own(&path) && VolumeCopy::plain(volume.directory()).is_some())
    };
    let found = match reference.filter(is_copy) {
        Some(volume) => match volumes.open(&volume, is_new, &|it| is_mounted(files, it)) {
            Err(LocalError::Refused(Refusal::Missing(name))) => {
                return Err(SetUpError::NoDirectory(volumes.dir.join(name)));
            }
            opened => opened?,
        },
        // An administrator has chosen the path.
        None => match disk::make_persistent(&path, &volumes.dir, is_new) {
            Ok(()) if !is_own(&path) => return Ok(path),
            Ok(()) => path,
            Err(error) if error.kind() == ErrorKind::NotFound => {
                return Err(SetUpError::NoDirectory(path));
            }
            Err(error) => return Err(with_path(&path, error).into()),
        },
    };

    if is_own(&found) {
        quota::apply(&found, limit_bytes).map_err(SetUpError::Quota)?;
    } else {
        note_running(&pod_uid);
    }
    Ok(found)
}

/// Notes that the pod's containers may have mounted whatever its links point to.
pub(crate) fn note_running(pod_uid: &str) {
    MAY_RUN_ON_FORMER.lock().insert(pod_uid.to_owned());
}

/// Whether a pod may be running with this directory of a former data directory.
pub(crate) fn is_mounted(files: &Files, path: &Path) -> bool {
    let linking = pods_linking(files, |target| target == path);
    let running = MAY_RUN_ON_FORMER.lock();
    linking.iter().any(|uid| running.contains(uid))
}

/// The uids of the pods that have been given such a directory, and whose files are still there.
pub(crate) fn pods_linking(files: &Files, is_it: impl Fn(&Path) -> bool) -> Vec<String> {
    let has_link = |uid: &String| {
        Directory::open(&files.volume_dir(uid, CLAIMS, "")).is_ok_and(|links| {
            let mut names = links.names().into_iter().flatten();
            names.any(|name| links.read_link(&name).is_ok_and(|it| is_it(it.as_ref())))
        })
    };
    files.known_pods().into_iter().filter(has_link).collect()
}
