//! The allocator and the entry point; `lib.rs` has the program.
//!
//! They are two packages because link-time optimisation takes its level from this one, while the
//! commands are optimised for size.

use std::process::ExitCode;

/// A write costs a few dozen small allocations on each member, for which the C library's allocator
/// is slow. With mimalloc, fragmentation makes a busy server grow.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// With huge pages, each shim would clear and keep megabytes of heap. Each arena, of which there are
/// four per core by default, keeps the metadata and the half-empty slabs of its own peak.
///
/// They are set here because `cargo install --git` does not read `.cargo/config.toml`.
// SAFETY: jemalloc declares this symbol weak, as a pointer to a C string, and only reads it.
#[unsafe(export_name = "malloc_conf")]
static OPTIONS: &[u8; 20] = b"thp:never,narenas:2\0";

fn main() -> ExitCode {
    kontiki::main()
}

#[cfg(test)]
mod tests {
    #[test]
    fn jemalloc_takes_the_options() {
        assert_eq!(tikv_jemalloc_ctl::opt::narenas::read().unwrap(), 2);
    }
}
