//! Compiles RocksDB in a few large units, once per machine and optimisation level.
//!
//! Its 343 C++ files include mostly the same headers, so compiling many in one go takes a fraction
//! of the time that `librocksdb-sys` needs. `.cargo/config.toml` tells that crate to leave the
//! library to this script, which, unlike the configuration, knows the profile. Without that file,
//! as in `cargo install --git`, that crate compiles RocksDB for the oldest processors, and this
//! script replaces only its CRC32C.

#![allow(clippy::disallowed_methods, reason = "a build script only does I/O")]

use std::path::{Path, PathBuf};
use std::time::SystemTime;
use std::{env, fs, io};

/// The value of `ROCKSDB_LIB_DIR` in `.cargo/config.toml`. Any other value names a library of the
/// user's choice.
const LEFT_TO_THIS_SCRIPT: &str = "compiled-by-kontiki-store";
const LIBRARY: &str = "librocksdb.a";
/// Files compiled together share their headers and templates. With 86, a compiler needs 2 to 4 GB
/// of memory.
const FILES_PER_UNIT: usize = 86;
/// Starts of the names of files that a release optimises for size, because the store runs them only
/// when it opens or copies the database, or never. They are a third of the code.
const COLD: &[&str] = &[
    "cache/clock_cache",
    "cache/compressed_secondary_cache",
    "db/blob/",
    "db/compaction/compaction_picker_fifo",
    "db/compaction/compaction_picker_universal",
    "db/compaction/compaction_service_job",
    "db/db_filesnapshot",
    "db/db_impl/compacted_db_impl",
    "db/db_impl/db_impl_follower",
    "db/db_impl/db_impl_open",
    "db/db_impl/db_impl_readonly",
    "db/db_impl/db_impl_secondary",
    "db/experimental",
    "db/external_sst_file_ingestion_job",
    "db/forward_iterator",
    "db/import_column_family_job",
    "db/repair",
    "db/version_edit_handler",
    "db/wal_manager",
    "env/env_encryption",
    "env/file_system_tracer",
    "env/fs_on_demand",
    "env/fs_remap",
    "env/mock_env",
    "memtable/hash_",
    "memtable/vectorrep",
    "options/",
    "table/cuckoo/",
    "table/external_table",
    "table/plain/",
    "table/sst_file_",
    "test_util/",
    "tools/",
    "trace_replay/",
    "util/io_dispatcher_imp",
    "utilities/",
];
/// Sees every key that is flushed.
const HOT_UTILITY: &str = "utilities/table_properties_collectors/compact_on_deletion_collector.cc";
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

/// From this release of GCC on, RocksDB needs symbols that the libstdc++ of RHEL 9 lacks, and that
/// `condition_variable.cc` does not supply.
const STATIC_LIBSTDCXX_GCC_MIN: u32 = 13;

/// The compiler's `-O` for the files of [`COLD`], and for the others.
#[derive(Clone, Copy)]
struct Levels {
    hot: &'static str,
    cold: &'static str,
    /// Tells the libraries in the cache apart.
    name: &'static str,
}

impl Levels {
    const DEBUG: Self = Self {
        hot: "0",
        cold: "0",
        name: "O0",
    };

    /// RocksDB's own Makefile builds releases at -O2.
    const RELEASE: Self = Self {
        hot: "2",
        cold: "s",
        name: "O2-Os",
    };
}

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-env-changed=ROCKSDB_LIB_DIR");
    println!("cargo::rerun-if-env-changed=ROCKSDB_COMPILE");

    let compiles_itself =
        env::var("ROCKSDB_COMPILE").is_ok_and(|on| on == "1" || on.eq_ignore_ascii_case("true"));
    let sources = PathBuf::from(from_cargo("DEP_ROCKSDB_CARGO_MANIFEST_DIR"));
    let levels = match from_cargo("OPT_LEVEL").as_str() {
        "0" => Levels::DEBUG,
        _ => Levels::RELEASE,
    };

    let library_dir = if compiles_itself {
        None
    } else {
        env::var("ROCKSDB_LIB_DIR").ok()
    };
    match library_dir.as_deref() {
        Some(LEFT_TO_THIS_SCRIPT) => link_library(&sources, levels)?,
        // The user has a library of their own.
        Some(_) => {}
        None => link_checksums(&sources, levels.hot),
    }

    link_condition_variable();
    Ok(())
}

/// Lets a program that GCC 12 has built start with the libstdc++ of GCC 11; the file says how.
fn link_condition_variable() {
    const SOURCE: &str = "condition_variable.cc";
    println!("cargo::rerun-if-changed={SOURCE}");
    cc::Build::new()
        .cpp(true)
        .std("c++23")
        .file(SOURCE)
        .cargo_metadata(false)
        .compile("condition_variable");

    println!("cargo::rustc-link-search=native={}", from_cargo("OUT_DIR"));
    println!("cargo::rustc-link-lib=static:+whole-archive,-bundle=condition_variable");
}

/// The linker meets these objects first, and then has no use for those of `librocksdb-sys`.
fn link_checksums(sources: &Path, level: &str) {
    let out = from_cargo("OUT_DIR");
    let files =
        ["crc32c.cc", "crc32c_arm64.cc"].map(|file| sources.join("rocksdb/util").join(file));
    compiler(sources, level, Path::new(&out))
        .files(files)
        .compile("rocksdb_crc32c");

    println!("cargo::rustc-link-search=native={out}");
    println!("cargo::rustc-link-lib=static:+whole-archive,-bundle=rocksdb_crc32c");
}

fn link_library(sources: &Path, levels: Levels) -> io::Result<()> {
    let gcc = gcc_release();
    let home = home(sources, levels, gcc);
    let library = home.join(LIBRARY);
    if !library.is_file() {
        let scratch = Path::new(&from_cargo("OUT_DIR")).join("scratch");
        compile(sources, levels, &scratch)?;
        publish(&scratch.join(LIBRARY), &library)?;
        fs::remove_dir_all(scratch)?;
    }

    // Notices a cache that was removed.
    println!("cargo::rerun-if-changed={}", library.display());
    println!("cargo::rustc-link-search=native={}", home.display());
    // The linker meets this crate before those that call RocksDB, so it cannot know yet which
    // objects it needs.
    println!("cargo::rustc-link-lib=static:+whole-archive,-bundle=rocksdb");

    if gcc.is_some_and(|release| release >= STATIC_LIBSTDCXX_GCC_MIN) && has_static_libstdcxx() {
        println!("cargo::rustc-link-lib=static:-bundle=stdc++");
    }
    Ok(())
}

/// The major version of the C++ compiler, if it is GCC.
fn gcc_release() -> Option<u32> {
    ask_gcc("-dumpversion")?.split('.').next()?.parse().ok()
}

/// Fedora has the library in a package of its own. GCC repeats the bare name if it finds none.
fn has_static_libstdcxx() -> bool {
    ask_gcc("-print-file-name=libstdc++.a").is_some_and(|file| Path::new(&file).is_absolute())
}

fn ask_gcc(option: &str) -> Option<String> {
    let compiler = cc::Build::new()
        .cpp(true)
        .cargo_metadata(false)
        .get_compiler();
    if !compiler.is_like_gnu() {
        return None;
    }

    let answer = compiler.to_command().arg(option).output().ok()?;
    Some(String::from_utf8(answer.stdout).ok()?.trim().to_owned())
}

fn from_cargo(variable: &str) -> String {
    env::var(variable).unwrap_or_else(|error| panic!("cargo sets {variable}: {error}"))
}

/// The library's directory. It lies in the user's cache if possible, where all clones and target
/// directories share it.
fn home(sources: &Path, levels: Levels, gcc: Option<u32>) -> PathBuf {
    let package = sources.file_name().unwrap_or_default().to_string_lossy();
    let target = from_cargo("TARGET");
    let suffix = if target == from_cargo("HOST") {
        String::new()
    } else {
        format!("-{target}")
    };
    // The objects of a newer GCC do not link with the libstdc++ of an older one.
    let compiler = gcc.map_or_else(String::new, |release| format!("-gcc{release}"));

    let cache = env::var_os("XDG_CACHE_HOME").map(PathBuf::from);
    let cache = cache.or_else(|| Some(env::home_dir()?.join(".cache")));
    // Only a registry's directories have the version in their name; vendored sources do not.
    let is_versioned = package != "librocksdb-sys";
    let cache = if is_versioned { cache } else { None };
    cache
        .map(|cache| {
            cache.join(format!(
                "kontiki/rocksdb/{package}-{}{compiler}{suffix}",
                levels.name
            ))
        })
        .filter(|home| fs::create_dir_all(home).is_ok())
        .unwrap_or_else(|| from_cargo("OUT_DIR").into())
}

fn compile(sources: &Path, levels: Levels, scratch: &Path) -> io::Result<()> {
    let list = fs::read_to_string(sources.join("rocksdb_lib_sources.txt"))?;
    // The package has its own version of this file.
    let files = list
        .split_whitespace()
        .filter(|file| *file != "util/build_version.cc");
    let is_cold =
        |file: &&str| COLD.iter().any(|start| file.starts_with(start)) && *file != HOT_UTILITY;
    let (cold, hot): (Vec<&str>, Vec<&str>) = files.partition(is_cold);
    fs::create_dir_all(scratch)?;

    let mut cold_build = compiler(sources, levels.cold, scratch);
    cold_build
        .files(write_units(&cold, &scratch.join("cold"))?)
        .file(sources.join("build_version.cc"));

    let mut build = compiler(sources, levels.hot, scratch);
    // The linker keeps the first copy of each template, and objects follow files in the library.
    build
        .files(write_units(&hot, &scratch.join("hot"))?)
        .objects(cold_build.compile_intermediates());
    build.compile("rocksdb");
    Ok(())
}

fn compiler(sources: &Path, level: &str, scratch: &Path) -> cc::Build {
    let mut build = cc::Build::new();
    build
        .cpp(true)
        .std("c++20")
        .opt_level_str(level)
        .debug(false)
        .warnings(false)
        .out_dir(scratch)
        .cargo_metadata(false);
    build
        .flag("-include")
        .flag("cstdint")
        .include(from_cargo("DEP_LZ4_INCLUDE"));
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
    build
}

/// Writes sources that include equal shares of `files`, and returns their paths.
fn write_units(files: &[&str], stem: &Path) -> io::Result<Vec<PathBuf>> {
    let share = files.len().div_ceil(files.len().div_ceil(FILES_PER_UNIT));
    let write = |(number, files): (usize, &[&str])| {
        let unit = stem.with_extension(format!("{number}.cc"));
        let includes: String = files
            .iter()
            .map(|file| format!("#include \"rocksdb/{file}\"\n"))
            .collect();
        fs::write(&unit, includes)?;
        Ok(unit)
    };
    files.chunks(share).enumerate().map(write).collect()
}

/// Copies the library so that a concurrent build sees all of it or nothing.
fn publish(built: &Path, library: &Path) -> io::Result<()> {
    let partial = library.with_extension(std::process::id().to_string());
    fs::copy(built, &partial)?;
    // Cargo would take a file that is newer than this run for a change, and compile the store
    // again.
    fs::File::open(&partial)?.set_modified(SystemTime::UNIX_EPOCH)?;
    fs::rename(partial, library)
}
