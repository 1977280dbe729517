use super::*;

/// A header in which all other fields are blank.
fn header(kind: u8, name: &str, size: usize, fields: &[(usize, &[u8])]) -> Vec<u8> {
    let mut block = vec![0; BLOCK];
    let size = format!("{size:o}");
    let common = [
        (0, name.as_bytes()),
        (SIZE.start, size.as_bytes()),
        (MAGIC.start, b"ustar"),
        (CHECKSUM.start, &[b' '; 8]),
    ];
    for (at, bytes) in common.iter().chain(fields) {
        block[*at..][..bytes.len()].copy_from_slice(bytes);
    }
    block[KIND] = kind;
    let checksum = format!(
        "{:07o}",
        block.iter().map(|byte| u32::from(*byte)).sum::<u32>()
    );
    block[CHECKSUM][..7].copy_from_slice(checksum.as_bytes());
    block
}

fn padded(data: &[u8]) -> Vec<u8> {
    let mut data = data.to_vec();
    data.resize(data.len().next_multiple_of(BLOCK), 0);
    data
}

fn file(name: &str, data: &[u8]) -> Vec<u8> {
    [header(b'0', name, data.len(), &[]), padded(data)].concat()
}

fn pax(records: &[(&str, &str)]) -> Vec<u8> {
    let record =
        |(key, value): &(&str, &str)| format!("{:03} {key}={value}\n", key.len() + value.len() + 6);
    let data = String::from_iter(records.iter().map(record));
    [
        header(b'x', "pax", data.len(), &[]),
        padded(data.as_bytes()),
    ]
    .concat()
}

fn read(parts: &[Vec<u8>]) -> io::Result<Vec<(Entry, Vec<u8>)>> {
    let archive = parts.concat();
    let (mut reader, mut entries) = (Reader::new(&archive[..]), Vec::new());
    while let Some(entry) = reader.next_entry()? {
        let mut data = Vec::new();
        reader.read_to_end(&mut data)?;
        entries.push((entry, data));
    }
    Ok(entries)
}

#[test]
fn pax_values_may_contain_newlines() {
    let records = [
        ("SCHILY.xattr.user.a", "1\n\n2"),
        ("path", "two\nlines"),
        ("uid", "3000000"),
        ("mtime", "7.25"),
    ];
    let (entry, _) = read(&[pax(&records), file("short", b"")])
        .unwrap()
        .remove(0);

    assert_eq!(entry.xattrs, [("user.a".to_owned(), b"1\n\n2".to_vec())]);
    assert_eq!(
        (&entry.path[..], entry.uid, entry.modified),
        (&b"two\nlines"[..], 3_000_000, (7, 250_000_000))
    );
}

#[test]
fn numbers_may_be_blank_padded_or_binary() {
    let fields: [&[u8]; 6] = [
        b"\0\0\0",
        b"   ",
        b" 17 \0",
        b"\x0017",
        b"\x80\0\x01\0",
        b"\xff\xff\xfe",
    ];
    assert_eq!(
        fields.map(|field| number(field).unwrap()),
        [0, 0, 15, 15, 256, -2]
    );

    number(b"19").unwrap_err();
    let (entry, _) = read(&[pax(&[("uid", "")]), file("blank", b"")])
        .unwrap()
        .remove(0);
    assert_eq!(
        (entry.uid, entry.gid, entry.mode, entry.modified),
        (0, 0, 0, (0, 0))
    );
}

#[test]
fn archives_of_old_and_careless_tools_are_read() {
    let entries = read(&[
        header(b'5', "sized", 4096, &[]),
        header(0, "old/", 0, &[]),
        header(b'g', "global", 0, &[]),
        header(
            b'0',
            "name",
            0,
            &[(MAGIC.start, b"ustar  "), (PREFIX.start, b"go")],
        ),
        header(b'0', "unpadded", 2, &[]),
        b"hi".to_vec(),
    ]);
    let describe = |(entry, data): (Entry, Vec<u8>)| {
        format!(
            "{:?} {} {}",
            entry.kind,
            entry.path.escape_ascii(),
            data.len()
        )
    };
    let expected = [
        "Directory sized 0",
        "Directory old/ 0",
        "Regular go/name 0",
        "Regular unpadded 2",
    ];

    assert_eq!(
        Vec::from_iter(entries.unwrap().into_iter().map(describe)),
        expected
    );
}

#[test]
fn holes_are_filled_in_every_sparse_format() {
    let (size, offset, length) = (
        ("GNU.sparse.size", "7"),
        "GNU.sparse.offset",
        "GNU.sparse.numbytes",
    );
    let newest = [
        ("GNU.sparse.major", "1"),
        ("GNU.sparse.minor", "0"),
        ("GNU.sparse.name", "f"),
        ("GNU.sparse.realsize", "7"),
    ];
    let gnu: [(usize, &[u8]); 4] = [
        (386, b"1"),
        (398, b"2"),
        (482, b"\x01"),
        (SPARSE_SIZE.start, b"7"),
    ];
    for format in [
        vec![
            pax(&[
                size,
                (offset, "1"),
                (length, "2"),
                (offset, "5"),
                (length, "1"),
            ]),
            file("f", b"abc"),
        ],
        vec![
            pax(&[size, ("GNU.sparse.map", "1,2,5,1,7,0")]),
            file("f", b"abc"),
        ],
        vec![
            pax(&newest),
            file(
                "stand-in",
                &[padded(b"2\n1\n2\n5\n1\n"), b"abc".to_vec()].concat(),
            ),
        ],
        vec![
            header(b'S', "f", 3, &gnu),
            padded(b"00000000005\x0000000000001"),
            padded(b"abc"),
        ],
    ] {
        let entries = read(&[format.concat(), file("next", b"x")]).unwrap();
        assert_eq!(
            (&entries[0].0.path[..], &entries[0].1[..]),
            (&b"f"[..], &b"\0ab\0\0c\0"[..])
        );
        assert_eq!(entries[1].1, b"x");
    }
}

#[test]
fn malformed_headers_are_errors() {
    let sparse = |map| {
        vec![
            pax(&[("GNU.sparse.size", "7"), ("GNU.sparse.map", map)]),
            file("f", b"abc"),
        ]
    };
    for (archive, cause) in [
        (
            vec![header(b'x', "pax", 7, &[]), padded(b"99 a=b\n")],
            "PAX record",
        ),
        (vec![pax(&[("size", "-1")]), file("f", b"")], "size"),
        (sparse("5,1,1,2"), "sparse"),
        (sparse("6,3"), "sparse"),
        (sparse("0,4"), "sparse"),
        (vec![vec![b'x'; BLOCK]], "checksum"),
        (vec![file("f", b"")[..200].to_vec()], "truncated"),
    ] {
        let error = read(&archive).unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
}
