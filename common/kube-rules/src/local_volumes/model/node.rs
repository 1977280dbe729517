//! A node's disks in memory.

use std::collections::BTreeMap;

use crate::local_volumes::{Change, FormerAge, FormerCopy, Record, Reference, Survey, VolumeCopy};

/// The files of a copy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Content {
    /// `None` for an empty directory.
    pub owner: Option<String>,
    /// The number of the last write, which also stands for the time of modification.
    pub write: u64,
}

/// The `volumes/` of one data directory.
#[derive(Clone, Debug, Default)]
pub(super) struct Disk {
    pub directories: BTreeMap<String, Content>,
    records: BTreeMap<String, Record>,
}

#[derive(Debug, Default)]
pub(super) struct Node {
    pub data_dir: usize,
    pub disks: BTreeMap<usize, Disk>,
    /// The path that the running pod of each claim has mounted.
    pub pods: BTreeMap<String, String>,
    pub lacks_disk: bool,
    pub is_full: bool,
    pub is_lost: bool,
}

pub(super) fn path(data_dir: usize, directory: &str) -> String {
    format!("{data_dir}/{directory}")
}

fn split(path: &str) -> (usize, &str) {
    let (data_dir, directory) = path.split_once('/').unwrap();
    (data_dir.parse().unwrap(), directory)
}

impl Node {
    pub(super) fn survey(&self, references: Vec<Reference>, epoch: u64) -> Survey {
        let copy = |(disk, file_name): (&Disk, &String)| {
            let copy = VolumeCopy::parse(file_name).unwrap();
            VolumeCopy {
                record: disk.records.get(&copy.name).cloned(),
                ..copy
            }
        };
        let own = self.disks.get(&self.data_dir).into_iter();
        let names = own.flat_map(|disk| disk.directories.keys().map(move |name| (disk, name)));
        let copies: Vec<VolumeCopy> = names.map(copy).collect();

        let all = self.disks.values().flat_map(|disk| disk.directories.keys());
        let names = all
            .map(String::as_str)
            .filter(|name| VolumeCopy::plain(name).is_some());
        let former = names.filter_map(|name| Some((name.to_owned(), self.former(name)?)));

        Survey {
            former: former.collect(),
            copies,
            references,
            epoch,
        }
    }

    fn former(&self, name: &str) -> Option<FormerCopy> {
        let own = self.at_path(&path(self.data_dir, name));
        let compare = |data_dir| {
            let path = path(data_dir, name);
            let former = self.at_path(&path)?;
            let age = match own {
                _ if self.pods.values().any(|mounted| *mounted == path) => FormerAge::Current,
                Some(own) if former.write <= own.write => FormerAge::Stale,
                Some(_) => FormerAge::Newer,
                None => FormerAge::Current,
            };
            Some(FormerCopy { path, age })
        };
        (0..self.data_dir)
            .filter_map(compare)
            .max_by_key(|former| former.age)
    }

    pub(super) fn at_path(&self, path: &str) -> Option<&Content> {
        let (data_dir, directory) = split(path);
        self.disks.get(&data_dir)?.directories.get(directory)
    }

    pub(super) fn put(&mut self, path: &str, content: Content) {
        let (data_dir, directory) = split(path);
        let disk = self.disks.entry(data_dir).or_default();
        disk.directories.insert(directory.to_owned(), content);
    }

    pub(super) fn content(&self, copy: &VolumeCopy) -> &Content {
        &self.disks[&self.data_dir].directories[&copy.file_name()]
    }

    pub(super) fn disk(&mut self) -> &mut Disk {
        self.disks.entry(self.data_dir).or_default()
    }

    /// Fails where the agent's system call would.
    pub(super) fn apply(&mut self, change: &Change) -> Option<()> {
        let is_full = self.is_full;
        let disk = self.disk();

        match change {
            Change::Create(_) if is_full => return None,
            Change::Create(copy) => drop(disk.directories.entry(copy.file_name()).or_default()),
            Change::Record(name, Some(record)) if !is_full => {
                disk.records.insert(name.clone(), record.clone());
            }
            Change::Record(name, _) => drop(disk.records.remove(name)),
            Change::Rename { to, .. } if disk.directories.contains_key(&to.file_name()) => {
                return None;
            }
            Change::Rename { from, to } => {
                let content = disk.directories.remove(&from.file_name())?;
                disk.directories.insert(to.file_name(), content);
            }
            Change::Remove(copy) => drop(disk.directories.remove(&copy.file_name())),
            Change::Retire(path) => {
                let (data_dir, directory) = split(path);
                self.disks.get_mut(&data_dir)?.directories.remove(directory);
            }
        }
        Some(())
    }
}
