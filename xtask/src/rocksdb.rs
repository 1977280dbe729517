//! Compiles RocksDB once per machine, for all clones.
//!
//! Its 343 C++ files include mostly the same headers. Compiling many in one go, without optimisation, takes two minutes on
//! two cores instead of thirteen. The sources come from cargo's registry. `.cargo/config.toml` includes the settings that
//! this module writes, so plain `cargo build` links the library too. Without them, cargo compiles RocksDB itself.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::process::{Failure, cache, cargo, create_dir, on_path, read, registry_source, run, step, workspace, write};

/// RocksDB is then slower, but tests do not notice. Releases and benchmarks set `ROCKSDB_COMPILE=1`, so that cargo compiles with `-O3`.
const OPTIMISATION: &str = "-O0";
/// Files compiled together share their headers and templates. With 86, a compiler needs 2.1 GB of memory.
const FILES_PER_UNIT: usize = 86;
/// The definitions of `librocksdb-sys` on Linux for the features that the workspace uses.
const DEFINES: &[&str] = &[
    "LZ4=1",
    "NDEBUG=1",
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

/// Compiles the library unless it exists, and configures cargo to use it.
pub fn ensure() -> Result<(), Failure> {
    let processor: &[&str] = match std::env::consts::ARCH {
        "x86_64" => &["-march=x86-64-v2"],
        "aarch64" => &["-march=armv8-a+crc+aes+crypto"],
        // Leave it to cargo.
        _ => return Ok(()),
    };
    let lock = read(&workspace().join("Cargo.lock"))?;
    let package = package(&lock, "librocksdb-sys")?;
    let home = cache().join("rocksdb").join(format!("{package}{OPTIMISATION}"));
    if !home.join("librocksdb.a").is_file() {
        run(cargo("fetch").args(["--quiet", "--locked"]))?;
        let sources = registry_source(&package)?;
        let lz4 = registry_source(&self::package(&lock, "lz4-sys")?)?;
        let mut compiler = Compiler { sources, arguments: Vec::new() };
        compiler
            .arguments
            .extend([OPTIMISATION, "-std=c++20", "-fPIC", "-w", "-include", "cstdint"].map(str::to_owned));
        compiler.arguments.extend(processor.iter().map(|flag| (*flag).to_owned()));
        compiler.arguments.extend(DEFINES.iter().map(|define| format!("-D{define}")));
        for folder in ["rocksdb/include", "rocksdb", "."] {
            compiler.arguments.push(format!("-I{}", compiler.sources.join(folder).display()));
        }
        compiler.arguments.push(format!("-I{}", lz4.join("liblz4/lib").display()));
        compiler.library(&home)?;
    }
    let settings = format!("[env]\nROCKSDB_LIB_DIR = {:?}\nROCKSDB_STATIC = \"1\"\n", home.display().to_string());
    let file = workspace().join(".cargo/rocksdb.toml");
    // Rewriting the file would make cargo check everything again.
    if std::fs::read_to_string(&file).is_ok_and(|now| now == settings) { Ok(()) } else { write(&file, &settings) }
}

/// `name-version` of a locked package.
fn package(lock: &str, name: &str) -> Result<String, Failure> {
    let entry = format!("name = \"{name}\"\nversion = \"");
    let version = lock.split_once(&entry).and_then(|(_, rest)| rest.split('"').next());
    version.map(|version| format!("{name}-{version}")).ok_or_else(|| Failure::new(format!("Cargo.lock has no {name}")))
}

struct Compiler {
    sources: PathBuf,
    arguments: Vec<String>,
}

impl Compiler {
    fn library(&self, home: &Path) -> Result<(), Failure> {
        let list = read(&self.sources.join("rocksdb_lib_sources.txt"))?;
        // The package has its own version of this file.
        let files: Vec<&str> = list.split_whitespace().filter(|file| *file != "util/build_version.cc").collect();
        let include = |file: &&str| format!("#include \"rocksdb/{file}\"\n");
        let mut units: Vec<String> =
            files.chunks(FILES_PER_UNIT).map(|files| files.iter().map(include).collect()).collect();
        units.push("#include \"build_version.cc\"\n".to_owned());

        let scratch = home.with_extension(format!("{}.new", std::process::id()));
        create_dir(&scratch)?;
        let built = self.compile(&units, &scratch).and_then(|objects| {
            run(Command::new("ar").current_dir(&scratch).args(["crs", "librocksdb.a"]).args(&objects))?;
            objects.iter().for_each(|object| drop(std::fs::remove_file(object)));
            match std::fs::rename(&scratch, home) {
                // Another process was faster.
                Err(_) if home.join("librocksdb.a").is_file() => Ok(()),
                renamed => renamed.map_err(|error| Failure::new(format!("cannot create {}: {error}", home.display()))),
            }
        });
        let _ = std::fs::remove_dir_all(&scratch);
        built
    }

    /// Compiles one unit per core at a time.
    fn compile(&self, units: &[String], scratch: &Path) -> Result<Vec<PathBuf>, Failure> {
        step(&format!("compiling RocksDB in {} parts (once per machine, about two minutes on two cores)", units.len()));
        let (next, done) = (AtomicUsize::new(0), AtomicUsize::new(0));
        let failure = Mutex::new(None);
        let object = |unit: usize| scratch.join(format!("{unit:02}.o"));
        let work = || {
            loop {
                let unit = next.fetch_add(1, Ordering::Relaxed);
                if unit >= units.len() {
                    return;
                }
                if let Err(error) = self.compile_unit(&units[unit], &object(unit)) {
                    failure.lock().expect("no compiler thread panics").get_or_insert(error);
                    next.store(units.len(), Ordering::Relaxed);
                    return;
                }
                eprintln!("    {} of {}", done.fetch_add(1, Ordering::Relaxed) + 1, units.len());
            }
        };
        let workers = std::thread::available_parallelism().map_or(2, usize::from);
        std::thread::scope(|scope| (0..workers).for_each(|_| drop(scope.spawn(work))));
        match failure.into_inner().expect("no compiler thread panics") {
            None => Ok((0..units.len()).map(object).collect()),
            Some(error) => Err(error),
        }
    }

    fn compile_unit(&self, text: &str, object: &Path) -> Result<(), Failure> {
        let source = object.with_extension("cc");
        write(&source, text)?;
        let compiler = if on_path("g++").is_some() { "g++" } else { "c++" };
        let status = Command::new(compiler)
            .args(&self.arguments)
            .arg("-c")
            .arg(&source)
            .arg("-o")
            .arg(object)
            .stdin(Stdio::null())
            .status();
        let _ = std::fs::remove_file(&source);
        match status {
            Ok(status) if status.success() => Ok(()),
            Ok(status) => Err(Failure::new(format!("{compiler} cannot compile RocksDB: {status}"))),
            Err(error) => Err(Failure::new(format!("cannot run {compiler}: {error}"))),
        }
    }
}
