//! Makes `--force-new-cluster` of `kontiki server` act once, however long it stays in a unit file.
//!
//! A file in the data directory says that the flag has been used. A start without the flag removes
//! it, so the flag can be used again on purpose. `kontiki store` keeps etcd's behaviour, and forces
//! at every start.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use kontiki_data_dir::durable;
use kontiki_store::config::flags;
use kontiki_store::config::values::{Origin, Values};
use kontiki_store::io::disk::LocalDisk;
use kontiki_store::member::Member;
use kontiki_store::wal;

const FLAG: &str = "force-new-cluster";
const USED: &str = "force-new-cluster.used";
/// A start that fails, such as over a port in use, does not use the flag up.
const PENDING: &str = "force-new-cluster.pending";

/// Turns the flag off if it has been used. Call this before the member starts.
pub fn force_only_once(values: &mut Values) -> Result<()> {
    let data_dir = Path::new(values.text("data-dir")).to_owned();
    kontiki_data_dir::format::check(&data_dir)?;
    let used = data_dir.join(USED);
    let pending = data_dir.join(PENDING);
    remove(&pending)?;
    if !values.bool(FLAG) {
        return remove(&used);
    }

    let log = if values.text("wal-dir").is_empty() {
        data_dir.join("member/log")
    } else {
        values.text("wal-dir").into()
    };
    // A server that joins with the flag would expel the others once it leads.
    let is_new = wal::owner(&LocalDisk, &log).is_ok_and(|owner| owner.is_none());
    if !used.exists() && !is_new {
        return mark(&pending);
    }

    let why = if is_new {
        "this server has no data yet"
    } else {
        "it has been used already"
    };
    tracing::warn!(
        "ignoring --{FLAG}, because {why}: remove the flag, and use `kontiki recover` if the quorum is lost"
    );
    let flag = flags::find(FLAG).expect("etcd has this flag");
    values
        .set(flag, "false", Origin::CommandLine)
        .expect("it is a boolean");
    mark(&used)
}

/// After the member has started, and before servers can join: waits until the flag has had its
/// effect.
pub async fn record_forcing(member: &Member, data_dir: &Path) {
    if !data_dir.join(PENDING).exists() {
        return;
    }

    while !super::is_alone(member) {
        tokio::time::sleep(super::POLL_INTERVAL).await;
    }
    super::end_epoch(member).await;
    if let Err(error) = mark(&data_dir.join(USED)).and_then(|()| remove(&data_dir.join(PENDING))) {
        tracing::error!("remove --{FLAG} before the next start: {error:#}");
    }
}

fn mark(file: &Path) -> Result<()> {
    let written = file
        .parent()
        .map_or(Ok(()), durable::create_dir)
        .and_then(|()| durable::write(file, b""));
    written.with_context(|| format!("cannot write {}", file.display()))
}

fn remove(file: &Path) -> Result<()> {
    if file.exists() {
        fs::remove_file(file).with_context(|| format!("cannot remove {}", file.display()))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use kontiki_store::ids::{ClusterId, MemberId};
    use kontiki_store::member::{MemberConfig, Peer};

    use super::*;

    fn is_forced(data_dir: &Path, flag: &str) -> bool {
        let mut values = Values::default();
        for (name, text) in [("data-dir", data_dir.to_str().unwrap()), (FLAG, flag)] {
            values
                .set(flags::find(name).unwrap(), text, Origin::CommandLine)
                .unwrap();
        }
        force_only_once(&mut values).unwrap();
        values.bool(FLAG)
    }

    #[tokio::test]
    async fn the_flag_acts_once_and_again_after_a_start_without_it() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        assert!(!is_forced(dir, "true"), "without data");

        let peers = [(
            MemberId(1),
            Peer {
                name: "a".into(),
                peer_urls: vec!["http://127.0.0.1:1".into()],
            },
        )]
        .into();
        let member = Member::start(MemberConfig::new(
            MemberId(1),
            ClusterId(1),
            dir.into(),
            peers,
        ))
        .await
        .unwrap();
        member.ready().await;
        for _ in 0..2 {
            assert!(!is_forced(dir, "true"), "left over");
            assert!(!is_forced(dir, "false"));
            assert!(is_forced(dir, "true"), "on purpose");
            assert!(is_forced(dir, "true"), "after a start that has failed");
            record_forcing(&member, dir).await;
        }
        member.shutdown().await;
    }
}
