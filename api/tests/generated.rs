//! The code in `src/generated` is committed, so that building Kontiki needs no Protocol Buffers compiler.
//!
//! After a change to `proto/`, run `UPDATE_EXPECT=1 cargo test -p kontiki-api`.

#![allow(clippy::disallowed_methods, clippy::unwrap_used, reason = "a test")]

use std::collections::BTreeMap;
use std::path::Path;
use std::{env, fs};

use prost::Message;

#[test]
fn generated_code_matches_the_proto_files() {
    let committed = Path::new("src/generated");
    let fresh = tempfile::tempdir().unwrap();
    generate(Path::new("proto"), fresh.path());
    if env::var_os("UPDATE_EXPECT").is_some() {
        fs::remove_dir_all(committed).unwrap();
        fs::create_dir(committed).unwrap();
        for (name, content) in files(fresh.path()) {
            fs::write(committed.join(name), content).unwrap();
        }
    }
    let (fresh, committed) = (files(fresh.path()), files(committed));
    let stale: Vec<_> = fresh.iter().filter(|(name, content)| committed.get(*name) != Some(content)).collect();
    let stale: Vec<_> = stale.into_iter().map(|(name, _)| name).collect();
    assert!(stale.is_empty(), "run `UPDATE_EXPECT=1 cargo test -p kontiki-api`: {stale:?} in src/generated are stale");
    assert!(committed.keys().all(|name| fresh.contains_key(name)), "src/generated has files that nothing generates");
}

fn generate(proto: &Path, out: &Path) {
    let descriptors = protox::compile(["v3election.proto", "v3lock.proto"], [proto]).unwrap();
    // The server only needs the types, not their comments.
    let mut bare = descriptors.clone();
    bare.file.iter_mut().for_each(|file| file.source_code_info = None);
    fs::write(out.join("descriptors.bin"), bare.encode_to_vec()).unwrap();
    let mut prost = tonic_prost_build::Config::new();
    // Keys and values stay slices of the receive buffer.
    prost.bytes(["."]);
    tonic_prost_build::configure()
        .build_transport(false)
        .out_dir(out)
        .compile_fds_with_config(descriptors, prost)
        .unwrap();
}

fn files(dir: &Path) -> BTreeMap<String, Vec<u8>> {
    let entries = fs::read_dir(dir).unwrap().map(Result::unwrap);
    entries.map(|entry| (entry.file_name().into_string().unwrap(), fs::read(entry.path()).unwrap())).collect()
}
