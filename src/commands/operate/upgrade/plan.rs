//! Groups servers and agents into machines, and decides what happens to each and in which order.
//! Pure.

use std::fmt;

use anyhow::{Result, ensure};
use kontiki_admin::text::titled_table;
use kontiki_rules::text::escaped;

use crate::upgrade::message::{Description, Installation, Runs};
use crate::upgrade::owner::Owner;
use crate::upgrade::package::Digest;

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
}

pub struct Plan {
    machines: Vec<Machine>,
}

/// The services that share an [`Installation`], and are upgraded together.
#[derive(Clone, Debug)]
pub struct Machine {
    pub name: String,
    course: Course,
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
    /// The machine must be upgraded by hand.
    ByHand(Exemption),
}

/// Why the command leaves a machine out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Exemption {
    OlderRelease,
    OtherKubelet,
    OtherPackageManager(String),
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
    /// Plans the upgrade to the program with this checksum.
    ///
    /// # Errors
    /// If a machine has another program on trial.
    pub fn new(survey: Vec<Surveyed>, program: &Digest) -> Result<Self> {
        let mut services: Vec<Service> = Vec::new();
        let mut left_out: Vec<Machine> = Vec::new();
        for Surveyed { part, reply } in survey {
            match reply {
                Reply::Described(description) => add_part(&mut services, part, *description),
                Reply::Older => leave_out(&mut left_out, part, Exemption::OlderRelease),
                Reply::Foreign => leave_out(&mut left_out, part, Exemption::OtherKubelet),
            }
        }

        let mut machines = Vec::new();
        while let Some(first) = services.first() {
            let installation = first.installation().clone();
            let sharing = services.extract_if(.., |it| *it.installation() == installation);
            machines.push(Machine::new(sharing.collect(), program)?);
        }
        machines.extend(left_out);
        Ok(Self { machines })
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
        let upgraded = all - self.left_out().count();
        format!("{upgraded} of {all} machines run the new program.\n")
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
fn leave_out(machines: &mut Vec<Machine>, part: Part, exemption: Exemption) {
    if machines.iter().all(|machine| machine.name != part.name) {
        machines.push(Machine {
            name: part.name,
            course: Course::ByHand(exemption),
            services: Vec::new(),
        });
    }
}

impl Machine {
    fn new(mut services: Vec<Service>, program: &Digest) -> Result<Self> {
        let first = services.first().expect("an installation has a service");
        let name = first.contact().name.clone();

        let mut trials = services
            .iter()
            .filter_map(|it| it.description.on_trial.as_ref());
        ensure!(
            trials.all(|tried| tried == program),
            "{name} is in the middle of an upgrade to another program: wait until that has ended"
        );

        // One service that opts out protects the file that it shares with the others.
        let exemption = services.iter().find_map(Service::exemption);
        services.retain(|service| !service.is_done(program));
        let course = match exemption {
            _ if services.is_empty() => Course::Done,
            Some(exemption) => Course::ByHand(exemption),
            None if services.iter().any(Service::is_on_trial) => Course::Resume,
            None => Course::Upgrade,
        };
        Ok(Self {
            name,
            course,
            services,
        })
    }

    fn turn(&self, leader: Option<&str>) -> Turn {
        let mut parts = self.services.iter().flat_map(|service| &service.parts);
        match parts.find(|part| part.role == Role::Server) {
            Some(server) if Some(server.name.as_str()) == leader => Turn::Leader,
            Some(_) => Turn::Follower,
            None => Turn::Node,
        }
    }

    fn row(&self) -> [String; 3] {
        let version = self
            .services
            .first()
            .map_or("-", |it| &it.description.version);
        let failure = self
            .services
            .iter()
            .find_map(|it| it.description.progress.failure.as_ref());

        let plan = match (&self.course, failure) {
            (Course::Upgrade, None) => "upgrade".to_owned(),
            (Course::Upgrade, Some(why)) => format!("upgrade; the last attempt has failed: {why}"),
            (Course::Resume, _) => "resume the upgrade".to_owned(),
            (Course::Done, _) => "nothing: it runs this program".to_owned(),
            (Course::ByHand(why), _) => format!("leave out: {why}"),
        };
        [self.name.clone(), version.to_owned(), plan]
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
        let rows = self.machines.iter().map(Machine::row);
        formatter.write_str(&titled_table(["MACHINE", "FROM", "PLAN"], rows))
    }
}

impl fmt::Display for Exemption {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OlderRelease => formatter.write_str("it runs release 0.4.0 or earlier"),
            Self::OtherKubelet => formatter.write_str("it runs another kubelet"),
            Self::OtherPackageManager(manager) => write!(formatter, "{manager} owns its program"),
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
