//! What a node does about each request for a volume, given the verdicts of a [`Survey`].
//!
//! The agent applies the changes in their order, each durably. It may die after any of them, and
//! the request can then be repeated.

use std::collections::BTreeMap;

use k8s_openapi::jiff::{SignedDuration, Timestamp};

use super::{
    Conflict, Form, FormerAge, Record, Reference, Survey, Verdict, VolumeCopy, is_named_after,
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    Create(VolumeCopy),
    /// Erases the record of the copies with this name, and writes the new one if there is room.
    Record(String, Option<Record>),
    Rename {
        from: VolumeCopy,
        to: Box<VolumeCopy>,
    },
    Remove(VolumeCopy),
    /// Sets aside the directory at this path, in a former data directory.
    Retire(String),
}

/// Where a pod finds its volume.
#[derive(Debug, PartialEq, Eq)]
pub enum Place {
    /// In the node's `volumes/`, after these changes.
    Own(Vec<Change>),
    /// At this path, in a former data directory.
    Former(String),
}

/// What becomes of data that is no longer wanted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disposal {
    KeepSince(Timestamp),
    Remove,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("there is no volume {0}")]
    Missing(String),
    #[error("the directory {0} belongs to the volume {1}")]
    Held(String, String),
    #[error("the directory {0} is in conflict: {1}. `kontiki volume list` shows the choices")]
    Conflict(String, Conflict),
    #[error(
        "the volume is still at {0}, in a former data directory. `kontiki status` has the remedy"
    )]
    Former(String),
    #[error("no volume is waiting for the directory {0}")]
    Unwanted(String),
}

impl Survey {
    /// Makes the names follow the verdicts, and removes the kept copies whose time is over.
    pub fn settle(&self, now: Timestamp) -> Vec<Change> {
        let settle = |copy: &VolumeCopy| match (self.judge(copy), self.holder(&copy.name)) {
            // A move that is under way still needs the record of its export.
            (Verdict::InUse, Some(volume)) if volume.moving_to.is_none() => self.take_up(copy),
            (Verdict::Kept, _) if copy.form == Form::Plain => vec![rename(copy, Form::Kept(now))],
            _ if copy.kept_until() <= Some(now) && self.is_expendable(copy) => {
                vec![Change::Remove(copy.clone())]
            }
            _ => Vec::new(),
        };
        self.copies.iter().flat_map(settle).collect()
    }

    /// Finds the directory for a pod. Only a volume that `is_new` gets an empty one.
    ///
    /// # Errors
    /// If the directory is missing or in conflict.
    pub fn open(&self, name: &str, is_new: bool) -> Result<Place, Refusal> {
        if let Some(former) = self.former.get(name)
            && former.age == FormerAge::Current
        {
            return Ok(Place::Former(former.path.clone()));
        }

        let changes = match (self.latest(name), VolumeCopy::plain(name)) {
            (Some(copy), _) => self.take_up(self.undisputed(copy)?),
            (None, Some(new)) if is_new => vec![record(&new, None), Change::Create(new)],
            (None, _) => return Err(Refusal::Missing(name.to_owned())),
        };
        Ok(Place::Own(changes))
    }

    /// Prepares the directory for the move that is about to read it.
    ///
    /// # Errors
    /// If it is not the one that pods get.
    pub fn export(&self, name: &str) -> Result<Vec<Change>, Refusal> {
        self.ensure_present(name)?;
        let copy = self.undisputed(self.found(name)?)?;
        if self.judge(copy) == Verdict::Kept {
            return Err(Refusal::Missing(name.to_owned()));
        }

        let mut changes = self.take_up(copy);
        if let Some(to) = self.holder(name).and_then(|it| it.moving_to.clone()) {
            let epoch = self.epoch;
            changes.push(record(copy, Some(Record::Exported { to, epoch })));
        }
        Ok(changes)
    }

    /// Disposes of a deleted volume, or of what a move has left. Succeeds if there is no such copy.
    ///
    /// # Errors
    /// If a volume has the directory, or may need it.
    pub fn delete(&self, name: &str, disposal: Disposal) -> Result<Vec<Change>, Refusal> {
        let mut copies: Vec<&VolumeCopy> = self.whole_copies(name).collect();
        copies.sort_by_key(|copy| copy.form);

        if let Some(volume) = self.holder(name) {
            // A deleted volume must not wait for ever because another one has its directory.
            let mut deleted = self.references.iter().filter(|it| it.is_being_deleted);
            if deleted.any(|it| it.directory() == name || is_named_after(name, &it.volume)) {
                return Ok(Vec::new());
            }
            return Err(Refusal::Held(name.to_owned(), volume.volume.clone()));
        }
        self.ensure_present(name)?;
        for copy in &copies {
            self.ensure_dispensable(self.undisputed(copy)?)?;
        }

        let Disposal::KeepSince(now) = disposal else {
            return Ok(copies.into_iter().cloned().map(Change::Remove).collect());
        };
        let Some(latest) = copies.last() else {
            return Ok(Vec::new());
        };
        if !self.is_being_deleted(name) {
            let plain = copies.iter().filter(|copy| copy.form == Form::Plain);
            return Ok(plain.map(|copy| rename(copy, Form::Kept(now))).collect());
        }

        let mut changes = self.retire_former(name);
        if latest.form == Form::Plain && !self.is_superseded(latest) {
            changes.push(record(latest, Some(Record::Deleted)));
        }
        // The day begins now also for a copy that was in conflict. Twins keep their order.
        for (age_s, copy) in (0..).zip(copies.iter().rev()) {
            let form = Form::Kept(now - SignedDuration::from_secs(age_s));
            if copy.with(form).file_name() != copy.file_name() {
                changes.push(rename(copy, form));
            }
        }
        Ok(changes)
    }

    /// Brings back a deleted volume for an undo. The history has said that this was its directory.
    ///
    /// # Errors
    /// If it is gone, or the volume had gone on elsewhere.
    pub fn undelete(&self, name: &str) -> Result<Vec<Change>, Refusal> {
        let copy = self.found(name)?;
        if self.is_superseded(copy) {
            return Err(Refusal::Conflict(copy.file_name(), Conflict::Superseded));
        }
        Ok(self.take_up(copy))
    }

    /// Puts the copy that a person has chosen into use, under the name that its volume has or is
    /// about to get.
    ///
    /// # Errors
    /// If no volume wants that name, or another volume has the copy.
    pub fn adopt(&self, file_name: &str, name: &str) -> Result<Vec<Change>, Refusal> {
        let copy = self.copy(file_name)?;
        if copy.name == name && self.holder(name).is_some() {
            if self.former_age(name) == Some(FormerAge::Current) {
                self.ensure_present(name)?;
            }
            let mut changes = self.take_up(copy);
            if self.former_age(name) == Some(FormerAge::Newer) {
                changes.push(Change::Retire(self.former[name].path.clone()));
            }
            return Ok(changes);
        }

        let is_waiting = |volume: &Reference| {
            let is_target = volume
                .moving_to
                .as_ref()
                .is_some_and(|it| it.directory == name);
            is_target || volume.names(name)
        };
        let is_wanted = self.latest(name).is_none() && self.references.iter().any(is_waiting);
        let to = VolumeCopy::plain(name).filter(|_| is_wanted);
        let to = to.ok_or_else(|| Refusal::Unwanted(name.to_owned()))?;
        self.ensure_present(&copy.name)?;
        self.ensure_dispensable(copy)?;
        Ok(vec![Change::Rename {
            from: copy.clone(),
            to: Box::new(to),
        }])
    }

    /// Disposes of a copy because its volume now is the directory `successor`, by a verified move
    /// or by a person's choice. If the copy shares its name, it takes the unused `new_name`.
    ///
    /// # Errors
    /// If no volume is `successor`, or the copy is in use.
    pub fn dismiss(
        &self,
        file_name: &str,
        successor: &str,
        new_name: &str,
        disposal: Disposal,
    ) -> Result<Vec<Change>, Refusal> {
        let copy = self.copy(file_name)?;
        if !self.references.iter().any(|it| it.directory() == successor) {
            return Err(Refusal::Unwanted(successor.to_owned()));
        }
        self.ensure_present(&copy.name)?;
        self.ensure_dispensable(copy)?;

        let Disposal::KeepSince(now) = disposal else {
            return Ok(vec![Change::Remove(copy.clone())]);
        };
        let mut to = copy.with(Form::Kept(now));
        if copy.name == successor || self.whole_copies(&copy.name).nth(1).is_some() {
            new_name.clone_into(&mut to.name);
        }

        // The record of the move that has replaced the copy says more.
        let has_moved =
            matches!(&copy.record, Some(Record::Exported { to, .. }) if to.directory == successor);
        let mut changes = Vec::new();
        if !has_moved || to.name != copy.name {
            changes.push(record(&to, Some(Record::Replaced)));
        }
        if to.file_name() != file_name {
            let from = copy.clone();
            changes.push(Change::Rename {
                from,
                to: Box::new(to),
            });
        }
        Ok(changes)
    }

    /// The kept copy that goes first when the disk is short: the oldest of the namespace whose kept
    /// copies weigh most. So no tenant pushes out the little that another has. A copy without
    /// weight stays.
    pub fn expendable(&self, weight: impl Fn(&VolumeCopy) -> u64) -> Option<&VolumeCopy> {
        let mut by_namespace: BTreeMap<&str, Vec<&VolumeCopy>> = BTreeMap::new();
        for copy in &self.copies {
            if self.is_expendable(copy) && weight(copy) > 0 {
                let claim = copy.claim.as_deref().and_then(|it| it.split_once('/'));
                let (namespace, _) = claim.unwrap_or_default();
                by_namespace.entry(namespace).or_default().push(copy);
            }
        }

        let total = |copies: &Vec<&VolumeCopy>| {
            let weights = copies.iter().map(|copy| weight(copy));
            weights.fold(0, u64::saturating_add)
        };
        let heaviest = by_namespace.into_values().max_by_key(total)?;
        heaviest.into_iter().min_by_key(|copy| copy.form)
    }

    /// The record is erased last: without it, a kept copy would be in conflict.
    fn take_up(&self, copy: &VolumeCopy) -> Vec<Change> {
        let mut changes = Vec::new();
        if copy.form != Form::Plain {
            changes.push(rename(copy, Form::Plain));
        }
        if copy.record.is_some() {
            changes.push(record(copy, None));
        }
        changes.extend(self.retire_former(&copy.name));
        changes
    }

    /// A stale copy is set aside, so that neither a later comparison nor a start with the former
    /// data directory takes it for the volume.
    fn retire_former(&self, name: &str) -> Vec<Change> {
        let stale = self
            .former
            .get(name)
            .filter(|it| it.age == FormerAge::Stale);
        let retire = stale.map(|former| Change::Retire(former.path.clone()));
        retire.into_iter().collect()
    }

    fn found(&self, name: &str) -> Result<&VolumeCopy, Refusal> {
        let latest = self.latest(name);
        latest.ok_or_else(|| Refusal::Missing(name.to_owned()))
    }

    fn copy(&self, file_name: &str) -> Result<&VolumeCopy, Refusal> {
        let mut whole = self.copies.iter().filter(|it| it.form <= Form::Plain);
        let found = whole.find(|copy| copy.file_name() == file_name);
        found.ok_or_else(|| Refusal::Missing(file_name.to_owned()))
    }

    fn undisputed<'a>(&self, copy: &'a VolumeCopy) -> Result<&'a VolumeCopy, Refusal> {
        match self.judge(copy) {
            Verdict::Conflict(conflict) => Err(Refusal::Conflict(copy.file_name(), conflict)),
            _ => Ok(copy),
        }
    }

    /// Fails if the volume's data is in a former data directory, where the agent changes nothing.
    fn ensure_present(&self, name: &str) -> Result<(), Refusal> {
        match self.former.get(name) {
            Some(former) if former.age > FormerAge::Stale => {
                Err(Refusal::Former(former.path.clone()))
            }
            _ => Ok(()),
        }
    }

    fn ensure_dispensable(&self, copy: &VolumeCopy) -> Result<(), Refusal> {
        let volume = self.holder(&copy.file_name()).or(self.volume_of(copy));
        match (self.judge(copy), volume) {
            (Verdict::InUse | Verdict::Arriving, Some(volume)) => {
                Err(Refusal::Held(copy.file_name(), volume.volume.clone()))
            }
            _ => Ok(()),
        }
    }
}

fn rename(copy: &VolumeCopy, form: Form) -> Change {
    Change::Rename {
        from: copy.clone(),
        to: Box::new(copy.with(form)),
    }
}

fn record(copy: &VolumeCopy, record: Option<Record>) -> Change {
    Change::Record(copy.name.clone(), record)
}
