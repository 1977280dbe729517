//! The metrics of a server's backups. The program takes those, and `/metrics` reports them.

use std::sync::atomic::{AtomicU64, Ordering};

use kontiki_encodings::metrics::Page;

/// 0 without a backup.
static NEWEST_UNIX_S: AtomicU64 = AtomicU64::new(0);
static FAILURES: AtomicU64 = AtomicU64::new(0);

pub fn set_newest(unix_s: Option<u64>) {
    NEWEST_UNIX_S.store(unix_s.unwrap_or(0), Ordering::Relaxed);
}

pub fn count_failure() {
    FAILURES.fetch_add(1, Ordering::Relaxed);
}

pub(crate) fn write(page: &mut Page) {
    let newest = NEWEST_UNIX_S.load(Ordering::Relaxed);
    page.family(
        "kontiki_backup_last_success_timestamp_seconds",
        "Unix time of this server's newest backup.",
    );
    // A new server would otherwise look as if its backups were overdue.
    if newest > 0 {
        page.add(&[], newest as f64);
    }

    let help = "Scheduled backups, and their uploads, that have failed.";
    page.family("kontiki_backup_failures_total", help)
        .add(&[], FAILURES.load(Ordering::Relaxed) as f64);
}
