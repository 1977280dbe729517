//! Finds PEM blocks where Go's `encoding/pem` does.
//!
//! Go skips a malformed block. Here it is an error, so that the first block that we read is never
//! another one than kubectl shows to an approver.

use super::Malformed;

const BEGIN: &str = "-----BEGIN ";
const END: &str = "-----END ";
const DASHES: &str = "-----";

#[derive(Debug, PartialEq, Eq)]
pub struct Block {
    pub label: String,
    pub der: Vec<u8>,
}

/// Ignores the text around blocks, such as the description that `openssl -text` writes.
pub fn blocks(text: &[u8]) -> Vec<Result<Block, Malformed>> {
    let text = String::from_utf8_lossy(text);
    let mut blocks = Vec::new();
    let mut open: Option<(&str, String)> = None;

    for line in text.lines() {
        let line = line.trim_end_matches([' ', '\t']);

        if let Some(label) = line.strip_prefix(BEGIN) {
            if open.replace((label, String::new())).is_some() {
                blocks.push(Err(Malformed("PEM block")));
            }
        } else if let Some(end_label) = line.strip_prefix(END) {
            let block = open
                .take()
                .filter(|(label, _)| *label == end_label)
                .and_then(|(label, base64)| decode(label, &base64));
            blocks.push(block.ok_or(Malformed("PEM block")));
        } else if let Some((_, base64)) = &mut open {
            base64.extend(line.split([' ', '\t']));
        }
    }
    blocks
}

fn decode(label: &str, base64: &str) -> Option<Block> {
    // Go looks for the last BEGIN anywhere in a line.
    if label.contains(BEGIN) {
        return None;
    }
    let label = label.strip_suffix(DASHES)?;

    Some(Block {
        label: label.to_owned(),
        der: kontiki_encodings::bytes::decode(base64).ok()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Vec<Option<Vec<u8>>> {
        let blocks = blocks(text.as_bytes()).into_iter();
        blocks.map(|block| Some(block.ok()?.der)).collect()
    }

    #[test]
    fn descriptions_blanks_and_crlf_are_ignored() {
        let text = "About:\r\n-----BEGIN A----- \r\n YW\r\nJj\r\n-----END A-----\r\nmore";
        assert_eq!(read(text), [Some(b"abc".to_vec())]);
    }

    #[test]
    fn a_block_that_go_skips_is_an_error() {
        let second = "-----BEGIN A-----\nYWJj\n-----END A-----\n";
        for first in [
            "-----BEGIN A-----\neHl6\n-----END B-----\n",
            "-----BEGIN A-----\neHl6\n-----END A----- x\n",
            "-----BEGIN A-----\neHl6\n",
            " -----BEGIN A-----\neHl6\n-----END A-----\n",
        ] {
            let blocks = read(&format!("{first}{second}"));
            assert_eq!(blocks, [None, Some(b"abc".to_vec())], "{first}");
        }
    }
}
