//! One contract for RocksDB and for the simulator's database.

use super::memory::Memory;
use super::*;

const OPTIONS: EngineOptions = EngineOptions {
    block_cache_bytes: 1 << 20,
    write_buffer_bytes: 1 << 20,
};

type Open = fn(&Path) -> io::Result<Engine>;

fn for_both(test: impl Fn(Open, &Path)) {
    let memory: Open = |path| Ok(Engine::new(Memory::open(path, OPTIONS)?, path));
    let rocks: Open = |path| Engine::open(path, OPTIONS);
    for open in [rocks, memory] {
        test(open, tempfile::tempdir().unwrap().path());
    }
}

/// Puts `key` into two families.
fn put(engine: &Engine, key: &str) {
    let mut batch = Batch::default();
    batch.put(Family::Records, key.as_bytes(), b"record");
    batch.put(Family::Meta, key.as_bytes(), b"");
    engine.write(batch).unwrap();
}

fn keys(engine: &Engine, family: Family, from: &str) -> io::Result<String> {
    let mut keys = String::new();
    engine.scan(family, from.as_bytes(), &mut |key, _| {
        keys.push_str(str::from_utf8(key).unwrap());
        io::Result::Ok(Step::Next)
    })?;
    Ok(keys)
}

fn files(dir: &Path) -> impl Iterator<Item = PathBuf> {
    std::fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().path())
}

#[test]
fn writes_are_visible_in_key_order_and_the_last_one_wins() {
    for_both(|open, dir| {
        let engine = open(dir).unwrap();
        ["c", "a", "b"]
            .into_iter()
            .for_each(|key| put(&engine, key));
        let mut batch = Batch::default();
        batch.put(Family::Records, b"b", b"changed");
        batch.delete(Family::Records, b"b");
        batch.put(Family::Records, b"c", b"changed");
        engine.write(batch).unwrap();

        assert_eq!(keys(&engine, Family::Records, "").unwrap(), "ac");
        assert_eq!(keys(&engine, Family::Meta, "b").unwrap(), "bc");
        assert_eq!(
            engine.get(Family::Records, b"c").unwrap().unwrap(),
            "changed"
        );
        assert_eq!(engine.get(Family::Leases, b"c").unwrap(), None);
    });
}

#[test]
fn a_crash_loses_what_was_not_flushed_and_closing_does_not() {
    for_both(|open, dir| {
        let (live, crashed) = (dir.join("live"), dir.join("crashed"));
        let engine = open(&live).unwrap();
        put(&engine, "a");
        engine.flush().unwrap();
        put(&engine, "b");
        std::fs::create_dir(&crashed).unwrap();
        for file in files(&live) {
            // RocksDB removes obsolete files in the background.
            let _ = std::fs::copy(&file, crashed.join(file.file_name().unwrap()));
        }
        drop(engine);
        for (dir, expected) in [(crashed, "a"), (live, "ab")] {
            let engine = open(&dir).unwrap();
            assert_eq!(
                [Family::Records, Family::Meta].map(|family| keys(&engine, family, "").unwrap()),
                [expected; 2]
            );
        }
    });
}

#[test]
fn a_checkpoint_has_all_earlier_writes_and_no_later_one() {
    for_both(|open, dir| {
        let engine = open(&dir.join("live")).unwrap();
        put(&engine, "a");
        engine.checkpoint(&dir.join("copy")).unwrap();
        put(&engine, "b");
        let refusal = engine
            .checkpoint(&dir.join("copy"))
            .unwrap_err()
            .to_string();

        assert!(refusal.contains("exists"), "{refusal}");
        assert_eq!(
            keys(&open(&dir.join("copy")).unwrap(), Family::Records, "").unwrap(),
            "a"
        );
    });
}

#[test]
fn a_damaged_table_is_reported_as_invalid_data() {
    for_both(|open, dir| {
        put(&open(dir).unwrap(), "a");
        for table in
            files(dir).filter(|file| file.extension().is_some_and(|extension| extension == "sst"))
        {
            let mut bytes = std::fs::read(&table).unwrap();
            bytes[3] ^= 1;
            std::fs::write(table, bytes).unwrap();
        }
        let read = open(dir).and_then(|engine| keys(&engine, Family::Records, ""));
        assert_eq!(read.unwrap_err().kind(), io::ErrorKind::InvalidData);
    });
}

#[test]
fn a_large_store_gets_larger_tables() {
    const BUFFER_BYTES: usize = 128 << 10;
    let dir = tempfile::tempdir().unwrap();
    let options = EngineOptions {
        write_buffer_bytes: BUFFER_BYTES,
        ..OPTIONS
    };
    let engine = Engine::open(dir.path(), options).unwrap();

    // A block holds one value, so none of them compresses.
    let value: Vec<u8> = (0..BUFFER_BYTES / 8).map(|_| rand::random()).collect();
    let mut keys = 0_u32..;
    let mut write = |batches, values| {
        for _ in 0..batches {
            let mut batch = Batch::default();
            for key in keys.by_ref().take(values) {
                batch.put(Family::Records, &key.to_be_bytes(), &value);
            }
            engine.write(batch).unwrap();
        }
        engine.flush().unwrap();
        files(dir.path())
            .filter(|file| file.extension().is_some_and(|it| it == "sst"))
            .count()
    };

    assert!(write(16, 1) > 1);
    let tables = write(1, 2100);
    assert_eq!(write(16, 1), tables + 1);
}

#[test]
fn many_records_come_in_the_order_of_their_stamps_or_not_at_all() {
    let stamp = |main, sub| Stamp { main, sub };
    for_both(|open, dir| {
        // Revision 150 is too large for a scan to step over, and revision 300 is missing.
        let mut stored: Vec<Stamp> = (1..=400).map(Stamp::first).collect();
        stored.retain(|stamp| stamp.main != 300);
        stored.extend((1..1000).map(|sub| stamp(150, sub)));

        let engine = open(dir).unwrap();
        for half in stored.chunks(700) {
            engine.flush().unwrap();
            let mut batch = Batch::default();
            for stamp in half {
                batch.put(Family::Records, &stamp.to_bytes(), &stamp.to_bytes());
            }
            engine.write(batch).unwrap();
        }

        let cases: [(Vec<i64>, bool); 7] = [
            ((1..=100).collect(), true),
            ((1..=140).rev().step_by(2).collect(), true),
            ((1..=70).chain(1..=70).collect(), true),
            ((100..=200).rev().collect(), true),
            ((1..400).step_by(6).collect(), true),
            ((250..=350).collect(), false),
            ((301..=401).collect(), false),
        ];
        for (revisions, is_whole) in cases {
            let stamps: Vec<Stamp> = revisions.iter().copied().map(Stamp::first).collect();
            let record = |stamp: &Stamp| Bytes::copy_from_slice(&stamp.to_bytes());
            let expected = is_whole.then(|| stamps.iter().map(record).collect());

            assert_eq!(engine.load(&stamps), expected, "{revisions:?}");
        }
    });
}

#[test]
fn tables_are_written_in_the_format_that_earlier_releases_read() {
    let dir = tempfile::tempdir().unwrap();
    let engine = Engine::open(dir.path(), OPTIONS).unwrap();
    put(&engine, "a");
    engine.flush().unwrap();

    // A table ends with its format version, and a magic number of eight bytes.
    let tables = files(dir.path()).filter(|file| file.extension().is_some_and(|it| it == "sst"));
    let version = |table| {
        let bytes = std::fs::read(table).unwrap();
        u32::from_le_bytes(*bytes[..bytes.len() - 8].last_chunk().unwrap())
    };
    assert_eq!(tables.map(version).collect::<Vec<_>>(), [7, 7]);
}
