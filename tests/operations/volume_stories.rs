//! Seeded stories about local volumes, on a server and two nodes.
//!
//! They have the steps and the invariant of the model in `kontiki_rules::local_volumes`: the last
//! write of a claim is in use, or `kontiki status` names it with a command that brings it back,
//! unless its owner has deleted it more than a day ago. The test reads the nodes' disks to find
//! that write, and runs the printed command.
//!
//! `cargo xtask drill --volumes` sets the variables, and without them this is a short run.
//!
//! xtask: guard

mod cluster;

use std::path::PathBuf;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use self::cluster::{Cluster, NODES, TIMEOUT, WITH_DISK, WITHOUT_DISK};
use crate::support::{KONTIKI, poll, wait_for};

type Step = (&'static str, fn(&mut Story));

const STEPS: [Step; 14] = [
    ("write", Story::write),
    ("move", Story::move_volume),
    ("delete", Story::delete),
    ("backup", Story::back_up),
    ("undo", Story::undo),
    ("killed-move", Story::kill_move),
    ("restore", Story::restore),
    ("recover", Story::recover),
    ("reboot", Story::reboot),
    ("lost-node", Story::lose_node),
    ("data-dir", Story::move_data_dir),
    ("no-disk", Story::start_without_disk),
    ("full-disk", Story::fill_disk),
    ("day", Story::pass_day),
];
/// A restore is what makes the disks and the API disagree, so each story has some.
const SKELETON: &str = "write,backup,?,write,?,restore,?,?,write,?,restore,day";
const SHORT_RUN: &str = "write,backup,move,write,restore,day,delete,restore";
/// One seed in so many starts on the previous release.
const UPGRADE_INTERVAL: u64 = 4;

struct Story {
    cluster: Cluster,
    random: StdRng,
    /// Counts the tenants. The next one comes when the data of this one is gone for good.
    tenant: usize,
    writes: usize,
    /// What the tenant has written last.
    last_write: Option<String>,
    is_deleted: bool,
    backups: Vec<String>,
}

#[test]
fn the_last_write_of_a_claim_is_in_use_or_comes_back_by_the_printed_command() {
    let variable = |name| std::env::var(name).ok();
    let given: Option<u64> = variable("KONTIKI_DRILL_SEED").map(|seed| seed.parse().unwrap());
    let seed = given.unwrap_or(0);
    let names = variable("KONTIKI_DRILL_STEPS");
    let names = names.unwrap_or_else(|| given.map_or(SHORT_RUN, |_| SKELETON).to_owned());

    let program = PathBuf::from(variable("KONTIKI_DRILL_PROGRAM").unwrap_or(KONTIKI.into()));
    let previous = variable("KONTIKI_PREVIOUS").map(PathBuf::from);
    let previous = previous.filter(|_| seed % UPGRADE_INTERVAL == UPGRADE_INTERVAL - 1);

    let dir = tempfile::tempdir().unwrap();
    let mut story = Story {
        cluster: Cluster::start(dir.path(), previous.as_ref().unwrap_or(&program)),
        random: StdRng::seed_from_u64(seed),
        tenant: 0,
        writes: 0,
        last_write: None,
        is_deleted: false,
        backups: Vec::new(),
    };

    if previous.is_some() {
        story.take(STEPS[0]);
        story.back_up();
        let step = *STEPS.choose(&mut story.random).unwrap();
        story.take(step);
        story.remedy();
        println!("upgrade");
        story.cluster.upgrade(&program);
    }
    for name in names.split(',') {
        let step = match name {
            "?" => STEPS.choose(&mut story.random),
            name => STEPS.iter().find(|(known, _)| *known == name),
        };
        story.take(*step.unwrap_or_else(|| panic!("no step {name:?}")));
        story.remedy();
    }
    story.bring_back();
}

impl Story {
    fn take(&mut self, (name, step): Step) {
        println!("{name}");
        step(self);
    }

    fn claim(&self) -> String {
        format!("db{}", self.tenant)
    }

    /// Checks the invariant. Returns the command that brings the last write back, if it is not in
    /// use.
    fn remedy(&self) -> Option<String> {
        let last_write = self.last_write.as_ref()?;
        let mut printed = String::new();

        let found = poll(TIMEOUT, || {
            if !self.is_deleted && self.cluster.read(&self.claim()).as_ref() == Some(last_write) {
                return Some(None);
            }
            let asking = if self.is_deleted {
                "volume list"
            } else {
                "status"
            };
            printed = self.cluster.kontiki(asking).1;

            let copies = self.cluster.copies_with(last_write).into_iter();
            let mut commands = copies.map(|copy| format!("volume restore {copy}"));
            commands.find(|command| printed.contains(command)).map(Some)
        });
        found.unwrap_or_else(|| {
            let copies = self.cluster.copies_with(last_write);
            panic!("{last_write} is neither in use nor reported; it is in {copies:?}:\n{printed}")
        })
    }

    /// Puts the last write into use, and settles all conflicts of the claim in its favour.
    fn bring_back(&mut self) {
        let Some(last_write) = self.last_write.clone() else {
            return;
        };
        if let Some(command) = self.remedy() {
            self.cluster.succeed(&format!("{command} --yes"));
        }
        self.is_deleted = false;

        self.cluster.deploy(&self.claim());
        self.cluster.await_reading(&self.claim(), &last_write);
    }

    fn write(&mut self) {
        self.bring_back();
        let claim = self.claim();
        if self.last_write.is_none() {
            self.cluster
                .create_claim(&claim, NODES.choose(&mut self.random).unwrap());
            self.cluster.deploy(&claim);
            // No tenant ever gets the files of another.
            self.cluster.await_reading(&claim, "");
        }

        self.writes += 1;
        let text = format!("{claim}-write-{}", self.writes);
        self.cluster.write(&claim, &text);
        self.last_write = Some(text);
    }

    /// The command that moves the claim's volume to the other node.
    fn move_command(&mut self) -> String {
        self.write();
        let claim = self.claim();
        let source = self.cluster.node_of(&claim);

        // The last write may be in use beside a copy that the API has forgotten.
        let list = self.cluster.kontiki("volume list").1;
        let in_use = list
            .lines()
            .find(|it| it.contains(&format!("/{claim} ")) && it.contains("in use"));
        if let Some((_, command)) = in_use.and_then(|row| row.split_once("kontiki volume restore"))
        {
            self.cluster
                .succeed(&format!("volume restore{command} --yes"));
        }
        format!("volume move {claim} --to {} --yes", NODES[1 - source])
    }

    fn move_volume(&mut self) {
        let command = self.move_command();
        self.cluster.succeed(&command);
    }

    /// The command is killed, and perhaps one of the machines loses power with it.
    fn kill_move(&mut self) {
        let command = self.move_command();
        let time_s = self.random.random_range(1.0..4.0);
        self.cluster
            .kontiki_within(&format!("{time_s:.2}"), &command);

        match self.random.random_range(0..4) {
            at @ (0 | 1) => self.cluster.reboot(at),
            2 => self.cluster.restart_server("true"),
            _ => {}
        }
    }

    fn delete(&mut self) {
        self.write();
        self.cluster.delete(&self.claim());
        self.is_deleted = true;
    }

    fn undo(&mut self) {
        self.delete();
        let claim = self.claim();
        self.cluster.succeed(&format!("undo pvc/{claim} --yes"));

        self.is_deleted = false;
        self.cluster.deploy(&claim);
        self.cluster
            .await_reading(&claim, self.last_write.as_ref().unwrap());
    }

    fn back_up(&mut self) {
        let file = format!("{}.backup", self.backups.len());
        self.cluster.succeed(&format!("backup save {file} --yes"));
        self.backups.push(file);
    }

    fn restore(&mut self) {
        let file = self
            .backups
            .choose(&mut self.random)
            .expect("a backup comes first");
        self.cluster
            .restart_server(&format!("kontiki backup restore {file} --yes"));
        self.is_deleted &= !self.cluster.has_claim(&self.claim());
    }

    fn recover(&mut self) {
        self.cluster.restart_server("kontiki recover --yes");
    }

    fn reboot(&mut self) {
        self.cluster
            .reboot(self.random.random_range(0..NODES.len()));
    }

    /// The copy from before a move takes over from a dead node, which then returns with a newer
    /// one.
    fn lose_node(&mut self) {
        self.move_volume();
        let (claim, older) = (self.claim(), self.last_write.clone().unwrap());
        self.write();
        let at = self.cluster.node_of(&claim);
        self.cluster.power_off(at);

        let kept = wait_for("the old copy to be kept", TIMEOUT, || {
            let mut copies = self.cluster.copies_with(&older).into_iter();
            copies.find(|copy| copy.contains(".kept-"))
        });
        self.cluster
            .succeed(&format!("volume restore {kept} --yes"));
        self.cluster.await_reading(&claim, &older);

        self.cluster.power_on(at);
    }

    fn move_data_dir(&mut self) {
        let program = if self.random.random() { "mv" } else { "cp -a" };
        self.cluster.move_data_dir(WITHOUT_DISK, program);
    }

    fn start_without_disk(&mut self) {
        self.cluster.without_disk(|cluster| {
            wait_for("status to miss the disk", TIMEOUT, || {
                let (is_calm, printed) = cluster.kontiki("status");
                (!is_calm && printed.contains("is not the disk")).then_some(())
            });
            assert_eq!(cluster.directories(WITH_DISK), "");
        });
    }

    /// The kept copies are too small to help, so even that of a deleted claim stays.
    fn fill_disk(&mut self) {
        self.cluster.with_full_disk(|cluster| {
            cluster.reboot(WITH_DISK);
            cluster.await_sweep();
        });
    }

    fn pass_day(&mut self) {
        self.cluster.age_kept_copies();
        self.cluster.await_sweep();

        if self.is_deleted {
            self.next_tenant();
        }
    }

    fn next_tenant(&mut self) {
        self.tenant += 1;
        self.last_write = None;
        self.is_deleted = false;
    }
}
