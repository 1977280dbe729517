//! Runs the tasks of all simulated processes on one thread, in a seeded order, on a clock that
//! jumps to the next timer.
//!
//! Not one tokio runtime per host, as in turmoil: that ticks through idle time, and cannot seed the
//! order of wake-ups without `tokio_unstable`. Here the ready tasks are a set, so that order does
//! not matter.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use futures::future::LocalBoxFuture;
use parking_lot::Mutex;

use super::timeline;
use crate::io::disk::simulated::SimulatedDisk;
use crate::io::random::{Random, SeededRandom};

/// Each poll takes time, so that a busy loop cannot stop the clock.
const POLL_TIME: Duration = Duration::from_micros(2);

/// A process that is polled for half of this time is in a busy loop.
const BUSY_WINDOW: Duration = Duration::from_millis(100);

thread_local! {
    static EXECUTOR: RefCell<Option<Rc<Executor>>> = const { RefCell::new(None) };
}

pub(super) struct Process {
    pub(super) name: String,
    pub(super) disk: SimulatedDisk,
    /// How far its monotonic clock is ahead of the simulation's.
    clock_offset: Cell<Duration>,
    /// Whether the process's disk is damaged, so that its errors are expected.
    pub(super) is_damaged: Cell<bool>,
    errors_before: u32,
    is_dead: Cell<bool>,
    /// The start of the current window, and the time that polls have taken in it.
    busy: Cell<(Duration, Duration)>,
    pauses: Cell<u32>,
    /// Tasks that were woken during a pause.
    parked: RefCell<Vec<u64>>,
}

struct Task {
    process: Rc<Process>,
    future: LocalBoxFuture<'static, ()>,
    waker: Waker,
}

type Ready = Arc<Mutex<BTreeSet<u64>>>;
pub(super) type Timer = (Duration, u64);

struct Executor {
    now: Cell<Duration>,
    random: SeededRandom,
    next_id: Cell<u64>,
    current: RefCell<Rc<Process>>,
    tasks: RefCell<BTreeMap<u64, Task>>,
    ready: Ready,
    timers: RefCell<BTreeMap<Timer, Waker>>,
}

struct Wakeup(u64, Ready);

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        self.1.lock().insert(self.0);
    }
}

/// The payload of the panic that ends a process.
struct Exit;

fn executor() -> Rc<Executor> {
    EXECUTOR
        .with_borrow(Clone::clone)
        .expect("a simulation is running")
}

/// Runs `main` to its end, or to the first failure, and returns the simulated time.
pub(super) fn run(seed: u64, main: impl Future<Output = ()> + 'static) -> Duration {
    let executor = Rc::new(Executor {
        now: Cell::default(),
        random: SeededRandom::new(seed),
        next_id: Cell::default(),
        current: RefCell::new(Process::new(String::new(), &SimulatedDisk::default())),
        tasks: RefCell::default(),
        ready: Ready::default(),
        timers: RefCell::default(),
    });
    EXECUTOR.set(Some(executor.clone()));

    let main = current().spawn(Box::pin(main));
    while executor.tasks.borrow().contains_key(&main) && !timeline::has_failed() {
        executor.step();
    }

    // The newest first, so that members end before what watches them.
    while let Some(process) = {
        executor
            .tasks
            .borrow()
            .values()
            .next_back()
            .map(|task| task.process.clone())
    } {
        process.kill();
    }

    EXECUTOR.take();
    executor.now.get()
}

impl Executor {
    fn id(&self) -> u64 {
        self.next_id.replace(self.next_id.get() + 1)
    }

    fn step(&self) {
        let mut timers = self.timers.borrow_mut();
        // Nothing can run, so the clock jumps to the next timer.
        if self.ready.lock().is_empty() {
            let (next, _) = *timers.keys().next().expect("the story has a timeout");
            self.now.set(self.now.get().max(next));
        }

        while let Some(due) = timers
            .first_entry()
            .filter(|timer| timer.key().0 <= self.now.get())
        {
            due.remove().wake();
        }
        drop(timers);

        let mut ready = self.ready.lock();
        let Some(&id) = ready
            .iter()
            .nth(self.random.next_u64() as usize % ready.len().max(1))
        else {
            return;
        };
        ready.remove(&id);
        drop(ready);
        self.poll(id);
    }

    fn poll(&self, id: u64) {
        // The task leaves the table while it is polled, because it may spawn others.
        let Some(mut task) = self.tasks.borrow_mut().remove(&id) else {
            return;
        };
        let process = task.process.clone();
        if process.pauses.get() > 0 {
            process.parked.borrow_mut().push(id);
            self.tasks.borrow_mut().insert(id, task);
            return;
        }

        self.now.set(self.now.get() + POLL_TIME);
        self.current.replace(process.clone());
        process.charge(self.now.get());
        match catch_unwind(AssertUnwindSafe(|| {
            task.future
                .as_mut()
                .poll(&mut Context::from_waker(&task.waker))
        })) {
            Ok(polled) if polled.is_pending() && !process.is_dead() => {
                drop(self.tasks.borrow_mut().insert(id, task))
            }
            Err(panic) if !panic.is::<Exit>() && !process.is_dead() => {
                timeline::fail(format!("a task of `{}` panicked", process.name));
            }
            _ => drop(task),
        }

        if process.is_dead() {
            process.kill();
        }
    }
}

impl Process {
    pub(super) fn new(name: String, disk: &SimulatedDisk) -> Rc<Self> {
        Rc::new(Self {
            name,
            disk: disk.mount(),
            // Room for suspensions, which set it back.
            clock_offset: Cell::new(Duration::from_secs(86_400)),
            is_damaged: Cell::new(false),
            errors_before: disk.errors(),
            is_dead: Cell::new(false),
            busy: Cell::default(),
            pauses: Cell::new(0),
            parked: RefCell::default(),
        })
    }

    pub(super) fn spawn(self: &Rc<Self>, future: LocalBoxFuture<'static, ()>) -> u64 {
        let executor = executor();
        let id = executor.id();
        if !self.is_dead() {
            let waker = Waker::from(Arc::new(Wakeup(id, executor.ready.clone())));
            waker.wake_by_ref();
            executor.tasks.borrow_mut().insert(
                id,
                Task {
                    process: self.clone(),
                    future,
                    waker,
                },
            );
        }
        id
    }

    fn charge(&self, now: Duration) {
        let (since, busy) = Some(self.busy.get())
            .filter(|(since, _)| now - *since < BUSY_WINDOW)
            .unwrap_or((now, Duration::ZERO));
        self.busy.set((since, busy + POLL_TIME));
        if busy > BUSY_WINDOW / 2 {
            timeline::fail(format!("{} is in a busy loop", self.name));
        }
    }

    pub(super) fn is_dead(&self) -> bool {
        self.is_dead.get()
    }

    /// Whether its disk has given it a reason to log an error or to exit.
    pub(super) fn has_bad_disk(&self) -> bool {
        self.is_damaged.get() || self.disk.errors() > self.errors_before
    }

    pub(super) fn clock(&self) -> Duration {
        now() + self.clock_offset.get()
    }

    pub(super) fn set_clock(&self, clock: Duration) {
        self.clock_offset.set(clock - now());
        // Every sleep looks at its clock again.
        executor()
            .timers
            .borrow()
            .values()
            .for_each(Waker::wake_by_ref);
    }

    pub(super) fn is_paused(&self) -> bool {
        self.pauses.get() > 0
    }

    pub(super) fn pause(&self) {
        self.pauses.set(self.pauses.get() + 1);
    }

    pub(super) fn resume(&self) {
        self.pauses.set(self.pauses.get() - 1);
        executor().ready.lock().extend(self.parked.take());
    }

    /// From here on, nothing that it does reaches its disk.
    pub(super) fn die(&self) {
        if !self.is_dead.replace(true) {
            self.disk.kill();
        }
    }

    /// Drops all its tasks.
    pub(super) fn kill(self: &Rc<Self>) {
        self.die();
        let executor = executor();
        let killer = executor.current.replace(self.clone());
        let own: Vec<_> = executor
            .tasks
            .borrow_mut()
            .extract_if(.., |_, task| Rc::ptr_eq(&task.process, self))
            .collect();
        drop(own);
        executor.current.replace(killer);
    }
}

pub(crate) fn is_running() -> bool {
    EXECUTOR
        .try_with(|executor| executor.borrow().is_some())
        .unwrap_or(false)
}

/// Whether a member's code is running, rather than the simulator's own.
pub(super) fn is_in_member() -> bool {
    is_running() && !current().name.is_empty()
}

pub(super) fn current() -> Rc<Process> {
    executor().current.borrow().clone()
}

pub(crate) fn disk() -> SimulatedDisk {
    current().disk.clone()
}

/// Ends the current process, if it is a simulated one.
pub(crate) fn exit_if_running() {
    if is_running() {
        current().die();
        resume_unwind(Box::new(Exit));
    }
}

/// Time since the start of the simulation, on no member's clock.
pub(crate) fn now() -> Duration {
    executor().now.get()
}

pub(super) fn wake_at(time: Duration, waker: Waker) -> Timer {
    let executor = executor();
    let timer = (time, executor.id());
    executor.timers.borrow_mut().insert(timer, waker);
    timer
}

pub(super) fn cancel(timer: Timer) {
    executor().timers.borrow_mut().remove(&timer);
}

pub(crate) fn draw() -> u64 {
    executor().random.next_u64()
}

pub(crate) fn below(end: u64) -> u64 {
    draw() % end
}

pub(crate) fn one_in(cases: u64) -> bool {
    below(cases) == 0
}

pub(crate) fn between(least: Duration, most: Duration) -> Duration {
    least + Duration::from_nanos(below((most - least).as_nanos() as u64 + 1))
}

/// Chooses a duration between `least` and `most` milliseconds. Each order of magnitude is equally
/// likely, because races exist at all.
pub(super) fn millis(least: u32, most: u32) -> Duration {
    assert!(least > 0, "a logarithmic scale has no zero");
    let factor = (f64::from(most) / f64::from(least)).powf(executor().random.fraction());
    Duration::from_micros((f64::from(least) * factor * 1e3) as u64)
}
