//! The simulator's database: ordered maps, flushed as one checksummed file. A checkpoint is cut
//! into several, so that its transfer has parts.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use bytes::{Buf, BufMut, Bytes};
use parking_lot::Mutex;

use super::{Batch, Database, EngineOptions, FAMILIES, Family, Step};
use crate::io::disk::disk;
use crate::mvcc::record::Stamp;

const FILE: &str = "tables.sst";
const PART_BYTES_MIN: usize = 256;
const PARTS_MAX: usize = 8;

type Tables = [BTreeMap<Bytes, Bytes>; FAMILIES.len()];

pub(super) struct Memory {
    dir: PathBuf,
    write_buffer_bytes: usize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    tables: Tables,
    unflushed_bytes: usize,
    /// As in RocksDB, a failed flush fails all later writes.
    failure: Option<io::ErrorKind>,
}

impl Memory {
    pub(super) fn open(dir: &Path, options: EngineOptions) -> io::Result<Self> {
        if disk().stat(&dir.join(FILE)).is_err() && disk().stat(&part(dir, 0)).is_err() {
            disk().create_dir(dir)?;
            disk().replace(&dir.join(FILE), &encode(&Tables::default()))?;
        }
        let mut memory = Self::open_read_only(dir)?;
        memory.write_buffer_bytes = options.write_buffer_bytes;
        Ok(memory)
    }

    pub(super) fn open_read_only(dir: &Path) -> io::Result<Self> {
        let tables = decode(read(dir)?.into())?;
        Ok(Self {
            dir: dir.to_owned(),
            write_buffer_bytes: 0,
            state: Mutex::new(State {
                tables,
                ..State::default()
            }),
        })
    }
}

impl Database for Memory {
    fn write(&self, batch: &Batch) -> io::Result<()> {
        let mut state = self.state.lock();
        state
            .failure
            .map_or(Ok(()), |kind| Err(io::Error::from(kind)))?;

        for (family, key, value) in batch.writes() {
            let table = &mut state.tables[family as usize];
            match value {
                Some(value) => {
                    table.insert(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value))
                }
                None => table.remove(key),
            };
        }

        state.unflushed_bytes += batch.size_in_bytes();
        if state.unflushed_bytes > self.write_buffer_bytes {
            drop(state);
            // The next write reports a failure.
            let _ = self.flush();
        }
        Ok(())
    }

    fn may_stall(&self) -> bool {
        self.state.lock().unflushed_bytes > self.write_buffer_bytes / 8 * 7
    }

    fn flush(&self) -> io::Result<()> {
        let mut state = self.state.lock();
        if state.unflushed_bytes > 0 && state.failure.is_none() {
            state.failure = disk()
                .replace(&self.dir.join(FILE), &encode(&state.tables))
                .err()
                .map(|error| error.kind());
            state.unflushed_bytes = 0;
        }
        state.failure.map_or(Ok(()), |kind| Err(kind.into()))
    }

    fn checkpoint(&self, dir: &Path) -> io::Result<()> {
        if disk().stat(dir).is_ok() {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        self.flush()?;
        disk().create_dir(dir)?;

        let bytes = encode(&self.state.lock().tables);
        let part_bytes = bytes.len().div_ceil(PARTS_MAX).next_power_of_two();
        let mut parts = bytes.chunks(part_bytes.max(PART_BYTES_MIN)).enumerate();
        parts.try_for_each(|(number, bytes)| disk().replace(&part(dir, number), bytes))
    }

    fn get(&self, family: Family, key: &[u8]) -> io::Result<Option<Bytes>> {
        Ok(self.state.lock().tables[family as usize].get(key).cloned())
    }

    fn get_records(&self, stamps: &[Stamp]) -> io::Result<Option<Vec<Bytes>>> {
        stamps
            .iter()
            .map(|stamp| self.get(Family::Records, &stamp.to_bytes()))
            .collect()
    }

    fn scan(
        &self,
        family: Family,
        from: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]) -> Step,
    ) -> io::Result<()> {
        // A copy, because the visitor may use the database.
        let pairs: Vec<(Bytes, Bytes)> = self.state.lock().tables[family as usize]
            .range(Bytes::copy_from_slice(from)..)
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect();
        for (key, value) in pairs {
            if visit(&key, &value) == Step::Stop {
                break;
            }
        }
        Ok(())
    }

    /// A deletion leaves nothing to reclaim.
    fn compact(&self, _stop: &dyn Fn() -> bool) {}

    fn unflushed_bytes(&self) -> u64 {
        self.state.lock().unflushed_bytes as u64
    }

    fn checkpoint_bytes(&self) -> u64 {
        encode(&self.state.lock().tables).len() as u64
    }
}

impl Drop for Memory {
    fn drop(&mut self) {
        // As RocksDB does. It fails if the process was killed.
        let _ = self.flush();
    }
}

fn part(dir: &Path, number: usize) -> PathBuf {
    dir.join(format!("{number}.sst"))
}

/// The first flush supersedes the parts of a checkpoint.
fn read(dir: &Path) -> io::Result<Vec<u8>> {
    if disk().stat(&dir.join(FILE)).is_ok() {
        return disk().read(&dir.join(FILE));
    }

    let rest = (1..).map_while(|number| disk().read(&part(dir, number)).ok());
    let mut bytes = disk().read(&part(dir, 0))?;
    bytes.extend(rest.flatten());
    Ok(bytes)
}

fn encode(tables: &Tables) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (family, table) in tables.iter().enumerate() {
        for (key, value) in table {
            bytes.put_u8(family as u8);
            for field in [key, value] {
                bytes.put_u32(field.len() as u32);
                bytes.put_slice(field);
            }
        }
    }
    // Inverted, so that a file of zeros does not pass.
    bytes.put_u32(!crc32c::crc32c(&bytes));
    bytes
}

fn decode(mut bytes: Bytes) -> io::Result<Tables> {
    let checksum = bytes.split_off(bytes.len().saturating_sub(4));
    if checksum[..] != (!crc32c::crc32c(&bytes)).to_be_bytes() {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "checksum mismatch",
        ));
    }

    let mut tables = Tables::default();
    while bytes.has_remaining() {
        let family = usize::from(bytes.get_u8());
        let [key, value] = [(); 2].map(|()| {
            let length = bytes.get_u32() as usize;
            bytes.split_to(length)
        });
        tables[family].insert(key, value);
    }
    Ok(tables)
}
