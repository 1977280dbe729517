//! Finds the bytes in URLs that nginx accepts and hyper refuses, so that they can be escaped before
//! hyper sees them.
//!
//! These are `<`, `>` and the backtick in a path, `"`, `<` and `>` in a query, and bytes that are
//! not ASCII. A body must never change, so the scanner follows the framing of HTTP/1. At anything
//! but the plainest framing it stops for good: it must not disagree with hyper about where a
//! request starts.

/// The start of a line that is kept. It is enough for the headers that delimit a body.
const LINE_KEPT: usize = 48;

#[derive(Debug, Default)]
pub(crate) struct Scanner {
    state: State,
    line: Vec<u8>,
    /// The framing of the request whose head is being read.
    framing: Option<State>,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum State {
    #[default]
    Method,
    Path,
    Query,
    Version,
    /// A header or a trailer is being read.
    Header,
    /// This many bytes of a body are left.
    Body(u64),
    ChunkSize,
    /// Including the line end after the data.
    Chunk(u64),
    Stopped,
}

impl Scanner {
    /// Takes the next bytes of a connection, and returns the positions of those to escape.
    pub(crate) fn scan(&mut self, input: &[u8]) -> Vec<usize> {
        let mut found = Vec::new();
        let mut at = 0;
        while let Some(&byte) = input.get(at) {
            let available = (input.len() - at) as u64;
            let (state, count) = match (self.state, byte) {
                (State::Stopped, _) => break,
                (State::Body(left), _) if left > available => {
                    (State::Body(left - available), available)
                }
                (State::Body(left), _) => (State::Method, left),
                (State::Chunk(left), _) if left > available => {
                    (State::Chunk(left - available), available)
                }
                (State::Chunk(left), _) => (State::ChunkSize, left),
                (State::Path, b'<' | b'>' | b'`' | 0x80..)
                | (State::Query, b'<' | b'>' | b'"' | 0x80..) => {
                    found.push(at);
                    (self.state, 1)
                }
                _ => (self.after(byte), 1),
            };
            self.state = state;
            at += count as usize;
        }
        found
    }

    fn after(&mut self, byte: u8) -> State {
        match (self.state, byte) {
            (State::Method, b'\r' | b'\n') => State::Method,
            (State::Method, b' ') | (State::Header | State::ChunkSize, b'\n') => {
                let state = if self.state == State::Method {
                    self.after_method()
                } else {
                    self.after_line()
                };
                self.line.clear();
                state
            }
            (State::Method | State::Header | State::ChunkSize, _) => {
                if self.line.len() < LINE_KEPT {
                    self.line.push(byte.to_ascii_lowercase());
                }
                self.state
            }
            (State::Path, b'?') => State::Query,
            (State::Path | State::Query, b' ') => State::Version,
            (State::Path | State::Query, b'\n') => State::Stopped,
            (State::Version, b'\n') => State::Header,
            _ => self.state,
        }
    }

    fn after_method(&self) -> State {
        // `PRI` starts HTTP/2.
        if matches!(&self.line[..], b"pri" | b"connect") {
            State::Stopped
        } else {
            State::Path
        }
    }

    fn after_line(&mut self) -> State {
        let line = self.line.strip_suffix(b"\r").unwrap_or(&self.line);
        let is_whole = self.line.len() < LINE_KEPT;

        if self.state == State::ChunkSize {
            return match number(line, 16) {
                _ if !is_whole => State::Stopped,
                // The last chunk is followed by trailers, which end like headers.
                Some(0) => State::Header,
                // The data is followed by CRLF.
                Some(size) => State::Chunk(size.saturating_add(2)),
                None => State::Stopped,
            };
        }

        if line.is_empty() {
            return self.framing.take().unwrap_or(State::Method);
        }

        let framing = if let Some(value) = line.strip_prefix(b"content-length:") {
            number(value.trim_ascii(), 10).map(State::Body)
        } else if let Some(value) = line.strip_prefix(b"transfer-encoding:") {
            (value.trim_ascii() == b"chunked").then_some(State::ChunkSize)
        } else if line.starts_with(b"upgrade:") {
            // What follows may no longer be HTTP.
            None
        } else {
            return State::Header;
        };

        // A second framing header makes the length of the body ambiguous.
        let is_plain = is_whole && framing.is_some() && self.framing.is_none();
        self.framing = framing;
        if is_plain {
            State::Header
        } else {
            State::Stopped
        }
    }
}

fn number(digits: &[u8], radix: u32) -> Option<u64> {
    u64::from_str_radix(
        str::from_utf8(digits)
            .ok()
            .filter(|text| !text.starts_with('+'))?,
        radix,
    )
    .ok()
}

/// `input` with the bytes at `positions` as `%XX`.
pub(crate) fn escape(input: &[u8], positions: &[usize]) -> Vec<u8> {
    let mut output = Vec::new();
    let mut start = 0;
    for &at in positions {
        output.extend_from_slice(&input[start..at]);
        output.extend_from_slice(percent_encoding::percent_encode_byte(input[at]).as_bytes());
        start = at + 1;
    }
    output.extend_from_slice(&input[start..]);
    output
}

#[cfg(test)]
mod tests {
    use super::*;

    /// In `text`, `«` is a `<` that must be escaped. Any other byte must stay, however the reads
    /// divide the text.
    #[track_caller]
    fn check(text: &str) {
        let text = text.replace('\n', "\r\n");
        let (input, expected) = (text.replace('«', "<"), text.replace('«', "%3C"));
        for size in 1..=input.len() {
            let mut scanner = Scanner::default();
            let pieces = input
                .as_bytes()
                .chunks(size)
                .flat_map(|piece| escape(piece, &scanner.scan(piece)));
            assert_eq!(
                String::from_utf8(pieces.collect()).unwrap(),
                expected,
                "in pieces of {size}"
            );
        }
    }

    #[test]
    fn only_urls_change() {
        check("GET /«\"?«` HTTP/1.1\nA: <\n\n\nGET /« HTTP/1.1\n\n");
        check("PUT /« HTTP/1.1\nContent-Length: 8\n\nGET /< xGET /« HTTP/1.1\n\n");
        check("PUT / HTTP/1.1\ncontent-length: 0\n\nGET /« HTTP/1.1\n\n");
        check(
            "PUT / HTTP/1.1\nTransfer-Encoding: chunked\n\nA\n\n\nGET /<\n0\nA: /<\n\nGET /« HTTP/1.1\n\n",
        );
    }

    #[test]
    fn nothing_changes_after_unusual_framing() {
        for head in [
            "PRI * HTTP/2.0",
            "GET /« HTTP/1.1\nUpgrade: websocket",
            "PUT / HTTP/1.1\nContent-Length: 0\nContent-Length: 0",
            "PUT / HTTP/1.1\nContent-Length: 0\nTransfer-Encoding: chunked",
            "PUT / HTTP/1.1\nTransfer-Encoding: gzip, chunked",
            "PUT / HTTP/1.1\nContent-Length: 0000000000000000000000000000000000000099",
            "PUT / HTTP/1.1\nTransfer-Encoding: chunked\n\n0;a=b",
        ] {
            check(&format!("{head}\n\nGET /< HTTP/1.1\n\nGET /< HTTP/1.1\n\n"));
        }
    }
}
