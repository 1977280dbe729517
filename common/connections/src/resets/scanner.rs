//! Finds the types of the frames in one direction of a connection, and finds none in HTTP/1.
//!
//! It reads only the length and the type of each frame, so it is cheap enough for every client.

use crate::authority::PREFACE;

pub(crate) const HEADERS: u8 = 1;
pub(crate) const RST_STREAM: u8 = 3;
/// The flags and the stream ID, which follow a frame's length and type.
const HEAD_REST_SIZE: usize = 5;

#[derive(Debug)]
pub(crate) struct FrameScanner(Stage);

#[derive(Clone, Copy, Debug)]
enum Stage {
    /// What is still to come of a client's preface.
    Preface(&'static [u8]),
    /// A server has sent nothing yet.
    Silent,
    Http1,
    /// Within the three bytes of a frame's length, or before its type.
    Head {
        seen: usize,
        length: usize,
    },
    Skip(usize),
}

const NEXT_FRAME: Stage = Stage::Head { seen: 0, length: 0 };

impl FrameScanner {
    pub(crate) fn of_client() -> Self {
        Self(Stage::Preface(PREFACE))
    }

    pub(crate) fn of_server() -> Self {
        Self(Stage::Silent)
    }

    /// Takes the next bytes, and reports the type of each frame that begins in them.
    pub(crate) fn scan(&mut self, mut bytes: &[u8], mut found: impl FnMut(u8)) {
        while let Some(&byte) = bytes.first() {
            let (taken, next) = match self.0 {
                Stage::Http1 => break,
                Stage::Preface([]) | Stage::Skip(0) => (0, NEXT_FRAME),
                Stage::Preface([first, rest @ ..]) if *first == byte => (1, Stage::Preface(rest)),
                // The length of a short SETTINGS frame, where HTTP/1 has a letter.
                Stage::Silent if byte == 0 => (0, NEXT_FRAME),
                Stage::Preface(_) | Stage::Silent => (0, Stage::Http1),
                Stage::Head { seen: 3, length } => {
                    found(byte);
                    (1, Stage::Skip(HEAD_REST_SIZE + length))
                }
                Stage::Head { seen, length } => {
                    let head = Stage::Head {
                        seen: seen + 1,
                        length: (length << 8) | usize::from(byte),
                    };
                    (1, head)
                }
                Stage::Skip(left) => {
                    let taken = left.min(bytes.len());
                    (taken, Stage::Skip(left - taken))
                }
            };
            bytes = &bytes[taken..];
            self.0 = next;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RESET: &[u8] = b"\0\0\x04\x03\0\0\0\0\x01\0\0\0\x08";

    /// The count is the same however the bytes are split.
    #[track_caller]
    fn check(new: fn() -> FrameScanner, parts: &[&[u8]], expected: usize) {
        let bytes = parts.concat();
        for size in [1, 2, 7, bytes.len()] {
            let mut scanner = new();
            let mut resets = 0;
            for part in bytes.chunks(size) {
                scanner.scan(part, |kind| resets += usize::from(kind == RST_STREAM));
            }
            assert_eq!(resets, expected, "in parts of {size} bytes");
        }
    }

    #[test]
    fn resets_count_but_data_that_looks_like_them_does_not() {
        let data = [b"\0\x01\x04\0\0\0\0\0\x01", &RESET.repeat(20)[..]].concat();
        check(FrameScanner::of_client, &[PREFACE, RESET, &data, RESET], 2);
        check(FrameScanner::of_server, &[RESET, &data, RESET], 2);
    }

    #[test]
    fn http1_has_no_resets() {
        let request = b"PRI / HTTP/1.1\r\n\r\nSM\r\n\r\n";
        check(FrameScanner::of_client, &[request, RESET], 0);
        check(
            FrameScanner::of_server,
            &[b"HTTP/1.1 200\r\n\r\n", RESET],
            0,
        );
    }
}
