//! The parts of a running member, and their background tasks.
//!
//! A part owns its state, and holds the parts that it calls. They are created in that order, so
//! none can call one that comes after it.

use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use tokio::sync::watch;

use super::alarms::Quarantine;
use super::apply_lag::ApplyLag;
use super::authenticator::{Authenticator, Keys};
use super::cluster_version::ClusterVersions;
use super::copies::Copies;
use super::corruption_check::CorruptionCheck;
use super::deadlines::Deadlines;
use super::defragment::Defragmenter;
use super::elections::Elections;
use super::failover::Failover;
use super::format::DataFormat;
use super::leadership::Contact;
use super::lease_calls::LeaseCalls;
use super::lease_checkpoints::Checkpointer;
use super::leases::Leases;
use super::lost_log::{LostLog, Origin};
use super::membership_changes::MembershipChanges;
use super::moves::Moves;
use super::probes::Probes;
use super::propose::Proposer;
use super::quota::SpaceQuota;
use super::raft_config::Reconfiguration;
use super::read_index::Reads;
use super::rebuild::Rebuild;
use super::recall::Recalls;
use super::removal::Removal;
use super::replica::Replica;
use super::rollback::Rollback;
use super::serving::Serving;
use super::snapshots::Snapshots;
use super::standstill::Standstill;
use super::status_pages::StatusPages;
use super::usage::UsageSurvey;
use super::{Leadership, autocompact, log_compaction, member_list, publish};
use crate::consensus::rebuild::Rebuilder;
use crate::consensus::requests::Requests;
use crate::io::checkpoint::Checkpoints;
use crate::io::essential;
use crate::state::State;

pub(super) struct Parts {
    pub(super) replica: Arc<Replica>,

    // Leadership.
    pub(super) contact: Arc<Contact>,
    pub(super) elections: Elections,
    pub(super) failover: Failover,
    pub(super) probes: Probes,
    pub(super) standstill: Arc<Standstill>,
    pub(super) apply_lag: ApplyLag,

    // Requests.
    pub(super) serving: Arc<Serving>,
    pub(super) proposer: Arc<Proposer>,
    pub(super) recalls: Arc<Recalls>,
    pub(super) reads: Arc<Reads>,
    pub(super) leases: Arc<Leases>,
    pub(super) lease_calls: LeaseCalls,
    pub(super) authenticator: Authenticator,

    // Membership.
    pub(super) reconfiguration: Arc<Reconfiguration>,
    pub(super) changes: Arc<MembershipChanges>,
    pub(super) moves: Moves,
    pub(super) removal: Removal,
    pub(super) lost_log: Arc<LostLog>,
    pub(super) rollback: Arc<Rollback>,

    // Maintenance.
    pub(super) quarantine: Arc<Quarantine>,
    pub(super) corruption_check: CorruptionCheck,
    pub(super) rebuild: Rebuild,
    pub(super) snapshots: Arc<Snapshots>,
    pub(super) quota: SpaceQuota,
    pub(super) usage: Arc<UsageSurvey>,
    pub(super) defragmenter: Defragmenter,
    pub(super) versions: ClusterVersions,
    pub(super) format: DataFormat,
    pub(super) pages: StatusPages,
}

/// What the start has made before Raft runs, for single parts.
pub(super) struct Prepared {
    pub(super) keys: Keys,
    pub(super) origin: Origin,
    pub(super) is_rolled_back: bool,
    pub(super) requests: Arc<Requests>,
    pub(super) checkpoints: Checkpoints,
    pub(super) rebuilder: Rebuilder<State>,
}

type Task = for<'a> fn(&'a Parts) -> BoxFuture<'a, ()>;

/// A task's name is logged if it panics.
const TASKS: &[(&str, Task)] = &[
    ("election timer", |parts| {
        parts.elections.run_timer().boxed()
    }),
    ("follower commit", |parts| {
        let Replica { raft, stop, .. } = &*parts.replica;
        stop.run_until_cancelled(raft.run_follower_commit())
            .map(drop)
            .boxed()
    }),
    ("probes", |parts| parts.probes.run().boxed()),
    ("failover", |parts| parts.failover.run().boxed()),
    ("leases", |parts| parts.leases.run().boxed()),
    ("lease checkpoints", |parts| {
        let checkpointer = Checkpointer {
            replica: &parts.replica,
            leases: &parts.leases,
            proposer: &parts.proposer,
            format: &parts.format,
        };
        checkpointer.run().boxed()
    }),
    ("log compaction", |parts| {
        log_compaction::run(&parts.replica).boxed()
    }),
    ("serving", |parts| {
        parts.serving.begin(&parts.replica, &parts.reads).boxed()
    }),
    ("publication", |parts| {
        publish::run(
            &parts.replica,
            &parts.reads,
            &parts.proposer,
            &parts.lost_log,
        )
        .boxed()
    }),
    ("reconfiguration", |parts| {
        parts.reconfiguration.run().boxed()
    }),
    ("lost log", |parts| {
        parts.lost_log.ask_while_unconfirmed().boxed()
    }),
    ("rollback", |parts| parts.rollback.run().boxed()),
    ("removal", |parts| parts.removal.run().boxed()),
    ("member list", |parts| {
        member_list::save_changes(&parts.replica).boxed()
    }),
    ("alarms", |parts| parts.quarantine.follow_agreed().boxed()),
    ("rebuild", |parts| parts.rebuild.run().boxed()),
    ("quota", |parts| parts.quota.run().boxed()),
    ("snapshots", |parts| parts.snapshots.run().boxed()),
    ("defragmentation", |parts| parts.defragmenter.run().boxed()),
    ("usage", |parts| parts.usage.run().boxed()),
    ("corruption check", |parts| {
        parts.corruption_check.run().boxed()
    }),
    ("cluster version", |parts| parts.versions.run().boxed()),
    ("format", |parts| parts.format.run().boxed()),
    ("auto-compaction", |parts| {
        autocompact::run(&parts.replica, &parts.proposer).boxed()
    }),
];

impl Parts {
    pub(super) fn new(replica: Replica, prepared: Prepared) -> Self {
        let Prepared {
            keys,
            origin,
            is_rolled_back,
            requests,
            checkpoints,
            rebuilder,
        } = prepared;

        let replica = Arc::new(replica);
        let contact = Arc::new(Contact::new(&replica));
        let serving = Arc::new(Serving::default());
        let renewed = replica.metrics.server.leases_renewed.clone();
        let deadlines = Arc::new(Deadlines::new(replica.reader.clone(), renewed));
        let reads = Arc::new(Reads::new(&replica));
        let recalls = Arc::new(Recalls::new(&replica, &requests, &reads));
        let proposer = Arc::new(Proposer::new(&replica, requests, &recalls, &deadlines));
        let leases = Arc::new(Leases::new(
            &replica, &contact, &reads, &proposer, deadlines,
        ));

        let lost_log = Arc::new(LostLog::new(&replica, &serving, origin));
        let rollback = Arc::new(Rollback::new(&replica, &lost_log, is_rolled_back));
        let copies = Arc::new(Copies::new(&replica));
        let standstill = Arc::new(Standstill::new(&replica));

        let reconfiguration = Arc::new(Reconfiguration::new(&replica, &reads, &proposer));
        let changes = Arc::new(MembershipChanges::new(
            &replica,
            &proposer,
            &reconfiguration,
        ));
        let quarantine = Arc::new(Quarantine::new(&replica, &proposer));
        let snapshots = Snapshots::new(&replica, &reads, &quarantine, checkpoints.clone());
        let usage = Arc::new(UsageSurvey::new(&replica));

        Self {
            elections: Elections::new(&replica, &contact, &rollback),
            probes: Probes::new(&replica, &contact, &rollback, &copies, &standstill),
            apply_lag: ApplyLag::default(),
            failover: Failover::new(&replica),
            lease_calls: LeaseCalls::new(&replica, &leases),
            authenticator: Authenticator::new(&replica, &reads, &proposer, keys),
            moves: Moves::new(&replica, &changes, &copies),
            removal: Removal::new(&replica),
            corruption_check: CorruptionCheck::new(&replica, &reads, &quarantine),
            rebuild: Rebuild::new(&replica, &quarantine, checkpoints, rebuilder),
            snapshots: Arc::new(snapshots),
            quota: SpaceQuota::new(&replica, &proposer),
            defragmenter: Defragmenter::new(&replica),
            versions: ClusterVersions::new(&replica, &reads, &proposer),
            format: DataFormat::new(&replica, &reads),
            pages: StatusPages::new(&replica, &rollback, &usage, &standstill),
            standstill,
            usage,
            leases,
            replica,
            contact,
            serving,
            proposer,
            recalls,
            reads,
            reconfiguration,
            changes,
            lost_log,
            rollback,
            quarantine,
        }
    }

    /// The tasks keep all parts alive until the member stops, whatever becomes of its handles.
    pub(super) fn run_tasks(self: &Arc<Self>, leadership: watch::Sender<Leadership>) {
        let tasks = &self.replica.tasks;

        // This task owns the sender, so that its end wakes everybody who waits for a leader.
        let parts = self.clone();
        let follow = async move { parts.contact.follow(leadership).await };
        tasks.spawn(essential::task("leadership", follow));

        for (name, task) in TASKS {
            let parts = self.clone();
            tasks.spawn(essential::task(name, async move { task(&parts).await }));
        }
    }
}
