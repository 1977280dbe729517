//! The fuzz targets of this crate, which `tests/fuzz` runs.

#![allow(clippy::disallowed_methods, reason = "a layer is unpacked on disk")]

use bytes::BytesMut;
use tar::{EntryType, Header};
use tokio_util::codec::Decoder;

use crate::image::layer::unpack;
use crate::io::removal::remove_tree;
use crate::kubelet_api::streaming::spdy::Codec;
use crate::network::dns::message::{self, Code, Foreign, Query, Sections};

/// A parser, which returns whether it accepts its input, and valid inputs to start from.
pub type Target = (fn(&[u8]) -> bool, fn() -> Vec<Vec<u8>>);

pub const DNS: Target = (dns, || {
    let question = b"\x01a\x04test\0\0\x01\0\x01";
    let (extended, address) = (b"\0\0\x29\x10\0\0\0\0\0\0\0", b"\xc0\x0c\0\x01\0\x01\0\0\0\x1e\0\x04\x0a\0\0\x01");
    vec![
        [&b"\0\x07\x01\0\0\x01\0\0\0\0\0\x01"[..], question, extended].concat(),
        [&b"\0\x07\x81\x80\0\x01\0\x01\0\0\0\0"[..], question, address].concat(),
    ]
});
pub const SPDY: Target = (spdy, || {
    // One header, in an uncompressed block of a zlib stream.
    let headers = b"\x78\x01\0\x0e\0\xf1\xff\0\0\0\x01\0\0\0\x01k\0\0\0\x01v";
    let open = b"\x80\x03\0\x01\0\0\0\x1f\0\0\0\x01\0\0\0\0\0\0";
    let (data, ping) = (b"\0\0\0\x01\x01\0\0\x02hi", b"\x80\x03\0\x06\0\0\0\x04\0\0\0\x01");
    vec![[&open[..], headers, data, ping].concat()]
});
pub const LAYER: Target = (layer, || {
    let entries = [
        (EntryType::Directory, "d", None),
        (EntryType::Symlink, "s", Some("d")),
        (EntryType::Regular, "s/f", None),
        (EntryType::Link, "h", Some("d/f")),
    ];
    let mut archive = tar::Builder::new(Vec::new());
    for (kind, path, target) in entries {
        let mut header = Header::new_gnu();
        header.set_entry_type(kind);
        header.set_mode(0o755);
        header.set_size(0);
        header.set_mtime(0);
        header.set_uid(rustix::process::getuid().as_raw().into());
        header.set_gid(rustix::process::getgid().as_raw().into());
        let appended = match target {
            Some(target) => archive.append_link(&mut header, path, target),
            None => archive.append_data(&mut header, path, &[][..]),
        };
        appended.expect("memory accepts writes");
    }
    vec![archive.into_inner().expect("memory accepts writes")]
});

/// The input as a client's query, and as an upstream server's answer to the query that it repeats.
fn dns(data: &[u8]) -> bool {
    let parsed = Query::parse(data);
    match &parsed {
        Ok(query) => {
            let answer = query.answer(Code::Success, &Sections::default(), query.datagram_size());
            assert!(Foreign::parse(answer, data).is_some(), "an answer repeats its question");
            let _ = query.about(&query.name);
        }
        Err(Some(code)) => drop(message::refusal(data, *code)),
        Err(None) => {}
    }
    let foreign = Foreign::parse(data.to_vec(), data);
    if let Some(answer) = &foreign {
        let _ = (answer.code(), answer.ttl_s(), answer.aged(1, 1), answer.addresses().count());
    }
    parsed.is_ok() || foreign.is_some()
}

fn spdy(data: &[u8]) -> bool {
    let (mut codec, mut buffer) = (Codec::default(), BytesMut::new());
    // In pieces, as a socket delivers them.
    for piece in data.chunks(7) {
        buffer.extend_from_slice(piece);
        loop {
            match codec.decode(&mut buffer) {
                Ok(Some(_)) => {}
                Ok(None) => break,
                Err(_) => return false,
            }
        }
    }
    buffer.is_empty()
}

/// The input as an archive, after mending the checksums of its headers, which a fuzzer cannot guess.
fn layer(data: &[u8]) -> bool {
    let mut archive = data.to_vec();
    for block in archive.chunks_exact_mut(512).filter(|block| block[257..].starts_with(b"ustar")) {
        let mut header = Header::from_byte_slice(block).clone();
        header.set_cksum();
        block.copy_from_slice(header.as_bytes());
    }
    let parent = tempfile::tempdir().expect("a temporary directory can be made");
    let target = parent.path().join("layer");
    std::fs::create_dir(&target).expect("the temporary directory is writable");
    let unpacked = unpack(&archive[..], &target);
    remove_tree(&target).expect("whatever is unpacked can be removed");
    std::fs::remove_dir(parent.path()).expect("nothing is written beside the layer");
    unpacked.is_ok()
}

#[test]
fn each_target_accepts_its_seeds_and_survives_their_prefixes() {
    for (run, seeds) in [DNS, SPDY, LAYER] {
        for seed in seeds() {
            assert!(run(&seed), "{}", seed.escape_ascii());
            (0..seed.len()).step_by(1 + seed.len() / 200).for_each(|length| _ = run(&seed[..length]));
        }
    }
}
