//! Header blocks: pairs of names and values in one zlib stream per direction.

use flate2::{Decompress, FlushDecompress, Status};

use super::SpdyError;
use super::dictionary::dictionary;
use crate::limits::SPDY_HEADERS_BYTES_MAX;

pub(crate) type Headers = Vec<(String, String)>;

/// Decompresses the header blocks of one connection.
///
/// flate2 has no dictionaries without C, so the dictionary is fed as an uncompressed block, which
/// has the same effect: later blocks can refer to it.
#[derive(Debug)]
pub(crate) struct HeaderReader {
    inflate: Decompress,
    started: bool,
}

/// The zlib header is two bytes, and four more identify the dictionary if this bit of the second is
/// set.
const HAS_DICTIONARY: u8 = 0x20;

impl Default for HeaderReader {
    fn default() -> Self {
        let mut inflate = Decompress::new(false);
        let dictionary = dictionary();
        let mut out = Vec::with_capacity(dictionary.len() + 1);
        let loaded = inflate.decompress_vec(&stored(&dictionary), &mut out, FlushDecompress::Sync);
        assert!(
            loaded.is_ok() && out == dictionary,
            "an uncompressed block is valid"
        );

        Self {
            inflate,
            started: false,
        }
    }
}

impl HeaderReader {
    pub(crate) fn read(&mut self, block: &[u8]) -> Result<Headers, SpdyError> {
        let block = if self.started {
            block
        } else {
            without_zlib_header(block)?
        };
        self.started = true;
        parse(&self.decompress(block)?).ok_or(SpdyError::Headers)
    }

    fn decompress(&mut self, mut block: &[u8]) -> Result<Vec<u8>, SpdyError> {
        let mut out = Vec::with_capacity(1024);
        loop {
            let before = (self.inflate.total_in(), out.len());
            let status = self
                .inflate
                .decompress_vec(block, &mut out, FlushDecompress::Sync);
            let read = usize::try_from(self.inflate.total_in() - before.0).unwrap_or(block.len());
            block = &block[read..];

            match status {
                // The output is full, so zlib may have more even if all input is read.
                Ok(Status::Ok | Status::BufError) if out.len() == out.capacity() => {
                    if out.len() >= SPDY_HEADERS_BYTES_MAX {
                        return Err(SpdyError::TooLarge);
                    }
                    out.reserve(out.len());
                }
                Ok(Status::Ok | Status::BufError) if block.is_empty() => return Ok(out),
                Ok(Status::Ok) if read > 0 || out.len() > before.1 => {}
                _ => return Err(SpdyError::Headers),
            }
        }
    }
}

fn without_zlib_header(block: &[u8]) -> Result<&[u8], SpdyError> {
    let length = match block {
        [_, flags, ..] if flags & HAS_DICTIONARY != 0 => 6,
        _ => 2,
    };
    block.get(length..).ok_or(SpdyError::Headers)
}

fn parse(mut text: &[u8]) -> Option<Headers> {
    let count = number(&mut text)?;
    let mut headers = Headers::new();
    for _ in 0..count {
        headers.push((string(&mut text)?, string(&mut text)?));
    }
    Some(headers)
}

fn number(text: &mut &[u8]) -> Option<u32> {
    let (number, rest) = text.split_first_chunk::<4>()?;
    *text = rest;
    Some(u32::from_be_bytes(*number))
}

fn string(text: &mut &[u8]) -> Option<String> {
    let length = usize::try_from(number(text)?).ok()?;
    let (string, rest) = text.split_at_checked(length)?;
    *text = rest;
    String::from_utf8(string.to_vec()).ok()
}

/// An uncompressed block of a deflate stream.
fn stored(data: &[u8]) -> Vec<u8> {
    let length = u16::try_from(data.len()).expect("shorter than 64 KiB");
    let mut block = vec![0];
    block.extend(length.to_le_bytes());
    block.extend((!length).to_le_bytes());
    block.extend(data);
    block
}

/// A block without headers. `is_first`: whether it starts the connection's zlib stream.
pub(crate) fn empty_block(is_first: bool) -> Vec<u8> {
    const ZLIB_HEADER: [u8; 2] = [0x78, 0x01];
    let start: &[u8] = if is_first { &ZLIB_HEADER } else { &[] };
    // Go's decoder returns data only after the empty block that ends each flush.
    [start, &stored(&0_u32.to_be_bytes()), &stored(&[])].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hex(text: &str) -> Vec<u8> {
        (0..text.len())
            .step_by(2)
            .map(|at| u8::from_str_radix(&text[at..at + 2], 16).unwrap())
            .collect()
    }

    /// Written by Go's zlib with the dictionary, one after the other.
    const GO_BLOCKS: &[(&str, &str)] = &[
        (
            "78f9e3c6a7c26260606004a7b392a2d4c45c6851c29a0a0a6800000000ffff",
            "error",
        ),
        ("c22e555c92929907000000ffff", "stdin"),
        ("c22ac5565c92925f5a02000000ffff", "stdout"),
        ("c22e57945a9c59950a000000ffff", "resize"),
    ];

    #[test]
    fn blocks_of_go_clients_are_read() {
        let mut reader = HeaderReader::default();
        for (block, expected) in GO_BLOCKS {
            assert_eq!(
                reader.read(&hex(block)).unwrap(),
                [("streamtype".to_owned(), (*expected).to_owned())]
            );
        }
    }

    #[test]
    fn bombs_and_garbage_are_refused() {
        let mut bomb = flate2::write::ZlibEncoder::new(Vec::new(), flate2::Compression::best());
        std::io::Write::write_all(&mut bomb, &vec![0; 10 * SPDY_HEADERS_BYTES_MAX]).unwrap();
        assert!(matches!(
            HeaderReader::default().read(&bomb.finish().unwrap()),
            Err(SpdyError::TooLarge)
        ));

        for garbage in [
            &[][..],
            &[0x78],
            &[0x78, 0x01, 0xff, 0xff, 0xff],
            &[0x78, 0x01, 0, 1, 0, 0xfe, 0xff, 9],
        ] {
            assert!(
                matches!(
                    HeaderReader::default().read(garbage),
                    Err(SpdyError::Headers)
                ),
                "{garbage:?}"
            );
        }
    }

    #[test]
    fn empty_blocks_are_valid() {
        let mut reader = HeaderReader::default();
        assert_eq!(reader.read(&empty_block(true)).unwrap(), []);
        assert_eq!(reader.read(&empty_block(false)).unwrap(), []);
    }
}
