//! The allocator, and how the process takes memory from the kernel and gives it back.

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

/// Starts jemalloc's background thread, so not for the shim. Without it, an arena purges its dirty
/// pages only while its own threads allocate, and keeps those of their last burst.
pub fn purge_in_background() {
    // These fail only where no thread can start.
    let _ = tikv_jemalloc_ctl::max_background_threads::write(1);
    let _ = tikv_jemalloc_ctl::background_thread::write(true);
}

/// Disables transparent huge pages. Clearing one on first touch stalls the server, for up to 15 ms
/// in a virtual machine whose memory is allocated on demand. Only for servers: child processes
/// inherit the setting.
pub fn disable_huge_pages() {
    // Fails only on kernels without huge pages.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}

#[cfg(test)]
mod tests {
    #[test]
    fn jemalloc_takes_the_options() {
        assert_eq!(tikv_jemalloc_ctl::opt::narenas::read().unwrap(), 2);
    }
}
