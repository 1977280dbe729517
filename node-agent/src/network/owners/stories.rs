//! Seeded stories in which two tenants and a program of the machine want the same ports and hosts.
//!
//! The control plane admits everything, so the node alone has to keep the promise: a request for
//! what one holds never reaches another, unless the holder has stayed away for the grace period, or
//! an administrator has ended that. `KONTIKI_OWNER_SEEDS=100000` runs more seeds.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use k8s_openapi::api::networking::v1::Ingress;
use kontiki_rules::ingress::HostOwners;
use kontiki_rules::network::Protocol;
use kontiki_rules::network::limits::OWNER_GRACE_MINUTES;
use kontiki_rules::owners::Owner;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::*;
use crate::network::ingress::table::Table;
use crate::network::ingress::{Backend, ownership};
use crate::network::services::node_ports::{Claimant, NodePorts};
use crate::network::services::routes::{self, Route};
use crate::network::services::{Frontend, Origin, ServiceName};
use crate::network::siblings::Siblings;

const ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
const NUMBERS: [u16; 2] = [80, 81];
const HOSTS: [&str; 2] = ["a.org", "b.org"];
const MACHINE: &str = "machine";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Target {
    Port(u16),
    Host(&'static str),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Service,
    HostPort,
    HostPortWithAddress,
    Program,
    Ingress,
    /// Also has a default backend, which gets requests for hosts without an owner.
    GreedyIngress,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Object {
    tenant: &'static str,
    kind: Kind,
    target: Target,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    /// Creates the object, or deletes it if it exists.
    Toggle(Object),
    Wait {
        minutes: u32,
    },
    RestartAgent,
    /// As by a restore from an early backup.
    NodeLosesTable,
    AdministratorReleases,
}

impl Object {
    fn is_pod(&self) -> bool {
        matches!(self.kind, Kind::HostPort | Kind::HostPortWithAddress)
    }

    fn claimant(&self) -> Claimant {
        let namespace = self.tenant.to_owned();
        Claimant {
            name: ServiceName {
                namespace: namespace.clone(),
                name: format!("{self:?}"),
            },
            owner: if self.is_pod() {
                Owner::Pods(namespace)
            } else {
                Owner::Namespace(namespace)
            },
        }
    }

    /// Ports are SCTP, for which the agent opens no socket.
    fn frontend(&self) -> Option<Frontend> {
        let Target::Port(port) = self.target else {
            return None;
        };
        Some(Frontend {
            origin: Origin::Outside,
            address: match self.kind {
                Kind::HostPort | Kind::Program => Ipv4Addr::UNSPECIFIED.into(),
                _ => ADDRESS,
            },
            protocol: Protocol::Sctp,
            port,
        })
    }

    fn ingress(&self, age: usize) -> Option<Ingress> {
        let Target::Host(host) = self.target else {
            return None;
        };
        let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
        let path = json!({"path": "/", "pathType": "Prefix", "backend": backend});
        let created = format!("2026-01-01T00:00:{age:02}Z");
        let ingress = json!({
            "metadata": {"namespace": self.tenant, "creationTimestamp": created},
            "spec": {
                "rules": [{"host": host, "http": {"paths": [path]}}],
                "defaultBackend": (self.kind == Kind::GreedyIngress).then_some(backend),
            },
        });
        serde_json::from_value(ingress).unwrap()
    }
}

struct Agent {
    owners: Arc<NodeOwners>,
    ports: NodePorts,
}

impl Agent {
    fn start(node: &Node) -> Self {
        let owners = Arc::new(NodeOwners::new(node, false));
        let ports = NodePorts::for_this_process(Siblings::default(), None, owners.clone());
        Self { owners, ports }
    }

    fn node(&self) -> Node {
        node_with(&self.owners.read(Owners::annotation))
    }

    /// Serves the objects, and returns the tenant that answers each request.
    fn serve(&mut self, objects: &[Object]) -> BTreeMap<Target, Object> {
        let programs = objects.iter().filter(|it| it.kind == Kind::Program);
        let mut answers: BTreeMap<_, _> = programs.map(|it| (it.target, *it)).collect();
        let listening = answers.values().filter_map(Object::frontend);
        let listening: BTreeSet<Port> = listening.map(|it| Port::from(&it)).collect();
        self.owners.edit(|it| it.observe(&listening, |_| true));

        for object in objects {
            let Some(frontend) = object.frontend() else {
                continue;
            };
            // The kernel would refuse the socket.
            if answers
                .get(&object.target)
                .is_some_and(|it| it.kind == Kind::Program)
            {
                continue;
            }

            let route = Route {
                owner: routes::Owner::Node,
                ..Route::default()
            };
            let mut routes = BTreeMap::from([(frontend, route)]);
            self.ports.claim(&object.claimant(), &mut routes);
            if !routes.is_empty() {
                let first = *answers.entry(object.target).or_insert(*object);
                assert_eq!(first.tenant, object.tenant, "two tenants have {frontend}");
            }
        }

        let ingresses = objects.iter().enumerate();
        let ingresses: Vec<_> = ingresses.filter_map(|(age, it)| it.ingress(age)).collect();
        let uses = ownership::uses(&ingresses, [], &[]);
        self.owners.edit(|owners| owners.set_hosts(&uses));
        let all = [self.owners.read(Owners::placeholders), ingresses].concat();
        let table = Table::new(&all, &HostOwners::new(&all, []));
        for host in HOSTS {
            let rule = table.find(host, "/").unwrap();
            if let Some(Backend::Service { name, .. }) = rule.map(|rule| &rule.backend) {
                let is_its = |it: &&Object| {
                    it.tenant == name.namespace && matches!(it.target, Target::Host(_))
                };
                let target = Target::Host(host);
                let mut candidates = objects.iter().filter(is_its);
                let named = candidates.clone().find(|it| it.target == target);
                answers.insert(target, *named.or(candidates.next()).unwrap());
            }
        }
        answers
    }
}

fn node_with(annotation: &str) -> Node {
    let annotations = json!({OWNERS_ANNOTATION: annotation});
    serde_json::from_value(json!({"metadata": {"annotations": annotations}})).unwrap()
}

fn step(random: &mut StdRng, objects: &[Object]) -> Step {
    match random.random_range(0..21) {
        0 => Step::AdministratorReleases,
        1 | 2 => Step::RestartAgent,
        20 => Step::NodeLosesTable,
        3..=6 => Step::Wait {
            minutes: random.random_range(1..=OWNER_GRACE_MINUTES + 2),
        },
        7..=12 if !objects.is_empty() => Step::Toggle(*objects.choose(random).unwrap()),
        _ => {
            let port = Target::Port(*NUMBERS.choose(random).unwrap());
            let host = Target::Host(HOSTS.choose(random).unwrap());
            let tenant = *["shop", "other"].choose(random).unwrap();
            let choices = [
                (tenant, Kind::Service, port),
                (tenant, Kind::HostPort, port),
                (tenant, Kind::HostPortWithAddress, port),
                (MACHINE, Kind::Program, port),
                (tenant, Kind::Ingress, host),
                (tenant, Kind::GreedyIngress, host),
            ];
            let (tenant, kind, target) = *choices.choose(random).unwrap();
            Step::Toggle(Object {
                tenant,
                kind,
                target,
            })
        }
    }
}

/// Returns how often something has rightly passed to another tenant, or the story of a theft.
fn play(seed: u64, remembers: bool) -> Result<usize, String> {
    let mut random = StdRng::seed_from_u64(seed);
    let mut agent = Agent::start(&Node::default());
    let mut objects = Vec::new();
    let mut answers = BTreeMap::new();
    // The last holder of each target, and the minutes since it last answered.
    let mut holders = BTreeMap::<Target, (Object, u32)>::new();
    let mut story = Vec::new();
    let mut handovers = 0;

    for _ in 0..60 {
        let step = step(&mut random, &objects);
        story.push(step);
        match step {
            Step::Toggle(object) if objects.contains(&object) => {
                objects.retain(|other| *other != object);
                agent
                    .ports
                    .release(&object.claimant().name, &BTreeMap::new());
            }
            // A program gets no port that has a socket or an owner.
            Step::Toggle(object) if object.kind == Kind::Program => {
                let port = Port::from(&object.frontend().unwrap());
                if agent
                    .owners
                    .read(|it| it.rival(port, &Owner::Machine).is_none())
                {
                    objects.push(object);
                }
            }
            Step::Toggle(object) => objects.push(object),
            Step::Wait { minutes } => {
                (0..minutes).for_each(|_| agent.owners.edit(Owners::age));
                for (target, (holder, idle)) in &mut holders {
                    *idle += if answers.get(target) == Some(holder) {
                        0
                    } else {
                        minutes
                    };
                }
            }
            Step::RestartAgent => {
                // The record in the run directory lets the holders take their ports back first.
                objects.sort_by_key(|it| {
                    matches!(it.target, Target::Port(_)) && answers.get(&it.target) != Some(it)
                });
                agent = Agent::start(&agent.node());
            }
            Step::NodeLosesTable => {
                agent.owners.set_node(&agent.node());
                agent.owners.set_node(&Node::default());
            }
            Step::AdministratorReleases => {
                agent.owners.set_node(&agent.node());
                agent.owners.set_node(&node_with(RELEASE));
                holders.retain(|target, (holder, _)| answers.get(target) == Some(holder));
            }
        }

        answers = agent.serve(&objects);
        if !remembers {
            agent.owners.edit(Owners::forget_idle);
            answers = agent.serve(&objects);
        }

        for (target, now) in &answers {
            if let Some((holder, idle)) = holders
                .get(target)
                .filter(|(it, _)| it.tenant != now.tenant)
            {
                let is_as_upstream = now.is_pod() && (holder.is_pod() || holder.tenant == MACHINE);
                if *idle <= OWNER_GRACE_MINUTES && !is_as_upstream {
                    return Err(format!(
                        "seed {seed}: {now:?} has taken {target:?} from {holder:?} after {story:?}"
                    ));
                }
                handovers += usize::from(now.target == *target);
            }
            if now.target == *target {
                holders.insert(*target, (*now, 0));
            }
        }
    }
    Ok(handovers)
}

#[test]
fn no_request_reaches_another_tenant() {
    let seeds = std::env::var("KONTIKI_OWNER_SEEDS").map_or(200, |text| text.parse().unwrap());

    let play = |seed| play(seed, true).unwrap_or_else(|story| panic!("{story}"));
    let handovers: usize = (0..seeds).map(play).sum();

    assert!(handovers > 0, "nothing has ever passed to another tenant");
}

#[test]
fn without_grace_periods_the_stories_find_stolen_ports_and_hosts() {
    for stolen in ["has taken Port", "has taken Host"] {
        let mut thefts = (0..200).filter_map(|seed| play(seed, false).err());
        assert!(thefts.any(|story| story.contains(stolen)), "{stolen}");
    }
}
