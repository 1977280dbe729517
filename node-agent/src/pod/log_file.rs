//! Reads container logs in CRI format and converts them to the output of `kubectl logs`.
//!
//! A line is `<RFC 3339 time> <stdout|stderr> <F|P> <text>`. The tag `P` marks a partial line,
//! which the next one continues. The functions here block; [`stream`] calls them for a client.

mod stream;

use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::Path;

use k8s_openapi::jiff::Timestamp;

pub(crate) use self::stream::{Instance, read};
use crate::io::directory::Directory;
use crate::io::files::Files;
use crate::limits::{LOG_CHUNK_BYTES, LOG_LINE_BYTES_MAX};

/// The supported options of `kubectl logs`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct LogOptions {
    pub follow: bool,
    pub tail_lines: Option<u64>,
    pub since: Option<Timestamp>,
    pub timestamps: bool,
    pub limit_bytes: Option<u64>,
}

/// Converts CRI lines to text according to the options, except `tail_lines`: see [`start_of_tail`].
#[derive(Debug)]
pub(crate) struct Filter {
    options: LogOptions,
    /// An incomplete line of the file.
    carry: Vec<u8>,
    /// Whether the next CRI line starts a line of output.
    is_line_start: bool,
    bytes_left: u64,
}

impl Filter {
    pub(crate) fn new(options: LogOptions) -> Self {
        let bytes_left = options.limit_bytes.unwrap_or(u64::MAX);
        Self {
            options,
            carry: Vec::new(),
            is_line_start: true,
            bytes_left,
        }
    }

    /// Whether `limit_bytes` is reached.
    pub(crate) fn is_done(&self) -> bool {
        self.bytes_left == 0
    }

    pub(crate) fn feed(&mut self, bytes: &[u8]) -> Vec<u8> {
        let mut out = Vec::with_capacity(bytes.len());
        self.carry.extend_from_slice(bytes);
        let buffer = std::mem::take(&mut self.carry);
        let mut rest = buffer.as_slice();
        while let Some(end) = rest.iter().position(|byte| *byte == b'\n') {
            self.line(&rest[..end], &mut out);
            rest = &rest[end + 1..];
        }

        // Bounds the memory for a file without newlines.
        if rest.len() > LOG_LINE_BYTES_MAX {
            self.line(rest, &mut out);
            rest = &[];
        }
        self.carry = rest.to_vec();

        out.truncate(usize::try_from(self.bytes_left).unwrap_or(usize::MAX));
        self.bytes_left -= out.len() as u64;
        out
    }

    fn line(&mut self, line: &[u8], out: &mut Vec<u8>) {
        let Some(line) = Line::parse(line) else {
            // Not in CRI format, e.g. because it is corrupt. Passed on unchanged.
            out.extend_from_slice(line);
            out.push(b'\n');
            return;
        };

        let is_old = self.options.since.is_some_and(|since| {
            line.time
                .parse::<Timestamp>()
                .is_ok_and(|time| time < since)
        });
        if !is_old {
            if self.options.timestamps && self.is_line_start {
                out.extend_from_slice(line.time.as_bytes());
                out.push(b' ');
            }
            out.extend_from_slice(line.text);
            if line.is_full {
                out.push(b'\n');
            }
        }
        self.is_line_start = line.is_full;
    }
}

struct Line<'a> {
    time: &'a str,
    is_full: bool,
    text: &'a [u8],
}

impl<'a> Line<'a> {
    fn parse(line: &'a [u8]) -> Option<Self> {
        let mut parts = line.splitn(4, |byte| *byte == b' ');
        let time = parts.next()?;
        let stream = parts.next()?;
        let tag = parts.next()?;
        let is_known = matches!(stream, b"stdout" | b"stderr");
        let is_full = tag == b"F";
        if !is_known || !(is_full || tag == b"P") {
            return None;
        }

        Some(Self {
            time: std::str::from_utf8(time).ok()?,
            is_full,
            text: parts.next().unwrap_or_default(),
        })
    }
}

/// The offset of the last `lines` lines of a file.
fn start_of_tail(file: &mut File, lines: u64) -> io::Result<u64> {
    let size = file.metadata()?.len();
    if lines == 0 {
        return Ok(size);
    }

    let mut buffer = vec![0; LOG_CHUNK_BYTES];
    let mut end = size;
    let mut seen = 0;
    while end > 0 {
        let start = end.saturating_sub(buffer.len() as u64);
        let chunk = &mut buffer[..usize::try_from(end - start).unwrap_or(usize::MAX)];
        file.seek(SeekFrom::Start(start))?;
        file.read_exact(chunk)?;

        for (at, _) in chunk
            .iter()
            .enumerate()
            .rev()
            .filter(|(_, byte)| **byte == b'\n')
        {
            let next = start + at as u64 + 1;
            // No line follows the last newline.
            if next < size {
                seen += 1;
                if seen == lines {
                    return Ok(next);
                }
            }
        }
        end = start;
    }
    Ok(0)
}

/// Opens a log without following symlinks, with which `kubectl logs` would read any file of the
/// node.
fn open(path: &Path) -> io::Result<File> {
    let (logs, path) = Files::split_log_path(path);
    Directory::open(logs)?.open_file(path)
}

/// Reads about the last `bytes_max` bytes of a log's text. Empty if there is no log.
pub(crate) fn tail_text(path: &Path, bytes_max: usize) -> String {
    let read = || -> io::Result<String> {
        let mut file = open(path)?;
        // The file is larger than its text by about 45 bytes per line, at worst with lines of one
        // character.
        let wanted = (bytes_max as u64) * 32;
        let start = file.metadata()?.len().saturating_sub(wanted);
        file.seek(SeekFrom::Start(start))?;
        let mut bytes = Vec::new();
        file.take(wanted).read_to_end(&mut bytes)?;

        // The first line may be cut off.
        let first = if start == 0 {
            0
        } else {
            bytes
                .iter()
                .position(|byte| *byte == b'\n')
                .map_or(bytes.len(), |at| at + 1)
        };
        Ok(
            String::from_utf8_lossy(&Filter::new(LogOptions::default()).feed(&bytes[first..]))
                .into_owned(),
        )
    };
    read().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    const LOG: &str = concat!(
        "2026-01-01T00:00:00.1Z stdout F one\n",
        "2026-01-01T00:00:01.1Z stderr P tw\n",
        "2026-01-01T00:00:01.2Z stderr F o\n",
        "2026-01-01T00:00:02.1Z stdout F \n",
        "2026-01-01T00:00:03.1Z stdout F three\n",
    );

    fn filtered(options: LogOptions) -> String {
        let mut filter = Filter::new(options);
        // In chunks that split lines.
        let out: Vec<u8> = LOG
            .as_bytes()
            .chunks(7)
            .flat_map(|piece| filter.feed(piece))
            .collect();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn timestamps_are_removed_and_partial_lines_joined() {
        assert_eq!(filtered(LogOptions::default()), "one\ntwo\n\nthree\n");
        assert_eq!(
            filtered(LogOptions {
                limit_bytes: Some(6),
                ..LogOptions::default()
            }),
            "one\ntw"
        );

        let since = Some("2026-01-01T00:00:02Z".parse().unwrap());
        assert_eq!(
            filtered(LogOptions {
                since,
                ..LogOptions::default()
            }),
            "\nthree\n"
        );

        let stamped = filtered(LogOptions {
            timestamps: true,
            ..LogOptions::default()
        });
        assert!(
            stamped.starts_with("2026-01-01T00:00:00.1Z one\n2026-01-01T00:00:01.1Z two\n"),
            "{stamped}"
        );
    }

    #[test]
    fn the_tail_starts_at_a_line() {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(b"a\nbb\nccc\n").unwrap();
        let starts: Vec<u64> = [0, 1, 2, 3, 9]
            .into_iter()
            .map(|lines| start_of_tail(&mut file, lines).unwrap())
            .collect();
        assert_eq!(starts, [9, 5, 2, 0, 0]);
        file.write_all(b"d").unwrap();
        assert_eq!(start_of_tail(&mut file, 1).unwrap(), 9);
    }

    #[test]
    fn symlinks_are_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("ns_p_u/c/0.log");
        std::fs::create_dir_all(log.parent().unwrap()).unwrap();
        std::fs::write(&log, "t stdout F mine\n").unwrap();
        std::fs::write(dir.path().join("0.log"), "t stdout F secret\n").unwrap();
        assert_eq!(tail_text(&log, 100), "mine\n");
        std::fs::remove_file(&log).unwrap();
        std::os::unix::fs::symlink("../../0.log", &log).unwrap();
        assert_eq!(tail_text(&log, 100), "");
        std::fs::remove_dir_all(log.parent().unwrap()).unwrap();
        std::os::unix::fs::symlink(dir.path(), log.parent().unwrap()).unwrap();
        assert_eq!(tail_text(&log, 100), "", "nor a symlink to a directory");
    }
}
