//! Reads tar archives as Go's `archive/tar` does, because an image is valid if containerd and
//! Docker can read it.
//!
//! The `tar` crate differs: it splits PAX records at newlines, which file capabilities and ACLs
//! contain, rejects blank numbers and an unpadded end, and knows no sparse files in PAX format.
//! Headers are held in memory, within [`LAYER_HEADER_BYTES_MAX`] for each file.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, Read};
use std::ops::Range;

use tar::EntryType;

use super::metadata::PAX_XATTR_PREFIX;
use crate::image::limits::LAYER_HEADER_BYTES_MAX;

const BLOCK: usize = 512;

// Fields of a header block.
const NAME: Range<usize> = 0..100;
const MODE: Range<usize> = 100..108;
const UID: Range<usize> = 108..116;
const GID: Range<usize> = 116..124;
const SIZE: Range<usize> = 124..136;
const MODIFIED: Range<usize> = 136..148;
const CHECKSUM: Range<usize> = 148..156;
const KIND: usize = 156;
const LINK: Range<usize> = 157..257;
const MAGIC: Range<usize> = 257..263;
const PREFIX: Range<usize> = 345..500;
/// GNU's sparse files: pairs of offset and length, then a byte that says whether a block with more
/// follows.
const SPARSE_MAP: Range<usize> = 386..483;
const SPARSE_MAP_CONTINUED: Range<usize> = 0..505;
const SPARSE_SIZE: Range<usize> = 483..495;

/// A file's header with all its extensions applied.
#[derive(Debug)]
pub(in crate::image) struct Entry {
    pub kind: EntryType,
    pub path: Vec<u8>,
    pub link: Vec<u8>,
    pub mode: u32,
    pub uid: i64,
    pub gid: i64,
    /// Seconds and nanoseconds. As in containerd, never before 1970.
    pub modified: (i64, i64),
    /// The size, with the holes of a sparse file.
    pub size: u64,
    pub xattrs: Vec<(String, Vec<u8>)>,
}

/// Reading yields the contents of the latest entry.
pub(in crate::image) struct Reader<R> {
    /// Limited to the entry's data that is still unread.
    source: io::Take<R>,
    padding: u64,
    /// The parts of the file that are not holes, from `position` on.
    extents: VecDeque<Range<u64>>,
    position: u64,
    size: u64,
    header_bytes_left: u64,
}

/// PAX records, and the long names of GNU under the same keys.
type Records = BTreeMap<String, Vec<u8>>;

impl<R: Read> Reader<R> {
    pub(in crate::image) fn new(source: R) -> Self {
        Self {
            source: source.take(0),
            padding: 0,
            extents: VecDeque::new(),
            position: 0,
            size: 0,
            header_bytes_left: 0,
        }
    }

    /// Skips what is left of the previous entry.
    pub(in crate::image) fn next_entry(&mut self) -> io::Result<Option<Entry>> {
        self.header_bytes_left = LAYER_HEADER_BYTES_MAX;
        let mut records = Records::new();
        let mut long_names = Records::new();
        while let Some(block) = self.header()? {
            let key = match block[KIND] {
                b'x' | b'g' => None,
                b'L' => Some("path"),
                b'K' => Some("linkpath"),
                _ => {
                    // GNU's long names override PAX records.
                    records.append(&mut long_names);
                    return self.entry(&block, records).map(Some);
                }
            };

            let size = unsigned(number(&block[SIZE])?)?;
            self.begin_data(size);
            let data = self.header_bytes(size)?;
            match key {
                Some(key) => _ = long_names.insert(key.to_owned(), text(&data).to_vec()),
                None if block[KIND] == b'x' => {
                    records = parse_records(&data).ok_or_else(|| invalid("PAX record"))?
                }
                // Global records are ignored.
                None => self.header_bytes_left = LAYER_HEADER_BYTES_MAX,
            }
        }
        Ok(None)
    }

    /// `None` at the end. Some tools write neither the last file's padding nor the empty blocks.
    fn header(&mut self) -> io::Result<Option<Vec<u8>>> {
        // Skips what the caller has not read of the previous entry, then its padding.
        io::copy(&mut self.source, &mut io::sink())?;
        if self.source.limit() > 0 {
            return Err(truncated());
        }
        self.source.set_limit(self.padding);
        io::copy(&mut self.source, &mut io::sink())?;

        self.source.set_limit(BLOCK as u64);
        let block = self.header_bytes_up_to(BLOCK as u64)?;
        if block.iter().all(|byte| *byte == 0) {
            return Ok(None);
        }
        if block.len() < BLOCK {
            return Err(io::Error::other(
                "not a tar archive, or a truncated one: failed to read entire block",
            ));
        }

        // Old programs summed signed bytes.
        let summed = || {
            block
                .iter()
                .enumerate()
                .map(|(at, byte)| if CHECKSUM.contains(&at) { b' ' } else { *byte })
        };
        let sums: [i64; 2] = [
            summed().map(i64::from).sum(),
            summed().map(|byte| i64::from(byte.cast_signed())).sum(),
        ];
        if !number(&block[CHECKSUM]).is_ok_and(|checksum| sums.contains(&checksum)) {
            return Err(io::Error::other(
                "not a tar archive, or a corrupt one: header checksum mismatch",
            ));
        }
        Ok(Some(block))
    }

    fn begin_data(&mut self, size: u64) {
        self.source.set_limit(size);
        self.padding = size.wrapping_neg() % BLOCK as u64;
    }

    fn header_bytes_up_to(&mut self, count: u64) -> io::Result<Vec<u8>> {
        let left = self.header_bytes_left.checked_sub(count);
        self.header_bytes_left =
            left.ok_or_else(|| io::Error::other("the header of a file is too large"))?;
        let mut bytes = Vec::with_capacity(BLOCK);
        self.source.by_ref().take(count).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    fn header_bytes(&mut self, count: u64) -> io::Result<Vec<u8>> {
        Some(self.header_bytes_up_to(count)?)
            .filter(|bytes| bytes.len() as u64 == count)
            .ok_or_else(truncated)
    }

    fn entry(&mut self, block: &[u8], records: Records) -> io::Result<Entry> {
        let record = |key: &str| lookup(&records, key);
        let field = |key: &str, range: Range<usize>| {
            record(key).map_or_else(|| number(&block[range]), decimal)
        };

        let path = record("GNU.sparse.name")
            .or(record("path"))
            .map_or_else(|| short_path(block), <[u8]>::to_vec);
        // Before POSIX, a final slash marked a directory.
        let kind = if block[KIND] == 0 && path.ends_with(b"/") {
            EntryType::Directory
        } else {
            EntryType::new(block[KIND])
        };

        // Links, devices, directories and FIFOs have no data, whatever their size says.
        let has_data = !(b'1'..=b'6').contains(&kind.as_byte());
        let stored = if has_data {
            unsigned(field("size", SIZE)?)?
        } else {
            0
        };
        let (size, map) = self.layout(block, &records, stored)?;
        self.extents = extents(&map, size, self.source.limit())
            .ok_or_else(|| invalid("map of a sparse file"))?;
        self.position = 0;
        self.size = size;

        let modified = record("mtime").map_or_else(
            || number(&block[MODIFIED]).map(|seconds| (seconds, 0)),
            time,
        )?;
        let xattr = |(key, value): (&String, &Vec<u8>)| {
            Some((
                key.strip_prefix(PAX_XATTR_PREFIX)?.to_owned(),
                value.clone(),
            ))
        };
        Ok(Entry {
            kind,
            path,
            link: record("linkpath").unwrap_or(text(&block[LINK])).to_vec(),
            mode: (number(&block[MODE])? & 0o7777) as u32,
            uid: field("uid", UID)?,
            gid: field("gid", GID)?,
            modified: modified.max((0, 0)),
            size,
            xattrs: records.iter().filter_map(xattr).collect(),
        })
    }

    /// Advances to the file's data. Returns its size, and the offset and length of each part that
    /// is stored.
    fn layout(
        &mut self,
        block: &[u8],
        records: &Records,
        stored: u64,
    ) -> io::Result<(u64, Vec<u64>)> {
        // The old GNU format has the sparse map in the header. PAX 0.x has it in records, and PAX
        // 1.0 before the data.
        if block[KIND] == b'S' {
            let map = self.gnu_sparse_map(block)?;
            self.begin_data(stored);
            return Ok((unsigned(number(&block[SPARSE_SIZE])?)?, map));
        }

        self.begin_data(stored);
        let record = |key: &str| lookup(records, &format!("GNU.sparse.{key}"));
        let map = match (record("major"), record("minor"), record("map")) {
            (None, None, None) => return Ok((stored, vec![0, stored])),
            (None | Some(b"0"), _, map) => decimals(map.unwrap_or_default())?,
            (Some(b"1"), Some(b"0"), _) => self.leading_sparse_map()?,
            _ => return Err(io::Error::other("a sparse file in an unknown format")),
        };

        let size = record("size")
            .or(record("realsize"))
            .ok_or_else(|| invalid("size of a sparse file"))?;
        Ok((unsigned(decimal(size)?)?, map))
    }

    fn gnu_sparse_map(&mut self, block: &[u8]) -> io::Result<Vec<u64>> {
        let mut map = Vec::new();
        let mut part = block[SPARSE_MAP].to_vec();
        loop {
            let (pairs, _) = part.as_chunks::<24>();
            for field in pairs
                .iter()
                .take_while(|pair| pair[0] != 0)
                .flat_map(|pair| pair.chunks(12))
            {
                map.push(unsigned(number(field)?)?);
            }

            if part.last() == Some(&0) {
                return Ok(map);
            }
            self.source.set_limit(BLOCK as u64);
            part = self.header_bytes(BLOCK as u64)?[SPARSE_MAP_CONTINUED].to_vec();
        }
    }

    /// In format 1.0, the data begins with lines: the number of parts, then their offsets and
    /// lengths.
    fn leading_sparse_map(&mut self) -> io::Result<Vec<u64>> {
        let mut map = Vec::<u64>::new();
        let mut line = Vec::new();
        loop {
            for byte in self.header_bytes(BLOCK as u64)? {
                if byte != b'\n' {
                    line.push(byte);
                    continue;
                }
                map.push(unsigned(decimal(&std::mem::take(&mut line))?)?);
                if map.len() as u64 > map[0].saturating_mul(2) {
                    return Ok(map.split_off(1));
                }
            }
        }
    }
}

impl<R: Read> Read for Reader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        // After the last extent, the rest of the file is a hole.
        let next = self
            .extents
            .front()
            .cloned()
            .unwrap_or(self.size..self.size);
        let is_hole = self.position < next.start;
        let left = if is_hole { next.start } else { next.end } - self.position;
        let mut count = usize::try_from(left).map_or(buffer.len(), |left| left.min(buffer.len()));

        if is_hole {
            buffer[..count].fill(0);
        } else if count > 0 {
            count = Some(self.source.read(&mut buffer[..count])?)
                .filter(|read| *read > 0)
                .ok_or_else(truncated)?;
        }

        self.position += count as u64;
        if self.position == next.end {
            self.extents.pop_front();
        }
        Ok(count)
    }
}

/// `None` unless the parts are in order, within the file, and together as long as the stored data.
fn extents(map: &[u64], size: u64, stored: u64) -> Option<VecDeque<Range<u64>>> {
    let mut extents = VecDeque::new();
    let mut end = 0;
    let mut total = 0;
    for pair in map.chunks(2) {
        let &[offset, length] = pair else { return None };
        end = offset
            .checked_add(length)
            .filter(|next| offset >= end && *next <= size)?;
        total += length;
        extents.extend((length > 0).then_some(offset..end));
    }
    (total == stored).then_some(extents)
}

/// Each record is `<length> <key>=<value>\n`, where the length counts all of it and the value may
/// be any bytes.
fn parse_records(mut data: &[u8]) -> Option<Records> {
    let mut records = Records::new();
    while !data.is_empty() {
        let space = data.iter().position(|byte| *byte == b' ')?;
        let (record, rest) =
            data.split_at_checked(usize::try_from(decimal(&data[..space]).ok()?).ok()?)?;
        let record = record.get(space + 1..)?.strip_suffix(b"\n")?;
        let (key, value) = record.split_at(record.iter().position(|byte| *byte == b'=')?);

        if let b"GNU.sparse.offset" | b"GNU.sparse.numbytes" = key {
            // Format 0.0 repeats these keys for what 0.1 has in one list.
            records
                .entry("GNU.sparse.map".to_owned())
                .or_default()
                .extend(value[1..].iter().chain(b","));
        } else {
            records.insert(
                String::from_utf8_lossy(key).into_owned(),
                value[1..].to_vec(),
            );
        }
        data = rest;
    }
    Some(records)
}

/// An empty record leaves the header's field in effect.
fn lookup<'a>(records: &'a Records, key: &str) -> Option<&'a [u8]> {
    records
        .get(key)
        .map(Vec::as_slice)
        .filter(|value| !value.is_empty())
}

fn short_path(block: &[u8]) -> Vec<u8> {
    let prefix = text(&block[PREFIX]);
    let name = text(&block[NAME]);
    // GNU's headers have two times there. But Go before 1.8 wrote a prefix into them too.
    let has_times = || {
        block[PREFIX]
            .chunks(12)
            .take(2)
            .all(|field| number(field).is_ok())
    };
    let has_prefix = match &block[MAGIC] {
        b"ustar\0" => true,
        b"ustar " => !has_times() && prefix.is_ascii(),
        _ => false,
    };

    if has_prefix && !prefix.is_empty() {
        [prefix, b"/", name].concat()
    } else {
        name.to_vec()
    }
}

fn text(field: &[u8]) -> &[u8] {
    field.split(|byte| *byte == 0).next().unwrap_or_default()
}

/// Octal digits between spaces and NULs, or big-endian two's complement if the highest bit is set.
/// Blank is 0.
fn number(field: &[u8]) -> io::Result<i64> {
    if let [first @ 0x80..=0xff, rest @ ..] = field {
        // Drop the marker bit, and extend the sign from the next one.
        let top = i128::from((first << 1).cast_signed() >> 1);
        let value = rest
            .iter()
            .fold(top, |value, byte| value << 8 | i128::from(*byte));
        return i64::try_from(value).map_err(|_| invalid("number"));
    }

    let mut digits = field
        .iter()
        .skip_while(|byte| b" \0".contains(byte))
        .take_while(|byte| !b" \0".contains(byte));
    let add = |value: i64, digit: &u8| Some(value * 8 + i64::from(char::from(*digit).to_digit(8)?));
    digits.try_fold(0, add).ok_or_else(|| invalid("number"))
}

fn decimal(digits: &[u8]) -> io::Result<i64> {
    str::from_utf8(digits)
        .ok()
        .and_then(|digits| digits.parse().ok())
        .ok_or_else(|| invalid("number"))
}

fn decimals(list: &[u8]) -> io::Result<Vec<u64>> {
    let each = list
        .split(|byte| *byte == b',')
        .filter(|digits| !digits.is_empty());
    each.map(|digits| unsigned(decimal(digits)?)).collect()
}

/// Seconds with an optional fraction.
fn time(value: &[u8]) -> io::Result<(i64, i64)> {
    let mut parts = value.splitn(2, |byte| *byte == b'.');
    let seconds = parts.next().unwrap_or_default();
    let fraction = parts.next().unwrap_or_default();
    let nanoseconds: Vec<_> = fraction
        .iter()
        .chain(b"000000000")
        .take(9)
        .copied()
        .collect();
    Ok((decimal(seconds)?, decimal(&nanoseconds)?.max(0)))
}

fn unsigned(value: i64) -> io::Result<u64> {
    u64::try_from(value).map_err(|_| invalid("size"))
}

fn invalid(what: &str) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("invalid {what} in a tar header"),
    )
}

fn truncated() -> io::Error {
    io::Error::new(io::ErrorKind::UnexpectedEof, "the archive is truncated")
}

#[cfg(test)]
mod tests;
