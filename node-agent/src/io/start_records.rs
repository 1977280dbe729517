//! Durable records of the starts of containers that must not run twice.
//!
//! A reboot empties the runtime's journal, and the API may not have heard of a start. A record is
//! the file `<data>/pods/<uid>/<container>.started`, with the attempt and the container's id.

#![allow(clippy::disallowed_methods)]

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use super::directory::Directory;
use super::files::write_text;

const SUFFIX: &str = ".started";
const SIZE_MAX: u64 = 256;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StartRecord {
    pub container: String,
    pub attempt: u32,
    pub container_id: String,
}

impl StartRecord {
    /// Writes in place, since a rename would cost the start a second commit of the file system's
    /// journal. A torn record counts as none, which is right: its container has not started.
    pub(crate) fn write(&self, pod_dir: &Path) -> io::Result<()> {
        let name = self.file_name();
        let text = format!("{} {}\n", self.attempt, self.container_id);
        write_text(&pod_dir.join(&name), &text)?;

        Directory::open(pod_dir)?.open_file(&name)?.sync_all()?;

        // The pod's directory is new too.
        for dir in pod_dir.ancestors().take(2) {
            File::open(dir)?.sync_all()?;
        }
        Ok(())
    }

    pub(crate) fn remove(&self, pod_dir: &Path) -> io::Result<()> {
        Directory::open(pod_dir)?.remove(self.file_name().as_ref())
    }

    /// `None` if the record is missing or torn.
    pub(crate) fn read(pod_dir: &Path, container: &str) -> io::Result<Option<Self>> {
        let name = format!("{container}{SUFFIX}");
        // Needs no descriptor, so a shortage of those fails no new pod.
        if !pod_dir.join(&name).try_exists()? {
            return Ok(None);
        }

        let mut bytes = Vec::new();
        let file = Directory::open(pod_dir)?.open_file(name)?;
        file.take(SIZE_MAX).read_to_end(&mut bytes)?;
        Ok(Self::parse(container, &bytes))
    }

    fn parse(container: &str, bytes: &[u8]) -> Option<Self> {
        let text = str::from_utf8(bytes).ok()?;
        let (attempt, container_id) = text.strip_suffix('\n')?.split_once(' ')?;

        Some(Self {
            container: container.to_owned(),
            attempt: attempt.parse().ok()?,
            container_id: container_id.to_owned(),
        })
    }

    fn file_name(&self) -> String {
        format!("{}{SUFFIX}", self.container)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_latest_whole_record_of_a_container_is_read() {
        let pods = tempfile::tempdir().unwrap();
        let dir = pods.path().join("uid");
        let record = |attempt| StartRecord {
            container: "job".to_owned(),
            attempt,
            container_id: format!("id{attempt}"),
        };
        let read = |container| StartRecord::read(&dir, container).unwrap();
        assert_eq!(read("job"), None);

        record(0).write(&dir).unwrap();
        record(1).write(&dir).unwrap();
        std::fs::write(dir.join("torn.started"), "0 i").unwrap();
        assert_eq!(read("job"), Some(record(1)));
        assert_eq!(read("torn"), None);

        record(1).remove(&dir).unwrap();
        assert_eq!(read("job"), None);
    }
}
