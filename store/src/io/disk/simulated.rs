//! An in-memory disk that takes time, fills up, fails, loses unsynced data, tears writes, and can
//! lie about syncing.
//!
//! No call blocks. In a simulation, each operation is queued behind the earlier ones, and its
//! caller sleeps until [`SimulatedDisk::busy_until`]. Elsewhere, time stands still.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;

use self::journal::{Inode, Journal, Operation};
use super::{Disk, File, Node};
use crate::simulation::{self, below, one_in};

mod journal;

/// Much smaller than a real sector, so that small frames are torn too.
const SECTOR: usize = 32;
/// The duration of an operation that only touches the page cache.
const CALL_TIME: Duration = Duration::from_micros(5);

#[derive(Default)]
struct Device {
    journal: Journal,
    busy_until: Duration,
    /// Counts the processes that have died; their handles no longer work.
    mount: u32,
    errors: u32,
    faults: Faults,
}

#[derive(Default)]
pub struct Faults {
    /// Syncs take between half and one and a half times as long.
    pub sync_time: Duration,
    /// Each write takes the time that its bytes need.
    pub bytes_per_second: Option<u32>,
    pub is_full: bool,
    pub fails_next_sync: bool,
    /// One rename, removal or sync of a directory fails, after so many others.
    pub fails_name_after: Option<u32>,
    /// The next rename or removal of a log segment fails.
    pub fails_next_retirement: bool,
    /// Syncs report success and do nothing.
    pub lies: bool,
    pub tripwire: Option<Tripwire>,
}

/// Reports when a later operation is done, so that a crash can follow exactly that step.
pub struct Tripwire {
    pub skipped: u64,
    pub only_names: bool,
    pub done: oneshot::Sender<Duration>,
}

#[derive(Clone, Default)]
pub struct SimulatedDisk {
    device: Arc<Mutex<Device>>,
    mount: u32,
}

struct SimulatedFile {
    disk: SimulatedDisk,
    inode: Inode,
}

fn now() -> Duration {
    if simulation::is_running() {
        simulation::now()
    } else {
        Duration::ZERO
    }
}

impl Device {
    fn run(&mut self, operation: Operation) {
        let is_sync = matches!(
            operation,
            Operation::Sync { .. } | Operation::SyncDir { .. }
        );
        if is_sync && self.faults.lies {
            return;
        }

        if simulation::is_running() {
            let sync_time = self.faults.sync_time;
            let took = match (&operation, self.faults.bytes_per_second) {
                _ if is_sync => simulation::between(sync_time / 2, sync_time * 3 / 2),
                (Operation::Write { bytes, .. }, Some(rate)) => {
                    Duration::from_secs(bytes.len() as u64) / rate
                }
                _ => CALL_TIME,
            };
            self.busy_until = self.busy_until.max(now()) + took;
        }

        if let Some(wire) = self
            .faults
            .tripwire
            .as_mut()
            .filter(|wire| !wire.only_names || operation.changes_names())
        {
            match wire.skipped.checked_sub(1) {
                Some(less) => wire.skipped = less,
                None => drop(
                    self.faults
                        .tripwire
                        .take()
                        .unwrap()
                        .done
                        .send(self.busy_until),
                ),
            }
        }

        self.journal.cached.apply(&operation);
        self.journal.pending.push((self.busy_until, operation));
        self.journal.settle(now());
    }

    fn run_on_names(&mut self, operation: Operation) -> io::Result<()> {
        let left = self.faults.fails_name_after;
        self.faults.fails_name_after = left.and_then(|left| left.checked_sub(1));
        let retires = matches!(&operation, Operation::Rename { from: path, .. } | Operation::Remove { tree: path }
            if path.extension().is_some_and(|extension| extension == "wal"));
        if left == Some(0) || (retires && std::mem::take(&mut self.faults.fails_next_retirement)) {
            return self.fail(io::ErrorKind::Other);
        }
        self.run(operation);
        Ok(())
    }

    fn fail<T>(&mut self, kind: io::ErrorKind) -> io::Result<T> {
        self.errors += 1;
        Err(kind.into())
    }

    fn find(&self, path: &Path) -> io::Result<Option<Inode>> {
        self.journal
            .cached
            .names
            .get(path)
            .copied()
            .ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    fn inode(&self, path: &Path) -> io::Result<Inode> {
        self.find(path)?
            .ok_or_else(|| io::ErrorKind::IsADirectory.into())
    }
}

impl SimulatedDisk {
    fn device(&self) -> io::Result<MutexGuard<'_, Device>> {
        Some(self.device.lock())
            .filter(|device| device.mount == self.mount)
            .ok_or_else(|| io::Error::other("killed"))
    }

    /// The handle for a new process.
    pub fn mount(&self) -> Self {
        Self {
            device: self.device.clone(),
            mount: self.device.lock().mount,
        }
    }

    pub fn set(&self, change: impl FnOnce(&mut Faults)) {
        change(&mut self.device.lock().faults);
    }

    pub fn busy_until(&self) -> Duration {
        self.device.lock().busy_until
    }

    /// How many operations have failed.
    pub fn errors(&self) -> u32 {
        self.device.lock().errors
    }

    /// The process dies, and the page cache stays.
    pub fn kill(&self) {
        let mut device = self.device.lock();
        device.journal.interrupt(now());
        device.mount += 1;
        device.busy_until = now();
    }

    /// Each unsynced write is lost, kept or torn, and the last changes of names are lost. Returns
    /// the number of writes.
    pub fn lose_power(&self) -> usize {
        let mut unsynced = 0;
        self.device.lock().journal.lose_power(now(), |issued| {
            let (mut kept, writes): (Vec<_>, Vec<_>) =
                issued.into_iter().partition(Operation::changes_names);
            kept.truncate(below(kept.len() as u64 + 1) as usize);
            unsynced = writes.len();

            for write in writes {
                let Operation::Write {
                    file,
                    offset,
                    bytes,
                } = write
                else {
                    continue;
                };

                // 0 keeps the write, 1 tears it, and 2 loses it.
                let fate = below(3);
                for (number, sector) in bytes.chunks(SECTOR).enumerate() {
                    if fate == 0 || (fate == 1 && one_in(2)) {
                        kept.push(Operation::Write {
                            file,
                            offset: offset + number * SECTOR,
                            bytes: sector.to_vec(),
                        });
                    }
                }
            }
            kept
        });
        unsynced
    }

    /// From now on, syncs report success and do nothing.
    pub fn lie(&self) {
        self.set(|faults| faults.lies = true);
    }

    /// A copy of the disk after a power failure in which only `kept` bytes of each file's last
    /// unsynced write reached it.
    pub fn crash(&self, kept: usize) -> Self {
        let mut journal = self.device.lock().journal.clone();
        journal.lose_power(now(), |issued| {
            let mut last = std::collections::BTreeMap::new();
            for operation in issued {
                if let Operation::Write {
                    file,
                    offset,
                    mut bytes,
                } = operation
                {
                    bytes.truncate(kept);
                    last.insert(
                        file,
                        Operation::Write {
                            file,
                            offset,
                            bytes,
                        },
                    );
                }
            }
            last.into_values().collect()
        });

        Self {
            device: Arc::new(Mutex::new(Device {
                journal,
                ..Device::default()
            })),
            mount: 0,
        }
    }

    /// Replaces the contents with those of `image`, while no process runs.
    pub fn restore(&self, image: &Self) {
        self.device.lock().journal = image.device.lock().journal.clone();
    }

    /// No new operation completes for this long, unless the process dies.
    pub fn hang(&self, length: Duration) {
        let mut device = self.device.lock();
        device.busy_until = device.busy_until.max(now() + length);
    }

    /// The length of the last unsynced write.
    pub fn last_unsynced(&self) -> Option<usize> {
        self.device
            .lock()
            .journal
            .pending
            .iter()
            .rev()
            .find_map(|(_, operation)| match operation {
                Operation::Write { bytes, .. } => Some(bytes.len()),
                _ => None,
            })
    }

    /// Flips one bit of a file. In one that is too short, the offset wraps around.
    pub fn flip(&self, path: &Path, offset: usize) {
        let mut device = self.device.lock();
        let inode = device.inode(path).unwrap();
        let offset = offset % device.journal.cached.files[inode].len();
        device.journal.cached.files[inode][offset] ^= 1;
        device.journal.durable.files[inode][offset] ^= 1;
    }

    /// Removes a file or a tree behind the back of any process.
    pub fn erase(&self, tree: &Path) {
        let journal = &mut self.device.lock().journal;
        for names in [&mut journal.cached.names, &mut journal.durable.names] {
            names.retain(|path, _| !path.starts_with(tree));
        }
    }

    /// The paths of all files, in order.
    pub fn paths(&self) -> Vec<PathBuf> {
        let device = self.device.lock();
        device
            .journal
            .cached
            .names
            .iter()
            .filter(|(_, file)| file.is_some())
            .map(|(path, _)| path.clone())
            .collect()
    }
}

impl Disk for SimulatedDisk {
    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        let (Some(parent), Err(_)) = (dir.parent(), self.stat(dir)) else {
            return Ok(());
        };
        self.create_dir(parent)?;
        self.device()?.run(Operation::Link {
            path: dir.to_owned(),
            file: None,
        });
        self.sync_dir(parent)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let device = self.device()?;
        device.find(dir)?;
        let inside = device
            .journal
            .cached
            .names
            .keys()
            .filter(|path| path.parent() == Some(dir));
        Ok(inside
            .filter_map(|path| Some(path.file_name()?.to_str()?.to_owned()))
            .collect())
    }

    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>> {
        Ok(Arc::new(SimulatedFile {
            disk: self.clone(),
            inode: self.device()?.inode(path)?,
        }))
    }

    fn create(&self, path: &Path, size: u64) -> io::Result<Arc<dyn File>> {
        let mut device = self.device()?;
        device.find(path.parent().unwrap())?;
        if device.find(path).is_ok() {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        if device.faults.is_full && size > 0 {
            return device.fail(io::ErrorKind::StorageFull);
        }

        let inode = device.journal.cached.files.len();
        device.journal.cached.files.push(vec![0; size as usize]);
        device.journal.durable.files.push(vec![0; size as usize]);
        device.run(Operation::Link {
            path: path.to_owned(),
            file: Some(inode),
        });
        Ok(Arc::new(SimulatedFile {
            disk: self.clone(),
            inode,
        }))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut device = self.device()?;
        device.find(from)?;
        device.run_on_names(Operation::Rename {
            from: from.to_owned(),
            to: to.to_owned(),
        })
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.device()?.inode(path)?;
        self.remove_tree(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.device()?.run_on_names(Operation::SyncDir {
            dir: dir.to_owned(),
        })
    }

    fn stat(&self, path: &Path) -> io::Result<Node> {
        let device = self.device()?;
        let file = |inode: Inode| Node::File {
            size: device.journal.cached.files[inode].len() as u64,
        };
        Ok(device.find(path)?.map_or(Node::Dir, file))
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let device = self.device()?;
        Ok(device.journal.cached.files[device.inode(path)?].clone())
    }

    fn replace(&self, path: &Path, contents: &[u8]) -> io::Result<()> {
        let next = path.with_added_extension("next");
        self.remove_tree(&next)?;
        let file = self.create(&next, contents.len() as u64)?;
        file.write_at(contents, 0)?;
        file.sync()?;
        self.rename(&next, path)?;
        self.sync_dir(path.parent().unwrap())
    }

    fn remove_tree(&self, dir: &Path) -> io::Result<()> {
        let mut device = self.device()?;
        if device.find(dir).is_ok() {
            device.run_on_names(Operation::Remove {
                tree: dir.to_owned(),
            })?;
        }
        Ok(())
    }
}

impl File for SimulatedFile {
    fn size(&self) -> io::Result<u64> {
        Ok(self.disk.device()?.journal.cached.files[self.inode].len() as u64)
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let device = self.disk.device()?;
        let start = offset as usize;
        let found = device.journal.cached.files[self.inode].get(start..start + buffer.len());
        buffer.copy_from_slice(found.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.disk.device()?.run(Operation::Write {
            file: self.inode,
            offset: offset as usize,
            bytes: bytes.to_vec(),
        });
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let mut device = self.disk.device()?;
        if std::mem::take(&mut device.faults.fails_next_sync) {
            // Linux marks the pages as clean: they stay readable, and no later sync writes them.
            let is_sync = |operation: &Operation| matches!(operation, Operation::Sync { file } if *file == self.inode);
            let pending = &mut device.journal.pending;
            let covered = pending
                .iter()
                .rposition(|(_, operation)| is_sync(operation))
                .unwrap_or(0);
            pending
                .extract_if(covered.., |(_, operation)| operation.writes(self.inode))
                .for_each(drop);
            return device.fail(io::ErrorKind::Other);
        }

        device.run(Operation::Sync { file: self.inode });
        Ok(())
    }
}
