//! What users, the controller and the commands do. A step that is refused or killed returns `None`.

use k8s_openapi::jiff::SignedDuration;
use rand::RngExt as _;
use rand::seq::{IndexedRandom as _, IteratorRandom as _};

use super::node::{Content, path};
use super::{CLAIMS_MAX, NODES, Volume, World};
use crate::local_volumes::{
    Change, DELETED_VOLUME_KEPT, Disposal, Form, Move, Place, Record, Survey, Verdict, VolumeCopy,
    new_copy_name, stem,
};

#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    Write,
    Delete,
    Undo,
    Move,
    /// `kontiki volume restore`, of any copy.
    Choose,
    BackUp,
    Restore,
    Recover,
    Reboot,
    LoseNode,
    /// The node stays ready.
    LoseDirectory,
    MoveDataDir,
    /// The former data directory stays, and so do the pods that run.
    CopyDataDir,
    /// A boot without the volumes' disk, or the one that has it again.
    LoseDisk,
    /// The disk fills up, or has room again.
    FillDisk,
    /// Holds expire, the controller retries, and the nodes sweep.
    PassMinute,
    PassDay,
}

impl Step {
    /// Frequent steps stand twice.
    #[rustfmt::skip]
    pub(super) const ALL: &[Self] = &[
        Self::Write, Self::Write, Self::Write, Self::Write, Self::Delete, Self::Undo, Self::Move,
        Self::Move, Self::Choose, Self::BackUp, Self::Restore, Self::Restore, Self::Recover,
        Self::Reboot, Self::LoseNode, Self::MoveDataDir, Self::CopyDataDir, Self::LoseDisk,
        Self::LoseDirectory, Self::FillDisk, Self::PassMinute, Self::PassMinute, Self::PassDay,
    ];
    #[rustfmt::skip]
    pub(super) const SAFE_IN_0_5: &[Self] = &[
        Self::Write, Self::Write, Self::Delete, Self::Move, Self::BackUp, Self::PassMinute,
    ];
}

impl World {
    /// Takes the step on a random claim and node, and describes it.
    pub(super) fn take(&mut self, step: Step) -> String {
        let claim = format!("pvc-{}", self.random.random_range(0..CLAIMS_MAX));
        let at = self.random.random_range(0..NODES);
        let is_killed = self.random.random_bool(0.3);
        let fuel = if is_killed {
            self.random.random_range(0..8)
        } else {
            u32::MAX
        };
        self.fuel = fuel;
        self.now += SignedDuration::from_secs(5);

        let outcome = match step {
            Step::Write => self.write(&claim, at),
            Step::Delete => self.delete(&claim),
            Step::Undo => self.undo(&claim),
            Step::Move => self.move_to(&claim, at),
            Step::Choose => self.choose(at, &claim),
            Step::Restore => self.restore(),
            Step::LoseNode => self.lose(at),
            Step::LoseDirectory => self.lose_directory(&claim),
            Step::PassMinute => self.pass(SignedDuration::from_mins(1)),
            Step::PassDay => self.pass(DELETED_VOLUME_KEPT.try_into().unwrap()),
            _ => self.change_machine(step, at),
        };
        let end = outcome.map_or(", unfinished", |()| "");
        let kill = if is_killed {
            format!(", fuel {fuel}")
        } else {
            String::new()
        };
        format!("{step:?}({claim}, node {at}{kill}{end})")
    }

    /// Precedes each effect. The step may be killed here, and a backup may be taken.
    fn proceed(&mut self) -> Option<()> {
        if self.random.random_bool(0.03) {
            self.backups.push(self.api.clone());
        }
        self.fuel = self.fuel.checked_sub(1)?;
        Some(())
    }

    fn update(&mut self, claim: &str, change: impl FnOnce(&mut Volume)) -> Option<()> {
        self.proceed()?;
        self.api.volumes.get_mut(claim).map(change)
    }

    /// The survey with which a node answers a request, if it does.
    fn ask(&self, at: usize) -> Option<Survey> {
        let node = &self.nodes[at];
        (!node.is_lost && !node.lacks_disk).then(|| self.survey(at))
    }

    fn apply(&mut self, at: usize, changes: &[Change]) -> Option<()> {
        for change in changes {
            self.proceed()?;
            if let Change::Remove(copy) = change
                && self.survey(at).holder(&copy.name).is_some()
            {
                self.violate(format!("node {at} deletes {}, which is bound", copy.name));
            }
            if let Change::Remove(copy) = change
                && let Some(volume) = self.living(stem(&copy.name))
                && self.is_upgraded
                && !self.is_within_reach(&volume)
            {
                self.violate(format!("node {at} deletes the last copy {}", copy.name));
            }
            self.nodes[at].apply(change)?;
        }
        Some(())
    }

    fn is_within_reach(&self, volume: &Volume) -> bool {
        let node = &self.nodes[volume.node];
        let mut disks = node.disks.values();
        !node.lacks_disk && disks.any(|disk| disk.directories.contains_key(&volume.directory))
    }

    fn living(&self, claim: &str) -> Option<Volume> {
        let volume = self.api.volumes.get(claim);
        volume.filter(|volume| !volume.is_being_deleted).cloned()
    }

    fn stop_pod(&mut self, claim: &str) {
        for node in &mut self.nodes {
            node.pods.remove(claim);
        }
    }

    fn write(&mut self, claim: &str, at: usize) -> Option<()> {
        if !self.owners.contains_key(claim) {
            self.owners.entry(claim.to_owned()).or_default();
            self.create(claim, at, claim, false);
        }
        let volume = self.living(claim).filter(|it| it.hold.is_none())?;
        let at = volume.node;

        self.writes += 1;
        let content = Content {
            owner: Some(claim.to_owned()),
            write: self.writes,
        };
        // 0.5.0 creates a new volume beneath the mount point, where the disk will hide it.
        if !self.is_upgraded && self.nodes[at].lacks_disk && !volume.is_used {
            self.owners.get_mut(claim)?.last_writes.insert(self.writes);
            return Some(());
        }

        let mounted = match self.nodes[at].pods.get(claim) {
            Some(mounted) => mounted.clone(),
            None => self.mount(&volume)?,
        };
        let former = self.nodes[at].at_path(&mounted)?.clone();
        if former.owner.is_some_and(|owner| owner != claim) {
            self.violate(format!("{claim} reads another tenant's data"));
        }
        self.nodes[at].put(&mounted, content);
        self.nodes[at].pods.insert(claim.to_owned(), mounted);

        let owner = self.owners.get_mut(claim)?;
        if owner.deleted_at.take().is_some() {
            owner.last_writes.clear();
        }
        owner.last_writes.remove(&former.write);
        owner.last_writes.insert(self.writes);

        // The controller notes the use a moment later. 0.5.0 and this release both need that note.
        self.fuel = u32::MAX;
        self.update(claim, |volume| volume.is_used = true)
    }

    fn create(&mut self, claim: &str, at: usize, directory: &str, is_used: bool) {
        let volume = Volume {
            node: at,
            data_dir: self.nodes[at].data_dir,
            directory: directory.to_owned(),
            is_used,
            is_being_deleted: false,
            hold: None,
        };
        self.api.volumes.insert(claim.to_owned(), volume);
    }

    fn mount(&mut self, volume: &Volume) -> Option<String> {
        let Volume {
            node: at,
            directory,
            ..
        } = volume;
        let survey = self.ask(*at)?;

        if !self.is_upgraded {
            let literal = path(volume.data_dir, directory);
            if !volume.is_used && self.nodes[*at].at_path(&literal).is_none() {
                self.nodes[*at].put(&literal, Content::default());
            }
            return Some(literal);
        }
        match survey.open(directory, !volume.is_used).ok()? {
            Place::Former(path) => Some(path),
            Place::Own(changes) => {
                self.apply(*at, &changes)?;
                Some(path(self.nodes[*at].data_dir, directory))
            }
        }
    }

    fn delete(&mut self, claim: &str) -> Option<()> {
        self.living(claim)?;
        self.stop_pod(claim);
        self.update(claim, |volume| volume.is_being_deleted = true)?;
        self.reclaim(claim)
    }

    /// The controller's part of a deletion. A restored backup may repeat it.
    fn reclaim(&mut self, claim: &str) -> Option<()> {
        let volume = self.api.volumes.get(claim)?.clone();
        self.owners
            .get_mut(claim)?
            .deleted_at
            .get_or_insert(self.now);

        if !self.nodes[volume.node].is_lost {
            self.set_aside(volume.node, &volume.directory)?;
        }
        self.proceed()?;
        self.api.volumes.remove(claim);
        self.api.deleted.insert(claim.to_owned(), volume);
        Some(())
    }

    /// `DELETE /volumes/NAME?keep`.
    fn set_aside(&mut self, at: usize, name: &str) -> Option<()> {
        let survey = self.ask(at)?;
        let changes = if self.is_upgraded {
            survey.delete(name, Disposal::KeepSince(self.now)).ok()?
        } else {
            let plain = survey.latest(name).filter(|copy| copy.form == Form::Plain);
            let rename = |copy: &VolumeCopy| Change::Rename {
                from: copy.clone(),
                to: Box::new(copy.with(Form::Kept(self.now))),
            };
            plain.map(rename).into_iter().collect()
        };
        self.apply(at, &changes)
    }

    fn undo(&mut self, claim: &str) -> Option<()> {
        let is_gone = !self.api.volumes.contains_key(claim);
        let volume = self.api.deleted.get(claim).filter(|_| is_gone)?.clone();
        self.ask(volume.node)?.undelete(&volume.directory).ok()?;

        self.proceed()?;
        let restored = Volume {
            is_used: true,
            is_being_deleted: false,
            hold: None,
            ..volume.clone()
        };
        self.api.volumes.insert(claim.to_owned(), restored);

        let changes = self.ask(volume.node)?.undelete(&volume.directory).ok()?;
        self.apply(volume.node, &changes)
    }

    /// Takes the hold for a new directory on this node, and stops the claim's pod.
    fn hold(&mut self, claim: &str, at: usize) -> Option<String> {
        let directory = new_copy_name(claim, self.random.random());
        let hold = Move {
            node: at.to_string(),
            directory: directory.clone(),
        };
        self.update(claim, |volume| volume.hold = Some(hold))?;
        self.stop_pod(claim);
        Some(directory)
    }

    fn switch(&mut self, claim: &str, at: usize, directory: &str) -> Option<()> {
        self.proceed()?;
        self.create(claim, at, directory, true);
        Some(())
    }

    /// The real command refuses a volume with a conflict. This one plays a command of 0.5.0, or one
    /// that cannot ask the node with the other copy.
    fn move_to(&mut self, claim: &str, target: usize) -> Option<()> {
        let volume = self.living(claim).filter(|it| it.node != target)?;
        let Volume {
            node: source,
            directory: old,
            ..
        } = volume;
        let new = self.hold(claim, target)?;

        let survey = self.ask(source)?;
        if self.is_upgraded {
            self.apply(source, &survey.export(&old).ok()?)?;
        }
        let own = |world: &Self, at: usize, name| path(world.nodes[at].data_dir, name);
        let content = self.nodes[source]
            .at_path(&own(self, source, &old))?
            .clone();

        self.ask(target).filter(|_| !self.nodes[target].is_full)?;
        if self.is_upgraded {
            let imported = Record::Imported { epoch: self.epoch };
            self.apply(target, &[Change::Record(new.clone(), Some(imported))])?;
        }
        self.proceed()?;
        let arrived = own(self, target, &new);
        self.nodes[target].put(&arrived, content);

        self.switch(claim, target, &new)?;
        if self.is_upgraded {
            self.dismiss(source, &old, &new)
        } else {
            self.set_aside(source, &old)
        }
    }

    fn dismiss(&mut self, at: usize, file_name: &str, successor: &str) -> Option<()> {
        let new_name = new_copy_name(stem(successor), self.random.random());
        let keep = Disposal::KeepSince(self.now);
        let changes = self.ask(at)?.dismiss(file_name, successor, &new_name, keep);
        self.apply(at, &changes.ok()?)
    }

    /// A copy without a volume sometimes goes to the claim `other`.
    fn choose(&mut self, at: usize, other: &str) -> Option<()> {
        let survey = self.ask(at)?;
        let copy = survey.copies.iter().choose(&mut self.random)?.clone();
        let own = stem(&copy.name);
        let is_gift = own != other
            && !self.api.volumes.contains_key(own)
            && self.fuel == u32::MAX
            && self.random.random();
        let claim = if is_gift { other } else { own }.to_owned();
        let mut content = self.nodes[at].content(&copy).clone();
        let volume = self.api.volumes.get(&claim).cloned();

        // The command refuses these, with a remedy.
        let is_busy = volume
            .as_ref()
            .is_some_and(|it| it.is_being_deleted || it.hold.is_some());
        if is_busy || survey.former_age(&copy.name) > Some(super::FormerAge::Stale) {
            return None;
        }

        if is_gift {
            self.owners.get_mut(own)?.last_writes.remove(&content.write);
            self.owners.entry(claim.clone()).or_default();
            content.owner = Some(claim.clone());
            let given = path(self.nodes[at].data_dir, &copy.file_name());
            self.nodes[at].put(&given, content.clone());
        }

        // The plan names each copy that is given up, also one on a node that does not answer.
        let others = self.other_copies(&claim, at, &copy);
        self.owners.get_mut(&claim)?.last_writes.retain(|write| {
            *write == content.write || others.iter().all(|(_, _, given_up)| given_up != write)
        });

        let is_whole_run = self.fuel == u32::MAX;
        let outcome = self.put_into_use(&claim, at, &copy);
        let survey = self.survey(at);
        if is_whole_run && !self.in_use(at, &survey).any(|found| *found == content) {
            self.violate(format!("the restore of {} has failed", copy.file_name()));
        }

        let directory = outcome?;
        for (at, file_name, _) in others {
            self.dismiss(at, &file_name, &directory);
        }
        Some(())
    }

    /// Lists the node, the file name and the last write of the claim's other copies.
    fn other_copies(
        &self,
        claim: &str,
        at: usize,
        chosen: &VolumeCopy,
    ) -> Vec<(usize, String, u64)> {
        let mut others = Vec::new();
        for node in 0..NODES {
            let survey = self.survey(node);
            for copy in survey.copies.iter().filter(|it| stem(&it.name) == claim) {
                let is_listed = self.ask(node).is_some() || survey.holder(&copy.name).is_some();
                let is_left_over =
                    survey.judge(copy) == Verdict::Kept && copy.record != Some(Record::Deleted);
                if is_listed && !is_left_over && (node, copy) != (at, chosen) {
                    others.push((node, copy.file_name(), self.nodes[node].content(copy).write));
                }
            }
        }
        others
    }

    /// Returns the directory that the volume then is.
    fn put_into_use(&mut self, claim: &str, at: usize, copy: &VolumeCopy) -> Option<String> {
        if !self.api.volumes.contains_key(claim) {
            let new = new_copy_name(claim, self.random.random());
            self.switch(claim, at, &new)?;
            self.apply(at, &self.survey(at).adopt(&copy.file_name(), &new).ok()?)?;
            return Some(new);
        }

        let survey = self.survey(at);
        let has_plain_twin = survey
            .latest(&copy.name)
            .is_some_and(|it| it.form == Form::Plain && it != copy);
        if survey.holder(&copy.name).is_some() && !has_plain_twin {
            self.apply(at, &survey.adopt(&copy.file_name(), &copy.name).ok()?)?;
            return Some(copy.name.clone());
        }

        let new = self.hold(claim, at)?;
        self.apply(at, &self.survey(at).adopt(&copy.file_name(), &new).ok()?)?;
        self.switch(claim, at, &new)?;
        Some(new)
    }

    fn restore(&mut self) -> Option<()> {
        self.api = self.backups.choose(&mut self.random)?.clone();
        self.epoch += 1;

        // The agents stop the pods that the backup lacks.
        for (at, node) in self.nodes.iter_mut().enumerate() {
            node.pods.retain(|claim, mounted| {
                self.api.volumes.get(claim).is_some_and(|it| {
                    it.node == at && !it.is_being_deleted && mounted.ends_with(&it.directory)
                })
            });
        }
        for (claim, volume) in &self.api.volumes {
            if volume.is_being_deleted {
                self.owners
                    .get_mut(claim)?
                    .deleted_at
                    .get_or_insert(self.now);
            }
        }
        Some(())
    }

    fn lose(&mut self, at: usize) -> Option<()> {
        if self.nodes.iter().any(|node| node.is_lost) || self.random.random_bool(0.7) {
            return None;
        }

        let node = std::mem::take(&mut self.nodes[at]);
        self.nodes[at].is_lost = true;
        let contents = node.disks.into_values().flat_map(|disk| disk.directories);
        for (_, Content { owner, write }) in contents {
            if let Some(owner) = owner.and_then(|claim| self.owners.get_mut(&claim)) {
                owner.last_writes.remove(&write);
            }
        }
        Some(())
    }

    fn lose_directory(&mut self, claim: &str) -> Option<()> {
        let volume = self.living(claim)?;
        self.stop_pod(claim);

        for disk in self.nodes[volume.node].disks.values_mut() {
            if let Some(Content { write, .. }) = disk.directories.remove(&volume.directory) {
                self.owners.get_mut(claim)?.last_writes.remove(&write);
            }
        }
        Some(())
    }

    fn change_machine(&mut self, step: Step, at: usize) -> Option<()> {
        let node = &mut self.nodes[at];
        match step {
            Step::BackUp => self.backups.push(self.api.clone()),
            Step::Recover => self.epoch += 1,
            Step::Reboot => node.pods.clear(),
            Step::LoseDisk => {
                node.pods.clear();
                node.lacks_disk ^= true;
            }
            Step::FillDisk => {
                node.is_full ^= true;
                return self.relieve(at);
            }
            _ => {
                let disk = node.disk().clone();
                if matches!(step, Step::MoveDataDir) {
                    node.pods.clear();
                    node.disks.remove(&node.data_dir);
                }
                node.data_dir += 1;
                *node.disk() = disk;
            }
        }
        Some(())
    }

    /// Deletes a kept copy early. An Event tells the owner of a deleted claim.
    fn relieve(&mut self, at: usize) -> Option<()> {
        let survey = self.ask(at)?;
        let copy = survey.expendable(|_| 1)?;

        let write = self.nodes[at].content(copy).write;
        let owner = self.owners.get_mut(stem(&copy.name))?;
        if owner.deleted_at.is_some() {
            owner.last_writes.remove(&write);
        }
        self.apply(at, &[Change::Remove(copy.clone())])
    }

    fn pass(&mut self, time: SignedDuration) -> Option<()> {
        self.now += time;
        for (claim, volume) in self.api.volumes.clone() {
            self.update(&claim, |volume| volume.hold = None)?;
            if volume.is_being_deleted {
                self.reclaim(&claim);
            }
        }

        for at in 0..NODES {
            let Some(survey) = self.ask(at) else { continue };
            let changes = if self.is_upgraded {
                survey.settle(self.now)
            } else {
                let is_due = |copy: &VolumeCopy| copy.kept_until().is_some_and(|it| it <= self.now);
                let due = survey.copies.into_iter().filter(is_due);
                due.map(Change::Remove).collect()
            };
            self.apply(at, &changes)?;
        }
        Some(())
    }
}
