//! Compiles RocksDB in a few large units, once per machine and optimisation level.
//!
//! Its 343 C++ files include mostly the same headers, so compiling many in one go takes a fraction of the time that
//! `librocksdb-sys` needs. `.cargo/config.toml` tells that crate to leave the library to this script, which, unlike the
//! configuration, knows the profile. Without that file, as in `cargo install --git`, this script does nothing.

#![allow(clippy::disallowed_methods, reason = "a build script only does I/O")]

use std::path::{Path, PathBuf};
use std::time::SystemTime;
use std::{env, fs, io};

/// The value of `ROCKSDB_LIB_DIR` in `.cargo/config.toml`. Any other value names a library of the user's choice.
const LEFT_TO_THIS_SCRIPT: &str = "compiled-by-kontiki-store";
const LIBRARY: &str = "librocksdb.a";
/// Files compiled together share their headers and templates. With 86, a compiler needs 2 to 4 GB of memory.
const FILES_PER_UNIT: usize = 86;
/// The definitions of `librocksdb-sys` on Linux for the features that the workspace uses.
const DEFINES: &[&str] = &[
    "LZ4",
    "NDEBUG",
    "HAVE_ALIGNED_NEW",
    "HAVE_UINT128_EXTENSION",
    "OS_LINUX",
    "ROCKSDB_PLATFORM_POSIX",
    "ROCKSDB_LIB_IO_POSIX",
    "ROCKSDB_SCHED_GETCPU_PRESENT",
    "ROCKSDB_AUXV_GETAUXVAL_PRESENT",
    "ROCKSDB_FALLOCATE_PRESENT",
    "ROCKSDB_RANGESYNC_PRESENT",
];

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-env-changed=ROCKSDB_LIB_DIR");
    println!("cargo::rerun-if-env-changed=ROCKSDB_COMPILE");
    let compiles_itself = env::var("ROCKSDB_COMPILE").is_ok_and(|on| on == "1" || on.eq_ignore_ascii_case("true"));
    if compiles_itself || !env::var("ROCKSDB_LIB_DIR").is_ok_and(|dir| dir == LEFT_TO_THIS_SCRIPT) {
        return Ok(());
    }
    let sources = PathBuf::from(from_cargo("DEP_ROCKSDB_CARGO_MANIFEST_DIR"));
    // RocksDB's own Makefile builds releases at -O2.
    let level = if from_cargo("OPT_LEVEL") == "0" { 0 } else { 2 };
    let home = home(&sources, level);
    let library = home.join(LIBRARY);
    if !library.is_file() {
        let scratch = Path::new(&from_cargo("OUT_DIR")).join("scratch");
        compile(&sources, level, &scratch)?;
        publish(&scratch.join(LIBRARY), &library)?;
        fs::remove_dir_all(scratch)?;
    }
    // Notices a cache that was removed.
    println!("cargo::rerun-if-changed={}", library.display());
    println!("cargo::rustc-link-search=native={}", home.display());
    // The linker meets this crate before those that call RocksDB, so it cannot know yet which objects it needs.
    println!("cargo::rustc-link-lib=static:+whole-archive,-bundle=rocksdb");
    Ok(())
}

fn from_cargo(variable: &str) -> String {
    env::var(variable).unwrap_or_else(|error| panic!("cargo sets {variable}: {error}"))
}

/// The library's directory. It lies in the user's cache if possible, where all clones and target directories share it.
fn home(sources: &Path, level: u32) -> PathBuf {
    let package = sources.file_name().unwrap_or_default().to_string_lossy();
    let target = from_cargo("TARGET");
    let suffix = if target == from_cargo("HOST") { String::new() } else { format!("-{target}") };
    let cache = env::var_os("XDG_CACHE_HOME").map(PathBuf::from);
    let cache = cache.or_else(|| Some(env::home_dir()?.join(".cache")));
    // Only a registry's directories have the version in their name; vendored sources do not.
    cache
        .filter(|_| package != "librocksdb-sys")
        .map(|cache| cache.join(format!("kontiki/rocksdb/{package}-O{level}{suffix}")))
        .filter(|home| fs::create_dir_all(home).is_ok())
        .unwrap_or_else(|| from_cargo("OUT_DIR").into())
}

fn compile(sources: &Path, level: u32, scratch: &Path) -> io::Result<()> {
    let mut build = cc::Build::new();
    build.cpp(true).std("c++20").opt_level(level).debug(false).warnings(false).out_dir(scratch).cargo_metadata(false);
    build.flag("-include").flag("cstdint").include(from_cargo("DEP_LZ4_INCLUDE"));
    build.includes(["rocksdb/include", "rocksdb", "."].map(|folder| sources.join(folder)));
    // For checksums in hardware.
    match from_cargo("CARGO_CFG_TARGET_ARCH").as_str() {
        "x86_64" => build.flag("-march=x86-64-v2"),
        "aarch64" => build.flag("-march=armv8-a+crc+aes+crypto"),
        _ => &mut build,
    };
    for name in DEFINES {
        build.define(name, None);
    }

    let list = fs::read_to_string(sources.join("rocksdb_lib_sources.txt"))?;
    // The package has its own version of this file.
    let files: Vec<&str> = list.split_whitespace().filter(|file| *file != "util/build_version.cc").collect();
    fs::create_dir_all(scratch)?;
    for (number, files) in files.chunks(FILES_PER_UNIT).enumerate() {
        let unit = scratch.join(format!("unit-{number}.cc"));
        fs::write(&unit, files.iter().map(|file| format!("#include \"rocksdb/{file}\"\n")).collect::<String>())?;
        build.file(unit);
    }
    build.file(sources.join("build_version.cc")).compile("rocksdb");
    Ok(())
}

/// Copies the library so that a concurrent build sees all of it or nothing.
fn publish(built: &Path, library: &Path) -> io::Result<()> {
    let partial = library.with_extension(std::process::id().to_string());
    fs::copy(built, &partial)?;
    // Cargo would take a file that is newer than this run for a change, and compile the store again.
    fs::File::open(&partial)?.set_modified(SystemTime::UNIX_EPOCH)?;
    fs::rename(partial, library)
}
