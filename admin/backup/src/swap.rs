//! Replaces the member and the keys of a data directory, such that an interruption loses nothing.
//!
//! The new data is built in `restore.building/new`. Renaming `restore.building` to `restore.ready`
//! commits the restore: from then on, whoever holds the directory next finishes it, be it a server.
//! The old data moves into that folder, which ends up as `before-restore-TIME`.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use kontiki_data_dir::{durable, format, identity};
use kontiki_store::config::values::Values;

use super::name::{now_s, timestamp};

const BUILDING: &str = "restore.building";
const READY: &str = "restore.ready";
const NEW: &str = "new";

/// A mount point cannot be moved aside. That would show only after the commit, and then keep the
/// server from starting.
pub(crate) fn ensure_possible(data_dir: &Path) -> Result<()> {
    for dir in ["member", "pki"].map(|name| data_dir.join(name)) {
        let is_mounted = kontiki_admin::local::is_mount_point(&dir).unwrap_or(false);
        ensure!(
            !is_mounted,
            "{} is a mount point: unmount it, restore, and copy the new directory onto that disk",
            dir.display()
        );
    }
    Ok(())
}

/// Returns an empty directory in which to build the new data.
pub(crate) fn begin(data_dir: &Path) -> Result<PathBuf> {
    finish(data_dir)?;
    abandon(data_dir);
    let new = data_dir.join(BUILDING).join(NEW);
    durable::create_dir(&new).with_context(|| format!("cannot create {}", new.display()))?;
    Ok(new)
}

pub(crate) fn abandon(data_dir: &Path) {
    // If something stays, the next restore finds its place taken and says so.
    let _ = fs::remove_dir_all(data_dir.join(BUILDING));
}

/// Returns where the old data is, if there was any.
pub(crate) fn commit(data_dir: &Path) -> Result<Option<PathBuf>> {
    rename(&data_dir.join(BUILDING), &data_dir.join(READY)).context("cannot commit the restore")?;
    finish(data_dir)
}

fn finish(data_dir: &Path) -> Result<Option<PathBuf>> {
    if !data_dir.join(READY).exists() {
        return Ok(None);
    }
    swap(data_dir).with_context(|| {
        format!(
            "cannot finish the restore in {}",
            data_dir.join(READY).display()
        )
    })
}

fn swap(data_dir: &Path) -> io::Result<Option<PathBuf>> {
    let ready = data_dir.join(READY);
    let new = data_dir.join(READY).join(NEW);
    // The identity file describes the old data. The server records the new one.
    if new.join("member").exists() && data_dir.join(identity::FILE).exists() {
        rename(&data_dir.join(identity::FILE), &ready.join(identity::FILE))?;
    }

    // Only what is still in `new` is moved, so an interrupted swap can be repeated.
    for name in [
        "format",
        kontiki_admin::layout::ADDRESS_FILE,
        "pki",
        "member",
    ]
    .into_iter()
    .filter(|name| new.join(name).exists())
    {
        if data_dir.join(name).symlink_metadata().is_ok() {
            rename(&data_dir.join(name), &ready.join(name))?;
        }
        rename(&new.join(name), &data_dir.join(name))?;
    }

    if new.exists() {
        fs::remove_dir(&new)?;
    }
    // This succeeds only if it is empty, that is, if there was no old data.
    if fs::remove_dir(&ready).is_ok() {
        return Ok(None);
    }

    let name = |unix_s| {
        format!(
            "before-restore-{}",
            timestamp(unix_s).strftime("%Y%m%dT%H%M%SZ")
        )
    };
    let mut names = (now_s()..).map(|unix_s| data_dir.join(name(unix_s)));
    let aside = names
        .find(|aside| !aside.exists())
        .expect("time does not end");
    rename(&ready, &aside).map(|()| Some(aside))
}

fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    [to, from]
        .into_iter()
        .filter_map(Path::parent)
        .try_for_each(|parent| File::open(parent)?.sync_all())
}

/// Called by a server before it looks at its data.
pub fn finish_restore(values: &Values) -> Result<()> {
    let data_dir = Path::new(values.text("data-dir"));
    format::check(data_dir)?;
    finish(data_dir)?;

    // A new, empty cluster would look as if all data were lost.
    ensure!(
        !data_dir.join(BUILDING).exists() || data_dir.join("member").exists(),
        "a restore into {} was interrupted: run `kontiki backup restore` again, or the `kontiki import` that began it",
        data_dir.display()
    );

    let (inside, outside) = (data_dir.join("member/log"), values.text("wal-dir"));
    let has_log_inside = fs::read_dir(&inside).is_ok_and(|mut entries| entries.next().is_some());
    ensure!(
        outside.is_empty()
            || !has_log_inside
            || fs::canonicalize(outside).ok() == fs::canonicalize(&inside).ok(),
        "the member's log is in {}, as after a restore: replace {outside} with that directory, or remove --wal-dir",
        inside.display()
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use kontiki_store::config::flags;
    use kontiki_store::config::values::Origin;

    use super::*;

    fn start_server(data_dir: &Path) -> Result<()> {
        let mut values = Values::default();
        values
            .set(
                flags::find("data-dir").unwrap(),
                data_dir.to_str().unwrap(),
                Origin::CommandLine,
            )
            .unwrap();
        finish_restore(&values)
    }

    fn fill(dir: &Path, text: &str) {
        ["pki", "member"]
            .iter()
            .for_each(|name| fs::write(dir.join(name), text).unwrap());
    }

    fn contents(dir: &Path) -> [String; 2] {
        ["pki", "member"].map(|name| fs::read_to_string(dir.join(name)).unwrap())
    }

    #[test]
    fn a_server_finishes_a_restore_that_was_interrupted_after_any_rename() {
        let renames = [
            (BUILDING, READY),
            ("pki", "restore.ready/pki"),
            ("restore.ready/new/pki", "pki"),
            ("member", "restore.ready/member"),
            ("restore.ready/new/member", "member"),
        ];
        for done in 0..=renames.len() {
            let dir = tempfile::tempdir().unwrap();
            let dir = dir.path();
            fill(dir, "old");
            fill(&begin(dir).unwrap(), "new");
            renames[..done]
                .iter()
                .for_each(|(from, to)| fs::rename(dir.join(from), dir.join(to)).unwrap());
            start_server(dir).unwrap();
            assert_eq!(
                contents(dir),
                if done == 0 { ["old"; 2] } else { ["new"; 2] },
                "after {done} renames"
            );
            let mut paths = fs::read_dir(dir)
                .unwrap()
                .map(|entry| entry.unwrap().path());
            let aside = paths.find(|path| path.to_str().unwrap().contains("before-restore-"));
            assert_eq!(
                contents(aside.as_deref().unwrap_or(dir)),
                ["old"; 2],
                "after {done} renames"
            );
        }
    }

    #[test]
    fn a_server_founds_no_cluster_where_a_restore_was_interrupted() {
        let dir = tempfile::tempdir().unwrap();
        begin(dir.path()).unwrap();
        assert!(
            start_server(dir.path())
                .unwrap_err()
                .to_string()
                .contains("was interrupted")
        );
        fill(&begin(dir.path()).unwrap(), "new");
        assert_eq!(commit(dir.path()).unwrap(), None);
        start_server(dir.path()).unwrap();
    }
}
