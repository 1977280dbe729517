//! Groups servers and agents into machines, and decides what happens to each and in which order.
//! Pure.

mod target;

use std::fmt;

use anyhow::{Result, bail, ensure};
use kontiki_admin::text::titled_table;
use kontiki_rules::text::escaped;

use self::target::Target;
use super::choice::Choice;
use crate::upgrade::message::{Description, Direction, Installation, Runs};
use crate::upgrade::owner::Owner;
use crate::upgrade::package::Digest;
use crate::version::Version;

const MANUAL_STEPS: &str = "\
On one of them at a time, servers first:
  1. Install the package: `dpkg --install FILE.deb`, or `install.sh FILE.tar.gz`, or replace the program.
  2. Restart Kontiki, unless dpkg has: `systemctl try-restart kontiki kontiki-server kontiki-node-agent`.
  3. Go on once `kontiki status` reports no problem but version skew.
";

/// A server or a node agent.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Part {
    pub role: Role,
    pub name: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    Server,
    Agent,
}

/// A part, and its reply to the question what it runs.
pub struct Surveyed {
    pub part: Part,
    pub reply: Reply,
}

pub enum Reply {
    Described(Box<Description>),
    /// The service's release has no `kontiki upgrade`.
    Older,
    /// The node runs another kubelet than Kontiki's.
    Foreign,
    /// The part is down, which the command has excused.
    Silent,
}

pub struct Plan {
    /// The checksum of the program that the machines are to run.
    pub program: Digest,
    /// The release of that program, once a machine has reported it.
    pub release: Option<String>,
    pub direction: Direction,
    machines: Vec<Machine>,
}

/// What a machine's change of program is called.
#[derive(Clone, Copy)]
pub enum Step {
    Upgrade,
    Downgrade,
    Rollback,
}

/// The services that share an [`Installation`], and are upgraded together.
#[derive(Clone, Debug)]
pub struct Machine {
    pub name: String,
    course: Course,
    /// The release that the machine runs, if it has said.
    version: Option<String>,
    /// The services that do not run the new program yet, or run it on trial.
    pub services: Vec<Service>,
}

/// A process to restart.
#[derive(Clone, Debug)]
pub struct Service {
    /// The service has at least one part, and the first part takes the requests.
    pub parts: Vec<Part>,
    pub description: Description,
}

/// What the command does with a machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Course {
    Upgrade,
    /// An interrupted command has left the new program on trial.
    Resume,
    Done,
    /// `--only` or `--skip` leaves the machine out.
    Skipped,
    /// The machine must be upgraded by hand.
    ByHand(Exemption),
}

/// Why the command leaves a machine out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Exemption {
    OlderRelease,
    OtherKubelet,
    OtherPackageManager(String),
    Silent,
    /// A rollback leads to a program that the machine has not kept.
    NoCopy,
    /// A service has given this reason, which may be of a later release.
    Stated(String),
}

/// A machine's turn. The variants are in the order of the upgrade.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Turn {
    Follower,
    Node,
    Leader,
}

impl Plan {
    /// Plans the upgrade to the program with this checksum, or without one the rollback.
    ///
    /// # Errors
    /// If a machine has another program on trial, or no machine has a program to go back to.
    pub fn new(survey: Vec<Surveyed>, package: Option<&Digest>, choice: &Choice) -> Result<Self> {
        let mut services: Vec<Service> = Vec::new();
        let mut left_out: Vec<Machine> = Vec::new();
        for Surveyed { part, reply } in survey {
            let exemption = match reply {
                Reply::Described(description) => {
                    add_part(&mut services, part, *description);
                    continue;
                }
                Reply::Silent if adopt(&mut services, &part) => continue,
                Reply::Silent => Exemption::Silent,
                Reply::Older => Exemption::OlderRelease,
                Reply::Foreign => Exemption::OtherKubelet,
            };
            leave_out(&mut left_out, part, exemption, choice);
        }

        let target = Target::new(package, &services)?;
        let release = target.release(&services);
        let mut machines = Vec::new();
        while let Some(first) = services.first() {
            let installation = first.installation().clone();
            let sharing = services.extract_if(.., |it| *it.installation() == installation);
            machines.push(Machine::new(sharing.collect(), &target, choice)?);
        }

        // If the latest change was a downgrade to such a release, the others' copies are older.
        let may_be_latest = |machine: &&Machine| {
            let mut services = machine.services.iter();
            machine.course == Course::ByHand(Exemption::NoCopy)
                && services.any(|it| !it.keeps_previous())
        };
        if let Some(Machine { name, .. }) = machines.iter().find(may_be_latest) {
            bail!(
                "{name} runs a release that keeps no previous program, so the latest upgrade is \
                 unknown: pass the package that you want, or --skip {name}"
            );
        }

        // Of a skipped machine, one part may answer and the other not.
        let is_listed = |other: &Machine| machines.iter().any(|it| it.name == other.name);
        left_out.retain(|it| it.course != Course::Skipped || !is_listed(it));
        machines.extend(left_out);
        Ok(Self {
            program: target.program().clone(),
            release,
            direction: package.map_or(Direction::Back, |_| Direction::Forward),
            machines,
        })
    }

    pub fn machines_with(&self, course: &Course) -> Vec<&Machine> {
        self.machines
            .iter()
            .filter(|it| it.course == *course)
            .collect()
    }

    /// Returns the last line of an upgrade that has succeeded.
    pub fn conclusion(&self) -> String {
        let all = self.machines.len();
        let skipped = self.machines_with(&Course::Skipped).len();
        let upgraded = all - skipped - self.left_out().count();
        let program = match self.direction {
            Direction::Forward => "new",
            Direction::Back => "previous",
        };
        format!("{upgraded} of {all} machines run the {program} program.\n")
    }

    pub fn step(&self, machine: &Machine) -> Step {
        let versions = machine.version.as_ref().zip(self.release.as_ref());
        let is_older = versions
            .is_some_and(|(from, to)| Version::parse(to).release < Version::parse(from).release);

        match self.direction {
            Direction::Back => Step::Rollback,
            Direction::Forward if is_older => Step::Downgrade,
            Direction::Forward => Step::Upgrade,
        }
    }

    /// Returns the instructions for the machines that are left out, or nothing if all take part.
    pub fn manual_steps(&self) -> String {
        let names: Vec<_> = self.left_out().map(|it| escaped(&it.name)).collect();
        if names.is_empty() {
            return String::new();
        }

        let names = names.join(", ");
        format!("\nUpgrade these by hand: {names}. {MANUAL_STEPS}")
    }

    fn left_out(&self) -> impl Iterator<Item = &Machine> {
        self.machines
            .iter()
            .filter(|it| matches!(it.course, Course::ByHand(_)))
    }
}

/// Adds a silent agent to the `kontiki up` of its name, whose restart may bring it back.
fn adopt(services: &mut [Service], part: &Part) -> bool {
    let is_its_own =
        |it: &&mut Service| it.description.has_both_parts && it.contact().name == part.name;
    let service = services.iter_mut().find(is_its_own);
    service.map(|it| it.parts.push(part.clone())).is_some()
}

/// Adds a part to its service. The server and the agent of `kontiki up` describe the same service.
fn add_part(services: &mut Vec<Service>, part: Part, description: Description) {
    let known = services.iter_mut().find(|service| {
        *service.installation() == description.installation
            && service.description.service == description.service
    });

    match known {
        Some(service) => service.parts.push(part),
        None => services.push(Service {
            parts: vec![part],
            description,
        }),
    }
}

/// Lists a machine that cannot describe itself. Only their name shows that two parts share it.
fn leave_out(machines: &mut Vec<Machine>, part: Part, exemption: Exemption, choice: &Choice) {
    if machines.iter().any(|machine| machine.name == part.name) {
        return;
    }

    let course = if choice.includes(&[&part.name]) {
        Course::ByHand(exemption)
    } else {
        Course::Skipped
    };
    machines.push(Machine {
        name: part.name,
        course,
        version: None,
        services: Vec::new(),
    });
}

impl Machine {
    fn new(mut services: Vec<Service>, target: &Target, choice: &Choice) -> Result<Self> {
        let program = target.program();
        let first = services.first().expect("an installation has a service");
        let name = first.contact().name.clone();
        let version = first.description.version.clone();

        let mut trials = services
            .iter()
            .filter_map(|it| it.description.on_trial.as_ref());
        ensure!(
            trials.all(|tried| tried == program),
            "{name} is in the middle of an upgrade to another program: wait until that has ended, \
             or restart Kontiki there"
        );

        let parts = services.iter().flat_map(|service| &service.parts);
        let is_chosen = choice.includes(&parts.map(|it| it.name.as_str()).collect::<Vec<_>>());

        // One service that opts out protects the file that it shares with the others.
        let exemption = services.iter().find_map(Service::exemption);
        services.retain(|service| !service.is_done(program));
        let course = match exemption {
            _ if services.is_empty() => Course::Done,
            // A trial restarts its machine once more, so no other trial may run beside it.
            _ if services.iter().any(Service::is_on_trial) => Course::Resume,
            _ if !is_chosen => Course::Skipped,
            Some(exemption) => Course::ByHand(exemption),
            None if services.iter().all(|it| target.is_available_to(it)) => Course::Upgrade,
            None => Course::ByHand(Exemption::NoCopy),
        };

        let pending = services.first().map(|it| it.description.version.clone());
        Ok(Self {
            name,
            course,
            version: Some(pending.unwrap_or(version)),
            services,
        })
    }

    /// Returns the parts that have to restart.
    pub fn parts(&self) -> impl Iterator<Item = &Part> {
        self.services.iter().flat_map(|service| &service.parts)
    }

    fn turn(&self, leader: Option<&str>) -> Turn {
        match self.parts().find(|part| part.role == Role::Server) {
            Some(server) if Some(server.name.as_str()) == leader => Turn::Leader,
            Some(_) => Turn::Follower,
            None => Turn::Node,
        }
    }

    fn row(&self, plan: &Plan) -> [String; 4] {
        let from = self.version.as_deref();
        let release = plan.release.as_deref();
        let step = match plan.step(self) {
            Step::Upgrade => "upgrade",
            Step::Downgrade => "DOWNGRADE",
            Step::Rollback => "roll back",
        };
        let failure = self
            .services
            .iter()
            .find_map(|it| it.description.progress.failure.as_ref());

        let plan = match (&self.course, failure) {
            (Course::Upgrade, None) => step.to_owned(),
            (Course::Upgrade, Some(why)) => format!("{step}; the last attempt has failed: {why}"),
            (Course::Resume, _) => "resume the upgrade".to_owned(),
            (Course::Done, _) => "nothing: it runs this program".to_owned(),
            (Course::Skipped, _) => "skip".to_owned(),
            (Course::ByHand(why), _) => format!("leave out: {why}"),
        };
        let to = release.filter(|_| matches!(self.course, Course::Upgrade | Course::Resume));
        let cell = |version: Option<&str>| version.unwrap_or("-").to_owned();
        [self.name.clone(), cell(from), cell(to), plan]
    }
}

/// A server and a node on different machines may have the same name, so the parts decide.
impl PartialEq for Machine {
    fn eq(&self, other: &Self) -> bool {
        self.parts().eq(other.parts())
    }
}

impl Service {
    /// Returns the part that takes the service's requests.
    pub fn contact(&self) -> &Part {
        self.parts.first().expect("a service has a part")
    }

    pub fn is_on_trial(&self) -> bool {
        self.description.on_trial.is_some()
    }

    /// Release 0.5.0 does not, and it alone reports no pid.
    fn keeps_previous(&self) -> bool {
        self.description.progress.pid.is_some()
    }

    fn installation(&self) -> &Installation {
        &self.description.installation
    }

    fn exemption(&self) -> Option<Exemption> {
        if let Some(reason) = &self.description.exemption {
            return Some(Exemption::Stated(reason.clone()));
        }
        match self.description.owner.as_ref()? {
            Owner::Other { manager } => Some(Exemption::OtherPackageManager(manager.clone())),
            Owner::Dpkg { .. } | Owner::Installer { .. } => None,
        }
    }

    fn is_done(&self, program: &Digest) -> bool {
        let progress = &self.description.progress;
        self.description.installed == *program
            && progress.runs == Runs::Installed
            && !progress.is_guarded
            && !progress.is_installing
    }
}

/// Removes the machine whose [`Turn`] comes first from `waiting`, and returns it.
pub fn take_next<'a>(waiting: &mut Vec<&'a Machine>, leader: Option<&str>) -> &'a Machine {
    assert!(!waiting.is_empty(), "a machine is waiting");

    waiting.sort_by_key(|machine| machine.turn(leader));
    waiting.remove(0)
}

impl fmt::Display for Plan {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rows = self.machines.iter().map(|it| it.row(self));
        formatter.write_str(&titled_table(["MACHINE", "FROM", "TO", "PLAN"], rows))
    }
}

impl fmt::Display for Exemption {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OlderRelease => formatter.write_str("it runs release 0.4.0 or earlier"),
            Self::OtherKubelet => formatter.write_str("it runs another kubelet"),
            Self::OtherPackageManager(manager) => write!(formatter, "{manager} owns its program"),
            Self::Silent => formatter.write_str("it does not answer"),
            Self::NoCopy => formatter.write_str("it has not kept that program"),
            Self::Stated(reason) => formatter.write_str(reason),
        }
    }
}

impl fmt::Display for Part {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let role = match self.role {
            Role::Server => "server",
            Role::Agent => "node",
        };
        write!(formatter, "{role} {}", self.name)
    }
}

#[cfg(test)]
mod tests;
