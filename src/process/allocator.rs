//! How the process takes memory from the kernel and gives it back.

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
