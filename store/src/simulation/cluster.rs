//! The simulated machines, each with a disk and a supervisor that restarts its member.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use kontiki_history::Client;
use tokio::sync::Notify;
use tonic::service::Routes;

use super::executor::{Process, below, current, millis};
use super::network::{self, Link, Switch};
use super::plan::Plan;
use super::task::{JoinHandle, spawn_in, spawn_local};
use super::time::sleep;
use super::timeline::{fail, note};
use crate::edge::{self, EdgeConfig};
use crate::ids::{ClusterId, MemberId};
use crate::io::disk::simulated::SimulatedDisk;
use crate::member::{Member, MemberConfig, MemberStatus, Peer, StartError};
use crate::url::Address;

/// Machines that join later are numbered below this too.
pub(super) const MACHINES_MAX: usize = 32;
pub(super) const POLL: Duration = Duration::from_millis(20);

pub(super) struct Cluster {
    pub(super) plan: Plan,
    pub(super) switch: Switch,
    /// Ends the clients' pauses, so that a fault meets requests in flight.
    pub(super) rush: Notify,
    /// A client has got such an answer, which a crash must not take back.
    pub(super) written: Notify,
    pub(super) lease_gone: Notify,
    machines: RefCell<Vec<Rc<Machine>>>,
}

pub(super) struct Machine {
    pub(super) number: usize,
    pub(super) config: MemberConfig,
    pub(super) disk: SimulatedDisk,
    pub(super) process: RefCell<Rc<Process>>,
    serving: RefCell<Option<Serving>>,
    /// The faults that keep its member from starting.
    holds: Cell<u32>,
    pub(super) is_damaged: Cell<bool>,
    pub(super) is_retired: Cell<bool>,
}

#[derive(Clone)]
pub(super) struct Serving {
    pub(super) member: Member,
    pub(super) routes: Routes,
    pub(super) client: Client<Routes>,
}

impl Cluster {
    pub(super) fn start(plan: Plan) -> Rc<Self> {
        let founders: Vec<usize> = (1..=plan.members).collect();
        let switch = Switch::new(plan.latency);
        let (rush, written, lease_gone, machines) = Default::default();
        let cluster = Rc::new(Self {
            switch,
            plan,
            rush,
            written,
            lease_gone,
            machines,
        });

        for _ in &founders {
            cluster.add_machine(&founders, false);
        }
        cluster
    }

    pub(super) fn next_number(&self) -> usize {
        self.machines.borrow().len() + 1
    }

    /// `listed` is its `--initial-cluster`.
    pub(super) fn add_machine(self: &Rc<Self>, listed: &[usize], existing: bool) -> Rc<Machine> {
        let number = self.next_number();
        let disk = SimulatedDisk::default();
        disk.set(|faults| faults.sync_time = self.plan.sync_time);

        // As on the command line, a member that joins does not know the real ids.
        let id = |number: usize| MemberId(number as u64 + if existing { 0x100 } else { 0 });
        let peer = |number: &usize| {
            (
                id(*number),
                Peer {
                    name: format!("m{number}"),
                    peer_urls: vec![network::url(*number)],
                },
            )
        };

        let mut config = MemberConfig {
            peer_listen: vec![Address::Tcp(network::address(number))],
            timing: self.plan.timing,
            tuning: self.plan.tuning.clone(),
            existing,
            ..MemberConfig::new(
                id(number),
                ClusterId(1),
                "/data".into(),
                listed.iter().map(peer).collect(),
            )
        };
        config.maintenance.corrupt_check_time = Some(Duration::from_secs(1));
        config.maintenance.compaction_pace.batch = 10;
        config
            .gates
            .0
            .insert("LeaseCheckpoint", self.plan.checkpoints_leases);
        // The check refuses most changes for as long as the faults last.
        config.membership.strict_reconfig_check = self.plan.changes_members && self.plan.is_strict;

        let machine = Rc::new(Machine {
            number,
            process: RefCell::new(Process::new(String::new(), &SimulatedDisk::default())),
            config,
            disk,
            serving: RefCell::default(),
            holds: Cell::new(0),
            is_damaged: Cell::new(false),
            is_retired: Cell::new(false),
        });

        self.machines.borrow_mut().push(machine.clone());
        spawn_local(machine.clone().supervise(self.switch.clone()));
        machine
    }

    pub(super) fn machines(&self) -> Vec<Rc<Machine>> {
        self.machines
            .borrow()
            .iter()
            .filter(|machine| !machine.is_retired.get())
            .cloned()
            .collect()
    }

    pub(super) fn any(&self) -> Rc<Machine> {
        let mut machines = self.machines();
        machines.swap_remove(below(machines.len() as u64) as usize)
    }

    /// The newest term that any member knows.
    pub(super) fn term(&self) -> u64 {
        let term = |machine: &Rc<Machine>| Some(machine.status()?.term.0);
        self.machines().iter().filter_map(term).max().unwrap_or(0)
    }

    /// The member that leads the newest term, as far as it knows.
    pub(super) fn leader(&self) -> Option<Rc<Machine>> {
        let leading = |machine: Rc<Machine>| {
            let leadership = *machine
                .serving
                .borrow()
                .as_ref()?
                .member
                .leadership()
                .borrow();
            leadership.is_self.then_some((leadership.term.0, machine))
        };
        self.machines()
            .into_iter()
            .filter_map(leading)
            .max_by_key(|(term, _)| *term)
            .map(|(_, machine)| machine)
    }
}

impl Machine {
    pub(super) fn process(&self) -> Rc<Process> {
        self.process.borrow().clone()
    }

    /// `None` unless its member serves.
    pub(super) fn status(&self) -> Option<MemberStatus> {
        Some(self.serving.borrow().as_ref()?.member.status())
    }

    /// The links from this machine, and those to it.
    pub(super) fn links(&self) -> [Vec<Link>; 2] {
        let others = || (1..MACHINES_MAX).filter(|other| *other != self.number);
        [
            others().map(|to| (self.number, to)).collect(),
            others().map(|from| (from, self.number)).collect(),
        ]
    }

    /// Runs `call` in the member's process, so that it pauses and dies with it; `None` unless the
    /// member serves.
    pub(super) fn call<F: Future + 'static>(
        &self,
        call: impl FnOnce(Serving) -> F,
    ) -> Option<JoinHandle<F::Output>> {
        let serving = self.serving.borrow().clone()?;
        Some(spawn_in(&self.process(), call(serving)))
    }

    /// Kills the member, and keeps it from starting during `outage`.
    pub(super) async fn hold(&self, outage: impl Future<Output = ()>) {
        self.holds.set(self.holds.get() + 1);
        self.process().kill();
        outage.await;
        self.holds.set(self.holds.get() - 1);
    }

    async fn supervise(self: Rc<Self>, switch: Switch) {
        while !self.is_retired.get() {
            if self.holds.get() == 0 {
                let process = Process::new(format!("m{}", self.number), &self.disk);
                process.is_damaged.set(self.is_damaged.get());
                self.process.replace(process.clone());
                // It ends only with the process.
                let _ = spawn_in(&process, self.clone().serve(switch.clone())).await;
                sleep(millis(1, 200)).await;
            }
            sleep(POLL).await;
        }
    }

    async fn serve(self: Rc<Self>, switch: Switch) {
        /// Lets go of the member while its process is still the current one.
        struct Withdraw(Rc<Machine>);
        impl Drop for Withdraw {
            fn drop(&mut self) {
                drop(self.0.serving.take());
            }
        }

        let _withdraw = Withdraw(self.clone());
        note("starts");
        match Member::start_on(self.config.clone(), switch.port(self.number)).await {
            Ok(member) => {
                member.ready().await;
                let options = EdgeConfig {
                    progress_interval: Duration::from_millis(300),
                    ..EdgeConfig::default()
                };
                let routes = edge::grpc(member.clone(), options);
                self.serving.replace(Some(Serving {
                    member: member.clone(),
                    client: Client::new(routes.clone()),
                    routes,
                }));
                member.removed().await;
                member.shutdown().await;
            }
            // Crashes and power failures alone must never leave data that cannot be opened.
            Err(error @ StartError::Data { .. }) if !current().has_bad_disk() => {
                fail(format!("m{} cannot start: {error}", self.number));
            }
            Err(error) => note(format_args!("cannot start: {error}")),
        }
        current().die();
    }
}
