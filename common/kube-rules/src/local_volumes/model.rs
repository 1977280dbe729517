//! Generated stories about local volumes, on a model of the cluster.
//!
//! The nodes decide by the real [`Survey`], and keep their directories in memory ([`node`]). The
//! API, the controller and the commands are played ([`steps`]). Any step may be killed between two
//! of its effects, and a backup may fall there. After each step, the last write of every claim must
//! be in use or reported, unless its owner has given it up. And no node deletes a copy of a volume
//! whose own directory is out of reach.
//!
//! `cargo xtask suite simulate-volumes` sets `KONTIKI_SIMULATE` for longer runs.

#![allow(clippy::disallowed_methods, reason = "a long run reads the clock")]

mod node;
mod steps;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant, SystemTime};

use k8s_openapi::jiff::Timestamp;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use self::node::{Content, Node};
use self::steps::Step;
use super::{DELETED_VOLUME_KEPT, Form, FormerAge, Move, Place, Reference, Survey, Verdict};

const NODES: usize = 3;
const CLAIMS_MAX: usize = 3;
const STEPS_PER_STORY: usize = 40;
const QUICK_STORIES: u64 = 2000;

/// A PersistentVolume. Its name is also that of its claim and its tenant.
#[derive(Clone, Debug)]
struct Volume {
    node: usize,
    /// The data directory that its path names.
    data_dir: usize,
    directory: String,
    is_used: bool,
    is_being_deleted: bool,
    hold: Option<Move>,
}

/// What a backup has.
#[derive(Clone, Debug, Default)]
struct Api {
    volumes: BTreeMap<String, Volume>,
    /// The history, from which an undo takes a volume.
    deleted: BTreeMap<String, Volume>,
}

/// What the owner of a claim expects.
#[derive(Debug, Default)]
struct Owner {
    /// Writes on which no later one has built. After a restore, a pod may start a second line.
    last_writes: BTreeSet<u64>,
    deleted_at: Option<Timestamp>,
}

struct World {
    random: StdRng,
    now: Timestamp,
    /// Until the upgrade, everything behaves as release 0.5.0 does.
    is_upgraded: bool,
    epoch: u64,
    api: Api,
    backups: Vec<Api>,
    nodes: [Node; NODES],
    owners: BTreeMap<String, Owner>,
    writes: u64,
    /// The effects that the current step may still have before it is killed.
    fuel: u32,
    violation: Option<String>,
}

impl World {
    fn new(seed: u64) -> Self {
        Self {
            random: StdRng::seed_from_u64(seed),
            now: Timestamp::constant(1_800_000_000, 0),
            is_upgraded: false,
            epoch: 1,
            api: Api::default(),
            backups: Vec::new(),
            nodes: Default::default(),
            owners: BTreeMap::new(),
            writes: 0,
            fuel: 0,
            violation: None,
        }
    }

    fn survey(&self, at: usize) -> Survey {
        let reference = |(name, volume): (&String, &Volume)| Reference {
            volume: name.clone(),
            path: node::path(volume.data_dir, &volume.directory),
            is_here: volume.node == at,
            is_managed: true,
            is_used: volume.is_used,
            is_being_deleted: volume.is_being_deleted,
            is_unconfirmed: volume.node != at && !self.is_confirmed(volume),
            moving_to: volume.hold.clone(),
            ..Reference::default()
        };
        let references = self.api.volumes.iter().map(reference).collect();
        self.nodes[at].survey(references, self.epoch)
    }

    /// Whether the volume's node lists its directory when an API server asks.
    fn is_confirmed(&self, volume: &Volume) -> bool {
        let node = &self.nodes[volume.node];
        let path = node::path(node.data_dir, &volume.directory);
        !node.lacks_disk && node.at_path(&path).is_some()
    }

    fn violate(&mut self, violation: String) {
        self.violation.get_or_insert(violation);
    }

    fn check(&mut self) {
        let mut safe = BTreeSet::new();
        let mut kept = BTreeSet::new();
        for at in (0..NODES).filter(|at| !self.nodes[*at].is_lost) {
            let survey = self.survey(at);
            safe.extend(self.in_use(at, &survey).map(|content| content.write));

            let node = &self.nodes[at];
            for copy in survey.copies.iter().filter(|copy| copy.form <= Form::Plain) {
                let write = node.content(copy).write;
                let is_reported = match survey.judge(copy) {
                    Verdict::Arriving | Verdict::Unclaimed | Verdict::Conflict(_) => true,
                    Verdict::InUse | Verdict::Kept => false,
                };
                kept.insert(write);
                safe.extend((is_reported && self.is_upgraded).then_some(write));
            }

            let reported = survey
                .former
                .values()
                .filter(|it| it.age > FormerAge::Stale);
            let contents = reported.filter_map(|former| node.at_path(&former.path));
            safe.extend(contents.filter(|_| self.is_upgraded).map(|it| it.write));
        }

        let mut lost = None;
        for (claim, owner) in &mut self.owners {
            if let Some(deleted_at) = owner.deleted_at
                && deleted_at + DELETED_VOLUME_KEPT <= self.now
            {
                owner.last_writes.clear();
            }

            let is_there = |write: &u64| {
                safe.contains(write) || (owner.deleted_at.is_some() && kept.contains(write))
            };
            if let Some(write) = owner.last_writes.iter().find(|write| !is_there(write)) {
                lost = Some(format!(
                    "write {write} of {claim} is neither in use nor reported"
                ));
            }
        }
        self.violation = self.violation.take().or(lost);
    }

    /// What pods would get on this node.
    fn in_use<'a>(&'a self, at: usize, survey: &'a Survey) -> impl Iterator<Item = &'a Content> {
        let node = &self.nodes[at];
        let here = survey.references.iter().filter(|volume| volume.is_here);

        here.filter_map(move |volume| {
            if !self.is_upgraded {
                return node.at_path(&volume.path);
            }
            match survey.open(volume.directory(), false).ok()? {
                Place::Former(path) => node.at_path(&path),
                Place::Own(_) => Some(node.content(survey.latest(volume.directory())?)),
            }
        })
    }
}

/// Plays the steps `before` the upgrade, and then any. Without the upgrade, 0.5.0 meets them all.
fn play(seed: u64, before: &[Step], upgrades: bool) -> Result<(), String> {
    let mut world = World::new(seed);
    let upgrade_at = world.random.random_range(0..STEPS_PER_STORY / 3);

    let mut story = Vec::new();
    for index in 0..STEPS_PER_STORY {
        world.is_upgraded = upgrades && index >= upgrade_at;
        let choices = if world.is_upgraded { Step::ALL } else { before };
        let step = *choices.choose(&mut world.random).unwrap();

        story.push(world.take(step));
        world.check();
        if let Some(violation) = &world.violation {
            return Err(format!(
                "seed {seed}: {violation}\nupgraded before step {upgrade_at} of {story:?}\n{:#?}\n{:#?}",
                world.api.volumes, world.nodes
            ));
        }
    }
    Ok(())
}

#[test]
fn the_last_write_of_a_claim_is_in_use_or_reported() {
    let check = |seed| play(seed, Step::SAFE_IN_0_5, true).unwrap_or_else(|why| panic!("{why}"));

    let arguments = std::env::var("KONTIKI_SIMULATE").unwrap_or_default();
    match arguments.split_once(' ') {
        Some(("--seed", seed)) => check(seed.parse().unwrap()),
        Some(("--minutes", minutes)) => {
            let end = Instant::now() + Duration::from_secs(60) * minutes.parse().unwrap();
            let drawn = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_micros() as u64;
            let first = std::env::var("KONTIKI_SEED").map_or(drawn, |seed| seed.parse().unwrap());
            let seeds = (first..).take_while(|_| Instant::now() < end);

            let count = seeds.map(check).count();
            println!("{count} stories are clean, from seed {first}");
        }
        _ => (0..QUICK_STORIES).for_each(check),
    }
}

#[test]
fn the_stories_find_the_faults_of_release_0_5() {
    use Step::{BackUp, CopyDataDir, Delete, LoseDisk, Move, PassDay, Restore, Write};

    for (steps, expected) in [
        (&[Write, BackUp, Delete, Restore, PassDay][..], "deletes"),
        (
            &[Write, BackUp, Move, Restore],
            "neither in use nor reported",
        ),
        (&[Write, CopyDataDir, Move], "neither in use nor reported"),
        (&[Write, LoseDisk], "neither in use nor reported"),
    ] {
        let is_found = |seed| play(seed, steps, false).is_err_and(|why| why.contains(expected));
        assert!((0..QUICK_STORIES).any(is_found), "{steps:?}");
    }
}
