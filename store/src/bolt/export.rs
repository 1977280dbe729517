//! Exports a state database as the bbolt file that etcd would have.
//!
//! The source is a checkpoint, so it does not change while it is read twice (see
//! [`super::writer`]). Records that physical compaction has not removed yet are included, as in
//! etcd: the file lists the compaction as scheduled, and the server that opens it finishes the
//! work.

use std::io::{self, Write};
use std::path::Path;

use bytes::Bytes;
use kontiki_api::etcdserverpb as pb;
use kontiki_api::mvccpb::KeyValue;
use prost::Message;

use super::schema::{self, Pair, StoredLease};
use super::writer::{Layout, Writer};
use crate::consensus::state_machine::Mark;
use crate::engine::{Engine, Family, Step};
use crate::mvcc::record::{self, Kind, Stamp};
use crate::state::auth_records::AuthRecords;
use crate::state::load::{decode_i64, decode_lease};
use crate::state::watermark::{self, Watermark};
use crate::state::{Applied, OpenError};
use crate::version::STORAGE_VERSION;

/// A checkpoint to export.
pub struct Export {
    engine: Engine,
    revision: i64,
    floor: i64,
    /// The floor up to which physical compaction has finished.
    pruned: i64,
    applied: Applied,
    term: u64,
    members: Vec<pb::Member>,
    auth: AuthRecords,
}

impl Export {
    /// # Errors
    /// When the checkpoint cannot be read.
    pub fn open(checkpoint_dir: &Path) -> Result<Self, OpenError> {
        let engine = Engine::open_read_only(checkpoint_dir)?;
        let Watermark {
            revision,
            floor,
            applied,
        } = Watermark::read(&engine)?;
        let mark = Mark::decode(&applied)?;
        let pruned = watermark::read_pruned(&engine)?;
        let members = members(&engine, &mark)?;
        let auth = AuthRecords::read(&engine)?;
        let term = mark.last.map_or(0, |id| id.leader_id.term);

        Ok(Self {
            engine,
            revision,
            floor,
            pruned,
            applied,
            term,
            members,
            auth,
        })
    }

    /// The revision of the exported file.
    pub fn revision(&self) -> i64 {
        self.revision
    }

    /// Determines the layout, and so the size, of the file. The data written to `sink` is useless,
    /// but the sink may abort the work by failing.
    ///
    /// # Errors
    /// When the checkpoint cannot be read or the sink fails.
    pub fn measure<W: Write>(&self, sink: W) -> Result<Layout, OpenError> {
        let mut writer = Writer::measuring(sink);
        self.fill(&mut writer)?;
        Ok(writer.finish()?.0)
    }

    /// Writes the file with this layout and returns the sink.
    ///
    /// # Errors
    /// When the checkpoint cannot be read or the sink fails.
    pub fn write<W: Write>(&self, sink: W, layout: Layout) -> Result<W, OpenError> {
        let mut writer = Writer::writing(sink, layout)?;
        self.fill(&mut writer)?;
        Ok(writer.finish()?.1)
    }

    fn fill<W: Write>(&self, writer: &mut Writer<W>) -> Result<(), OpenError> {
        // The writer takes buckets in the order of their names.
        let [(auth, auth_pairs), (roles, role_pairs), (users, user_pairs)] = self.auth.pairs();
        bucket(writer, schema::ALARM, &[])?;
        bucket(writer, auth, &auth_pairs)?;
        bucket(writer, roles, &role_pairs)?;
        bucket(writer, users, &user_pairs)?;
        bucket(writer, schema::CLUSTER, &[])?;

        self.fill_keys(writer)?;
        self.fill_leases(writer)?;

        let mut members: Vec<Pair> = self
            .members
            .iter()
            .map(schema::member)
            .map(|(key, value)| (key.into_bytes(), value))
            .collect();
        members.sort();
        bucket(writer, schema::MEMBERS, &members)?;
        bucket(writer, schema::MEMBERS_REMOVED, &[])?;

        bucket(writer, schema::META, &self.meta())?;
        Ok(())
    }

    fn fill_keys<W: Write>(&self, writer: &mut Writer<W>) -> Result<(), OpenError> {
        writer.begin_bucket(schema::KEY.as_bytes());
        // An empty store is at revision 1.
        let mut last = 1;
        self.engine.scan(Family::Records, b"", &mut |key, value| {
            let stamp = Stamp::from_bytes(key).map_err(damaged)?;
            last = stamp.main;
            match record::kind(value).map_err(damaged)? {
                Kind::Put => {
                    let (key, length) = schema::revision_key(stamp, Kind::Put);
                    // After the byte for its kind, a record is etcd's `KeyValue`.
                    writer.put(&key[..length], &value[1..])?;
                }
                // In etcd, a tombstone contains only the key.
                Kind::Delete => {
                    let (_, kv) = record::decode(Bytes::copy_from_slice(value)).map_err(damaged)?;
                    let tombstone = KeyValue {
                        key: kv.key,
                        ..KeyValue::default()
                    };
                    let (key, length) = schema::revision_key(stamp, Kind::Delete);
                    writer.put(&key[..length], &tombstone.encode_to_vec())?;
                }
            }
            Ok::<_, OpenError>(Step::Next)
        })?;

        // A restore with a bumped revision leaves a revision without changes. Like etcd, mark it
        // with an empty record.
        if self.revision > last {
            writer.put(&schema::revision(self.revision), &[])?;
        }
        Ok(writer.end_bucket()?)
    }

    fn fill_leases<W: Write>(&self, writer: &mut Writer<W>) -> Result<(), OpenError> {
        writer.begin_bucket(schema::LEASE.as_bytes());
        self.engine.scan(Family::Leases, b"", &mut |key, value| {
            // Without its checkpoint: the lease may be renewed after this snapshot.
            let (ttl, _) = decode_lease(value)?;
            let lease = StoredLease {
                id: decode_i64(key)?,
                ttl,
                remaining_ttl: 0,
            };
            writer.put(key, &lease.encode_to_vec())?;
            Ok::<_, OpenError>(Step::Next)
        })?;
        Ok(writer.end_bucket()?)
    }

    fn meta(&self) -> Vec<Pair> {
        let mut pairs: Vec<Pair> = vec![(
            schema::CONF_STATE.to_vec(),
            schema::conf_state(&self.members),
        )];

        // etcd omits zeros here, because they would mean that nothing was applied.
        let mut number = |key: &[u8], value: u64| {
            if value > 0 {
                pairs.push((key.to_vec(), value.to_be_bytes().to_vec()));
            }
        };
        number(schema::CONSISTENT_INDEX, self.applied.index.0);
        number(schema::TERM, self.term);

        for (key, floor) in [
            (schema::FINISHED_COMPACTION, self.pruned),
            (schema::SCHEDULED_COMPACTION, self.floor),
        ] {
            if floor >= 0 {
                pairs.push((key.to_vec(), schema::revision(floor).to_vec()));
            }
        }
        pairs.push((
            schema::STORAGE_VERSION.to_vec(),
            STORAGE_VERSION.as_bytes().to_vec(),
        ));

        pairs.sort();
        pairs
    }
}

fn bucket<W: Write>(writer: &mut Writer<W>, name: &str, pairs: &[Pair]) -> io::Result<()> {
    writer.begin_bucket(name.as_bytes());
    for (key, value) in pairs {
        writer.put(key, value)?;
    }
    writer.end_bucket()
}

fn members(engine: &Engine, mark: &Mark) -> Result<Vec<pb::Member>, OpenError> {
    let membership = mark.membership.membership();
    let learners: Vec<_> = membership.non_write_voter_ids().collect();

    let mut members = Vec::new();
    for (id, address) in membership.nodes() {
        // A member that has never started has published no name yet.
        let published = engine.get(Family::Members, &id.0.to_be_bytes())?;
        let published = published
            .map(pb::Member::decode)
            .transpose()
            .map_err(damaged)?
            .unwrap_or_default();
        members.push(pb::Member {
            id: id.0,
            peer_ur_ls: address.peer_urls.clone(),
            is_learner: learners.contains(id),
            ..published
        });
    }
    Ok(members)
}

fn damaged(error: impl std::fmt::Display) -> OpenError {
    OpenError::Damaged(error.to_string())
}
