//! Groups servers and agents into machines, and decides what happens to each and in which order.
//! Pure.

use std::fmt;

use anyhow::{Result, ensure};
use kontiki_admin::text::titled_table;
use kontiki_rules::text::escaped;

use crate::upgrade::message::{Installation, Runs, ServiceId, Standing};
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

pub enum Reply {
    Standing(Box<Standing>),
    /// The service's release has no `kontiki upgrade`.
    Older,
    /// The node runs another kubelet than Kontiki's.
    Foreign,
}

pub struct Plan {
    machines: Vec<Machine>,
}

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
    /// The first one takes the requests.
    pub parts: Vec<Part>,
    pub standing: Standing,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Course {
    Upgrade,
    /// An interrupted command has left the new program on trial.
    Resume,
    Done,
    /// The machine must be upgraded by hand, for this reason.
    ByHand(String),
}

impl Plan {
    pub fn new(replies: Vec<(Part, Reply)>, program: &Digest) -> Result<Self> {
        let mut installations: Vec<(Installation, Vec<Service>)> = Vec::new();
        let mut left_out: Vec<Machine> = Vec::new();
        for (part, reply) in replies {
            let why = match reply {
                Reply::Standing(standing) => {
                    add(&mut installations, part, *standing);
                    continue;
                }
                Reply::Older => "it runs release 0.4.0 or earlier",
                Reply::Foreign => "it runs another kubelet",
            };
            if left_out.iter().all(|machine| machine.name != part.name) {
                let course = Course::ByHand(why.to_owned());
                left_out.push(Machine {
                    name: part.name,
                    course,
                    services: Vec::new(),
                });
            }
        }

        let machines = installations
            .into_iter()
            .map(|(_, services)| Machine::new(services, program));
        let machines = machines
            .chain(left_out.into_iter().map(Ok))
            .collect::<Result<_>>()?;
        Ok(Self { machines })
    }

    pub fn machines_with(&self, course: &Course) -> Vec<&Machine> {
        self.machines
            .iter()
            .filter(|it| it.course == *course)
            .collect()
    }

    /// The last line of an upgrade that has succeeded.
    pub fn conclusion(&self) -> String {
        let all = self.machines.len();
        let upgraded = all - self.left_out().count();
        format!("{upgraded} of {all} machines run the new program.\n")
    }

    /// Empty if all machines take part.
    pub fn manual_steps(&self) -> String {
        let names: Vec<_> = self.left_out().map(|it| escaped(&it.name)).collect();
        if names.is_empty() {
            String::new()
        } else {
            format!(
                "\nUpgrade these by hand: {}. {MANUAL_STEPS}",
                names.join(", ")
            )
        }
    }

    fn left_out(&self) -> impl Iterator<Item = &Machine> {
        self.machines
            .iter()
            .filter(|it| matches!(it.course, Course::ByHand(_)))
    }
}

fn add(installations: &mut Vec<(Installation, Vec<Service>)>, part: Part, standing: Standing) {
    let at = installations
        .iter()
        .position(|(known, _)| *known == standing.installation);
    let at = at.unwrap_or_else(|| {
        installations.push((standing.installation.clone(), Vec::new()));
        installations.len() - 1
    });

    let services = &mut installations[at].1;
    match services.iter_mut().find(|it| *it.id() == standing.service) {
        Some(service) => service.parts.push(part),
        None => services.push(Service {
            parts: vec![part],
            standing,
        }),
    }
}

impl Machine {
    fn new(mut services: Vec<Service>, program: &Digest) -> Result<Self> {
        let name = services[0].contact().name.clone();
        let mut trials = services
            .iter()
            .filter_map(|it| it.standing.on_trial.as_ref());
        ensure!(
            trials.all(|tried| tried == program),
            "{name} is in the middle of an upgrade to another program: wait until that has ended"
        );

        // One service that opts out protects the file that it shares with the others.
        let exemption = services.iter().find_map(Service::exemption);
        services.retain(|service| !service.is_done(program));
        let course = match exemption {
            _ if services.is_empty() => Course::Done,
            Some(why) => Course::ByHand(why),
            None if services.iter().any(Service::is_on_trial) => Course::Resume,
            None => Course::Upgrade,
        };
        Ok(Self {
            name,
            course,
            services,
        })
    }

    fn server(&self) -> Option<&str> {
        let mut parts = self.services.iter().flat_map(|service| &service.parts);
        Some(&parts.find(|part| part.role == Role::Server)?.name)
    }

    fn row(&self) -> [String; 3] {
        let standing = self.services.first().map(|service| &service.standing);
        let failure = self
            .services
            .iter()
            .find_map(|it| it.standing.progress.failure.as_ref());

        let plan = match (&self.course, failure) {
            (Course::Upgrade, None) => "upgrade".to_owned(),
            (Course::Upgrade, Some(why)) => format!("upgrade; the last attempt has failed: {why}"),
            (Course::Resume, _) => "resume the upgrade".to_owned(),
            (Course::Done, _) => "nothing: it runs this program".to_owned(),
            (Course::ByHand(why), _) => format!("leave out: {why}"),
        };
        let version = standing.map_or("-", |it| &it.version);
        [self.name.clone(), version.to_owned(), plan]
    }
}

impl Service {
    pub fn contact(&self) -> &Part {
        &self.parts[0]
    }

    pub fn is_on_trial(&self) -> bool {
        self.standing.on_trial.is_some()
    }

    fn id(&self) -> &ServiceId {
        &self.standing.service
    }

    fn exemption(&self) -> Option<String> {
        match (&self.standing.exemption, &self.standing.owner) {
            (Some(why), _) => Some(why.clone()),
            (None, Some(Owner::Other { manager })) => Some(format!("{manager} owns its program")),
            (None, Some(Owner::Dpkg { .. } | Owner::Installer { .. }) | None) => None,
        }
    }

    fn is_done(&self, program: &Digest) -> bool {
        let Standing {
            installed,
            progress,
            ..
        } = &self.standing;
        installed == program
            && progress.runs == Runs::Installed
            && !progress.is_guarded
            && !progress.is_installing
    }
}

/// The other servers come first, then the nodes, and the leader last. There must be a machine.
pub fn take_next<'a>(waiting: &mut Vec<&'a Machine>, leader: Option<&str>) -> &'a Machine {
    waiting.sort_by_key(|machine| match machine.server() {
        Some(server) if Some(server) == leader => 2,
        Some(_) => 0,
        None => 1,
    });
    waiting.remove(0)
}

impl fmt::Display for Plan {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rows = self.machines.iter().map(Machine::row);
        formatter.write_str(&titled_table(["MACHINE", "FROM", "PLAN"], rows))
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
