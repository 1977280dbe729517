//! The member table as part of the replicated state.
//!
//! Members are stored under their 8-byte id, removed ones as an empty record under `removed` and
//! the id.

use kontiki_api::etcdserverpb as pb;
use parking_lot::RwLockReadGuard;
use prost::Message;

use super::apply::Writer;
use super::{OpenError, Reader, State};
use crate::cluster::MemberTable;
use crate::command::{AddMember, ChangeMember, Reply, Response};
use crate::engine::{Engine, Family, Step};
use crate::ids::MemberId;

const REMOVED: &[u8] = b"removed ";
const ID: usize = 8;

fn removed_key(id: MemberId) -> Vec<u8> {
    [REMOVED, &id.0.to_be_bytes()].concat()
}

pub(crate) fn load(engine: &Engine) -> Result<MemberTable, OpenError> {
    let mut table = MemberTable::default();
    engine.scan(Family::Members, b"", &mut |key, value| {
        match key.strip_prefix(REMOVED) {
            // The prefix is as long as an id, so a member's id could spell it.
            Some(id) if key.len() > ID => {
                let id = id.try_into().map_err(|_| {
                    OpenError::Damaged("malformed id of a removed member".to_owned())
                })?;
                table.restore_removed(MemberId(u64::from_be_bytes(id)));
            }
            _ => {
                let member = pb::Member::decode(value);
                table.restore(
                    member.map_err(|error| {
                        OpenError::Damaged(format!("malformed member: {error}"))
                    })?,
                );
            }
        }
        Ok::<_, OpenError>(Step::Next)
    })?;
    Ok(table)
}

impl State {
    /// Adds the members in Raft's configuration, since the initial members are not added by
    /// commands.
    pub fn adopt_members<'a>(&mut self, members: impl Iterator<Item = (MemberId, &'a [String])>) {
        let mut writer = Writer::new(&self.core, &self.engine, &mut self.stage, false);
        for (id, peer_urls) in members {
            writer.adopt_member(id, peer_urls);
        }
    }
}

impl Writer<'_> {
    fn adopt_member(&mut self, id: MemberId, peer_urls: &[String]) {
        if self.core.members.write().adopt(id, peer_urls) {
            self.store_member(id);
        }
    }

    pub(super) fn publish_member(&mut self, member: &pb::Member) {
        if self.core.members.write().publish(member) {
            self.store_member(MemberId(member.id));
        }
    }

    pub(super) fn add_member(&mut self, add: &AddMember) -> Reply {
        self.core
            .members
            .write()
            .add(&add.member, add.max_learners)?;
        self.store_member(MemberId(add.member.id));
        Ok(Response::MemberChanged)
    }

    pub(super) fn change_member(&mut self, change: &ChangeMember) -> Reply {
        let id = MemberId(change.id);
        {
            let mut members = self.core.members.write();
            if change.promote {
                members.promote(id)?
            } else {
                members.update(id, &change.peer_urls)?
            }
        }
        self.store_member(id);
        Ok(Response::MemberChanged)
    }

    pub(super) fn remove_member(&mut self, id: MemberId) -> Reply {
        self.core.members.write().remove(id)?;
        self.stage
            .batch
            .delete(Family::Members, &id.0.to_be_bytes());
        self.stage.batch.put(Family::Members, &removed_key(id), &[]);
        self.stage.members_changed = true;
        Ok(Response::MemberChanged)
    }

    fn store_member(&mut self, id: MemberId) {
        let bytes = self.core.members.read().get(id).map(Message::encode_to_vec);
        let bytes = bytes.expect("the changed member is in the table");
        self.stage
            .batch
            .put(Family::Members, &id.0.to_be_bytes(), &bytes);
        self.stage.members_changed = true;
    }
}

impl Reader {
    /// The member table. Hold the guard only briefly, because it blocks apply.
    pub fn members(&self) -> RwLockReadGuard<'_, MemberTable> {
        self.core.members.read()
    }

    /// Bumped when the member table changes.
    pub fn members_version(&self) -> tokio::sync::watch::Receiver<u64> {
        self.core.members_version.subscribe()
    }
}
