//! Generates `common/etcd-api/src/generated` from `common/etcd-api/proto`. With `--check`, only
//! compares them.
//!
//! The code is committed, so that building Kontiki needs no Protocol Buffers compiler. After a
//! change to `common/etcd-api/proto`, run `cargo run -p kontiki-api-generator` in the root of the
//! repository.

#![allow(clippy::disallowed_methods, reason = "a generator does I/O")]

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;
use std::{env, fs};

use anyhow::{Context as _, Result, bail, ensure};
use prost::Message;

fn main() -> Result<()> {
    let committed = Path::new("common/etcd-api/src/generated");
    let fresh = generate(Path::new("common/etcd-api/proto"))
        .context("cannot compile common/etcd-api/proto")?;

    match env::args().nth(1).as_deref() {
        Some("--check") => {
            ensure!(
                fresh == files(committed)?,
                "common/etcd-api/src/generated is stale: run `cargo run -p kontiki-api-generator`"
            );
        }
        Some(other) => bail!("unknown argument {other:?}; expected --check"),
        None => {
            fs::remove_dir_all(committed)?;
            fs::create_dir(committed)?;
            fresh
                .iter()
                .try_for_each(|(name, content)| fs::write(committed.join(name), content))?;
        }
    }
    Ok(())
}

fn generate(proto: &Path) -> Result<BTreeMap<OsString, Vec<u8>>> {
    let out = tempfile::tempdir()?;
    let descriptors = protox::compile(["v3election.proto", "v3lock.proto"], [proto])?;

    // The server only needs the types, not their comments.
    let mut bare = descriptors.clone();
    bare.file
        .iter_mut()
        .for_each(|file| file.source_code_info = None);
    fs::write(out.path().join("descriptors.bin"), bare.encode_to_vec())?;

    let mut prost = tonic_prost_build::Config::new();
    // Keys and values stay slices of the receive buffer.
    prost.bytes(["."]);
    tonic_prost_build::configure()
        .build_transport(false)
        .out_dir(out.path())
        .compile_fds_with_config(descriptors, prost)?;
    files(out.path())
}

fn files(dir: &Path) -> Result<BTreeMap<OsString, Vec<u8>>> {
    let read = |entry: fs::DirEntry| Ok((entry.file_name(), fs::read(entry.path())?));
    fs::read_dir(dir)?.map(|entry| read(entry?)).collect()
}
