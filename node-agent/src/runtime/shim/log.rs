//! Writes a container's log in CRI format: `<time> stdout F text`.
//!
//! Formatting is pure and separate from the file. Lines longer than 16 KiB, and a last line without
//! a newline, are written with the tag `P` (partial). The shim writes synchronously, so a slow disk
//! applies back-pressure to the program instead of losing lines.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::time::SystemTime;

use k8s_openapi::jiff::Timestamp;

use crate::io::directory::Directory;
use crate::io::files::Files;
use crate::runtime::limits::LOG_LINE_SIZE_MAX;
use crate::runtime::plan::LogLimits;

/// The stream field of a log line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stream {
    Stdout,
    Stderr,
}

impl Stream {
    fn name(self) -> &'static str {
        match self {
            Self::Stdout => "stdout",
            Self::Stderr => "stderr",
        }
    }
}

/// Splits a stream into log lines.
#[derive(Debug)]
pub(super) struct LineSplitter {
    stream: Stream,
    /// The start of an incomplete line, shorter than [`LOG_LINE_SIZE_MAX`].
    pending: Vec<u8>,
}

impl LineSplitter {
    pub(super) fn new(stream: Stream) -> Self {
        Self {
            stream,
            pending: Vec::new(),
        }
    }

    /// Appends the lines completed by `bytes` to `out`.
    pub(super) fn push(&mut self, mut bytes: &[u8], time: SystemTime, out: &mut Vec<u8>) {
        while !bytes.is_empty() {
            let room = LOG_LINE_SIZE_MAX - self.pending.len();
            let window = &bytes[..bytes.len().min(room)];
            match window.iter().position(|byte| *byte == b'\n') {
                Some(end) => {
                    self.pending.extend_from_slice(&window[..end]);
                    self.flush(time, b'F', out);
                    bytes = &bytes[end + 1..];
                }
                None => {
                    self.pending.extend_from_slice(window);
                    bytes = &bytes[window.len()..];
                    if self.pending.len() == LOG_LINE_SIZE_MAX {
                        self.flush(time, b'P', out);
                    }
                }
            }
        }
    }

    /// Flushes a last line without a newline.
    pub(super) fn finish(&mut self, time: SystemTime, out: &mut Vec<u8>) {
        if !self.pending.is_empty() {
            self.flush(time, b'P', out);
        }
    }

    fn flush(&mut self, time: SystemTime, tag: u8, out: &mut Vec<u8>) {
        out.extend_from_slice(rfc3339_nano(time).as_bytes());
        out.push(b' ');
        out.extend_from_slice(self.stream.name().as_bytes());
        out.extend_from_slice(&[b' ', tag, b' ']);
        out.append(&mut self.pending);
        out.push(b'\n');
    }
}

/// The mode is a kubelet's, so that a log collector needs only the group 0.
const DIRECTORY_MODE: u32 = 0o755;
const FILE_MODE: u32 = 0o640;

/// The log file of a container instance and its rotated predecessors. They are accessed by name in
/// an open directory, because a pod that mounts the logs could replace any directory or file by a
/// symlink to one of the node.
#[derive(Debug)]
pub(super) struct LogFile {
    directory: Directory,
    name: OsString,
    limits: LogLimits,
    file: File,
    size: u64,
}

impl LogFile {
    pub(super) fn open(path: &Path, limits: LogLimits) -> io::Result<Self> {
        let (logs, path) = Files::split_log_path(path);
        let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
            return Err(io::ErrorKind::InvalidInput.into());
        };

        std::fs::DirBuilder::new().recursive(true).create(logs)?;
        let directory = Directory::open(logs)?.make(parent, DIRECTORY_MODE)?;
        let file = directory.append_to_file(name, FILE_MODE)?;
        let size = file.metadata()?.len();
        Ok(Self {
            directory,
            name: name.to_owned(),
            limits,
            file,
            size,
        })
    }

    /// Writes complete lines, after rotating a full file.
    pub(super) fn write(&mut self, lines: &[u8], time: SystemTime) -> io::Result<()> {
        if lines.is_empty() {
            return Ok(());
        }

        if self.size >= self.limits.file_size_max {
            self.rotate(time)?;
        }
        self.file.write_all(lines)?;
        self.size += lines.len() as u64;
        Ok(())
    }

    /// Renames `0.log` to `0.log.<time>` and deletes the oldest rotated files.
    fn rotate(&mut self, time: SystemTime) -> io::Result<()> {
        let mut rotated = self.name.clone();
        rotated.push(format!(".{}", rotation_stamp(time)));
        match self.directory.rename(&self.name, &rotated) {
            // It has been deleted, or the last rotation could not create it.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            result => result?,
        }
        self.file = self.directory.append_to_file(&self.name, FILE_MODE)?;
        self.size = 0;

        let mut old = self.directory.names()?;
        old.retain(|name| is_rotated(name, &self.name));
        old.sort();
        // The current file counts too.
        let keep = usize::try_from(self.limits.files_max.saturating_sub(1)).unwrap_or(usize::MAX);
        for name in &old[..old.len().saturating_sub(keep)] {
            self.directory.remove(name)?;
        }
        Ok(())
    }
}

/// Whether `name` is `<log>.<time>`.
fn is_rotated(name: &OsStr, log: &OsStr) -> bool {
    name.as_bytes()
        .strip_prefix(log.as_bytes())
        .is_some_and(|rest| rest.starts_with(b"."))
}

/// `2026-11-23T21:04:05.000000006Z`.
fn rfc3339_nano(time: SystemTime) -> String {
    format!("{:.9}", Timestamp::try_from(time).unwrap_or_default())
}

/// Sorts chronologically. Has nanoseconds because a busy container may rotate several times a
/// second.
fn rotation_stamp(time: SystemTime) -> String {
    rfc3339_nano(time)
        .replace(['-', ':', 'Z'], "")
        .replace('T', "-")
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    fn at(seconds: u64, nanos: u32) -> SystemTime {
        UNIX_EPOCH + Duration::new(seconds, nanos)
    }

    #[test]
    fn times_are_rfc3339_with_nanoseconds() {
        assert_eq!(rfc3339_nano(at(0, 5)), "1970-01-01T00:00:00.000000005Z");
        assert_eq!(rotation_stamp(at(61, 0)), "19700101-000101.000000000");
    }

    #[test]
    fn lines_are_assembled_across_reads() {
        let mut splitter = LineSplitter::new(Stream::Stdout);
        let mut out = Vec::new();
        splitter.push(b"hel", at(0, 0), &mut out);
        splitter.push(b"lo\n\nend", at(1, 0), &mut out);
        splitter.finish(at(2, 0), &mut out);
        let expected = "1970-01-01T00:00:01.000000000Z stdout F hello\n\
                        1970-01-01T00:00:01.000000000Z stdout F \n\
                        1970-01-01T00:00:02.000000000Z stdout P end\n";
        assert_eq!(String::from_utf8(out).unwrap(), expected);
    }

    #[test]
    fn a_long_line_is_split_into_partial_ones() {
        let mut splitter = LineSplitter::new(Stream::Stderr);
        let mut out = Vec::new();
        let mut line = vec![b'x'; LOG_LINE_SIZE_MAX + 1];
        line.push(b'\n');
        splitter.push(&line, at(0, 0), &mut out);
        let text = String::from_utf8(out).unwrap();
        let tags: Vec<&str> = text
            .lines()
            .map(|line| line.split(' ').nth(2).unwrap())
            .collect();
        assert_eq!(tags, ["P", "F"]);
        assert_eq!(text.lines().nth(1).unwrap().split(' ').nth(3), Some("x"));
    }

    /// A pod that mounts the log directory could otherwise redirect the shim's writes to any
    /// directory of the node.
    #[test]
    fn symlinks_on_the_way_to_a_log_are_not_followed() {
        let node = tempfile::tempdir().unwrap();
        let elsewhere = node.path().join("elsewhere");
        let logs = node.path().join("logs");
        std::fs::create_dir_all(logs.join("ns_p_u2")).unwrap();
        std::fs::create_dir(&elsewhere).unwrap();
        std::os::unix::fs::symlink(&elsewhere, logs.join("ns_p_u1")).unwrap();
        std::os::unix::fs::symlink(&elsewhere, logs.join("ns_p_u2/c")).unwrap();
        for path in ["ns_p_u1/c/0.log", "ns_p_u2/c/0.log"] {
            let log = LogFile::open(&logs.join(path), LogLimits::default());
            assert_eq!(log.unwrap_err().raw_os_error(), Some(libc::ELOOP), "{path}");
        }
        assert_eq!(std::fs::read_dir(&elsewhere).unwrap().count(), 0);
    }

    #[test]
    fn rotation_deletes_the_oldest_files() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("c/0.log");
        let mut log = LogFile::open(
            &path,
            LogLimits {
                file_size_max: 4,
                files_max: 3,
            },
        )
        .unwrap();
        for number in 0..6u64 {
            log.write(format!("line{number}\n").as_bytes(), at(number, 0))
                .unwrap();
        }
        let mut names: Vec<String> = std::fs::read_dir(path.parent().unwrap())
            .unwrap()
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();

        assert_eq!(
            names,
            [
                "0.log",
                "0.log.19700101-000004.000000000",
                "0.log.19700101-000005.000000000"
            ]
        );
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "line5\n");
    }

    #[test]
    fn a_deleted_log_is_back_after_the_next_rotation() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("pod/c/0.log");
        let limits = LogLimits {
            file_size_max: 4,
            files_max: 3,
        };
        let mut log = LogFile::open(&path, limits).unwrap();
        log.write(b"first\n", at(0, 0)).unwrap();

        std::fs::remove_file(&path).unwrap();
        log.write(b"second\n", at(1, 0)).unwrap();

        assert_eq!(std::fs::read_to_string(&path).unwrap(), "second\n");
    }
}
