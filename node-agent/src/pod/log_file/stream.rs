//! Sends a log to a client, and follows it through inotify until its container has exited.
//!
//! Every access to the file runs on the blocking pool. The agent has only two async workers, and a
//! log on a hung disk would hold a worker for each client.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use k8s_openapi::api::core::v1::PodStatus;
use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use tokio::io::unix::AsyncFd;
use tokio::sync::{mpsc, watch};

use super::{Filter, LogOptions, open, start_of_tail};
use crate::io::spawn_blocking;
use crate::limits::LOG_CHUNK_BYTES;
use crate::spec::all_containers;

/// The container instance that writes a log.
#[derive(Debug, Clone)]
pub(crate) struct Instance {
    pub container: String,
    pub attempt: i32,
}

impl Instance {
    fn is_running(&self, status: &PodStatus) -> bool {
        let Some(own) = all_containers(status).find(|own| own.name == self.container) else {
            return false;
        };
        let is_running = own.state.as_ref().is_some_and(|it| it.running.is_some());
        is_running && own.restart_count == self.attempt
    }
}

/// Sends a log to `sink` up to its end or, when following, until the container has exited. Stops if
/// `sink` is closed.
pub(crate) async fn read(
    path: PathBuf,
    options: LogOptions,
    instance: Instance,
    mut status: watch::Receiver<PodStatus>,
    sink: mpsc::Sender<io::Result<Bytes>>,
) {
    if let Err(error) = read_all(path, options, &instance, &mut status, &sink).await {
        let _ = sink.send(Err(error)).await;
    }
}

async fn read_all(
    path: PathBuf,
    options: LogOptions,
    instance: &Instance,
    status: &mut watch::Receiver<PodStatus>,
    sink: &mpsc::Sender<io::Result<Bytes>>,
) -> io::Result<()> {
    let mut log = Log::open(path, options.tail_lines).await?;
    let changes = if options.follow {
        Some(log.run(|log| Changes::of(&log.path)).await?)
    } else {
        None
    };
    let mut filter = Filter::new(options);

    loop {
        // Both are checked before reading, so that everything written before the exit or the
        // rotation is read.
        let is_running = instance.is_running(&status.borrow_and_update());
        let successor = log.run(Log::successor).await?;

        while let Some(chunk) = log.run(Log::read_chunk).await? {
            let text = filter.feed(&chunk);
            if !text.is_empty() && sink.send(Ok(text.into())).await.is_err() {
                return Ok(());
            }
            if filter.is_done() {
                return Ok(());
            }
        }

        if let Some(successor) = successor {
            log = Arc::new(successor);
            continue;
        }

        let Some(changes) = &changes else {
            return Ok(());
        };
        if !is_running {
            return Ok(());
        }
        tokio::select! {
            result = changes.wait() => result?,
            // The sender is dropped when the pod is removed.
            changed = status.changed() => if changed.is_err() { return Ok(()) },
            () = sink.closed() => return Ok(()),
        }
    }
}

/// An open log file, and the path at which it was opened.
struct Log {
    path: PathBuf,
    file: File,
}

impl Log {
    async fn open(path: PathBuf, tail_lines: Option<u64>) -> io::Result<Arc<Self>> {
        let opening = spawn_blocking(move || {
            let mut file = open(&path)?;
            if let Some(lines) = tail_lines {
                let start = start_of_tail(&mut file, lines)?;
                file.seek(SeekFrom::Start(start))?;
            }
            Ok(Arc::new(Self { path, file }))
        });
        opening.await?
    }

    /// Runs `work` on the blocking pool.
    async fn run<T: Send + 'static>(
        self: &Arc<Self>,
        work: fn(&Self) -> io::Result<T>,
    ) -> io::Result<T> {
        let log = Arc::clone(self);
        spawn_blocking(move || work(&log)).await?
    }

    /// Returns `None` at the end of the file.
    fn read_chunk(&self) -> io::Result<Option<Vec<u8>>> {
        let mut chunk = vec![0; LOG_CHUNK_BYTES];
        let size = (&self.file).read(&mut chunk)?;
        chunk.truncate(size);
        Ok((size > 0).then_some(chunk))
    }

    /// Opens the file that has taken over the path, if the log has been rotated.
    fn successor(&self) -> io::Result<Option<Self>> {
        let Ok(file) = open(&self.path) else {
            return Ok(None);
        };
        let is_other = file.metadata()?.ino() != self.file.metadata()?.ino();
        Ok(is_other.then(|| Self {
            path: self.path.clone(),
            file,
        }))
    }
}

/// Reports changes of a log. Each follower takes one of the user's inotify instances, of which
/// Linux allows 128 by default.
struct Changes {
    events: AsyncFd<OwnedFd>,
}

impl Changes {
    /// Watches the directory, to notice rotation too.
    fn of(path: &Path) -> io::Result<Self> {
        let events = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
        let dir = path.parent().unwrap_or(path);
        inotify::add_watch(
            &events,
            dir,
            WatchFlags::MODIFY | WatchFlags::CREATE | WatchFlags::MOVED_TO,
        )?;

        // The replacement of this constructor is `unsafe`, because a type may change its descriptor.
        // An `OwnedFd` cannot.
        #[expect(deprecated)]
        let events = AsyncFd::new(events)?;
        Ok(Self { events })
    }

    async fn wait(&self) -> io::Result<()> {
        let mut ready = self.events.readable().await?;
        let mut buffer = [0; 4096];
        // Only drains the events: the caller reads the file whatever they say.
        while rustix::io::read(&self.events, &mut buffer).is_ok_and(|count| count > 0) {}
        ready.clear_ready();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use k8s_openapi::api::core::v1::{ContainerState, ContainerStateRunning, ContainerStatus};

    use super::*;

    fn status(is_running: bool) -> PodStatus {
        let running = is_running.then(ContainerStateRunning::default);
        let state = ContainerState {
            running,
            ..ContainerState::default()
        };
        PodStatus {
            container_statuses: Some(vec![ContainerStatus {
                name: "c".into(),
                state: Some(state),
                ..ContainerStatus::default()
            }]),
            ..PodStatus::default()
        }
    }

    fn instance() -> Instance {
        Instance {
            container: "c".into(),
            attempt: 0,
        }
    }

    #[tokio::test]
    async fn following_ends_after_the_last_line_of_the_container() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("0.log");
        std::fs::write(&path, "t stdout F first\n").unwrap();
        let (shown, seen) = watch::channel(status(true));
        let (sink, mut out) = mpsc::channel(8);
        let options = LogOptions {
            follow: true,
            ..LogOptions::default()
        };

        let reading = tokio::spawn(read(path.clone(), options, instance(), seen, sink));
        assert_eq!(out.recv().await.unwrap().unwrap(), "first\n");

        let mut file = File::options().append(true).open(&path).unwrap();
        file.write_all(b"t stdout F second\n").unwrap();
        assert_eq!(out.recv().await.unwrap().unwrap(), "second\n");

        // The log is rotated.
        std::fs::rename(&path, dir.path().join("0.log.1")).unwrap();
        let mut file = File::create(&path).unwrap();
        file.write_all(b"t stdout F third\n").unwrap();
        assert_eq!(out.recv().await.unwrap().unwrap(), "third\n");

        file.write_all(b"t stdout F last\n").unwrap();
        shown.send(status(false)).unwrap();
        assert_eq!(out.recv().await.unwrap().unwrap(), "last\n");
        assert!(out.recv().await.is_none());
        reading.await.unwrap();
    }

    /// The pool's only thread is kept busy, so output could only come from the async worker.
    #[test]
    fn a_log_is_not_read_on_an_async_worker() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("0.log");
        std::fs::write(&path, "t stdout F first\n").unwrap();
        let (_shown, seen) = watch::channel(status(false));
        let (sink, mut out) = mpsc::channel(8);
        let runtime = tokio::runtime::Builder::new_current_thread()
            .max_blocking_threads(1)
            .build()
            .unwrap();
        let (release, released) = std::sync::mpsc::channel::<()>();
        runtime.spawn_blocking(move || released.recv());

        runtime.block_on(async move {
            let mut reading = Box::pin(read(path, LogOptions::default(), instance(), seen, sink));
            assert!(futures::poll!(&mut reading).is_pending());
            assert!(out.is_empty());

            drop(release);
            reading.await;
            assert_eq!(out.recv().await.unwrap().unwrap(), "first\n");
        });
    }
}
