//! What the two nodes must hold, and have room for, before a move stops a pod.

use anyhow::{Result, bail, ensure};
use kontiki_admin::text::size;
use kontiki_rules::local_volumes::{FormerAge, Verdict};
use kube::Client;

use super::plan::Plan;
use crate::commands::inspect::status::volumes::holdings::Holdings;

/// Fails unless the copy that the move would send is beyond doubt the volume.
pub fn ensure_undisputed(holdings: &Holdings, plan: &Plan) -> Result<()> {
    let source = holdings.on(&plan.source)?;
    holdings.on(&plan.target)?;

    let survey = &source.inventory.survey;
    if let Some(former) = survey.former.get(&plan.source_directory)
        && former.age > FormerAge::Stale
    {
        let path = &former.path;
        bail!(
            "the volume is still at {path}, in a former data directory; `kontiki status` has the remedy"
        );
    }

    // An older node cannot resolve a conflict, and the move leaves such a copy alone.
    let mut copies = holdings.copies_of(&plan.volume);
    if let Some(found) = copies.find(|it| it.is_in_conflict() && !it.answer.is_older) {
        bail!(
            "the copy {} is in conflict: choose one from `kontiki volume list` first",
            found.address()
        );
    }

    ensure!(
        survey.missing().all(|volume| volume.volume != plan.volume),
        "node {} has lost the directory {}",
        plan.source,
        plan.source_directory
    );
    Ok(())
}

pub enum Room {
    Enough,
    /// One of the nodes is too old to tell.
    Unknown,
    Short(String),
}

/// Compares the volume with what the target can take before it deletes kept copies or evicts pods.
pub async fn room(client: &Client, holdings: &Holdings, plan: &Plan) -> Result<Room> {
    let mut copies = holdings.copies_of(&plan.volume);
    let Some(source) = copies.find(|it| it.verdict == Verdict::InUse) else {
        return Ok(Room::Enough);
    };
    let room = holdings.on(&plan.target)?.inventory.room;
    let Some(room) = room.filter(|_| !source.answer.is_older) else {
        return Ok(Room::Unknown);
    };

    let needed = source.contents(client).await?.size;
    let (has, needs) = if needed.bytes > room.bytes {
        (size(room.bytes), size(needed.bytes))
    } else if needed.inodes > room.inodes {
        (format!("{} files", room.inodes), needed.inodes.to_string())
    } else {
        return Ok(Room::Enough);
    };
    Ok(Room::Short(format!(
        "node {} has room for {has} above its eviction threshold, and the volume has {needs}",
        plan.target
    )))
}
