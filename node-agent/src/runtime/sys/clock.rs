//! The state of the kernel's clock.

use std::io;

use super::check;

/// Whether an NTP daemon disciplines the clock.
pub(crate) fn is_clock_synchronised() -> io::Result<bool> {
    // SAFETY: `timex` consists of integers.
    let mut state: libc::timex = unsafe { std::mem::zeroed() };
    // SAFETY: `state` is writable. Without any `modes`, the call changes nothing.
    check(unsafe { libc::adjtimex(&raw mut state) }.into())?;
    Ok(state.status & libc::STA_UNSYNC == 0)
}
